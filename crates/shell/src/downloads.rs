//! The attachments that `receive` has heard of and not yet acknowledged. They are fetched and released in the
//! background, in turns on one connection, so neither a large one nor one whose node is down holds up anything else.
//! A turn begins while the chunks of the previous ones are still on their way, and turns are reported in order.

use std::collections::VecDeque;
use std::future::pending;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::folder::Folder;
use super::output::describe;
use waystation_client::advanced::{Partial, Turn};
use waystation_client::{Client, ClientId, Error, Message};
use waystation_platform::backoff::Backoff;

/// The most attachments in memory. Further ones stay at the relay until there is room.
const MAX_JOBS: usize = 2048;

/// The most turns that have begun and are not reported yet. Each may have a file open.
const MAX_RUNNING: usize = 32;

/// The time after which a download lets the others have their turns, if there are any.
const TURN: Duration = Duration::from_secs(2);

/// The bounds of the pause after a failure.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(15);

/// The time for one attempt at a release, and the time for which failed attempts keep the command from exiting.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_PATIENCE: Duration = Duration::from_secs(5);

/// The next thing to do with an attachment.
#[derive(Clone)]
pub(super) enum Stage {
    /// Nothing: it has been shown or has failed, and stays at the relay.
    Left,
    /// It could not be fetched for the pipe or the command, and is handed back after a pause.
    Postponed,
    Fetch(Arc<Folder>),
    Release,
}

/// The end of a stage.
pub(super) enum Report {
    /// The file is whole, and stays locked until the caller has given it its name.
    Fetched(Message, Option<Partial>),
    /// The pause of a postponed attachment is over.
    Due(Message),
    Released(Message),
    Gone(Message),
    /// An attachment is tried again, for this reason.
    Delayed(String),
    /// An attachment stays at the relay, for this reason.
    Failed(String),
}

struct Job {
    message: Message,
    stage: Stage,
    /// The time of its next turn, or the time at which its running turn has begun.
    due: Instant,
    running: Option<AbortOnDropHandle<anyhow::Result<Ended>>>,
    failing_since: Option<Instant>,
    backoff: Backoff,
}

/// The result of a turn that has not failed.
enum Ended {
    Progressed,
    Done(Option<Partial>),
}

pub(super) struct Downloads {
    client: Client,
    retry_for: Duration,
    jobs: VecDeque<Job>,
    /// Whether a job waits for the end of another's turn.
    is_crowded: Arc<AtomicBool>,
    pub(super) has_overflowed: bool,
}

impl Downloads {
    pub(super) fn new(client: Client, retry_for: Duration) -> Self {
        Self { client, retry_for, jobs: VecDeque::new(), is_crowded: Arc::default(), has_overflowed: false }
    }

    /// Whether a pointer is new and there is room for it. A duplicate is acknowledged together with its original.
    pub(super) fn admits(&mut self, message: &Message) -> bool {
        if self.jobs.iter_mut().any(|job| job.message.absorb(message)) {
            return false;
        }
        self.has_overflowed |= self.jobs.len() >= MAX_JOBS;
        self.jobs.len() < MAX_JOBS
    }

    /// Returns true once after an overflow, when there is room for the pointers that were left at the relay.
    pub(super) fn may_refetch(&mut self) -> bool {
        self.jobs.len() < MAX_JOBS / 2 && std::mem::take(&mut self.has_overflowed)
    }

    pub(super) fn add(&mut self, message: Message, stage: Stage) {
        let due = Instant::now() + if matches!(stage, Stage::Postponed) { LONGEST_BACKOFF } else { Duration::ZERO };
        let backoff = Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF);
        self.jobs.push_back(Job { message, stage, due, running: None, failing_since: None, backoff });
    }

    pub(super) fn has_any_from(&self, sender: ClientId) -> bool {
        self.jobs.iter().any(|job| job.message.from == sender)
    }

    /// Gives up everything but the releases.
    pub(super) fn stop_fetching(&mut self) {
        for job in self.jobs.iter_mut().filter(|job| !matches!(job.stage, Stage::Release)) {
            (job.stage, job.running) = (Stage::Left, None);
        }
    }

    /// Whether something is worth waiting for before the command exits.
    pub(super) fn has_work(&self) -> bool {
        let is_fetching = self.jobs.iter().any(Job::is_fetch);
        let patience = RELEASE_PATIENCE.min(self.retry_for);
        let mut releases = self.jobs.iter().filter(|job| matches!(job.stage, Stage::Release));
        is_fetching || releases.any(|job| job.failing_since.is_none_or(|since| since.elapsed() < patience))
    }

    /// Ends all work, and returns the attachments that are handled but not released.
    pub(super) fn close(&mut self) -> Vec<Message> {
        self.jobs.drain(..).filter(|job| matches!(job.stage, Stage::Release)).map(|job| job.message).collect()
    }

    /// Waits for the end of the oldest turn, and fetches no more than `wanted` files at once. Cancel-safe: the turns go
    /// on meanwhile.
    pub(super) async fn next(&mut self, wanted: u64) -> Option<Report> {
        let (index, result) = loop {
            if let Some(ended) = self.advance(wanted).await {
                break ended;
            }
        };
        let mut job = self.jobs.remove(index)?;
        job.running = None;
        match (result, &job.stage) {
            (Ok(Ended::Progressed), _) => {
                self.add(job.message, job.stage);
                None
            }
            (Ok(Ended::Done(file)), Stage::Fetch(_)) => Some(Report::Fetched(job.message, file)),
            (Ok(_), Stage::Release) => Some(Report::Released(job.message)),
            (Ok(_), _) => Some(Report::Due(job.message)),
            (Err(error), _) if is_gone(&error) => Some(Report::Gone(job.message)),
            (Err(error), _) => {
                let report = job.failed(&error, self.retry_for);
                self.jobs.push_back(job);
                report
            }
        }
    }

    /// Waits until the oldest turn has ended, and returns its job's index and its result, or else until another turn
    /// has begun or something is due. Releases go first, because they are quick and free the relay.
    async fn advance(&mut self, wanted: u64) -> Option<(usize, anyhow::Result<Ended>)> {
        let (now, jobs) = (Instant::now(), || self.jobs.iter().enumerate());
        let running = || jobs().filter(|(_, job)| job.running.is_some());
        let (count, fetching) = (running().count(), running().filter(|(_, job)| job.is_fetch()).count());
        let oldest = running().map(|(at, job)| (job.due, at)).min();
        let waiting = jobs().filter(|(_, job)| job.running.is_none() && !matches!(job.stage, Stage::Left));
        let next = waiting.map(|(at, job)| (job.due.max(now), job.is_fetch(), at)).min();
        let due = next.filter(|(due, ..)| *due == now);
        self.is_crowded.store(due.is_some() || count > 1, Ordering::Relaxed);
        let wake_at = next.map(|(due, ..)| due).filter(|at| *at > now);
        let begin = async {
            match due.filter(|(_, is_fetch, _)| count < MAX_RUNNING && !(*is_fetch && fetching as u64 >= wanted)) {
                Some((_, true, index)) => (index, Some(self.client.transfers().turn().await)),
                Some((_, false, index)) => (index, None),
                None => pending().await,
            }
        };
        let end = async {
            match oldest.and_then(|(_, index)| Some((index, self.jobs[index].running.as_mut()?))) {
                Some((index, task)) => (index, task.await.unwrap_or_else(|panic| Err(panic.into()))),
                None => pending().await,
            }
        };
        let (index, turn) = tokio::select! {
            biased;
            begun = begin => begun,
            ended = end => return Some(ended),
            () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => return None,
        };
        let (job, client, is_crowded) = (&mut self.jobs[index], self.client.clone(), self.is_crowded.clone());
        let task = tokio::spawn(take_turn(client, turn, job.message.clone(), job.stage.clone(), is_crowded));
        (job.due, job.running) = (Instant::now(), Some(AbortOnDropHandle::new(task)));
        None
    }
}

impl Job {
    fn is_fetch(&self) -> bool {
        matches!(self.stage, Stage::Fetch(_))
    }

    /// Schedules another attempt, or gives the download up.
    fn failed(&mut self, error: &anyhow::Error, retry_for: Duration) -> Option<Report> {
        let is_first = self.failing_since.is_none();
        let has_time = self.failing_since.get_or_insert_with(Instant::now).elapsed() < retry_for;
        self.due = Instant::now() + self.backoff.next(1.0);
        // Only a command without a limit waits for room on the disk, or goes on after the dialer has given up.
        let is_worth_waiting = match error.downcast_ref() {
            Some(Error::Refused(refusal)) => refusal.may_pass,
            Some(Error::Altered) => false,
            Some(Error::Broken(_)) => true,
            _ if error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == ErrorKind::ResourceBusy) => true,
            _ => retry_for == Duration::MAX,
        };
        let what = describe(&self.message);
        if matches!(self.stage, Stage::Release) {
            is_first.then(|| Report::Delayed(format!("the relay cannot delete {what} yet: {error:#}")))
        } else if has_time && is_worth_waiting {
            is_first.then(|| Report::Delayed(format!("waiting for {what}: {error:#}")))
        } else {
            self.stage = Stage::Left;
            Some(Report::Failed(format!("{what} stays at the relay: {error:#}")))
        }
    }
}

/// Whether an error says that the attachment will never come.
pub(super) fn is_gone(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(Error::is_gone)
}

async fn take_turn(
    client: Client,
    turn: Option<Turn>,
    message: Message,
    stage: Stage,
    is_crowded: Arc<AtomicBool>,
) -> anyhow::Result<Ended> {
    let (folder, pointer) = match (stage, &message.attachment) {
        (Stage::Fetch(folder), Some(pointer)) => (folder, pointer),
        (Stage::Release, Some(pointer)) => {
            let released =
                timeout(RELEASE_TIMEOUT, client.transfers().release(message.from, pointer.id, Duration::ZERO)).await;
            return Ok(released.context("it does not answer")?.map(|()| Ended::Done(None))?);
        }
        _ => return Ok(Ended::Done(None)),
    };
    let opened = message.clone();
    let size = pointer.size;
    let Some(partial) = spawn_blocking(move || folder.download(&opened, size)).await?? else {
        return Ok(Ended::Done(None));
    };
    let (download, turn) = client.download(&message).zip(turn).context("the download has no turn")?;
    let mut download = download.patience(Duration::ZERO, Duration::ZERO).in_turn(turn);
    let began = Instant::now();
    // A failure after some progress counts only if the next turn meets it again.
    let partial = download.write_to(partial, || began.elapsed() >= TURN && is_crowded.load(Ordering::Relaxed)).await?;
    Ok(if partial.is_whole() { Ended::Done(Some(partial)) } else { Ended::Progressed })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::tests::message;

    #[tokio::test]
    async fn pointers_beyond_the_limit_are_fetched_again_once_there_is_room() {
        let mut downloads = Downloads::new(crate::refusing::tests::idle_client(), Duration::ZERO);
        let numbered = |number: usize| message(1, number as u64, &Default::default());
        (1..MAX_JOBS).for_each(|number| downloads.add(numbered(number), Stage::Left));
        assert!(downloads.admits(&numbered(0)) && !downloads.admits(&numbered(1)));
        downloads.add(numbered(0), Stage::Left);
        assert!(!downloads.admits(&numbered(MAX_JOBS)) && !downloads.may_refetch());
        downloads.jobs.clear();
        assert!(downloads.may_refetch() && !downloads.may_refetch());
    }
}
