//! When each mailbox is checked for a push: the rules, without input or output. Times are those of the monotonic clock.
//!
//! A mailbox has one entry, however many blobs it gets. Its blobs are *ripe* once their recipient has had the time to
//! acknowledge them, and *fresh* until then. Only a ripe blob causes a push, so a lively conversation causes none.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::blobs::Blobs;
use crate::domain::clock::Millis;
use crate::domain::mailbox::MailboxKey;

/// Most mailboxes that wait. Each takes about 300 bytes, and up to 800.
const MAX_WAITING: usize = 100_000;

/// Most attempts at one push, and the first and the longest pause between two. They take about an hour together.
const MAX_ATTEMPTS: u32 = 16;
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(900));

/// A mailbox that gets a push if one of these blobs is still there.
#[derive(Debug)]
pub struct Job {
    pub mailbox: MailboxKey,
    pub blobs: Blobs,
    /// How many blobs the entry had counted when the job began. The push tells of all those.
    counted: u64,
}

/// How a job has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The blobs were acknowledged, or there is no subscription.
    Needless,
    /// The push service has given its final answer.
    Done,
    /// It must be tried again, and no sooner than after this time.
    Retry(Duration),
}

#[derive(Default)]
struct Entry {
    /// The blobs that are ripe when the entry is due.
    ripe: Option<Blobs>,
    fresh: Option<Blobs>,
    last_stored: Millis,
    counted: u64,
    failures: u32,
}

/// The mailboxes that wait for a push, or have had one a moment ago.
pub struct Schedule {
    delay: Duration,
    pub spacing: Duration,
    entries: HashMap<MailboxKey, Entry>,
    /// Every entry for which no job runs.
    due: BTreeSet<(Millis, MailboxKey)>,
}

/// A push is given up.
#[derive(Debug, PartialEq, Eq)]
pub struct Dropped;

impl Schedule {
    /// A blob is ripe after `delay`, and two pushes for one mailbox are at least `spacing` apart.
    pub fn new(delay: Duration, spacing: Duration) -> Self {
        Self { delay, spacing, entries: HashMap::new(), due: BTreeSet::new() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn next_due(&self) -> Option<Millis> {
        self.due.first().map(|(time, _)| *time)
    }

    /// Adds a blob that was just stored, unless too many other mailboxes wait.
    pub fn add(&mut self, mailbox: MailboxKey, blob: Blobs, now: Millis) -> Result<(), Dropped> {
        if let Some(entry) = self.entries.get_mut(&mailbox) {
            entry.fresh = Blobs::union(entry.fresh.take(), Some(blob));
            entry.last_stored = now;
            entry.counted += 1;
            return Ok(());
        }
        if self.entries.len() >= MAX_WAITING {
            return Err(Dropped);
        }
        self.entries.insert(mailbox, Entry { ripe: Some(blob), ..Entry::default() });
        self.due.insert((now.plus(self.delay), mailbox));
        Ok(())
    }

    /// Returns a job that is due. Its mailbox has no other until [`Schedule::finish`].
    pub fn next(&mut self, now: Millis) -> Option<Job> {
        while self.next_due()? <= now {
            let (_, mailbox) = self.due.pop_first()?;
            let entry = self.entries.get_mut(&mailbox)?;
            if let Some(mut blobs) = entry.ripe.clone() {
                // The push also stands for the fresh blobs, so it must last as long as they do.
                blobs.expires = entry.fresh.iter().map(|fresh| fresh.expires).fold(blobs.expires, Millis::max);
                return Some(Job { mailbox, blobs, counted: entry.counted });
            }
            entry.ripe = entry.fresh.take();
            if entry.ripe.is_some() {
                self.due.insert((entry.last_stored.plus(self.delay), mailbox));
            } else {
                self.entries.remove(&mailbox);
            }
        }
        None
    }

    /// Ends a job. `chance` is a random number from 0 to 1, which keeps retries apart.
    pub fn finish(&mut self, job: &Job, outcome: Outcome, now: Millis, chance: f64) -> Result<(), Dropped> {
        let Some(entry) = self.entries.get_mut(&job.mailbox) else { return Ok(()) };
        let pause = match outcome {
            Outcome::Needless => Duration::ZERO,
            Outcome::Done => self.spacing,
            Outcome::Retry(least) => {
                let backoff = RETRY.0.saturating_mul(1 << entry.failures).min(RETRY.1);
                backoff.mul_f64(0.5 + chance / 2.0).max(least)
            }
        };
        self.due.insert((now.plus(pause), job.mailbox));
        let has_failed = matches!(outcome, Outcome::Retry(_));
        if has_failed && entry.failures + 1 < MAX_ATTEMPTS {
            entry.failures += 1;
            return Ok(());
        }
        entry.failures = 0;
        entry.ripe = None;
        entry.fresh.take_if(|_| outcome == Outcome::Done && entry.counted == job.counted);
        if has_failed { Err(Dropped) } else { Ok(()) }
    }

    /// Takes all blobs, ripe or not, for a last push. Mailboxes whose push service has failed keep waiting.
    pub fn take_all(&mut self) -> Vec<Job> {
        let take = |(mailbox, entry): (&MailboxKey, &mut Entry)| {
            Some(Job {
                mailbox: *mailbox,
                blobs: Blobs::union(entry.ripe.take(), entry.fresh.take())?,
                counted: entry.counted,
            })
        };
        self.entries.iter_mut().filter(|(_, entry)| entry.failures == 0).filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::blobs::LASTING;
    use super::*;
    use crate::domain::mailbox::BlobId;

    const MAILBOX: MailboxKey = MailboxKey([1; 32]);

    fn schedule() -> Schedule {
        Schedule::new(Duration::from_secs(3), Duration::from_secs(10))
    }

    fn blob(second: u64) -> BlobId {
        BlobId::first_after(Millis(second * 1000)).unwrap()
    }

    /// Stores a blob at each of these seconds. Returns the seconds at which jobs ran, and how many pushes were given up.
    fn run(stored: &[u64], mut outcome: impl FnMut(&Job, u64) -> Outcome) -> (Vec<u64>, usize) {
        let (mut schedule, mut ran, mut dropped) = (schedule(), Vec::new(), 0);
        for second in 0..8000 {
            let now = Millis(second * 1000);
            let job = schedule.next(now);
            if stored.contains(&second) {
                schedule.add(MAILBOX, Blobs::one(blob(second), LASTING), now).unwrap();
            }
            if let Some(job) = job {
                ran.push(second);
                dropped += usize::from(schedule.finish(&job, outcome(&job, second), now, 1.0).is_err());
            }
        }
        assert_eq!((schedule.len(), schedule.next_due()), (0, None));
        (ran, dropped)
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
    fn a_new_blob_does_not_shorten_the_wait_that_the_service_has_asked_for() {
        let throttled = |_: &Job, now| if now == 3 { Outcome::Retry(Duration::from_secs(100)) } else { Outcome::Done };
        assert_eq!(run(&[0, 20], throttled), (vec![3, 103], 0));
    }

    #[test]
    fn a_push_lasts_as_long_as_all_the_blobs_for_which_it_stands() {
        let mut schedule = schedule();
        for (second, expires) in [(0, 10_000), (1, 90_000), (2, 20_000)] {
            schedule.add(MAILBOX, Blobs::one(blob(second), Millis(expires)), Millis(second * 1000)).unwrap();
        }
        assert_eq!(schedule.next(Millis(3000)).unwrap().blobs.expires, Millis(90_000));
    }

    #[test]
    fn a_long_burst_is_remembered_by_its_range_alone() {
        for (count, listed) in [(32, Some(32)), (33, None)] {
            let mut schedule = schedule();
            (1..=count).for_each(|second| schedule.add(MAILBOX, Blobs::one(blob(second), LASTING), Millis(0)).unwrap());
            let Blobs { range, messages, .. } = schedule.take_all().remove(0).blobs;
            assert_eq!((range, messages.map(|messages| messages.len())), (blob(1)..=blob(count), listed));
        }
    }

    #[test]
    fn a_push_that_keeps_failing_is_given_up() {
        let (ran, dropped) = run(&[0], |_, _| Outcome::Retry(Duration::ZERO));
        assert_eq!((&ran[..4], ran.len(), dropped), (&[3, 4, 6, 10][..], MAX_ATTEMPTS as usize, 1));
    }

    #[test]
    fn a_full_schedule_takes_blobs_only_for_the_mailboxes_that_wait() {
        let mut schedule = schedule();
        let mailbox = |number: usize| MailboxKey(std::array::from_fn(|index| number.to_le_bytes()[index % 4]));
        (0..MAX_WAITING)
            .for_each(|number| schedule.add(mailbox(number), Blobs::one(blob(0), LASTING), Millis(0)).unwrap());
        assert_eq!(schedule.add(mailbox(MAX_WAITING), Blobs::one(blob(1), LASTING), Millis(0)), Err(Dropped));
        assert_eq!(schedule.add(mailbox(0), Blobs::one(blob(1), LASTING), Millis(0)), Ok(()));
    }
}
