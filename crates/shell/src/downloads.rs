//! The attachments that `receive` has heard of and not yet acknowledged. They are fetched and released in the
//! background, in turns on one connection, so neither a large one nor one whose node is down holds up anything else.

use std::collections::VecDeque;
use std::future::pending;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::Mutex;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::folder::Folder;
use super::output::describe;
use super::partial::Partial;
use waystation_client::assembly::Message;
use waystation_client::dialer::Dialer;
use waystation_client::error::TransferError;
use waystation_client::transfers::Transfers;
use waystation_crypto::identity::ClientId;
use waystation_platform::backoff::Backoff;
use waystation_wire::attachment::Pointer;

/// The most attachments in memory. Further ones stay at the relay until there is room.
const MAX_JOBS: usize = 2048;

/// The time after which a download lets the others have their turns.
const TURN: Duration = Duration::from_secs(2);

/// A download is synced after this many bytes or a hundredth of the file, whichever is more, and after each turn.
const COMMIT_BYTES: u64 = 1 << 20;

/// The bounds of the pause after a failure.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(15);

/// The time for one attempt at a release, and the time for which failed attempts keep the command from exiting.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_PATIENCE: Duration = Duration::from_secs(5);

/// The connection is closed after this long without work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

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
    due: Instant,
    failing_since: Option<Instant>,
    backoff: Backoff,
}

/// The result of a turn that has not failed.
enum Turn {
    Progressed,
    Done(Option<Partial>),
}

pub(super) struct Downloads {
    transfers: Arc<Mutex<Transfers>>,
    retry_for: Duration,
    jobs: VecDeque<Job>,
    /// The index of the job that has its turn, and its task.
    running: Option<(usize, AbortOnDropHandle<anyhow::Result<Turn>>)>,
    close_at: Option<Instant>,
    pub(super) has_overflowed: bool,
}

impl Downloads {
    pub(super) fn new(dialer: &Dialer) -> Self {
        let (transfers, retry_for) = (Arc::new(Mutex::new(Transfers::new(dialer))), dialer.retry_for());
        Self { transfers, retry_for, jobs: VecDeque::new(), running: None, close_at: None, has_overflowed: false }
    }

    /// Whether a pointer is new and there is room for it. A duplicate is acknowledged together with its original.
    pub(super) fn admits(&mut self, message: &Message) -> bool {
        if let Some(job) =
            self.jobs.iter_mut().find(|it| (it.message.from, it.message.id) == (message.from, message.id))
        {
            job.message.blobs.extend(&message.blobs);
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
        self.jobs.push_back(Job { message, stage, due, failing_since: None, backoff });
    }

    pub(super) fn has_any_from(&self, sender: ClientId) -> bool {
        self.jobs.iter().any(|job| job.message.from == sender)
    }

    /// Gives up everything but the releases.
    pub(super) fn stop_fetching(&mut self) {
        self.jobs.iter_mut().filter(|job| !matches!(job.stage, Stage::Release)).for_each(|job| job.stage = Stage::Left);
        self.running.take_if(|(index, _)| matches!(self.jobs[*index].stage, Stage::Left));
    }

    /// Whether something is worth waiting for before the command exits.
    pub(super) fn has_work(&self) -> bool {
        let is_fetching = self.jobs.iter().any(|job| matches!(job.stage, Stage::Fetch(_)));
        let patience = RELEASE_PATIENCE.min(self.retry_for);
        let mut releases = self.jobs.iter().filter(|job| matches!(job.stage, Stage::Release));
        is_fetching || releases.any(|job| job.failing_since.is_none_or(|since| since.elapsed() < patience))
    }

    /// Ends all work, and returns the attachments that are handled but not released.
    pub(super) async fn close(&mut self) -> Vec<Message> {
        self.running = None;
        self.transfers.lock().await.close().await;
        self.jobs.drain(..).filter(|job| matches!(job.stage, Stage::Release)).map(|job| job.message).collect()
    }

    /// Waits for the end of the next turn. Cancel-safe: the turn goes on meanwhile.
    pub(super) async fn next(&mut self) -> Option<Report> {
        if self.running.is_none() {
            let index = self.next_due().await;
            let Job { message, stage, .. } = &self.jobs[index];
            let turn = tokio::spawn(take_turn(self.transfers.clone(), message.clone(), stage.clone()));
            self.running = Some((index, AbortOnDropHandle::new(turn)));
        }
        let (index, turn) = self.running.as_mut()?;
        let result = turn.await.unwrap_or_else(|panic| Err(panic.into()));
        let mut job = self.jobs.remove(*index)?;
        (self.running, self.close_at) = (None, Some(Instant::now() + IDLE_TIMEOUT));
        match (result, &job.stage) {
            (Ok(Turn::Progressed), _) => {
                self.add(job.message, job.stage);
                None
            }
            (Ok(Turn::Done(file)), Stage::Fetch(_)) => Some(Report::Fetched(job.message, file)),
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

    /// Waits until a job is due, and returns its index. Releases go first, because they are quick and free the relay.
    async fn next_due(&mut self) -> usize {
        loop {
            let now = Instant::now();
            let waiting = self.jobs.iter().enumerate().filter(|(_, job)| !matches!(job.stage, Stage::Left));
            let next = waiting.map(|(at, job)| (job.due.max(now), !matches!(job.stage, Stage::Release), at)).min();
            if let Some((_, _, index)) = next.filter(|(due, ..)| *due == now) {
                return index;
            }
            if self.close_at.take_if(|at| *at <= now).is_some() {
                self.transfers.lock().await.close().await;
            }
            match next.map(|(due, ..)| due).into_iter().chain(self.close_at).min() {
                Some(at) => sleep_until(at).await,
                None => pending().await,
            }
        }
    }
}

impl Job {
    /// Schedules another attempt, or gives the download up.
    fn failed(&mut self, error: &anyhow::Error, retry_for: Duration) -> Option<Report> {
        let is_first = self.failing_since.is_none();
        let has_time = self.failing_since.get_or_insert_with(Instant::now).elapsed() < retry_for;
        self.due = Instant::now() + self.backoff.next(1.0);
        // Only a command without a limit waits for room on the disk, or goes on after the dialer has given up.
        let is_worth_waiting = match error.downcast_ref() {
            Some(TransferError::Refused { may_pass, .. }) => *may_pass,
            Some(TransferError::Altered) => false,
            Some(TransferError::Broken(_)) => true,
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
    error.downcast_ref().is_some_and(TransferError::is_gone)
}

async fn take_turn(transfers: Arc<Mutex<Transfers>>, message: Message, stage: Stage) -> anyhow::Result<Turn> {
    let mut transfers = transfers.lock().await;
    match (stage, &message.pointer) {
        (Stage::Fetch(folder), Some(pointer)) => return fetch(&mut transfers, &folder, &message, pointer).await,
        (Stage::Release, Some(pointer)) => {
            timeout(RELEASE_TIMEOUT, transfers.release(message.from, pointer.id))
                .await
                .context("it does not answer")??;
        }
        _ => {}
    }
    Ok(Turn::Done(None))
}

async fn fetch(
    transfers: &mut Transfers,
    folder: &Folder,
    message: &Message,
    pointer: &Pointer,
) -> anyhow::Result<Turn> {
    let mut partial = match block_in_place(|| folder.download(message, pointer.size))? {
        // The chunk of an empty file is fetched too, because its sender may have withdrawn it.
        Some(partial) if !partial.is_whole() || pointer.size == 0 => partial,
        whole => return Ok(Turn::Done(whole)),
    };
    let (first, began) = ((partial.received() / u64::from(pointer.chunk_bytes)) as u32, Instant::now());
    let (mut download, mut end) =
        (transfers.download(message.from, pointer, first..pointer.chunks()), pointer.offset(first));
    loop {
        let data = match download.next(Duration::ZERO).await {
            Ok(Some(data)) => data,
            Err(error) if end == pointer.offset(first) => return Err(error.into()),
            // A failure after some progress counts only if the next turn meets it again.
            Ok(None) | Err(_) => break,
        };
        block_in_place(|| partial.write(end, &data))?;
        end += data.len() as u64;
        if end >= partial.received() + COMMIT_BYTES.max(pointer.size / 100) {
            block_in_place(|| partial.commit(0..end))?;
        }
        if began.elapsed() >= TURN {
            download.wind_down();
        }
    }
    block_in_place(|| partial.commit(0..end))?;
    Ok(if partial.is_whole() { Turn::Done(Some(partial)) } else { Turn::Progressed })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::tests::message;

    #[test]
    fn pointers_beyond_the_limit_are_fetched_again_once_there_is_room() {
        let mut downloads = Downloads::new(&crate::refusing::tests::idle_dialer());
        let numbered = |number: usize| message(1, number as u64, &Default::default());
        (1..MAX_JOBS).for_each(|number| downloads.add(numbered(number), Stage::Left));
        assert!(downloads.admits(&numbered(0)) && !downloads.admits(&numbered(1)));
        downloads.add(numbered(0), Stage::Left);
        assert!(!downloads.admits(&numbered(MAX_JOBS)) && !downloads.may_refetch());
        downloads.jobs.clear();
        assert!(downloads.may_refetch() && !downloads.may_refetch());
    }
}
