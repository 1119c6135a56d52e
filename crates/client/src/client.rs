//! The entry to sending, receiving and attachments.

use std::path::Path;

use futures::FutureExt;

use super::dialer::Dialer;
use super::download::Download;
use super::error::Error;
use super::files::{FileUpload, OutgoingFile, task};
use super::inbox::{Inbox, Wanted};
use super::message::Message;
use super::options::Options;
use super::outbox::{Outbox, Outcome, Outgoing, Sending};
use super::transfers::Transfers;
use waystation_crypto::identity::{ClientId, Identity};
use waystation_wire::attachment::AttachmentId;
use waystation_wire::blob::MessageId;

/// One identity at one relay. Clones are cheap, and share everything.
///
/// It has one connection for outgoing messages and one for attachments, and each [`Inbox`] has its own, so none of
/// these holds up another. The first two open on demand, and close when they have been idle for a while.
#[derive(Debug, Clone)]
pub struct Client {
    dialer: Dialer,
    outbox: Outbox,
    transfers: Transfers,
}

impl Client {
    /// Returns a client that has not connected yet.
    ///
    /// # Panics
    /// Outside a runtime of Tokio, on which it starts its tasks. Once that runtime has shut down, calls fail with
    /// [`Error::RuntimeEnded`].
    #[must_use]
    pub fn new(identity: Identity, options: Options) -> Self {
        let dialer = Dialer::new(identity, options);
        let outbox = Outbox::new(dialer.clone());
        Self { transfers: Transfers::new(dialer.clone(), outbox.clone()), outbox, dialer }
    }

    /// Returns the id to which others send.
    #[must_use]
    pub fn id(&self) -> ClientId {
        self.dialer.identity.id()
    }

    /// Sends a message, and succeeds once the relay has stored it.
    ///
    /// The call itself queues the message. Messages to one recipient arrive in the order of the calls, so you can make
    /// many calls before you await the first, which is much faster. Dropping the future gives the message up.
    ///
    /// ```no_run
    /// # async fn example(client: waystation_client::Client, bob: waystation_client::ClientId) {
    /// let sends = Vec::from_iter((0..50).map(|number| client.send(bob, format!("line {number}"))));
    /// for send in sends {
    ///     send.await.unwrap();
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] above all, for example if the mailbox is full. See also [`Error::may_have_arrived`].
    pub fn send<M: Into<Outgoing>>(
        &self,
        to: ClientId,
        message: M,
    ) -> impl Future<Output = Result<MessageId, Error>> + Send + Unpin + use<M> {
        self.send_to_many(&[to], message).map(only)
    }

    /// Like [`Client::send`], for up to 1,000 recipients, who share one upload. It fails for each of them separately.
    pub fn send_to_many(&self, to: &[ClientId], message: impl Into<Outgoing>) -> Sending {
        self.outbox.send(to, message.into())
    }

    /// Uploads a file, and then sends the recipient a message with it as its attachment.
    ///
    /// Dropping the future withdraws the upload in the background, unless the file has a
    /// [checkpoint](OutgoingFile::checkpoint). Before the program ends, [`Client::close`] gives that a moment.
    ///
    /// # Errors
    /// Like [`Client::send`], and [`Error::Read`]. [`Error::Write`] if a checkpoint cannot be used.
    pub async fn send_file(&self, to: ClientId, file: OutgoingFile) -> Result<AttachmentId, Error> {
        let (id, outcomes) = self.send_file_to_many(&[to], file).await?;
        only(outcomes).map(|_| id)
    }

    /// Like [`Client::send_file`], for up to 1,000 recipients. The relay stores the file once.
    ///
    /// # Errors
    /// If the upload fails. After that, the message fails for each recipient separately.
    pub async fn send_file_to_many(
        &self,
        to: &[ClientId],
        file: OutgoingFile,
    ) -> Result<(AttachmentId, Vec<Outcome>), Error> {
        task::send(self.upload(to, file)?, &self.dialer.identity).await
    }

    /// Deletes a file that this identity has sent, for all recipients who have not fetched it.
    ///
    /// # Errors
    /// If the relay cannot be reached. An attachment that does not exist is no error.
    pub async fn withdraw(&self, id: AttachmentId) -> Result<(), Error> {
        self.transfers.withdraw(id).await
    }

    /// Gives up the upload that has left this [checkpoint](OutgoingFile::checkpoint), and deletes the checkpoint.
    ///
    /// # Errors
    /// Like [`Client::withdraw`], and [`Error::Write`]. A checkpoint that does not exist is no error.
    pub async fn withdraw_checkpoint(&self, path: impl AsRef<Path>) -> Result<(), Error> {
        task::withdraw_saved(&self.transfers, path.as_ref()).await
    }

    /// Opens the mailbox. Use one inbox at a time, because each of them gets every message.
    #[must_use]
    pub fn inbox(&self) -> Inbox {
        self.inbox_for(Wanted::AllBut(Vec::new()))
    }

    /// Like [`Client::inbox`], for some senders. The messages of others stay at the relay.
    #[must_use]
    pub fn inbox_for(&self, senders: Wanted) -> Inbox {
        Inbox::new(self.dialer.clone(), self.transfers.clone(), self.outbox.clone(), senders)
    }

    /// Returns the download of a message's attachment, if it has one. Acknowledge the message only when you have saved
    /// the file, because the relay then deletes it.
    #[must_use]
    pub fn download(&self, message: &Message) -> Option<Download> {
        Some(Download::new(self.transfers.clone(), message.from, message.attachment.clone()?))
    }

    /// Returns the steps of [`Client::send_file_to_many`], for a program that takes them by itself.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the recipients, or the file's name, type or caption, exceed their limits.
    pub fn upload(&self, to: &[ClientId], file: OutgoingFile) -> Result<FileUpload, Error> {
        FileUpload::new(self.transfers.clone(), self.outbox.clone(), to, file)
    }

    /// Returns the connection for attachments.
    #[must_use]
    pub fn transfers(&self) -> &Transfers {
        &self.transfers
    }

    /// Gives up what is still being sent or fetched, and closes the connections, also for the clones. Close the
    /// [`Inbox`] first. Dropping a client closes them too, but a program that exits right then cuts them off.
    pub async fn close(&self) {
        tokio::join!(self.outbox.close(), self.transfers.close());
    }
}

/// Returns the result for the one recipient of a message.
fn only(mut outcomes: Vec<Outcome>) -> Result<MessageId, Error> {
    let Outcome { id, result, .. } = outcomes.pop().ok_or(Error::Closed)?;
    result.map(|()| id)
}
