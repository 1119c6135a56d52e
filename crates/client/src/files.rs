//! Sends one attachment: uploads its chunks once, and then sends each recipient the pointer to them.
//!
//! If the relay cannot find all chunks at the end, a file starts over and a stream fails.

mod checkpoint;
mod progress;
pub(super) mod task;

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::error::Error;
use super::expiry::Expiry;
use super::outbox::{Outbox, Outcome, Outgoing, Sending, check_recipients, distinct};
use super::source::{Source, Unchanging};
use super::transfers::{CLEANUP_GRACE, Transfers, Turn};
use waystation_crypto::identity::ClientId;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_wire::attachment::{
    AttachmentId, ChunkSealer, MAX_CAPTION_BYTES, MAX_NAME_BYTES, MAX_TYPE_BYTES, Pointer,
};

pub use checkpoint::Checkpoint;
pub use progress::Progress;

/// How often a file starts over because the relay lacks some of its chunks.
const MAX_RESTARTS: u32 = 3;

/// A file starts over if a node with some of its chunks stays away for this long, and for as long as the upload took.
const NODE_PATIENCE: Duration = Duration::from_secs(15);

/// How often an upload looks at its lifetime, because a timer stands still while the device sleeps.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// A file that is to be sent as an attachment.
#[must_use]
pub struct OutgoingFile {
    contents: Contents,
    name: String,
    media_type: String,
    caption: Bytes,
    lifetime: Option<Duration>,
    checkpoint: Option<PathBuf>,
}

#[derive(Clone)]
enum Contents {
    Source(Arc<dyn Source>),
    Stream(Arc<Mutex<dyn Read + Send>>),
}

impl OutgoingFile {
    /// Takes a file that is in memory, and the name under which the recipients see it.
    pub fn new(name: impl Into<String>, data: impl Into<Bytes>) -> Self {
        Self::from_source(name, Arc::<Bytes>::new(data.into()))
    }

    /// Opens a file, which keeps its name. It is read while it is sent, and must not change until then.
    ///
    /// # Errors
    /// If it cannot be opened, or is no regular file.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        let name = path.as_ref().file_name().unwrap_or_default().to_string_lossy();
        Ok(Self::from_source(name, Arc::new(Unchanging::new(File::open(&path)?)?)))
    }

    /// Takes a stream of any length, which may block. It is read once, so its upload cannot start over.
    pub fn from_reader(name: impl Into<String>, reader: impl Read + Send + 'static) -> Self {
        Self::with(name.into(), Contents::Stream(Arc::new(Mutex::new(reader))))
    }

    /// Takes contents of your own kind, which may block.
    pub fn from_source(name: impl Into<String>, source: Arc<dyn Source>) -> Self {
        Self::with(name.into(), Contents::Source(source))
    }

    /// Sets the media type, such as `image/jpeg`.
    pub fn media_type(self, media_type: impl Into<String>) -> Self {
        Self { media_type: media_type.into(), ..self }
    }

    /// Adds up to 8,192 bytes, which the recipients get as the data of the message.
    pub fn caption(self, caption: impl Into<Bytes>) -> Self {
        Self { caption: caption.into(), ..self }
    }

    /// Has the relay delete the file if it is not fetched within this time, which begins with the upload and also
    /// passes while the device sleeps. If the relay keeps no attachment for so long, the upload fails with
    /// [`Error::TooLarge`].
    pub fn lifetime(self, lifetime: impl Into<Option<Duration>>) -> Self {
        Self { lifetime: lifetime.into(), ..self }
    }

    /// Has [`Client::send_file`](crate::Client::send_file) save its progress in a small file at `path`, which holds no
    /// secret. If the call is cancelled, gives up connecting or is killed, the upload then stays at the relay, and the
    /// same call continues it within 20 hours, also in another process. Once the upload has succeeded or has failed
    /// for good, the checkpoint is deleted.
    ///
    /// If the file, its description or its recipients have changed, the earlier upload is withdrawn and a new one
    /// begins. So give each upload its own path. A stream can have no checkpoint.
    pub fn checkpoint(self, path: impl Into<PathBuf>) -> Self {
        Self { checkpoint: Some(path.into()), ..self }
    }

    fn with(name: String, contents: Contents) -> Self {
        Self { contents, name, media_type: String::new(), caption: Bytes::new(), lifetime: None, checkpoint: None }
    }
}

impl fmt::Debug for OutgoingFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutgoingFile").field("name", &self.name).finish_non_exhaustive()
    }
}

/// One file on its way. Call [`FileUpload::store`], and then [`FileUpload::announce`] or [`FileUpload::abandon`].
pub struct FileUpload {
    transfers: Transfers,
    outbox: Outbox,
    recipients: Arc<[ClientId]>,
    file: OutgoingFile,
    secret: [u8; 32],
    progress: Progress,
    sealer: Arc<ChunkSealer>,
    /// The size, which a stream has only at its end.
    size: Option<u64>,
    expiry: Option<Expiry>,
}

impl FileUpload {
    pub(super) fn new(
        transfers: Transfers,
        outbox: Outbox,
        to: &[ClientId],
        file: OutgoingFile,
    ) -> Result<Self, Error> {
        let recipients = distinct(to);
        check_recipients(&recipients)?;
        for (what, bytes, most) in [
            ("name", file.name.len(), MAX_NAME_BYTES),
            ("media type", file.media_type.len(), MAX_TYPE_BYTES),
            ("caption", file.caption.len(), MAX_CAPTION_BYTES),
        ] {
            if bytes > most {
                return Err(Error::Invalid(format!("the {what} of a file can have at most {most} bytes")));
            }
        }
        let secret = rand::random();
        let progress = Progress::begin();
        let size = if let Contents::Source(source) = &file.contents { Some(source.size()) } else { None };
        let sealer = sealer(&secret, &progress)?;
        let expiry = expiry(&file, &progress);
        Ok(Self { transfers, outbox, recipients, file, secret, progress, sealer, size, expiry })
    }

    /// Goes on from saved progress, or from [`Progress::begin`]. The keys follow from it and from `secret`, which a
    /// later run must therefore repeat. Resume only the same, unchanged file, for the same recipients.
    ///
    /// # Errors
    /// [`Error::Invalid`] if no key can be made.
    pub fn resume(&mut self, secret: [u8; 32], progress: Progress) -> Result<(), Error> {
        self.sealer = sealer(&secret, &progress)?;
        self.expiry = expiry(&self.file, &progress);
        self.secret = secret;
        self.progress = progress;
        Ok(())
    }

    /// Goes on from a checkpoint. If that is for another version of the file or too old, withdraws its upload and
    /// begins a new one. `secret` is that of [`FileUpload::resume`].
    ///
    /// # Errors
    /// Like [`FileUpload::resume`].
    pub async fn continue_from(&mut self, secret: [u8; 32], checkpoint: &Checkpoint) -> Result<(), Error> {
        let saved = checkpoint.read();
        if let Some(saved) = &saved {
            self.resume(secret, saved.progress)?;
            let max_age = self.file.lifetime.unwrap_or(Duration::MAX).min(Checkpoint::MAX_AGE);
            if saved.version == checkpoint.version && saved.id == self.id() && saved.progress.age() < max_age {
                return Ok(());
            }
        }
        self.resume(secret, Progress::begin())?;
        if let Some(saved) = saved {
            withdraw(&self.transfers, saved.id, saved.progress).await;
        }
        Ok(())
    }

    /// Returns the id of the attachment, which changes if the upload starts over.
    #[must_use]
    pub fn id(&self) -> AttachmentId {
        self.sealer.id()
    }

    /// Returns how far the upload has come.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Returns the size of the file, which a stream has only at its end.
    #[must_use]
    pub fn size(&self) -> Option<u64> {
        self.size
    }

    /// Stores the missing chunks, and finishes the upload. `save` is called whenever the progress has changed. An
    /// upload that an earlier run has finished is finished again, because its node may have died since.
    ///
    /// # Errors
    /// After one for which [`Error::is_outage`] holds, the upload can be resumed.
    pub async fn store(
        &mut self,
        mut turn: Option<Turn>,
        mut save: impl FnMut(AttachmentId, Progress),
    ) -> Result<(), Error> {
        let mut restarts = if matches!(self.file.contents, Contents::Source(_)) { MAX_RESTARTS } else { 0 };
        let _in_use = self.transfers.in_use();
        loop {
            match unless_expired(self.expiry, self.attempt(turn.take(), restarts > 0, &mut save)).await {
                Err(error) if restarts > 0 && (error.is_gone() || matches!(error, Error::ChunksMissing)) => {
                    self.transfers.options.observer.warn(&format!("the upload starts over: {error}"));
                }
                ended => return ended,
            }
            // The upload gets a new id, because the relay may have deleted the old one for good.
            let id = self.id();
            let lost = self.progress;
            self.resume(self.secret, Progress::begin())?;
            save(self.id(), self.progress);
            withdraw(&self.transfers, id, lost).await;
            restarts -= 1;
        }
    }

    /// Queues the message that points to the stored file. `save` is called before that. If a later run repeats the
    /// message, the relay and the recipients take it for a duplicate.
    pub fn announce(&mut self, save: impl FnOnce(AttachmentId, Progress)) -> Sending {
        let finished = *self.progress.finished.get_or_insert_with(time::now);
        save(self.id(), self.progress);
        let lifetime = self.expiry.map(Expiry::left);
        self.outbox.send(&self.recipients, Outgoing::pointer(&self.pointer(), finished).lifetime(lifetime))
    }

    /// Withdraws the upload if it has begun, unless recipients may know of it. Returns whether that is done
    /// within three seconds. If it is not, the client keeps trying until it is closed.
    pub async fn abandon(&self) -> bool {
        withdraw(&self.transfers, self.id(), self.progress).await
    }

    /// Keeps the relay from holding the file for the recipients who will certainly never hear of it.
    ///
    /// # Errors
    /// The relay then keeps the file until it expires or is withdrawn.
    pub async fn release_for_refused(&self, outcomes: &[Outcome]) -> Result<(), Error> {
        for Outcome { to, result, .. } in outcomes {
            if result.as_ref().is_err_and(|error| !error.may_have_arrived()) {
                self.transfers.release_for(self.id(), *to).await?;
            }
        }
        Ok(())
    }

    async fn attempt(
        &mut self,
        turn: Option<Turn>,
        may_restart: bool,
        save: &mut impl FnMut(AttachmentId, Progress),
    ) -> Result<(), Error> {
        let id = self.id();
        let (chunk_bytes, limit) = self.transfers.limits(self.expiry).await?;
        // The connection for the pointers opens while the chunks are on their way.
        self.outbox.stand_by();
        check_size(self.size.unwrap_or(0), limit)?;
        if self.progress.chunk_bytes == 0 {
            self.progress.chunk_bytes = chunk_bytes;
            save(id, self.progress);
        }
        let (start, began, (sender, chunks)) = (self.progress, Instant::now(), mpsc::channel(2));
        let (contents, sealer) = (self.file.contents.clone(), self.sealer.clone());
        let reader = spawn_blocking(move || seal_chunks(&contents, &start, &sealer, limit, &sender));
        let on_stored = || {
            self.progress.stored += 1;
            save(id, self.progress);
            let done = u64::from(self.progress.stored) * u64::from(start.chunk_bytes);
            self.transfers.options.observer.progress(done, self.size);
        };
        self.transfers.store(id, chunks, turn, self.expiry, on_stored).await?;
        self.size = Some(reader.await.map_err(io::Error::other)??);
        let patience = if may_restart { began.elapsed().max(NODE_PATIENCE) } else { Duration::MAX };
        self.transfers.finish(&self.pointer(), &self.recipients, self.expiry, patience).await
    }

    fn pointer(&self) -> Pointer {
        let (size, OutgoingFile { name, media_type, caption, .. }) = (self.size.unwrap_or(0), &self.file);
        let mut pointer = self.sealer.pointer(size, self.progress.chunk_bytes, name.clone(), media_type.clone());
        pointer.caption = caption.clone();
        pointer
    }
}

impl fmt::Debug for FileUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileUpload({})", self.id())
    }
}

fn sealer(secret: &[u8; 32], progress: &Progress) -> Result<Arc<ChunkSealer>, Error> {
    let derive = |purpose: &[u8]| digest(&[purpose, secret, &progress.salt]);
    let sealer = ChunkSealer::new(&derive(b"signing"), derive(b"encryption"));
    sealer.map(Arc::new).map_err(|error| Error::Invalid(error.to_string()))
}

fn expiry(file: &OutgoingFile, progress: &Progress) -> Option<Expiry> {
    file.lifetime.map(|lifetime| Expiry::since(progress.began, lifetime))
}

/// Gives `work` up at the end of the lifetime.
async fn unless_expired(expiry: Option<Expiry>, work: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let Some(expiry) = expiry else { return work.await };
    let mut work = pin!(work);
    while !expiry.has_passed() {
        tokio::select! {
            ended = &mut work => return if expiry.has_passed() { ended.and(Err(Error::Expired)) } else { ended },
            () = sleep(expiry.left().min(EXPIRY_INTERVAL)) => {}
        }
    }
    Err(Error::Expired)
}

async fn withdraw(transfers: &Transfers, id: AttachmentId, progress: Progress) -> bool {
    let is_due = progress.chunk_bytes > 0 && progress.finished.is_none();
    let withdrawal = move |transfers: Transfers| async move { transfers.withdraw(id).await };
    is_due && matches!(timeout(CLEANUP_GRACE, transfers.clean_up(withdrawal)).await, Ok(Ok(true)))
}

fn check_size(bytes: u64, limit: u64) -> Result<(), Error> {
    match limit {
        0 => Err(Error::TooLarge("the relay's operator has turned attachments off".to_owned())),
        _ if bytes > limit => Err(Error::TooLarge(format!("the relay takes attachments of at most {limit} bytes"))),
        _ => Ok(()),
    }
}

/// Reads and seals the chunks that are not stored yet, and returns the size of the whole file.
fn seal_chunks(
    contents: &Contents,
    start: &Progress,
    sealer: &ChunkSealer,
    limit: u64,
    chunks: &mpsc::Sender<(u32, Vec<u8>)>,
) -> Result<u64, Error> {
    let (mut index, chunk_bytes) = (start.stored, u64::from(start.chunk_bytes));
    loop {
        let offset = u64::from(index) * chunk_bytes;
        let (data, end) = match contents {
            Contents::Source(source) => {
                let end = source.size().min(offset + chunk_bytes);
                (source.read(offset.min(end), end.saturating_sub(offset) as usize)?, end)
            }
            Contents::Stream(stream) => {
                let mut data = Vec::new();
                let end = offset + (&mut *stream.lock()).take(chunk_bytes).read_to_end(&mut data)? as u64;
                (data.into(), end)
            }
        };
        check_size(end, limit)?;
        if index == 0 || !data.is_empty() {
            chunks.blocking_send((index, sealer.seal(index, &data))).map_err(|_| Error::Cancelled)?;
        }
        if end < offset + chunk_bytes {
            return Ok(end);
        }
        index += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_upload_expires_while_the_monotonic_clock_stands_still() {
        let lifetime = Duration::from_millis(20);
        let sleeps_through_it = async {
            std::thread::sleep(2 * lifetime);
            Ok(())
        };
        assert!(matches!(unless_expired(Some(Expiry::after(lifetime)), sleeps_through_it).await, Err(Error::Expired)));
        assert!(matches!(unless_expired(Some(Expiry::after(lifetime)), pending()).await, Err(Error::Expired)));
    }
}
