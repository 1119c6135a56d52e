//! `send --attach`: uploads a file once, and then sends each recipient its pointer.
//!
//! An upload that a later run can continue stays at the relay if the line is lost or the process is terminated. Any
//! other failure, and Ctrl-C, withdraws it. If the relay cannot find all chunks, a file starts over and a stream fails.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::signal::unix::Signal;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::checkpoint::{ANNOUNCED, Checkpoint, MAX_AGE, Progress};
use super::input::Attached;
use super::partial::remove;
use super::status::Status;
use waystation_client::Observer;
use waystation_client::error::TransferError;
use waystation_client::outbox::{Outbox, Outcome};
use waystation_client::transfers::Transfers;
use waystation_crypto::identity::ClientId;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_wire::attachment::{AttachmentId, ChunkSealer};

/// The time that is spent on withdrawing an unfinished upload. The relay deletes it within a day anyway.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a file starts over because the relay lacks some of its chunks.
pub(super) const MAX_RESTARTS: u32 = 3;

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
    /// SIGINT, which tells Ctrl-C from the other cause of `stop`.
    pub(super) interrupt: Signal,
    /// A hash of the sender's secret and of the options that a run must repeat to continue an upload.
    pub(super) secret: [u8; 32],
    pub(super) folders: Vec<PathBuf>,
    pub(super) name: Option<String>,
    pub(super) media_type: String,
    pub(super) lifetime: Option<Duration>,
    /// The checkpoints of the files that are sent. They keep a run after a kill from sending those files again.
    pub(super) done: Vec<PathBuf>,
}

/// One file on its way.
struct Upload {
    id: AttachmentId,
    contents: Option<Attached>,
    progress: Progress,
    checkpoint: Option<Checkpoint>,
    /// The size, which a stream has only at its end.
    size: Option<u64>,
}

impl Upload {
    fn save(&self) {
        self.checkpoint.iter().for_each(|checkpoint| checkpoint.write(self.id, self.progress));
    }
}

impl Attacher {
    pub(super) async fn send(
        &mut self,
        outbox: &mut Outbox,
        contents: Attached,
        path: Option<&Path>,
        restarts: u32,
    ) -> anyhow::Result<Sent> {
        let copy = contents.try_clone().filter(|_| restarts > 0);
        let mut upload = self.begin(contents, path).await?;
        let (sealer, stop) = (self.sealer(&upload.progress)?, self.stop.clone());
        let time_left = self.lifetime.map(|lifetime| lifetime.saturating_sub(upload.progress.age()));
        let (expires_at, recipients) = (time_left.map(|left| Instant::now() + left), outbox.recipients());
        let uploading = timeout(
            time_left.unwrap_or(Duration::MAX),
            self.upload(&mut upload, &recipients, expires_at, copy.is_some()),
        );
        let ended = stop.run_until_cancelled(uploading).await;
        let (uploaded, mut may_continue) = match ended {
            Some(Ok(result)) => {
                let error = result.as_ref().err().and_then(|error| error.downcast_ref::<TransferError>());
                let is_outage = error.is_some_and(TransferError::is_outage);
                (result, is_outage)
            }
            Some(Err(_)) => (Err(anyhow!("its lifetime has passed before the relay could store it")), false),
            None => {
                let is_terminated = timeout(Duration::ZERO, self.interrupt.recv()).await.is_err();
                (Err(anyhow!("the command was interrupted")), is_terminated)
            }
        };
        if let (Some(copy), Err(error)) = (copy, &uploaded)
            && error
                .downcast_ref()
                .is_some_and(|it: &TransferError| it.is_gone() || matches!(it, TransferError::Incomplete))
        {
            // The upload gets a new id, because the relay may have deleted the old one for good.
            self.status.warn(&format!("the upload starts over: {error}"));
            upload.checkpoint.take().map(|checkpoint| remove(&checkpoint.path)).transpose()?;
            self.abandon(&upload.progress).await?;
            return Box::pin(self.send(outbox, copy, path, restarts - 1)).await;
        }
        let (Progress { chunk_bytes, finished, .. }, size) = (upload.progress, upload.size.unwrap_or(0));
        let outcomes = if let Err(error) = uploaded {
            may_continue &= upload.checkpoint.is_some() && chunk_bytes > 0;
            if !may_continue {
                self.abandon(&upload.progress).await?;
            }
            outbox.fail(&format!("{error:#}"))
        } else {
            let name = self.name.clone().or_else(|| Some(path?.file_name()?.to_string_lossy().into_owned()));
            let pointer = sealer.pointer(size, chunk_bytes, name.unwrap_or_default(), self.media_type.clone());
            outbox.follow(self.transfers.dialer());
            let outcomes = outbox.send_pointer(&pointer, finished.unwrap_or_else(time::now), expires_at, &stop).await;
            let refused = outcomes.iter().filter(|outcome| outcome.is_refused && recipients.contains(&outcome.to));
            let refused = Vec::from_iter(refused.map(|outcome| outcome.to));
            may_continue = refused.is_empty() && outcomes.iter().any(|it| it.failure.is_some() && !it.is_refused);
            if outcomes.iter().all(|outcome| outcome.failure.is_none()) {
                upload.progress.stored = ANNOUNCED;
                upload.save();
            }
            self.release(sealer.id(), &refused).await;
            outcomes
        };
        if may_continue {
            let again = if upload.checkpoint.is_some() { "run the same command again to continue, or " } else { "" };
            self.status.warn(&format!("the relay keeps the upload: {again}delete it with --withdraw {}", sealer.id()));
            self.done.clear();
        } else if let Some(Checkpoint { path, .. }) = upload.checkpoint {
            match outcomes.iter().all(|outcome| outcome.failure.is_none()) {
                true => self.done.push(path),
                false => self.forget(&path),
            }
        }
        Ok(Sent { outcomes, size, attachment: Some(sealer.id()) })
    }

    /// Closes the connection. From now on, the same command sends its files anew.
    pub(super) async fn close(mut self) {
        self.done.iter().for_each(|path| self.forget(path));
        self.transfers.close().await;
    }

    fn forget(&self, checkpoint: &Path) {
        if let Err(error) = remove(checkpoint) {
            self.status.warn(&format!("cannot delete {}: {error}", checkpoint.display()));
        }
    }

    /// Continues the upload that an earlier run has left, or withdraws it if the file has changed since.
    async fn begin(&mut self, contents: Attached, path: Option<&Path>) -> anyhow::Result<Upload> {
        let metadata = if let Attached::File(file) = &contents { Some(&file.metadata) } else { None };
        let (mut progress, size) = (Progress::new(metadata), metadata.map(|metadata| metadata.len()));
        let path = std::path::absolute(path.unwrap_or("-".as_ref()))?;
        let name = digest(&[b"checkpoint", &self.secret, path.as_os_str().as_encoded_bytes()]);
        let opened = size.and_then(|_| self.folders.iter().find_map(|folder| Checkpoint::open(folder, name).ok()));
        if size.is_some() && opened.is_none() {
            self.status.warn("a later run cannot continue this upload; set XDG_STATE_HOME to a writable directory");
        }
        let checkpoint = opened.flatten().filter(|checkpoint| !self.done.contains(&checkpoint.path));
        let max_age = MAX_AGE.min(self.lifetime.unwrap_or(MAX_AGE));
        match checkpoint.as_ref().and_then(Checkpoint::read) {
            Some(earlier) if earlier.version == progress.version && earlier.age() < max_age => progress = earlier,
            Some(earlier) => self.abandon(&earlier).await?,
            None => {}
        }
        Ok(Upload { id: self.sealer(&progress)?.id(), contents: Some(contents), progress, checkpoint, size })
    }

    /// Stores the missing chunks, and finishes the upload. An upload that an earlier run has finished but not announced
    /// is finished again, because its node may have died since.
    async fn upload(
        &mut self,
        upload: &mut Upload,
        to: &[ClientId],
        expires_at: Option<Instant>,
        may_restart: bool,
    ) -> anyhow::Result<()> {
        ensure!(!to.is_empty(), "it was not sent, because an earlier message has failed");
        let Some(contents) = upload.contents.take().filter(|_| upload.progress.stored != ANNOUNCED) else {
            return Ok(());
        };
        let (chunk_bytes, limit) = self.transfers.limits().await?;
        check_size(upload.size.unwrap_or(0), limit)?;
        if upload.progress.chunk_bytes == 0 {
            upload.progress.chunk_bytes = chunk_bytes;
            upload.save();
        }
        let (start, sealer, (sender, chunks)) = (upload.progress, self.sealer(&upload.progress)?, mpsc::channel(2));
        let (id, began) = (upload.id, Instant::now());
        let reader = spawn_blocking(move || seal_chunks(contents, &start, &sealer, limit, &sender));
        let on_stored = || {
            upload.progress.stored += 1;
            upload.save();
            self.status.progress(u64::from(upload.progress.stored) * u64::from(start.chunk_bytes), upload.size);
        };
        self.transfers.store(id, chunks, expires_at, on_stored).await?;
        let size = *upload.size.insert(reader.await??);
        let file = self.sealer(&start)?.pointer(size, start.chunk_bytes, String::new(), String::new());
        let patience = if may_restart { began.elapsed().max(NODE_PATIENCE) } else { Duration::MAX };
        self.transfers.finish(&file, to, expires_at, patience).await?;
        upload.progress.finished.get_or_insert_with(time::now);
        upload.save();
        Ok(())
    }

    /// Withdraws an upload if it has begun, unless recipients may know of it.
    async fn abandon(&mut self, progress: &Progress) -> anyhow::Result<()> {
        if progress.chunk_bytes > 0 && progress.finished.is_none() {
            let id = self.sealer(progress)?.id();
            drop(timeout(WITHDRAWAL_TIMEOUT, self.transfers.withdraw(id)).await);
        }
        Ok(())
    }

    /// Keeps the relay from holding the file for recipients who will never hear of it.
    async fn release(&mut self, id: AttachmentId, recipients: &[ClientId]) {
        for to in recipients {
            if !matches!(self.stop.run_until_cancelled(self.transfers.release_for(id, *to)).await, Some(Ok(()))) {
                return self
                    .status
                    .warn(&format!("the relay keeps the file until it expires or you pass --withdraw {id}"));
            }
        }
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
