//! Takes all the steps of an upload for [`Client::send_file`](crate::Client::send_file).
//!
//! They run in a task, which outlives the caller's future. However the upload ends, the task leaves at the relay only
//! what a recipient or a checkpoint needs.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Checkpoint, Contents, FileUpload, OutgoingFile};
use crate::disk::blocking;
use crate::error::Error;
use crate::outbox::Outcome;
use crate::transfers::Transfers;
use waystation_crypto::identity::Identity;
use waystation_domain::digest;
use waystation_platform::file::remove;
use waystation_wire::attachment::AttachmentId;

/// How long the caller waits for the release of a file for the recipients who were not told of it.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

type Sent = Result<(AttachmentId, Vec<Outcome>), Error>;

struct Task {
    upload: FileUpload,
    checkpoint: Option<Checkpoint>,
    /// Cancelled when the caller has dropped its future.
    dropped: CancellationToken,
}

/// Uploads a file, and sends its pointers.
pub(crate) async fn send(upload: FileUpload, identity: &Identity) -> Sent {
    let secret = digest(&[b"upload", identity.export_secret().as_bytes()]);
    let dropped = CancellationToken::new();
    let _guard = dropped.clone().drop_guard();
    let tasks = upload.transfers.tasks.clone();
    tasks.spawn(Task { upload, checkpoint: None, dropped }.run(secret)).await.unwrap_or(Err(Error::Closed))
}

/// Withdraws the upload that a checkpoint describes, and deletes the checkpoint.
pub(crate) async fn withdraw_saved(transfers: &Transfers, path: &Path) -> Result<(), Error> {
    let unusable = |error| unusable(path, &error);
    let checkpoint = Checkpoint::wait_for(path.to_owned(), [0; 32]).await.map_err(unusable)?;
    if let Some(saved) = checkpoint.read() {
        transfers.withdraw(saved.id).await?;
    }
    remove(path).map_err(unusable)
}

impl Task {
    async fn run(mut self, secret: [u8; 32]) -> Sent {
        let dropped = self.dropped.clone();
        let closing = self.upload.transfers.closing.clone();
        let stored = tokio::select! {
            biased;
            () = dropped.cancelled() => Err(Error::Cancelled),
            () = closing.cancelled() => Err(Error::Closed),
            stored = self.store(secret) => stored,
        };
        if let Err(error) = stored {
            let may_pass = error.is_outage() || matches!(error, Error::Cancelled | Error::Closed);
            if !(may_pass && self.checkpoint.is_some() && self.upload.progress.chunk_bytes > 0) {
                self.forget();
                self.upload.abandon().await;
            }
            return Err(error);
        }
        let outcomes = self.announce().await;
        if !(self.checkpoint.is_some() && Checkpoint::is_needed_after(&outcomes)) {
            self.forget();
            self.release(&outcomes).await;
        }
        Ok((self.upload.id(), outcomes))
    }

    async fn store(&mut self, secret: [u8; 32]) -> Result<(), Error> {
        if let Some(path) = self.upload.file.checkpoint.clone() {
            let checkpoint = self.checkpoint.insert(open_checkpoint(&self.upload, path).await?);
            self.upload.continue_from(secret, checkpoint).await?;
        }
        self.upload.store(None, Checkpoint::saver(self.checkpoint.as_ref())).await
    }

    async fn announce(&mut self) -> Vec<Outcome> {
        let mut sending = self.upload.announce(Checkpoint::saver(self.checkpoint.as_ref()));
        if let Some(outcomes) = self.dropped.run_until_cancelled(&mut sending).await {
            return outcomes;
        }
        sending.cancel();
        sending.await
    }

    /// Releases the file for the recipients who will not hear of it. A caller that has given the file up wants none to
    /// get it, so only a message that the relay has confirmed keeps the file then.
    async fn release(&self, outcomes: &[Outcome]) {
        let is_final = |error: &Error| self.dropped.is_cancelled() || !error.may_have_arrived();
        let failed = outcomes.iter().filter(|outcome| outcome.result.as_ref().is_err_and(is_final));
        let recipients = Vec::from_iter(failed.map(|outcome| outcome.to));
        if recipients.is_empty() {
            return;
        }
        let id = self.upload.id();
        let are_all = recipients.len() == outcomes.len();
        let released = self.upload.transfers.clean_up(move |transfers| async move {
            if are_all {
                return transfers.withdraw(id).await;
            }
            for recipient in recipients {
                transfers.release_for(id, recipient).await?;
            }
            Ok(())
        });
        // The release goes on, and reports its own failure.
        drop(timeout(RELEASE_TIMEOUT, released).await);
    }

    fn forget(&mut self) {
        if let Some(checkpoint) = self.checkpoint.take()
            && let Err(error) = remove(checkpoint.path())
        {
            let text = format!("cannot delete {}: {error}", checkpoint.path().display());
            self.upload.transfers.options.observer.warn(&text);
        }
    }
}

/// Opens a checkpoint whose version covers all that a call must repeat to continue the upload.
async fn open_checkpoint(upload: &FileUpload, path: PathBuf) -> Result<Checkpoint, Error> {
    let OutgoingFile { contents, name, media_type, caption, lifetime, .. } = &upload.file;
    let Contents::Source(source) = contents.clone() else {
        return Err(Error::Invalid("a stream cannot be read again, so it can have no checkpoint".to_owned()));
    };
    let mut recipients = Vec::from_iter(upload.recipients.iter().map(|to| to.0));
    recipients.sort_unstable();
    let contents = blocking(move || source.version()).await?;
    let lifetime = lifetime.map_or(0, |lifetime| lifetime.as_millis()).to_be_bytes();
    let version =
        digest(&[&contents, recipients.as_flattened(), name.as_bytes(), media_type.as_bytes(), caption, &lifetime]);
    Checkpoint::wait_for(path.clone(), version).await.map_err(|error| unusable(&path, &error))
}

fn unusable(path: &Path, error: &io::Error) -> Error {
    let text = format!("cannot use {} as a checkpoint: {error}", path.display());
    Error::Write(io::Error::new(error.kind(), text).into())
}
