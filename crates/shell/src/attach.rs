//! `send --attach`: uploads a file once, and then sends each recipient its pointer. Uploads run ahead of the pointers,
//! which are sent in order.
//!
//! An upload that a later run can continue stays at the relay if the line is lost or the process is terminated. Any
//! other failure, and Ctrl-C, withdraws it.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Shared, join_all};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::checkpoint;
use super::input::Attached;
use super::outcomes::{AFTER_FAILURE, INTERRUPTED, Outcome, Recipients, Sent, unless_stopped};
use super::status::Status;
use waystation_client::advanced::{Checkpoint, FileUpload, Progress, Turn};
use waystation_client::{Client, Error, Observer, OutgoingFile};
use waystation_domain::digest;
use waystation_platform::file::remove;

/// The value of [`Progress::stored`] once all pointers are stored too, so that the file may have been fetched.
const ANNOUNCED: u32 = u32::MAX;

/// Sends the attachments of one command.
pub(super) struct Attacher {
    pub(super) client: Client,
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
    pub(super) recipients: Recipients,
}

/// One file on its way.
pub(super) struct Upload {
    file: FileUpload,
    checkpoint: Option<Checkpoint>,
    failure: Option<Error>,
    /// What has become of its pointers, if this run has tried to send them.
    announced: Option<Vec<waystation_client::Outcome>>,
}

impl Attacher {
    /// Stores a file at the relay. The result, which may be a failure, must be passed to [`Attacher::announce`].
    pub(super) async fn upload(&self, contents: Attached, path: Option<&Path>, turn: Turn) -> anyhow::Result<Upload> {
        let (mut file, checkpoint) = self.begin(contents, path).await?;
        let mut recipients = self.recipients.left.subscribe();
        let failure = tokio::select! {
            biased;
            () = self.stop.cancelled() => Some(Error::Cancelled),
            _ = recipients.wait_for(Vec::is_empty) => Some(Error::Cancelled),
            stored = async {
                if file.progress().stored == ANNOUNCED {
                    return Ok(());
                }
                file.store(Some(turn), Checkpoint::saver(checkpoint.as_ref())).await
            } => stored.err(),
        };
        Ok(Upload { file, checkpoint, failure, announced: None })
    }

    /// Sends the pointers of uploads, up to the first that has failed, and cleans up after all of them.
    pub(super) async fn announce(&self, mut uploads: Vec<Upload>) -> Vec<Sent> {
        let is_wanted = !self.stop.is_cancelled() && !self.recipients.are_all_failed();
        let announce = |Upload { file, checkpoint, .. }: &mut Upload| {
            unless_stopped(file.announce(Checkpoint::saver(checkpoint.as_ref())), &self.stop)
        };
        let stored = uploads.iter_mut().take_while(|upload| is_wanted && upload.failure.is_none());
        let mut announced = join_all(stored.map(announce)).await.into_iter();

        let is_terminated = self.stop.is_cancelled() && timeout(Duration::ZERO, self.interrupt.clone()).await.is_err();
        let mut endings = Vec::new();
        for mut upload in uploads {
            upload.announced = announced.next();
            let (outcomes, may_continue) = match &upload.announced {
                Some(outcomes) => (self.recipients.conclude(outcomes), Checkpoint::is_needed_after(outcomes)),
                None => {
                    let (cause, may_pass) = match &upload.failure {
                        _ if self.stop.is_cancelled() => (INTERRUPTED.to_owned(), is_terminated),
                        Some(error) if !self.recipients.are_all_failed() => (error.to_string(), error.is_outage()),
                        _ => (AFTER_FAILURE.to_owned(), self.is_suspended.get()),
                    };
                    let has_begun = upload.checkpoint.is_some() && upload.file.progress().chunk_bytes > 0;
                    (self.recipients.fail(&cause), may_pass && has_begun)
                }
            };
            self.is_suspended.set(self.is_suspended.get() || may_continue);
            endings.push(self.end(upload, outcomes, may_continue));
        }
        join_all(endings).await
    }

    /// Leaves at the relay and in the checkpoint only what a recipient or a later run needs.
    async fn end(&self, upload: Upload, outcomes: Vec<Outcome>, may_continue: bool) -> Sent {
        let Upload { file, checkpoint, failure, announced } = upload;
        let (id, is_sent) = (file.id(), outcomes.iter().all(|outcome| outcome.failure.is_none()));
        if may_continue {
            let again = if checkpoint.is_some() { "run the same command again to continue, or " } else { "" };
            self.status.warn(&format!("the relay keeps the upload: {again}delete it with --withdraw {id}"));
        } else if is_sent {
            Checkpoint::saver(checkpoint.as_ref())(id, Progress { stored: ANNOUNCED, ..file.progress() });
            self.done.borrow_mut().extend(checkpoint.map(|checkpoint| checkpoint.path().to_owned()));
        } else {
            let is_cleared = match &announced {
                Some(announced) => tokio::select! {
                    biased;
                    released = file.release_for_refused(announced) => released.is_ok(),
                    () = self.stop.cancelled() => false,
                },
                // The relay deletes an unfinished upload by itself.
                None => file.abandon().await || failure.is_some(),
            };
            if !is_cleared {
                self.status.warn(&format!("the relay keeps the file until it expires or you pass --withdraw {id}"));
            }
            checkpoint.iter().for_each(|checkpoint| self.forget(checkpoint.path()));
        }
        Sent { outcomes, size: file.size().unwrap_or(0), attachment: Some(id) }
    }

    /// Closes the connections. From now on, the same command sends its files anew, unless it has to be continued.
    pub(super) async fn close(self) {
        self.done.take().iter().filter(|_| !self.is_suspended.get()).for_each(|path| self.forget(path));
        self.client.close().await;
    }

    fn forget(&self, checkpoint: &Path) {
        if let Err(error) = remove(checkpoint) {
            self.status.warn(&format!("cannot delete {}: {error}", checkpoint.display()));
        }
    }

    /// Continues the upload that an earlier run has left, or withdraws it if the file has changed since.
    async fn begin(&self, contents: Attached, path: Option<&Path>) -> anyhow::Result<(FileUpload, Option<Checkpoint>)> {
        let name = self.name.clone().or_else(|| Some(path?.file_name()?.to_string_lossy().into_owned()));
        let (name, mut checkpoint) = (name.unwrap_or_default(), None);
        let file = match contents {
            Attached::File(file) => {
                let path = std::path::absolute(path.unwrap_or("-".as_ref()))?;
                let hash = digest(&[b"checkpoint", &self.secret, path.as_os_str().as_encoded_bytes()]);
                let opened = self.folders.iter().find_map(|folder| checkpoint::open(folder, hash, &*file).ok());
                if opened.is_none() {
                    let advice = "set XDG_STATE_HOME to a writable directory";
                    self.status.warn(&format!("a later run cannot continue this upload; {advice}"));
                }
                checkpoint =
                    opened.flatten().filter(|checkpoint| self.done.borrow().iter().all(|it| it != checkpoint.path()));
                OutgoingFile::from_source(name, file)
            }
            Attached::Small(bytes) => OutgoingFile::new(name, bytes),
            Attached::Stream(stream) => OutgoingFile::from_reader(name, stream),
        };
        let file = file.media_type(&self.media_type).lifetime(self.lifetime);
        let mut file = self.client.upload(&self.recipients.for_upload(), file)?;
        if let Some(checkpoint) = &checkpoint {
            file.continue_from(self.secret, checkpoint).await?;
        }
        Ok((file, checkpoint))
    }
}
