//! Encrypts messages and stores them at the relay, through reconnects, rate limits and full mailboxes.
//!
//! Messages are sent one after another, so that they arrive in order. Each chunk keeps its id when it is sent again, so
//! the relay stores it once. If a message is given up halfway, its recipients get a withdrawal, which lets them delete
//! the chunks that would otherwise fill their mailboxes.

mod contents;
mod pointers;

use std::future::pending;
use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::dialer::{Dialer, GaveUp};
use super::error::ClientError;
use super::reasons::{explain, is_full};
use super::session::Session;
use super::stores::Stores;
use super::transfers::Transfers;
use super::upload::Upload;
use contents::Contents;
use waystation_crypto::identity::{ClientId, KeyError};
use waystation_platform::time;
use waystation_wire::blob::{Kind, MessageId, Sealer};
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::reply::{Refusal, Reply};

pub use pointers::Announcement;

/// The cause of a failure that follows from another.
pub const AFTER_FAILURE: &str = "it was not sent, because an earlier message has failed";

/// The cause of a failure after a signal.
pub const INTERRUPTED: &str = "the command was interrupted";

/// The cause of a failure for lack of time.
pub const EXPIRED: &str = "its lifetime has passed before the relay could store it";

const STARTS_OVER: &str = "the message starts over, because the node with its first chunks may be down";

/// The time that is spent on withdrawing a message, including a new connection.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The contents of a message, which are read chunk by chunk and perhaps more than once.
pub trait Source: Sync {
    /// Returns the number of bytes.
    fn size(&self) -> usize;

    /// Returns exactly the bytes of a range within that size.
    fn read(&self, range: Range<usize>) -> io::Result<Bytes>;
}

impl Source for Bytes {
    fn size(&self) -> usize {
        self.len()
    }

    fn read(&self, range: Range<usize>) -> io::Result<Bytes> {
        Ok(self.slice(range))
    }
}

/// What became of a message for one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The recipient.
    pub to: ClientId,
    /// The id under which the recipient gets the message.
    pub id: MessageId,
    /// `None` if the relay has stored the whole message. A message that has failed may still arrive if only the relay's
    /// last answer was lost.
    pub failure: Option<String>,
    /// Whether the message has failed for another reason than a lost connection or a signal.
    pub is_refused: bool,
}

/// Sends messages to a fixed list of recipients.
#[derive(Debug)]
pub struct Outbox {
    dialer: Dialer,
    session: Option<Session>,
    /// The attempt of [`Outbox::stand_by`] to open a session.
    opening: Option<AbortOnDropHandle<Option<Session>>>,
    recipients: Vec<Recipient>,
    /// The earliest time for the next frame, once the relay's rate limit has been reached.
    paced_until: Option<Instant>,
    /// The number of nodes that the current message has left because they were full.
    full_nodes: usize,
}

#[derive(Debug)]
struct Recipient {
    sealer: Sealer,
    /// The id of the next message.
    id: MessageId,
    /// Is set once a message has failed, to whether that was refused. Later ones are then not sent, so that the
    /// recipient sees no gap.
    failed: Option<bool>,
    /// Whether the user has been told that the mailbox is full.
    has_warned: bool,
}

impl Recipient {
    fn conclude(&mut self, id: MessageId, failure: Option<&str>, is_refused: bool) -> Outcome {
        self.failed = self.failed.or(failure.map(|_| is_refused));
        let is_refused = self.failed.unwrap_or(false);
        Outcome { to: self.sealer.recipient(), id, failure: failure.map(str::to_owned), is_refused }
    }

    fn take_id(&mut self) -> MessageId {
        let next = MessageId { sequence: self.id.sequence + 1, ..self.id };
        std::mem::replace(&mut self.id, next)
    }
}

impl Outbox {
    /// Agrees on a key with each recipient. The first message opens the connection.
    ///
    /// # Errors
    /// [`KeyError`] if a recipient's id is no public key.
    pub fn new(dialer: Dialer, recipients: &[ClientId]) -> Result<Self, KeyError> {
        let recipient = |to: &ClientId| {
            let id = MessageId::first(time::now());
            Ok(Recipient { sealer: Sealer::new(&dialer.identity, *to)?, id, failed: None, has_warned: false })
        };
        let recipients = recipients.iter().map(recipient).collect::<Result<_, KeyError>>()?;
        Ok(Self { dialer, session: None, opening: None, recipients, paced_until: None, full_nodes: 0 })
    }

    /// Sends one message of at most [`MAX_MESSAGE_BYTES`](waystation_wire::blob::MAX_MESSAGE_BYTES) to all recipients,
    /// and returns when it is stored or has failed for each of them. `stop` makes it fail.
    pub async fn send(&mut self, data: &dyn Source, ttl: Option<Duration>, stop: &CancellationToken) -> Vec<Outcome> {
        let expires_at = ttl.map(|lifetime| Instant::now() + lifetime);
        let ids = &Vec::from_iter(self.recipients.iter_mut().map(Recipient::take_id));
        self.deliver(Contents { kind: Kind::Message, ids, data, total: data.size(), expires_at }, stop).await
    }

    /// Keeps a connection ready beside that of `uploads`, if one attempt can open it. Never returns. Cancel-safe.
    pub async fn stand_by<T>(&mut self, uploads: &Transfers) -> T {
        let connections = uploads.connected_after(0).await;
        self.follow(uploads.dialer());
        if self.session.is_none() && self.opening.is_none() {
            let (mut dialer, wishes) = (self.dialer.clone(), Handshake { send_only: true, ..Handshake::default() });
            self.opening = Some(AbortOnDropHandle::new(tokio::spawn(async move { dialer.open(&wishes).await.ok() })));
        }
        let keep_alive = async {
            self.await_opening().await;
            while let Some(session) = &mut self.session
                && session.next().await.is_ok()
            {}
        };
        // Whatever has broken the connection of the uploads may have silenced this one.
        tokio::select! {
            () = keep_alive => {}
            _ = uploads.connected_after(connections) => {}
        }
        (self.session, self.opening) = (None, None);
        pending().await
    }

    /// Goes on at the node that another dialer has found to work.
    pub fn follow(&mut self, dialer: Dialer) {
        if dialer.node() != self.dialer.node() {
            (self.session, self.opening) = (None, None);
        }
        self.dialer = dialer;
    }

    async fn await_opening(&mut self) {
        if let Some(opening) = &mut self.opening {
            self.session = opening.await.ok().flatten();
            self.opening = None;
        }
    }

    /// Lists the recipients for whom no message has failed.
    #[must_use]
    pub fn recipients(&self) -> Vec<ClientId> {
        self.recipients.iter().filter(|to| to.failed.is_none()).map(|to| to.sealer.recipient()).collect()
    }

    /// Counts the next message as failed for everybody, without sending it.
    pub fn fail(&mut self, cause: &str) -> Vec<Outcome> {
        let fail = |to: &mut Recipient| {
            let id = to.take_id();
            to.conclude(id, Some(cause), true)
        };
        self.recipients.iter_mut().map(fail).collect()
    }

    /// Begins an upload to the recipients for whom no message has failed.
    fn begin(&self, contents: &Contents<'_>) -> Upload {
        let mut upload = Upload::new(contents.total, self.recipients.len());
        for (index, _) in self.recipients.iter().enumerate().filter(|(_, to)| to.failed.is_some()) {
            upload.fail(index, AFTER_FAILURE);
        }
        upload
    }

    async fn deliver(&mut self, contents: Contents<'_>, stop: &CancellationToken) -> Vec<Outcome> {
        let mut upload = self.begin(&contents);
        self.full_nodes = 0;
        let sent = stop.run_until_cancelled(self.transmit(&mut upload, &contents)).await;
        let refused = Vec::from_iter((0..self.recipients.len()).map(|index| upload.failure(index).is_some()));
        match sent {
            Some(Ok(())) => {}
            Some(Err(gave_up)) => upload.fail_all(&gave_up.to_string()),
            None => upload.fail_all(INTERRUPTED),
        }
        if upload.oldest_frame().is_some() {
            // The frames that are still queued or unanswered would delay everything that follows.
            self.session = None;
        }
        self.withdraw(&upload, Contents { data: &Bytes::new(), ..contents }).await;
        let conclude =
            |(at, to): (usize, &mut Recipient)| to.conclude(contents.ids[at], upload.failure(at), refused[at]);
        self.recipients.iter_mut().enumerate().map(conclude).collect()
    }

    /// Closes the connection.
    pub async fn close(self) {
        if let Some(session) = self.session {
            session.close().await;
        }
    }

    /// Tells the recipients who have only a part of the message to delete it, if the relay can be reached in time.
    async fn withdraw(&mut self, failed: &Upload, contents: Contents<'_>) {
        let mut upload = Upload::new(0, self.recipients.len());
        for index in (0..self.recipients.len()).filter(|index| !failed.needs_withdrawal(*index)) {
            upload.fail(index, "there is nothing to withdraw");
        }
        // A failure needs no report of its own: the message has failed already, and its chunks expire at the relay.
        drop(timeout(WITHDRAWAL_TIMEOUT, self.transmit(&mut upload, &contents)).await);
    }

    /// Opens one session after another until the upload is over. One store must get all chunks of a message.
    async fn transmit(&mut self, upload: &mut Upload, contents: &Contents<'_>) -> Result<(), GaveUp> {
        let mut stores = Stores::default();
        while !upload.is_over() {
            self.await_opening().await;
            let mut session = match self.session.take() {
                Some(session) => session,
                None => self.dialer.connect(&Handshake { send_only: true, ..Handshake::default() }).await?,
            };
            match stores.number(session.terms.store_id.as_deref(), self.dialer.node()) {
                Ok(store) if upload.move_to(store) => self.dialer.observer.warn(STARTS_OVER),
                Ok(_) => {}
                Err(cause) => upload.fail_all(&cause),
            }
            match self.exchange(&mut session, upload, contents).await {
                Ok(()) => self.session = Some(session),
                Err(error) => {
                    upload.disconnected();
                    self.paced_until = None;
                    self.dialer.lost(&error)?;
                }
            }
        }
        Ok(())
    }

    /// Sends frames and reads their answers until the upload is over or the session fails.
    async fn exchange(
        &mut self,
        session: &mut Session,
        upload: &mut Upload,
        what: &Contents<'_>,
    ) -> Result<(), ClientError> {
        let cut = what.cut(&session.terms);
        let frame_interval = Duration::from_secs(60) / session.terms.messages_per_minute.unwrap_or(u32::MAX).max(1);
        let advice = match cut.check_fits(what.data.size(), &session.terms) {
            Ok(()) => "",
            Err(_) => "; a file of this size needs --attach, or a recipient who is saving it with --output",
        };
        // While the answers to several queries come in, the chunk waits, so that its recipients share one frame.
        let mut is_collecting = false;
        while !upload.is_over() {
            let now = Instant::now();
            if what.expires_at.is_some_and(|expires_at| expires_at <= now) {
                upload.fail_all(EXPIRED);
                break;
            }
            while !is_collecting
                && self.paced_until.is_none_or(|until| until <= now)
                && let Some(frame) = upload.next_frame(cut, now)
            {
                match self.payload(&frame, what, None) {
                    Ok(payload) => session.send(&what.frame_id(&frame), payload)?,
                    Err(error) => {
                        upload.fail_all(&error.to_string());
                        return Ok(());
                    }
                }
                self.paced_until =
                    self.paced_until.map(|until| if frame.is_query { until } else { now + frame_interval });
            }
            let timers = [upload.next_retry(now), self.paced_until.filter(|until| *until > now), what.expires_at];
            let wake_at = timers.into_iter().flatten().min();
            tokio::select! {
                reply = session.next() => if let Reply::Answer { message_id, refusal } = reply? {
                    let was_query = upload.oldest_frame().is_some_and(|frame| frame.is_query);
                    self.answered(upload, what, &message_id, refusal, advice)?;
                    is_collecting = was_query && upload.oldest_frame().is_some_and(|frame| frame.is_query);
                    self.dialer.observer.progress(upload.stored_bytes() as u64, Some(what.data.size() as u64));
                },
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
            }
        }
        Ok(())
    }

    /// Applies an answer to the oldest frame. Fails if the node is in trouble, so that the next node is tried.
    fn answered(
        &mut self,
        upload: &mut Upload,
        what: &Contents<'_>,
        message_id: &str,
        refusal: Option<Refusal>,
        advice: &str,
    ) -> Result<(), ClientError> {
        let Some(frame) = upload.oldest_frame() else { return Ok(()) };
        let is_for_copy = message_id == what.copy_id(frame.recipients[0], &frame.range);
        let Some(refusal) = refusal else {
            if is_for_copy {
                if !frame.is_query {
                    self.dialer.progressed();
                }
                upload.stored();
            }
            return Ok(());
        };
        // Once all nodes have been full, the client stays and waits for room, as it does for a mailbox.
        let tries_next = refusal.reason == "node_full" && self.full_nodes + 1 < self.dialer.nodes();
        self.full_nodes += usize::from(tries_next);
        if tries_next || refusal.reason == "unavailable" {
            return Err(ClientError::Denied(refusal.reason));
        }
        // A frame for a group can be refused as a whole, and a frame that the node cannot read has an empty id.
        let is_for_frame = message_id.is_empty() || message_id == what.frame_id(frame);
        let copies = if is_for_frame { frame.recipients.len() } else { usize::from(is_for_copy) };
        (0..copies).for_each(|_| self.refused(upload, &refusal, advice));
        Ok(())
    }

    /// Schedules the retry of the oldest copy, or gives up on its recipient.
    fn refused(&mut self, upload: &mut Upload, refusal: &Refusal, advice: &str) {
        let (Refusal { reason, retry_after }, now) = (refusal, Instant::now());
        let Some((index, refused_for)) = upload.refused(*retry_after, now) else { return };
        let is_full = is_full(reason);
        let cause = explain(reason) + if is_full { advice } else { "" };
        if is_full {
            upload.ask_first(index);
        }
        let recipient = &mut self.recipients[index];
        if !(is_full || retry_after.is_some()) || refused_for >= self.dialer.retry_for() {
            upload.fail(index, &cause);
        } else if reason == "rate_limited" {
            let until = self.paced_until.unwrap_or(now).max(now + retry_after.unwrap_or_default());
            if self.paced_until.replace(until).is_none() {
                self.dialer.observer.warn(&format!("{cause}, so the rest is sent more slowly"));
            }
        } else if !std::mem::replace(&mut recipient.has_warned, true) {
            self.dialer.observer.warn(&format!("waiting for {}: {cause}", recipient.sealer.recipient()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upload::Cut;

    #[tokio::test(start_paused = true)]
    async fn a_withdrawal_is_given_up_at_its_timeout() {
        let dialer = crate::dialer::tests::failing();
        let recipient = dialer.identity.id();
        let (mut outbox, begun) = (Outbox::new(dialer, &[recipient]).unwrap(), Instant::now());
        let total = 10 << 20;
        let mut upload = Upload::new(total, 1);
        upload.next_frame(Cut::new(&Default::default(), 1), begun).unwrap();
        upload.fail_all("interrupted");
        let ids = &[outbox.recipients[0].id];
        outbox
            .withdraw(&upload, Contents { kind: Kind::Message, ids, data: &Bytes::new(), total, expires_at: None })
            .await;
        assert_eq!(begun.elapsed(), WITHDRAWAL_TIMEOUT);
    }
}
