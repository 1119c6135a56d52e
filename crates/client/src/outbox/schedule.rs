//! All messages that have not ended: which of them sends the next frame, and what an answer means. It does no I/O.
//!
//! Messages take turns frame by frame, so neither a large one nor a full mailbox holds up other recipients. Whatever
//! changes a message marks it as *unsettled*. Settling it ends it if it is over, and wakes those that it has held up.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::Submission;
use super::job::Job;
use super::lane::Lane;
use super::upload::MAX_CHUNK_BYTES;
use crate::dialer::Dialer;
use crate::error::{About, Error, Refusal};
use crate::reasons::Reason;
use waystation_crypto::identity::ClientId;
use waystation_wire::vauchi::payload::ClientPayload;
use waystation_wire::vauchi::reply::{self, Terms};

/// No further frame is sent while this many bytes are unanswered.
const WINDOW_BYTES: usize = 4 * MAX_CHUNK_BYTES;

/// The most unanswered blobs. A node remembers no more broken chains.
const WINDOW_BLOBS: usize = 256;

/// A message that is given up with more than this in flight takes its connection with it.
const CLOGGING_BYTES: usize = 32 * 1024;

/// The lanes that are idle are forgotten whenever this many have been added.
const MAX_NEW_LANES: usize = 4096;

/// The time for which a relay lets a client save up its rate.
const RATE_PERIOD: Duration = Duration::from_secs(60);

/// An unanswered frame.
struct Sent {
    number: u64,
    bytes: usize,
    is_chained: bool,
}

#[derive(Default)]
pub(super) struct Schedule {
    jobs: HashMap<u64, Job>,
    lanes: HashMap<ClientId, Lane>,
    kept_lanes: usize,
    /// The number of jobs that have not ended.
    open: usize,
    unsettled: Vec<u64>,
    /// The jobs that may have a frame to send.
    ready: VecDeque<u64>,
    timers: BTreeSet<(Instant, u64)>,
    /// The number of connections that have ended.
    connections: u64,
    /// The unanswered frames, in the order in which the node answers, and their totals.
    sent: VecDeque<Sent>,
    sent_bytes: usize,
    sent_blobs: usize,
    /// The earliest time for the next frame, once the relay's rate limit has been reached.
    paced_until: Option<Instant>,
    /// The number of nodes that were left because they were full, since a message was stored or none was left.
    full_nodes: usize,
    /// Why the node is to be left. Its answers are awaited first, so that one recipient's trouble stops no other.
    leaving: Option<Reason>,
    /// Whether frames that nobody needs any more would delay everything that follows on this connection.
    pub(super) is_clogged: bool,
}

impl Schedule {
    pub(super) fn add(&mut self, submission: Submission, dialer: &Dialer) {
        if self.lanes.len() >= self.kept_lanes + MAX_NEW_LANES {
            self.lanes.retain(|_, lane| !lane.is_idle());
            self.kept_lanes = self.lanes.len();
        }
        let number = submission.number;
        self.jobs.insert(number, Job::new(submission, &mut self.lanes, &dialer.identity));
        self.open += 1;
        self.unsettled.push(number);
    }

    /// Gives up a message. Its withdrawal, if it has one by now, goes on.
    pub(super) fn fail(&mut self, number: u64, error: &Error) {
        if let Some(job) = self.jobs.get_mut(&number) {
            job.upload.fail_all(error);
            self.unsettled.push(number);
        }
    }

    /// Gives up all messages, and their withdrawals too unless `spares_withdrawals`.
    pub(super) fn fail_all(&mut self, error: &Error, spares_withdrawals: bool) {
        for (number, job) in self.jobs.iter_mut().filter(|(_, job)| !(spares_withdrawals && job.is_withdrawal())) {
            job.upload.fail_all(error);
            self.unsettled.push(*number);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open == 0
    }

    pub(super) fn awaits_answer(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Returns the next time at which something is due that no answer will cause.
    pub(super) fn wake_at(&self, now: Instant) -> Option<Instant> {
        let paced_until = self.paced_until.filter(|until| *until > now && !self.ready.is_empty());
        self.timers.first().map(|(at, _)| *at).into_iter().chain(paced_until).min()
    }

    /// Returns the reason for leaving the node, once all its answers have come.
    pub(super) fn must_leave(&mut self) -> Option<Reason> {
        self.leaving.take_if(|_| self.sent.is_empty())
    }

    /// Takes back all unanswered frames, after the connection has ended.
    pub(super) fn disconnected(&mut self) {
        while let Some((number, _)) = self.take_oldest_copy(false) {
            self.jobs.get_mut(&number).into_iter().for_each(|job| {
                job.upload.put_back_oldest();
                job.is_collecting = false;
            });
        }
        (self.paced_until, self.leaving, self.is_clogged) = (None, None, false);
        self.connections += 1;
    }

    /// Returns the id and the payload of the frame to send now, if there is one, and counts it as unanswered.
    pub(super) fn next_frame(
        &mut self,
        terms: &Terms,
        dialer: &Dialer,
        now: Instant,
    ) -> Option<(String, ClientPayload<'static>)> {
        loop {
            self.settle(dialer, now);
            let is_paused = self.leaving.is_some() || self.is_clogged || self.paced_until.is_some_and(|at| at > now);
            let number = *self.ready.front().filter(|_| !is_paused && self.sent_bytes < WINDOW_BYTES)?;
            let Some(job) = self.jobs.get_mut(&number) else {
                self.ready.pop_front();
                continue;
            };
            let cut = job.cut(terms);
            if self.sent_blobs + cut.copies_per_frame.min(job.addressees.len()) > WINDOW_BLOBS {
                return None;
            }
            self.ready.pop_front();
            job.is_ready = false;
            // No timer has fired if the lifetime has passed while the device slept.
            if job.has_expired(now) {
                self.fail(number, &Error::Expired);
                continue;
            }
            if let Err(error) = job.use_connection(self.connections + 1, terms, dialer) {
                self.fail(number, &error);
                continue;
            }
            let (is_free, Job { addressees, upload, is_collecting, .. }) = (job.is_withdrawal(), &mut *job);
            let admits = |index: usize, is_whole| {
                is_free || self.lanes.get(&addressees[index].to).is_some_and(|lane| lane.admits(number, is_whole))
            };
            let Some(frame) = (!*is_collecting).then(|| upload.next_frame(cut, now, admits)).flatten() else {
                continue;
            };
            let is_chained = !is_free && !frame.is_query && frame.range.len() == job.size();
            let chain = |to| {
                let lane = self.lanes.get_mut(&to).filter(|_| is_chained)?;
                let place = lane.chain(number);
                wake(&mut self.unsettled, lane);
                Some(place)
            };
            let payload = match job.payload(&frame, &dialer.identity, chain) {
                Ok(payload) => payload,
                Err(error) => {
                    job.upload.put_back_newest();
                    self.fail(number, &error);
                    continue;
                }
            };
            let bytes = if frame.is_query { 0 } else { frame.range.len() };
            self.sent.push_back(Sent { number, bytes, is_chained });
            (self.sent_bytes, self.sent_blobs) = (self.sent_bytes + bytes, self.sent_blobs + frame.recipients.len());
            self.unsettled.push(number);
            if let Some(until) = self.paced_until.as_mut().filter(|_| !frame.is_query) {
                let interval = RATE_PERIOD / terms.messages_per_minute.unwrap_or(u32::MAX).max(1);
                *until = now.checked_sub(RATE_PERIOD).map_or(*until, |oldest| oldest.max(*until)) + interval;
            }
            return Some((job.frame_id(&frame), payload));
        }
    }

    /// Applies an answer to the oldest frame.
    pub(super) fn answered(&mut self, id: &str, refusal: Option<reply::Refusal>, dialer: &mut Dialer, now: Instant) {
        let Some(number) = self.sent.front().map(|sent| sent.number) else { return };
        let Some((job, frame)) = self.jobs.get(&number).and_then(|job| Some((job, job.upload.oldest_frame()?))) else {
            return;
        };
        // A frame for a group can be refused as a whole, and a frame that the node cannot read has an empty id.
        let is_for_frame = refusal.is_some() && (id.is_empty() || id == job.frame_id(frame));
        let is_for_copy = id == job.copy_id(frame.recipients[0], &frame.range);
        let (was_query, copies) =
            (frame.is_query, if is_for_frame { frame.recipients.len() } else { is_for_copy.into() });
        for _ in 0..copies {
            let Some((_, was_broken)) = self.take_oldest_copy(refusal.is_none()) else { return };
            match &refusal {
                Some(refusal) => self.refused(number, refusal, was_broken, dialer, now),
                None => self.jobs.get_mut(&number).into_iter().for_each(|job| job.upload.stored()),
            }
        }
        if is_for_copy && refusal.is_none() && !was_query {
            dialer.progressed();
        }
        if let Some(job) = self.jobs.get_mut(&number).filter(|job| !job.has_ended()) {
            job.is_collecting = was_query && job.upload.oldest_frame().is_some_and(|frame| frame.is_query);
            dialer.options.observer.progress(job.upload.stored_bytes() as u64, Some(job.size() as u64));
        }
    }

    /// Counts the oldest copy as answered, which the caller must then tell its upload. Returns the number of its job,
    /// and whether an earlier refusal had broken its chain.
    fn take_oldest_copy(&mut self, is_stored: bool) -> Option<(u64, bool)> {
        let &Sent { number, bytes, is_chained } = self.sent.front()?;
        let job = self.jobs.get(&number)?;
        let recipients = &job.upload.oldest_frame()?.recipients;
        self.sent_blobs -= 1;
        if recipients.len() == 1 {
            self.sent.pop_front();
            self.sent_bytes -= bytes;
        }
        self.unsettled.push(number);
        let Some(lane) = self.lanes.get_mut(&job.addressees[recipients[0]].to).filter(|_| is_chained) else {
            return Some((number, false));
        };
        let was_broken = lane.unchain(is_stored);
        wake(&mut self.unsettled, lane);
        Some((number, was_broken))
    }

    /// Schedules the retry of a job's oldest copy, or gives up on its recipient.
    fn refused(&mut self, number: u64, refusal: &reply::Refusal, was_broken: bool, dialer: &Dialer, now: Instant) {
        let Some(job) = self.jobs.get_mut(&number) else { return };
        let (reason, options) = (Reason::named(&refusal.reason), &dialer.options);
        // Once all nodes have been full, the client stays, as it does for a mailbox.
        let tries_next = reason == Reason::NodeFull && (self.leaving.is_some() || self.full_nodes + 1 < dialer.nodes());
        if (tries_next || reason == Reason::Unavailable) && self.leaving.replace(reason.clone()).is_none() {
            self.full_nodes += usize::from(tries_next);
        }
        if tries_next || was_broken {
            return job.upload.put_back_oldest();
        }
        let pause = match reason {
            // The way to the next node has its own backoff.
            Reason::Unavailable => Some(Duration::ZERO),
            _ => refusal.retry_after.filter(|_| !reason.is_full()),
        };
        let Some((index, refused_for)) = job.upload.refused(pause, now) else { return };
        let (to, is_full) = (job.addressees[index].to, reason.is_full());
        let about = if is_full && job.is_oversized { About::OversizedMessage } else { About::Message };
        let refusal = Refusal::new(refusal, about);
        if is_full {
            job.upload.ask_first(index);
        }
        if !refusal.may_pass || (is_full && !options.waits_for_room) || refused_for >= options.retry_for {
            job.upload.fail(index, &Error::Refused(refusal));
        } else if reason == Reason::RateLimited {
            let until = self.paced_until.unwrap_or(now).max(now + pause.unwrap_or_default());
            if self.paced_until.replace(until).is_none() {
                options.observer.warn(&format!("{refusal}, so the rest is sent more slowly"));
            }
        } else if let Some(lane) = self.lanes.get_mut(&to).filter(|_| reason != Reason::Unavailable)
            && !std::mem::replace(&mut lane.has_warned, true)
        {
            options.observer.warn(&format!("waiting for {to}: {refusal}"));
        }
    }

    /// Deals with the timers that are due, and with all jobs that have changed.
    pub(super) fn settle(&mut self, dialer: &Dialer, now: Instant) {
        while let Some(&(_, number)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            self.unsettled.push(number);
        }
        // The lowest number is taken first, so that messages to different recipients leave in their order too.
        while !self.unsettled.is_empty() {
            let mut numbers = std::mem::take(&mut self.unsettled);
            numbers.sort_unstable();
            numbers.dedup();
            numbers.into_iter().for_each(|number| self.settle_job(number, dialer.options.stops_at_failure, now));
        }
        // Without a connection, nothing else takes the jobs that have ended out of this list.
        if self.ready.len() > 2 * self.jobs.len() {
            self.ready.retain(|number| self.jobs.contains_key(number));
        }
    }

    fn settle_job(&mut self, number: u64, stops_at_failure: bool, now: Instant) {
        let Some(job) = self.jobs.get_mut(&number) else { return };
        if job.has_expired(now) {
            job.upload.fail_all(&Error::Expired);
        }
        for (index, addressee) in job.addressees.iter_mut().enumerate().filter(|(_, it)| it.is_queued) {
            let is_answered = job.upload.is_answered(index);
            if stops_at_failure
                && is_answered
                && let Some(error) = self.lanes.get(&addressee.to).and_then(|lane| lane.stops(number))
            {
                job.upload.fail(index, &error);
            }
            let Some(lane) = job.upload.is_over_for(index).then(|| self.lanes.get_mut(&addressee.to)).flatten() else {
                continue;
            };
            job.upload.failure(index).into_iter().for_each(|error| lane.fail(number, error, stops_at_failure));
            if is_answered {
                addressee.is_queued = false;
                lane.remove(number);
                wake(&mut self.unsettled, lane);
            }
        }
        let mut withdrawal = None;
        if !job.has_ended() && job.upload.is_over() {
            self.is_clogged |= job.upload.unanswered_bytes() > CLOGGING_BYTES;
            withdrawal = job.end(now);
            self.open -= usize::from(withdrawal.is_none());
            if self.open == 0 || job.upload.failure(0).is_none() {
                self.full_nodes = 0;
            }
        }
        let timer = job.deadline.into_iter().chain(job.upload.next_retry(now)).min().filter(|_| !job.has_ended());
        std::mem::replace(&mut job.timer, timer).map(|at| self.timers.remove(&(at, number)));
        self.timers.extend(timer.map(|at| (at, number)));
        if job.has_ended() && job.upload.oldest_frame().is_none() {
            self.jobs.remove(&number);
        } else if !job.has_ended() && job.upload.has_unsent() && !std::mem::replace(&mut job.is_ready, true) {
            self.ready.push_back(number);
        }
        if let Some(withdrawal) = withdrawal {
            self.jobs.insert(number + 1, withdrawal);
            self.unsettled.push(number + 1);
        }
    }
}

/// Has the message whose turn it is in a lane look at its state again.
fn wake(unsettled: &mut Vec<u64>, lane: &Lane) {
    unsettled.extend(lane.turn());
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::super::job::WITHDRAWAL_TIMEOUT;
    use super::super::{Outcome, Outgoing};
    use super::*;
    use crate::dialer::tests::failing;

    fn add(schedule: &mut Schedule, dialer: &Dialer, number: u64, bytes: usize) -> oneshot::Receiver<Vec<Outcome>> {
        let ((outcomes, awaited), message) = (oneshot::channel(), Outgoing::new(vec![0; bytes]));
        let recipients = [dialer.identity.id()].into();
        schedule.add(Submission { number, recipients, message, expiry: None, outcomes }, dialer);
        awaited
    }

    fn frame_ids(schedule: &mut Schedule, dialer: &Dialer, now: Instant) -> Vec<String> {
        std::iter::from_fn(|| schedule.next_frame(&Terms::default(), dialer, now)).map(|(id, _)| id).collect()
    }

    #[test]
    fn the_window_limits_both_bytes_and_blobs_and_each_answer_makes_room() {
        for (messages, bytes, frames) in [(1, 10 * MAX_CHUNK_BYTES, 4), (1000, 1, WINDOW_BLOBS)] {
            let (mut schedule, mut dialer, now) = (Schedule::default(), failing(), Instant::now());
            (1..=messages).for_each(|number| drop(add(&mut schedule, &dialer, 2 * number, bytes)));
            let ids = frame_ids(&mut schedule, &dialer, now);
            assert_eq!(ids.len(), frames);
            schedule.answered(&ids[0], None, &mut dialer, now);
            assert_eq!(frame_ids(&mut schedule, &dialer, now).len(), 1);
        }
    }

    #[test]
    fn a_message_whose_lifetime_has_passed_during_a_sleep_is_not_sent() {
        let mut schedule = Schedule::default();
        let dialer = failing();
        let (outcomes, mut awaited) = oneshot::channel();
        let recipients = [dialer.identity.id()].into();
        schedule.add(Submission { number: 2, recipients, message: "ring".into(), expiry: None, outcomes }, &dialer);
        schedule.settle(&dialer, Instant::now());
        let before_the_sleep = waystation_platform::time::now().shifted(-3_600_000);
        let expiry = crate::expiry::Expiry::since(before_the_sleep, Duration::from_secs(60));
        schedule.jobs.get_mut(&2).unwrap().expiry = Some(expiry);
        assert!(frame_ids(&mut schedule, &dialer, Instant::now()).is_empty());
        assert!(matches!(awaited.try_recv().unwrap()[0].result, Err(Error::Expired)));
    }

    #[test]
    fn a_withdrawal_is_given_up_at_its_timeout_and_leaves_nothing_behind() {
        let (mut schedule, dialer, now) = (Schedule::default(), failing(), Instant::now());
        let mut outcomes = add(&mut schedule, &dialer, 2, 2 * MAX_CHUNK_BYTES);
        frame_ids(&mut schedule, &dialer, now);
        schedule.fail(2, &Error::Cancelled);
        schedule.settle(&dialer, now);
        assert!(schedule.is_clogged && outcomes.try_recv().is_err());
        schedule.disconnected();
        assert_eq!(schedule.wake_at(now), Some(now + WITHDRAWAL_TIMEOUT));

        schedule.settle(&dialer, now + WITHDRAWAL_TIMEOUT);
        assert!(matches!(outcomes.try_recv().unwrap()[0].result, Err(Error::Cancelled)));
        assert!(schedule.is_idle() && schedule.jobs.is_empty() && schedule.ready.is_empty());
        assert!(schedule.timers.is_empty() && schedule.lanes.values().all(Lane::is_idle));
    }

    #[test]
    fn a_node_is_left_only_after_its_answers_for_the_other_recipients() {
        let (mut schedule, mut dialer, now) = (Schedule::default(), failing(), Instant::now());
        let _unlucky = add(&mut schedule, &dialer, 2, 1);
        let other = Dialer::new(crate::Identity::from_seed([2; 32]).unwrap(), (*dialer.options).clone());
        let mut outcomes = add(&mut schedule, &other, 4, 1);
        let ids = frame_ids(&mut schedule, &dialer, now);
        let refusal = reply::Refusal { reason: "unavailable".to_owned(), retry_after: Some(Duration::from_secs(1)) };
        schedule.answered(&ids[0], Some(refusal), &mut dialer, now);
        assert!(frame_ids(&mut schedule, &dialer, now).is_empty() && schedule.must_leave().is_none());
        schedule.answered(&ids[1], None, &mut dialer, now);
        assert_eq!(schedule.must_leave(), Some(Reason::Unavailable));
        schedule.disconnected();
        assert_eq!(frame_ids(&mut schedule, &dialer, now), ids[..1]);
        assert!(outcomes.try_recv().unwrap()[0].result.is_ok());
    }
}
