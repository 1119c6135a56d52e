//! Decides when each mailbox is checked for a push, and when a failed push is retried. This file does no I/O, and all
//! times are by the monotonic clock.
//!
//! A new blob is *fresh* until its recipient has had time to acknowledge it, and *ripe* afterwards. Only a ripe blob
//! that is still stored causes a push, so a recipient that is online gets none. A mailbox has a single entry however
//! many blobs arrive, so a burst of blobs shares one push. When an entry is due, the caller takes a [`Job`] for it,
//! attempts the push, and reports the [`Outcome`].
//!
//! The pushes that a sender's blobs have caused, and that are still waiting, are that sender's *backlog*. A sender with
//! a large backlog is slowed down to the pace of the push services, so that the schedule does not overflow.

use std::collections::{BTreeSet, HashMap, hash_map};
use std::time::Duration;

use super::blobs::Blobs;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, SenderKey};
use waystation_security::limiter::DigestKey;

/// Maximum number of mailboxes in the schedule. An entry usually takes about 400 bytes, and at most 900.
const MAX_WAITING: usize = 100_000;

/// A backlog may take this fraction of the free entries, and may always have [`MIN_BACKLOG`].
const BACKLOG_DIVISOR: usize = 4;
const MIN_BACKLOG: u32 = 256;

/// A push that has found no room is tried again within this time for each push in its sender's backlog. A service takes
/// about that long for one, so the attempts do not pile up, and a light sender's push comes back soon.
const DELAY_PER_PUSH: Duration = Duration::from_millis(2);

/// Maximum number of attempts at one push. With [`BACKOFF`] between them, they span about an hour.
const MAX_ATTEMPTS: u32 = 16;
/// Initial and maximum backoff between two attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(900));

/// A push is dropped if a throttling service has kept it waiting for this long.
const MAX_QUEUEING: Duration = Duration::from_secs(86_400);

/// An endpoint that has failed, and the time before which it is not called again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    pub endpoint: DigestKey,
    pub until: Millis,
    /// Whether the failure was the service asking the node to slow down.
    pub is_throttled: bool,
}

/// The task of sending a push for a mailbox, provided that one of these blobs is still stored.
#[derive(Debug)]
pub struct Job {
    pub mailbox: MailboxKey,
    pub blobs: Blobs,
    pub backoff: Option<Backoff>,
    /// The entry's `blob_count` when the job began. A successful push covers all those blobs, including the fresh ones.
    blob_count: u64,
}

/// How a job has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The blobs were acknowledged, or there is no subscription.
    Needless,
    /// The push service has given its final answer.
    Done,
    /// The push was not sent because of a temporary problem in the relay, such as a store error.
    Retry,
    /// The push has found no room in a queue or among those in flight, which does not count as a failure.
    Busy,
    /// The endpoint has failed, and must not be called again before the given time.
    Failed(Backoff),
    /// The job's [`Backoff`] has not ended and the subscription still has the same endpoint, so nothing was sent.
    TooEarly,
    /// The push timed out in a queue, or its subscription changed while it waited there. The job starts over at once.
    Queued,
}

#[derive(Default)]
struct Entry {
    /// The blobs that will be ripe by the time the entry is due.
    ripe: Option<Blobs>,
    /// The blobs that arrived after those in `ripe`.
    fresh: Option<Blobs>,
    last_stored: Millis,
    /// The number of blobs that were added after the first. It shows whether any arrived while a job was running.
    blob_count: u64,
    /// The sender in whose backlog the entry counts.
    sender: Option<SenderKey>,
    failures: u32,
    backoff: Option<Backoff>,
    queued_since: Option<Millis>,
    /// When the entry is due, which is also its key in [`Schedule::due`].
    due: Millis,
}

impl Entry {
    /// Counts a failed attempt, and returns the backoff before the next one.
    fn count_failure(&mut self, jitter: f64) -> Duration {
        let delay = BACKOFF.0.saturating_mul(1 << self.failures).min(BACKOFF.1);
        self.failures += 1;
        delay.mul_f64(0.5 + jitter / 2.0)
    }

    /// Counts a failure of an endpoint, and returns when it may be called again, which is no earlier than
    /// `least.until`. The count starts over if the subscription has moved to another endpoint.
    fn back_off(&mut self, least: Backoff, now: Millis, jitter: f64) -> Millis {
        if self.backoff.is_some_and(|backoff| backoff.endpoint != least.endpoint) {
            self.failures = 0;
        }
        let until = now.plus(self.count_failure(jitter)).max(least.until);
        self.backoff.insert(Backoff { until, ..least }).until
    }
}

/// The mailboxes that wait for a push. A mailbox also stays here for a while after a push, to enforce the spacing.
pub struct Schedule {
    delay: Duration,
    pub spacing: Duration,
    entries: HashMap<MailboxKey, Entry>,
    /// The entries that have no running job, ordered by the time at which they are due.
    due: BTreeSet<(Millis, MailboxKey)>,
    backlogs: HashMap<SenderKey, u32>,
}

/// The error for a push that is abandoned, because the schedule is full or the push has failed or waited for too long.
#[derive(Debug, PartialEq, Eq)]
pub struct Dropped;

impl Schedule {
    /// A blob is ripe after `delay`, and two pushes for one mailbox are at least `spacing` apart.
    pub fn new(delay: Duration, spacing: Duration) -> Self {
        Self { delay, spacing, entries: HashMap::new(), due: BTreeSet::new(), backlogs: HashMap::new() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn next_due(&self) -> Option<Millis> {
        self.due.first().map(|(time, _)| *time)
    }

    /// Whether a sender may store a blob that needs a push for this mailbox.
    pub fn has_room(&self, mailbox: &MailboxKey, sender: &SenderKey) -> bool {
        let limit = ((MAX_WAITING - self.entries.len()) / BACKLOG_DIVISOR).max(MIN_BACKLOG as usize);
        self.backlogs.get(sender).is_none_or(|backlog| (*backlog as usize) < limit)
            || self.entries.contains_key(mailbox)
    }

    /// Adds a blob that was just stored. Fails if its mailbox needs a new entry and the schedule is full.
    pub fn add(&mut self, mailbox: MailboxKey, sender: SenderKey, blob: Blobs, now: Millis) -> Result<(), Dropped> {
        let recheck = self.recheck(now);
        if let Some(entry) = self.entries.get_mut(&mailbox) {
            entry.fresh = Blobs::union(entry.fresh.take(), Some(blob));
            entry.last_stored = now;
            entry.blob_count += 1;
            if entry.backoff.is_some() && entry.due > recheck && self.due.remove(&(entry.due, mailbox)) {
                self.set_due(mailbox, recheck);
            }
            return Ok(());
        }
        if self.entries.len() >= MAX_WAITING {
            return Err(Dropped);
        }
        self.entries.insert(mailbox, Entry { ripe: Some(blob), sender: Some(sender), ..Entry::default() });
        *self.backlogs.entry(sender).or_default() += 1;
        self.set_due(mailbox, now.plus(self.delay));
        Ok(())
    }

    /// Returns the next job that is due. Its mailbox gets no other job until [`Schedule::finish`] is called.
    pub fn next(&mut self, now: Millis) -> Option<Job> {
        while self.next_due()? <= now {
            let (_, mailbox) = self.due.pop_first()?;
            let entry = self.entries.get_mut(&mailbox)?;
            if let Some(mut blobs) = entry.ripe.clone() {
                // The push also covers the fresh blobs, so it must not expire before they do.
                blobs.expires = entry.fresh.iter().map(|fresh| fresh.expires).fold(blobs.expires, Millis::max);
                return Some(Job { mailbox, blobs, backoff: entry.backoff, blob_count: entry.blob_count });
            }
            entry.ripe = entry.fresh.take();
            if entry.ripe.is_some() {
                let ripe_at = entry.last_stored.plus(self.delay);
                self.set_due(mailbox, ripe_at);
            } else if let Some(backoff) = entry.backoff.filter(|backoff| backoff.until > now) {
                self.set_due(mailbox, backoff.until);
            } else {
                let sender = self.entries.remove(&mailbox)?.sender;
                self.shorten_backlog(sender);
            }
        }
        None
    }

    /// Ends a job, and schedules its mailbox's next check. `jitter` is a random number from 0 to 1 that spreads out
    /// retries.
    pub fn finish(&mut self, job: &Job, outcome: Outcome, now: Millis, jitter: f64) -> Result<(), Dropped> {
        let recheck = self.recheck(now);
        let Some(entry) = self.entries.get_mut(&job.mailbox) else { return Ok(()) };
        let due = match outcome {
            Outcome::Needless => now,
            Outcome::Done => now.plus(self.spacing),
            Outcome::Retry => now.plus(entry.count_failure(jitter)),
            Outcome::Busy => {
                entry.queued_since.get_or_insert(now);
                let backlog = entry.sender.and_then(|sender| self.backlogs.get(&sender)).copied().unwrap_or(0);
                now.plus(BACKOFF.0 + (DELAY_PER_PUSH * backlog).mul_f64(jitter))
            }
            Outcome::Failed(least) => entry.back_off(least, now, jitter),
            Outcome::TooEarly => entry.backoff.map_or(now, |backoff| backoff.until),
            Outcome::Queued => {
                entry.queued_since.get_or_insert(now);
                now
            }
        };
        let has_ended = matches!(outcome, Outcome::Needless | Outcome::Done);
        let is_overdue = entry.queued_since.is_some_and(|since| now.since(since) >= MAX_QUEUEING);
        let is_dropped = !has_ended && (entry.failures >= MAX_ATTEMPTS || is_overdue);
        let has_new_blobs = entry.blob_count != job.blob_count;
        if has_ended || is_dropped {
            (entry.failures, entry.queued_since, entry.ripe) = (0, None, None);
        }
        if outcome == Outcome::Done {
            entry.backoff = None;
            entry.fresh.take_if(|_| !has_new_blobs);
        }
        // A push service that is down must not stop the senders' mail for as long as its pushes are retried.
        let is_down = matches!(outcome, Outcome::Failed(Backoff { is_throttled: false, .. }));
        let sender = entry.sender.take_if(|_| has_ended || is_dropped || is_down);
        self.shorten_backlog(sender);
        self.set_due(job.mailbox, if has_new_blobs { due.min(recheck) } else { due });
        if is_dropped { Err(Dropped) } else { Ok(()) }
    }

    fn shorten_backlog(&mut self, sender: Option<SenderKey>) {
        if let Some(hash_map::Entry::Occupied(mut backlog)) = sender.map(|sender| self.backlogs.entry(sender)) {
            *backlog.get_mut() -= 1;
            if *backlog.get() == 0 {
                backlog.remove();
            }
        }
    }

    /// Returns the latest time at which a mailbox in backoff is checked again after a new blob. The device may have
    /// subscribed with another endpoint meanwhile, at any node, and the backoff would not apply to that endpoint.
    fn recheck(&self, now: Millis) -> Millis {
        now.plus(self.delay.max(self.spacing))
    }

    fn set_due(&mut self, mailbox: MailboxKey, due: Millis) {
        self.entries.entry(mailbox).and_modify(|entry| entry.due = due);
        self.due.insert((due, mailbox));
    }

    /// Returns jobs for all waiting blobs, ripe or not, so that their pushes can be sent at once. Skips the mailboxes
    /// whose last attempt failed.
    pub fn take_all(&mut self) -> Vec<Job> {
        let take = |(mailbox, entry): (&MailboxKey, &mut Entry)| {
            Some(Job {
                mailbox: *mailbox,
                blobs: Blobs::union(entry.ripe.take(), entry.fresh.take())?,
                backoff: entry.backoff,
                blob_count: entry.blob_count,
            })
        };
        self.entries.iter_mut().filter(|(_, entry)| entry.failures == 0).filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::blobs::LASTING;
    use super::*;
    use waystation_domain::mailbox::BlobId;

    const MAILBOX: MailboxKey = MailboxKey([1; 32]);
    const SENDER: SenderKey = SenderKey([1; 16]);

    fn schedule() -> Schedule {
        Schedule::new(Duration::from_secs(3), Duration::from_secs(10))
    }

    fn blob(second: u64) -> BlobId {
        BlobId::first_after(Millis(second * 1000)).unwrap()
    }

    /// Stores a blob at each of these seconds. Returns the seconds at which jobs ran, and how many pushes were given
    /// up.
    fn run(stored: &[u64], mut outcome: impl FnMut(&Job, u64) -> Outcome) -> (Vec<u64>, usize) {
        let (mut schedule, mut ran, mut dropped) = (schedule(), Vec::new(), 0);
        for second in 0..90_000 {
            let now = Millis(second * 1000);
            let job = schedule.next(now);
            if stored.contains(&second) {
                schedule.add(MAILBOX, SENDER, Blobs::one(blob(second), LASTING), now).unwrap();
            }
            if let Some(job) = job {
                ran.push(second);
                dropped += usize::from(schedule.finish(&job, outcome(&job, second), now, 1.0).is_err());
            }
        }
        assert_eq!((schedule.len(), schedule.next_due(), schedule.backlogs.len()), (0, None, 0));
        (ran, dropped)
    }

    #[test]
    fn a_sender_to_everybody_waits_for_its_pushes_unless_their_service_is_down() {
        let (mut schedule, mailbox) = (schedule(), |number: usize| MailboxKey::blobs(&number.to_string()));
        while schedule.has_room(&mailbox(schedule.len()), &SENDER) {
            schedule.add(mailbox(schedule.len()), SENDER, Blobs::one(blob(0), LASTING), Millis(0)).unwrap();
        }
        assert_eq!(schedule.len(), MAX_WAITING / 5);
        assert!(schedule.has_room(&mailbox(0), &SENDER) && schedule.has_room(&MAILBOX, &SenderKey([2; 16])));
        let failed =
            |is_throttled| Outcome::Failed(Backoff { endpoint: DigestKey([1; 16]), until: Millis(0), is_throttled });
        for (outcome, has_room) in [(Outcome::Busy, false), (failed(true), false), (failed(false), true)] {
            let job = schedule.next(Millis(3_000)).unwrap();
            schedule.finish(&job, outcome, Millis(3_000), 1.0).unwrap();
            assert_eq!(schedule.has_room(&MAILBOX, &SENDER), has_room, "{outcome:?}");
        }
    }

    #[test]
    fn a_push_that_finds_no_room_is_tried_for_a_day() {
        let (ran, dropped) = run(&[0], |_, now| if now < 80_000 { Outcome::Busy } else { Outcome::Done });
        assert!(ran.last() >= Some(&80_000) && dropped == 0);
    }

    #[test]
    fn the_blobs_of_a_burst_share_pushes_and_the_last_is_followed_by_one() {
        assert_eq!(run(&[0, 1, 2], |_, _| Outcome::Done).0, [3]);
        assert_eq!(run(&[0, 3], |_, _| Outcome::Done).0, [3, 13], "a blob that comes during a push");
        assert_eq!(run(&Vec::from_iter(0..30), |_, _| Outcome::Done).0, [3, 15, 27, 37]);
    }

    #[test]
    fn every_blob_of_a_conversation_is_checked_but_none_before_its_delay() {
        let mut checked = Vec::new();
        run(&Vec::from_iter(0..20), |job, now| {
            assert!(*job.blobs.range.end() <= blob(now - 3));
            checked.extend((0..20).filter(|second| job.blobs.range.contains(&blob(*second))));
            Outcome::Needless
        });
        assert_eq!(checked, Vec::from_iter(0..20));
    }

    #[test]
    fn a_new_blob_has_the_subscription_checked_but_does_not_shorten_the_wait_of_its_endpoint() {
        let throttled = |job: &Job, now| match job.backoff {
            None => {
                Outcome::Failed(Backoff { endpoint: DigestKey([1; 16]), until: Millis(103_000), is_throttled: true })
            }
            Some(backoff) if backoff.until.0 > now * 1000 => Outcome::TooEarly,
            Some(_) => Outcome::Done,
        };
        assert_eq!(run(&[0, 20], throttled), (vec![3, 30, 103], 0));
        assert_eq!(run(&[0, 3], throttled), (vec![3, 13, 103], 0), "a blob that comes during the push");
        let fetched = |job: &Job, now| if now < 40 && now > 3 { Outcome::Needless } else { throttled(job, now) };
        assert_eq!(run(&[0, 20, 50], fetched).0, [3, 30, 31, 60, 103], "the wait outlasts its blobs");
    }

    #[test]
    fn a_push_that_never_gets_its_turn_is_given_up_after_a_day() {
        let (ran, dropped) = run(&[0], |_, _| Outcome::Queued);
        assert_eq!((ran.last(), dropped), (Some(&86_403), 1));
    }

    #[test]
    fn a_push_lasts_as_long_as_all_the_blobs_for_which_it_stands() {
        let mut schedule = schedule();
        for (second, expires) in [(0, 10_000), (1, 90_000), (2, 20_000)] {
            schedule.add(MAILBOX, SENDER, Blobs::one(blob(second), Millis(expires)), Millis(second * 1000)).unwrap();
        }
        assert_eq!(schedule.next(Millis(3000)).unwrap().blobs.expires, Millis(90_000));
    }

    #[test]
    fn a_long_burst_is_remembered_by_its_range_alone() {
        for (count, listed) in [(32, Some(32)), (33, None)] {
            let mut schedule = schedule();
            (1..=count).for_each(|second| {
                schedule.add(MAILBOX, SENDER, Blobs::one(blob(second), LASTING), Millis(0)).unwrap()
            });
            let Blobs { range, messages, .. } = schedule.take_all().remove(0).blobs;
            assert_eq!((range, messages.map(|messages| messages.len())), (blob(1)..=blob(count), listed));
        }
    }

    #[test]
    fn a_push_that_keeps_failing_is_given_up() {
        let (ran, dropped) = run(&[0], |_, _| Outcome::Retry);
        assert_eq!((&ran[..4], ran.len(), dropped), (&[3, 4, 6, 10][..], MAX_ATTEMPTS as usize, 1));
    }

    #[test]
    fn a_full_schedule_takes_blobs_only_for_the_mailboxes_that_wait() {
        let mut schedule = schedule();
        let mailbox = |number: usize| MailboxKey(std::array::from_fn(|index| number.to_le_bytes()[index % 4]));
        (0..MAX_WAITING)
            .for_each(|number| schedule.add(mailbox(number), SENDER, Blobs::one(blob(0), LASTING), Millis(0)).unwrap());
        assert_eq!(schedule.add(mailbox(MAX_WAITING), SENDER, Blobs::one(blob(1), LASTING), Millis(0)), Err(Dropped));
        assert_eq!(schedule.add(mailbox(0), SENDER, Blobs::one(blob(1), LASTING), Millis(0)), Ok(()));
    }
}
