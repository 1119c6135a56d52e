//! The messages that wait for the command of `receive --exec`, in the order of their arrival. A failure holds back the
//! messages of its sender, and nobody else's. This module does no I/O.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use waystation_client::{ClientId, Message, MessageId};
use waystation_platform::backoff::Backoff;

/// No further message is taken while this many bytes wait. Each counts with [`ENTRY_BYTES`] beyond its contents.
const MAX_BYTES: usize = 256_000_000;
const ENTRY_BYTES: usize = 1024;

/// The bounds of the pause before a message is tried again.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(60);

/// A message that is not handled yet.
pub(super) struct Job {
    pub(super) message: Message,
    /// The command's output, if only sending it is left to do.
    pub(super) reply: Option<Bytes>,
    /// Fetches its attachment before its turn, and yields nothing if that fails.
    pub(super) ahead: Option<AbortOnDropHandle<Option<Vec<u8>>>>,
    backoff: Backoff,
}

#[derive(Default)]
pub(super) struct Queue {
    ready: VecDeque<Job>,
    /// The jobs of each sender whose first job has failed.
    held: HashMap<ClientId, VecDeque<Job>>,
    retries: BinaryHeap<Reverse<(Instant, [u8; 32])>>,
    /// The ids of all unfinished jobs, which a new connection delivers again.
    known: HashSet<(ClientId, MessageId)>,
    bytes: usize,
    /// Whether a message has found no room. Later ones are left at the relay too, which keeps their order.
    pub(super) has_overflowed: bool,
}

impl Queue {
    pub(super) fn add(&mut self, message: Message) {
        self.has_overflowed |= self.bytes >= MAX_BYTES;
        if !self.has_overflowed && self.known.insert((message.from, message.id)) {
            self.bytes += message.data.len() + ENTRY_BYTES;
            let jobs = self.held.get_mut(&message.from).unwrap_or(&mut self.ready);
            let backoff = Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF);
            jobs.push_back(Job { message, reply: None, ahead: None, backoff });
        }
    }

    /// Takes the next job, which must be passed to [`Queue::finish`] or [`Queue::hold`] before another is taken.
    pub(super) fn next(&mut self) -> Option<Job> {
        self.ready.pop_front()
    }

    pub(super) fn upcoming(&mut self) -> impl Iterator<Item = &mut Job> {
        self.ready.iter_mut()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    pub(super) fn finish(&mut self, Job { message, .. }: Job) -> Message {
        self.known.remove(&(message.from, message.id));
        self.bytes -= message.data.len() + ENTRY_BYTES;
        message
    }

    /// Holds a failed job back, together with all later ones of its sender.
    pub(super) fn hold(&mut self, mut job: Job, now: Instant) {
        let sender = job.message.from;
        self.retries.push(Reverse((now + job.backoff.next(1.0), sender.0)));
        let (mut later, others): (VecDeque<_>, _) = self.ready.drain(..).partition(|job| job.message.from == sender);
        later.iter_mut().for_each(|job| job.ahead = None);
        later.push_front(job);
        self.ready = others;
        self.held.insert(sender, later);
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.retries.peek().map(|Reverse((at, _))| *at)
    }

    /// Lets the sender whose retry comes next go on. Its jobs go to the end, so that retries cannot starve the others.
    pub(super) fn retry(&mut self) {
        let sender = self.retries.pop().map(|Reverse((_, sender))| ClientId(sender));
        self.ready.extend(sender.and_then(|sender| self.held.remove(&sender)).into_iter().flatten());
    }

    /// Returns true once after an overflow, when there is room to fetch the messages that were left at the relay.
    pub(super) fn may_refetch(&mut self) -> bool {
        let may_refetch = self.has_overflowed && self.ready.is_empty() && self.bytes < MAX_BYTES / 2;
        self.has_overflowed &= !may_refetch;
        may_refetch
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use waystation_client::advanced::{Chunk, Kind};

    pub fn message(sender: u8, sequence: u64, data: &Bytes) -> Message {
        let id = MessageId { stream: [0; 16], sequence };
        let chunk = Chunk { kind: Kind::Message, id, total: data.len(), offset: 0, data: data.clone() };
        Message::from_chunk("00000000-0000-7000-8000-000000000000".parse().unwrap(), ClientId([sender; 32]), chunk)
    }

    fn finish_all(queue: &mut Queue) -> Vec<u64> {
        std::iter::from_fn(|| queue.next().map(|job| queue.finish(job).id.sequence)).collect()
    }

    #[test]
    fn a_failure_holds_back_only_its_sender_for_longer_each_time() {
        let (mut queue, now, data) = (Queue::default(), Instant::now(), Bytes::new());
        [(1, 1), (2, 2), (1, 3), (1, 1)].into_iter().for_each(|(from, number)| queue.add(message(from, number, &data)));
        for (pause, others) in [(FIRST_BACKOFF, vec![2, 5]), (2 * FIRST_BACKOFF, vec![5])] {
            let first = queue.next().unwrap();
            queue.hold(first, now);
            [(1, 4), (2, 5)].into_iter().for_each(|(from, number)| queue.add(message(from, number, &data)));
            assert_eq!((finish_all(&mut queue), queue.next_retry()), (others, Some(now + pause)));
            queue.retry();
        }
        assert_eq!((finish_all(&mut queue), queue.bytes), (vec![1, 3, 4], 0));
    }

    #[test]
    fn after_an_overflow_no_message_overtakes_those_that_were_left() {
        let (mut queue, half) = (Queue::default(), Bytes::from(vec![0; MAX_BYTES / 2]));
        (1..=3).for_each(|number| queue.add(message(1, number, &half)));
        assert!(!queue.may_refetch());
        assert_eq!(finish_all(&mut queue), [1, 2]);
        queue.add(message(1, 4, &Bytes::new()));
        assert!(queue.is_empty() && queue.may_refetch() && !queue.may_refetch());
    }
}
