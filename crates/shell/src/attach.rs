//! `send --attach`: uploads a file once, and then sends each recipient its pointer. Uploads run ahead of the pointers,
//! which are sent in order.
//!
//! An upload that a later run can continue stays at the relay if the line is lost or the process is terminated. Any
//! other failure, and Ctrl-C, withdraws it. If the relay cannot find all chunks, a file starts over and a stream fails.

use std::cell::{Cell, RefCell};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use futures::future::{BoxFuture, Shared, join_all};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::checkpoint::{ANNOUNCED, Checkpoint, MAX_AGE, Progress};
use super::input::Attached;
use super::partial::remove;
use super::status::Status;
use waystation_client::Observer;
use waystation_client::error::TransferError;
use waystation_client::outbox::{AFTER_FAILURE, Announcement, EXPIRED, INTERRUPTED, Outbox, Outcome};
use waystation_client::transfers::{Transfers, Turn};
use waystation_crypto::identity::ClientId;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_wire::attachment::{AttachmentId, ChunkSealer, Pointer};

/// The time that is spent on withdrawing an unfinished upload. The relay deletes it within a day anyway.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a file starts over because the relay lacks some of its chunks.
const MAX_RESTARTS: u32 = 3;

/// A file starts over if a node with some of its chunks stays away for this long, and for as long as the upload took.
const NODE_PATIENCE: Duration = Duration::from_secs(15);

/// The result of sending one input.
pub(super) struct Sent {
    pub(super) outcomes: Vec<Outcome>,
    pub(super) size: u64,
    pub(super) attachment: Option<AttachmentId>,
}

/// Sends the attachments of one command.
pub(super) struct Attacher {
    pub(super) transfers: Transfers,
    pub(super) status: Arc<Status>,
    pub(super) stop: CancellationToken,
    /// Ends at SIGINT, which tells Ctrl-C from the other cause of `stop`.
    pub(super) interrupt: Shared<BoxFuture<'static, ()>>,
    /// A hash of the sender's secret and of the options that a run must repeat to continue an upload.
    pub(super) secret: [u8; 32],
    pub(super) folders: Vec<PathBuf>,
    pub(super) name: Option<String>,
    pub(super) media_type: String,
    pub(super) lifetime: Option<Duration>,
    /// The checkpoints of the files that are sent. They keep a run after a kill from sending those files again.
    pub(super) done: RefCell<Vec<PathBuf>>,
    /// Whether an upload stays at the relay for a later run, which then has to continue the whole command.
    pub(super) is_suspended: Cell<bool>,
    /// The recipients for whom no message has failed. Uploads are given up once there are none.
    pub(super) recipients: watch::Sender<Vec<ClientId>>,
}

/// One file on its way.
pub(super) struct Upload {
    id: AttachmentId,
    name: String,
    progress: Progress,
    checkpoint: Option<Checkpoint>,
    /// The size, which a stream has only at its end.
    size: Option<u64>,
    expires_at: Option<Instant>,
    /// The recipients for whom the relay keeps it.
    recipients: Vec<ClientId>,
    failure: Option<anyhow::Error>,
    /// Whether this run has tried to send its pointers.
    is_announced: bool,
}

impl Upload {
    /// Returns the outcomes of the recipients for whom the relay keeps the file.
    fn own<'a>(&'a self, outcomes: &'a [Outcome]) -> impl Iterator<Item = &'a Outcome> {
        outcomes.iter().filter(|outcome| self.recipients.contains(&outcome.to))
    }

    fn save(&self) {
        self.checkpoint.iter().for_each(|checkpoint| checkpoint.write(self.id, self.progress));
    }
}

impl Attacher {
    /// Stores a file at the relay. The result, which may be a failure, must be passed to [`Attacher::announce`].
    pub(super) async fn upload(
        &self,
        mut contents: Attached,
        path: Option<&Path>,
        turn: Turn,
    ) -> anyhow::Result<Upload> {
        let (mut turn, mut restarts) = (Some(turn), MAX_RESTARTS);
        loop {
            let copy = contents.try_clone().filter(|_| restarts > 0);
            let (mut upload, mut recipients) = (self.begin(&contents, path).await?, self.recipients.subscribe());
            let time_left = upload.expires_at.map_or(Duration::MAX, |at| at - Instant::now());
            upload.failure = tokio::select! {
                biased;
                () = self.stop.cancelled() => Some(anyhow!(INTERRUPTED)),
                _ = recipients.wait_for(Vec::is_empty) => Some(anyhow!(AFTER_FAILURE)),
                stored = timeout(time_left, self.store(&mut upload, contents, turn.take(), copy.is_some())) => {
                    stored.map_or(Some(anyhow!(EXPIRED)), Result::err)
                }
            };
            let error = upload.failure.as_ref().and_then(|error| error.downcast_ref::<TransferError>());
            let is_lost = |error: &&TransferError| error.is_gone() || matches!(error, TransferError::Incomplete);
            let Some((copy, error)) = copy.zip(error.filter(is_lost)) else { return Ok(upload) };
            // The upload gets a new id, because the relay may have deleted the old one for good.
            self.status.warn(&format!("the upload starts over: {error}"));
            upload.checkpoint.take().map(|checkpoint| remove(&checkpoint.path)).transpose()?;
            self.abandon(&upload.progress).await?;
            (contents, restarts) = (copy, restarts - 1);
        }
    }

    /// Sends the pointers of uploads, up to the first that has failed, and cleans up after all of them.
    pub(super) async fn announce(&self, outbox: &mut Outbox, mut uploads: Vec<Upload>) -> anyhow::Result<Vec<Sent>> {
        let is_wanted = !self.stop.is_cancelled() && !self.recipients.borrow().is_empty();
        let announcement = |upload: &mut Upload| {
            let finished = *upload.progress.finished.get_or_insert_with(time::now);
            upload.save();
            upload.is_announced = true;
            Ok(Announcement { pointer: self.pointer(upload)?, finished, expires_at: upload.expires_at })
        };
        let stored = uploads.iter_mut().take_while(|upload| is_wanted && upload.failure.is_none());
        let announcements = stored.map(announcement).collect::<anyhow::Result<Vec<_>>>()?;
        outbox.follow(self.transfers.dialer());
        let mut announced = outbox.announce(&announcements, &self.stop).await.into_iter();

        let is_terminated = self.stop.is_cancelled() && timeout(Duration::ZERO, self.interrupt.clone()).await.is_err();
        let mut endings = Vec::new();
        for upload in uploads {
            let (outcomes, may_continue) = match announced.next() {
                Some(outcomes) => {
                    let failures = || upload.own(&outcomes).filter(|outcome| outcome.failure.is_some());
                    let may_continue = failures().next().is_some() && failures().all(|outcome| !outcome.is_refused);
                    (outcomes, may_continue)
                }
                None => {
                    let (cause, may_pass) = match &upload.failure {
                        _ if self.stop.is_cancelled() => (INTERRUPTED.to_owned(), is_terminated),
                        Some(error) if !outbox.recipients().is_empty() => {
                            (format!("{error:#}"), error.downcast_ref().is_some_and(TransferError::is_outage))
                        }
                        _ => (AFTER_FAILURE.to_owned(), self.is_suspended.get()),
                    };
                    (outbox.fail(&cause), may_pass && upload.checkpoint.is_some() && upload.progress.chunk_bytes > 0)
                }
            };
            self.is_suspended.set(self.is_suspended.get() || may_continue);
            endings.push(self.end(upload, outcomes, may_continue));
        }
        self.recipients.send_replace(outbox.recipients());
        join_all(endings).await.into_iter().collect()
    }

    /// Leaves at the relay and in the checkpoint only what a recipient or a later run needs.
    async fn end(&self, mut upload: Upload, outcomes: Vec<Outcome>, may_continue: bool) -> anyhow::Result<Sent> {
        let (id, is_sent) = (upload.id, outcomes.iter().all(|outcome| outcome.failure.is_none()));
        if may_continue {
            let again = if upload.checkpoint.is_some() { "run the same command again to continue, or " } else { "" };
            self.status.warn(&format!("the relay keeps the upload: {again}delete it with --withdraw {id}"));
        } else if is_sent {
            upload.progress.stored = ANNOUNCED;
            upload.save();
            self.done.borrow_mut().extend(upload.checkpoint.map(|checkpoint| checkpoint.path));
        } else {
            // The relay deletes an unfinished upload by itself.
            let is_cleared = match upload.is_announced {
                true => self.release(id, upload.own(&outcomes).filter(|outcome| outcome.is_refused)).await,
                false => self.abandon(&upload.progress).await? || upload.failure.is_some(),
            };
            if !is_cleared {
                self.status.warn(&format!("the relay keeps the file until it expires or you pass --withdraw {id}"));
            }
            upload.checkpoint.iter().for_each(|checkpoint| self.forget(&checkpoint.path));
        }
        Ok(Sent { outcomes, size: upload.size.unwrap_or(0), attachment: Some(id) })
    }

    /// Closes the connection. From now on, the same command sends its files anew, unless it has to be continued.
    pub(super) async fn close(self) {
        self.done.take().iter().filter(|_| !self.is_suspended.get()).for_each(|path| self.forget(path));
        self.transfers.close().await;
    }

    fn forget(&self, checkpoint: &Path) {
        if let Err(error) = remove(checkpoint) {
            self.status.warn(&format!("cannot delete {}: {error}", checkpoint.display()));
        }
    }

    /// Continues the upload that an earlier run has left, or withdraws it if the file has changed since.
    async fn begin(&self, contents: &Attached, path: Option<&Path>) -> anyhow::Result<Upload> {
        let name = self.name.clone().or_else(|| Some(path?.file_name()?.to_string_lossy().into_owned()));
        let metadata = if let Attached::File(file) = contents { Some(&file.metadata) } else { None };
        let (mut progress, size) = (Progress::new(metadata), metadata.map(|metadata| metadata.len()));
        let path = std::path::absolute(path.unwrap_or("-".as_ref()))?;
        let hash = digest(&[b"checkpoint", &self.secret, path.as_os_str().as_encoded_bytes()]);
        let opened = size.and_then(|_| self.folders.iter().find_map(|folder| Checkpoint::open(folder, hash).ok()));
        if size.is_some() && opened.is_none() {
            self.status.warn("a later run cannot continue this upload; set XDG_STATE_HOME to a writable directory");
        }
        let checkpoint = opened.flatten().filter(|checkpoint| !self.done.borrow().contains(&checkpoint.path));
        let max_age = MAX_AGE.min(self.lifetime.unwrap_or(MAX_AGE));
        match checkpoint.as_ref().and_then(Checkpoint::read) {
            Some(earlier) if earlier.version == progress.version && earlier.age() < max_age => progress = earlier,
            Some(earlier) => _ = self.abandon(&earlier).await?,
            None => {}
        }
        Ok(Upload {
            id: self.sealer(&progress)?.id(),
            name: name.unwrap_or_default(),
            progress,
            checkpoint,
            size,
            expires_at: self.lifetime.map(|lifetime| Instant::now() + lifetime.saturating_sub(progress.age())),
            recipients: self.recipients.borrow().clone(),
            failure: None,
            is_announced: false,
        })
    }

    /// Stores the missing chunks, and finishes the upload. An upload that an earlier run has finished but not announced
    /// is finished again, because its node may have died since.
    async fn store(
        &self,
        upload: &mut Upload,
        contents: Attached,
        turn: Option<Turn>,
        may_restart: bool,
    ) -> anyhow::Result<()> {
        if upload.progress.stored == ANNOUNCED {
            return Ok(());
        }
        let (chunk_bytes, limit) = self.transfers.limits().await?;
        check_size(upload.size.unwrap_or(0), limit)?;
        if upload.progress.chunk_bytes == 0 {
            upload.progress.chunk_bytes = chunk_bytes;
            upload.save();
        }
        let (start, sealer, (sender, chunks)) = (upload.progress, self.sealer(&upload.progress)?, mpsc::channel(2));
        let (id, expires_at, began) = (upload.id, upload.expires_at, Instant::now());
        let reader = spawn_blocking(move || seal_chunks(contents, &start, &sealer, limit, &sender));
        let on_stored = || {
            upload.progress.stored += 1;
            upload.save();
            self.status.progress(u64::from(upload.progress.stored) * u64::from(start.chunk_bytes), upload.size);
        };
        self.transfers.store(id, chunks, turn, expires_at, on_stored).await?;
        upload.size = Some(reader.await??);
        let patience = if may_restart { began.elapsed().max(NODE_PATIENCE) } else { Duration::MAX };
        Ok(self.transfers.finish(&self.pointer(upload)?, &upload.recipients, expires_at, patience).await?)
    }

    fn pointer(&self, Upload { progress, size, name, .. }: &Upload) -> anyhow::Result<Pointer> {
        Ok(self.sealer(progress)?.pointer(
            size.unwrap_or(0),
            progress.chunk_bytes,
            name.clone(),
            self.media_type.clone(),
        ))
    }

    /// Withdraws an upload if it has begun, unless recipients may know of it. Returns whether it has.
    async fn abandon(&self, progress: &Progress) -> anyhow::Result<bool> {
        let withdraw = self.transfers.withdraw(self.sealer(progress)?.id());
        let is_due = progress.chunk_bytes > 0 && progress.finished.is_none();
        Ok(is_due && matches!(timeout(WITHDRAWAL_TIMEOUT, withdraw).await, Ok(Ok(()))))
    }

    /// Keeps the relay from holding the file for recipients who will never hear of it. Returns whether that has worked.
    async fn release(&self, id: AttachmentId, refused: impl Iterator<Item = &Outcome>) -> bool {
        for Outcome { to, .. } in refused {
            if !matches!(self.stop.run_until_cancelled(self.transfers.release_for(id, *to)).await, Some(Ok(()))) {
                return false;
            }
        }
        true
    }

    fn sealer(&self, progress: &Progress) -> anyhow::Result<ChunkSealer> {
        let derive = |purpose: &[u8]| digest(&[purpose, &self.secret, &progress.salt]);
        Ok(ChunkSealer::new(&derive(b"signing"), derive(b"encryption"))?)
    }
}

fn check_size(bytes: u64, limit: u64) -> anyhow::Result<()> {
    ensure!(limit > 0, "the relay's operator has turned attachments off");
    ensure!(bytes <= limit, "the relay takes attachments of at most {limit} bytes");
    Ok(())
}

/// Reads and seals the chunks that are not stored yet, and returns the size of the whole file.
fn seal_chunks(
    mut contents: Attached,
    start: &Progress,
    sealer: &ChunkSealer,
    limit: u64,
    chunks: &mpsc::Sender<(u32, Vec<u8>)>,
) -> anyhow::Result<u64> {
    let (mut index, chunk_bytes) = (start.stored, u64::from(start.chunk_bytes));
    loop {
        let (offset, mut data) = (u64::from(index) * chunk_bytes, Vec::new());
        let end = match &mut contents {
            Attached::File(file) => {
                data = file.read_at(offset, chunk_bytes)?;
                file.metadata.len().min(offset + chunk_bytes)
            }
            Attached::Small(bytes) => offset + bytes.take(chunk_bytes).read_to_end(&mut data)? as u64,
            Attached::Stream(stream) => offset + stream.take(chunk_bytes).read_to_end(&mut data)? as u64,
        };
        check_size(end, limit)?;
        if index == 0 || !data.is_empty() {
            chunks.blocking_send((index, sealer.seal(index, &data))).context("the upload has ended")?;
        }
        if end < offset + chunk_bytes {
            return Ok(end);
        }
        index += 1;
    }
}
