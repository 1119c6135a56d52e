//! Encrypts messages and stores them at the relay, through reconnects, rate limits and full mailboxes.
//!
//! Messages are sent one after another, so that they arrive in order. Each chunk keeps its id when it is sent again, so
//! the relay stores it once. If a message is given up halfway, its recipients get a withdrawal, which lets them delete
//! the chunks that would otherwise fill their mailboxes.

use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::dialer::{Dialer, GaveUp};
use super::error::ClientError;
use super::reasons::{explain, is_full};
use super::session::Session;
use super::upload::{Cut, Frame, Upload};
use waystation_crypto::identity::{ClientId, KeyError};
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_wire::attachment::Pointer;
use waystation_wire::blob::{Chunk, Kind, MessageId, PREFIX_BYTES, SHARED_OVERHEAD_BYTES, Sealer, SharedBody};
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::multicast;
use waystation_wire::vauchi::payload::{ClientPayload, EncryptedUpdate, MulticastUpdate, RoomQuery};
use waystation_wire::vauchi::reply::{Refusal, Reply, Terms};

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
    recipients: Vec<Recipient>,
    /// The earliest time for the next frame, once the relay's rate limit has been reached.
    paced_until: Option<Instant>,
    /// The number of nodes that the current message has left because they were full.
    full_nodes: usize,
}

#[derive(Debug)]
struct Recipient {
    sealer: Sealer,
    /// The id of the message that is being sent, or of the next one.
    id: MessageId,
    /// Whether an earlier message has failed. Later ones are then not sent, so that the recipient sees no gap.
    has_failed: bool,
    /// Whether the user has been told that the mailbox is full.
    has_warned: bool,
}

impl Recipient {
    fn conclude(&mut self, failure: Option<&str>, is_refused: bool) -> Outcome {
        let id = self.id;
        self.id.sequence += 1;
        self.has_failed = failure.is_some();
        Outcome { to: self.sealer.recipient(), id, failure: failure.map(str::to_owned), is_refused }
    }
}

/// A message, or its withdrawal.
struct Contents<'a> {
    kind: Kind,
    /// The bytes to send, which are none for a withdrawal.
    data: &'a dyn Source,
    /// The size of the message.
    total: usize,
    /// The time at which all chunks expire at the relay.
    expires_at: Option<Instant>,
}

impl Outbox {
    /// Agrees on a key with each recipient. The first message opens the connection.
    ///
    /// # Errors
    /// [`KeyError`] if a recipient's id is no public key.
    pub fn new(dialer: Dialer, recipients: &[ClientId]) -> Result<Self, KeyError> {
        let recipient = |to: &ClientId| {
            let id = MessageId::first(time::now());
            Ok(Recipient { sealer: Sealer::new(&dialer.identity, *to)?, id, has_failed: false, has_warned: false })
        };
        let recipients = recipients.iter().map(recipient).collect::<Result<_, KeyError>>()?;
        Ok(Self { dialer, session: None, recipients, paced_until: None, full_nodes: 0 })
    }

    /// Sends one message of at most [`MAX_MESSAGE_BYTES`](waystation_wire::blob::MAX_MESSAGE_BYTES) to all recipients,
    /// and returns when it is stored or has failed for each of them. `stop` makes it fail.
    pub async fn send(&mut self, data: &dyn Source, ttl: Option<Duration>, stop: &CancellationToken) -> Vec<Outcome> {
        let expires_at = ttl.map(|lifetime| Instant::now() + lifetime);
        self.deliver(Contents { kind: Kind::Message, data, total: data.size(), expires_at }, stop).await
    }

    /// Like [`Outbox::send`], for the pointer to an attachment whose upload was `finished` at that time.
    ///
    /// The pointer has a stream of its own, so a reader that cannot read it sees no gap among the other messages. Its
    /// id follows from the arguments, so the relay recognises it if a later run sends it again.
    pub async fn send_pointer(
        &mut self,
        pointer: &Pointer,
        finished: Millis,
        expires_at: Option<Instant>,
        stop: &CancellationToken,
    ) -> Vec<Outcome> {
        let (data, usual_ids) = (pointer.encode(), Vec::from_iter(self.recipients.iter().map(|to| to.id)));
        for to in &mut self.recipients {
            to.id = MessageId::first(finished);
            to.id.stream[..12].copy_from_slice(&digest(&[b"pointer", &data, &to.sealer.recipient().0])[..12]);
        }
        let contents = Contents { kind: Kind::Pointer, data: &data, total: data.len(), expires_at };
        let outcomes = self.deliver(contents, stop).await;
        self.recipients.iter_mut().zip(usual_ids).for_each(|(to, id)| to.id = id);
        outcomes
    }

    /// Opens the next connection at the node that another dialer has found to work.
    pub fn follow(&mut self, dialer: &Dialer) {
        (self.session, self.dialer) = (None, dialer.clone());
    }

    /// Lists the recipients for whom no message has failed.
    #[must_use]
    pub fn recipients(&self) -> Vec<ClientId> {
        self.recipients.iter().filter(|to| !to.has_failed).map(|to| to.sealer.recipient()).collect()
    }

    /// Counts the next message as failed for everybody, without sending it.
    pub fn fail(&mut self, cause: &str) -> Vec<Outcome> {
        self.recipients.iter_mut().map(|to| to.conclude(Some(cause), true)).collect()
    }

    async fn deliver(&mut self, contents: Contents<'_>, stop: &CancellationToken) -> Vec<Outcome> {
        let mut upload = Upload::new(contents.total, self.recipients.len());
        self.full_nodes = 0;
        for (index, _) in self.recipients.iter().enumerate().filter(|(_, recipient)| recipient.has_failed) {
            upload.fail(index, "it was not sent, because an earlier message has failed");
        }
        let sent = stop.run_until_cancelled(self.transmit(&mut upload, &contents)).await;
        let refused = Vec::from_iter((0..self.recipients.len()).map(|index| upload.failure(index).is_some()));
        match sent {
            Some(Ok(())) => {}
            Some(Err(gave_up)) => upload.fail_all(&gave_up.to_string()),
            None => upload.fail_all("the command was interrupted"),
        }
        if upload.oldest_frame().is_some() {
            // The frames that are still queued or unanswered would delay everything that follows.
            self.session = None;
        }
        self.withdraw(&upload, Contents { data: &Bytes::new(), ..contents }).await;
        self.recipients.iter_mut().enumerate().map(|(at, to)| to.conclude(upload.failure(at), refused[at])).collect()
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

    /// Opens one session after another until the upload is over. If a node has died with the first chunks, they are
    /// sent again, but no more often than there are nodes.
    async fn transmit(&mut self, upload: &mut Upload, contents: &Contents<'_>) -> Result<(), GaveUp> {
        let (mut left, mut restarts) = (None, self.dialer.nodes());
        while !upload.is_over() {
            let mut session = match self.session.take() {
                Some(session) => session,
                None => self.dialer.connect(&Handshake { send_only: true, ..Handshake::default() }).await?,
            };
            if let Some(node) = left.replace(self.dialer.node()).filter(|node| *node != self.dialer.node())
                && restarts > 0
                && upload.stored_bytes() > 0
                && self.dialer.is_down(node).await
            {
                self.dialer.observer.warn("the message starts over, because the node with its first chunks is down");
                upload.start_over();
                restarts -= 1;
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
        let mut cut = Cut::new(&session.terms, self.recipients.len());
        let frame_interval = Duration::from_secs(60) / session.terms.messages_per_minute.unwrap_or(u32::MAX).max(1);
        if what.kind == Kind::Pointer {
            cut.chunk_bytes = what.total;
        }
        let advice = match cut.check_fits(what.data.size(), &session.terms) {
            Ok(()) => "",
            Err(_) => "; a file of this size needs --attach, or a recipient who is saving it with --output",
        };
        // While the answers to several queries come in, the chunk waits, so that its recipients share one frame.
        let mut is_collecting = false;
        if what.expires_at.is_some() && !session.terms.offers("ttl") {
            upload.fail_all("the node is too old for messages with a lifetime");
        }
        while !upload.is_over() {
            let now = Instant::now();
            if what.expires_at.is_some_and(|expires_at| expires_at <= now) {
                upload.fail_all("its lifetime has passed before the relay could store it");
                break;
            }
            while !is_collecting
                && self.paced_until.is_none_or(|until| until <= now)
                && let Some(frame) = upload.next_frame(cut, now)
            {
                match self.payload(&frame, what) {
                    Ok(payload) => session.send(&self.frame_id(&frame), payload)?,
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
                    self.answered(upload, &message_id, refusal, &session.terms, advice)?;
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
        message_id: &str,
        refusal: Option<Refusal>,
        terms: &Terms,
        advice: &str,
    ) -> Result<(), ClientError> {
        let Some(frame) = upload.oldest_frame() else { return Ok(()) };
        let is_for_copy = message_id == self.copy_id(frame.recipients[0], &frame.range);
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
        let is_for_frame = message_id.is_empty() || message_id == self.frame_id(frame);
        let copies = if is_for_frame { frame.recipients.len() } else { usize::from(is_for_copy) };
        (0..copies).for_each(|_| self.refused(upload, &refusal, terms, advice));
        Ok(())
    }

    /// Schedules the retry of the oldest copy, or gives up on its recipient.
    fn refused(&mut self, upload: &mut Upload, refusal: &Refusal, terms: &Terms, advice: &str) {
        let (Refusal { reason, retry_after }, now) = (refusal, Instant::now());
        let Some((index, refused_for)) = upload.refused(*retry_after, now) else { return };
        let is_full = is_full(reason);
        let cause = explain(reason) + if is_full { advice } else { "" };
        if is_full && terms.offers("room") {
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

    /// Returns the id by which the relay recognises a repeated chunk, in whichever format it comes.
    fn copy_id(&self, recipient: usize, range: &Range<usize>) -> String {
        format!("{}-{}-{}", self.recipients[recipient].id, range.start, range.len())
    }

    fn frame_id(&self, frame: &Frame) -> String {
        let suffix = if frame.recipients.len() > 1 { "-group" } else { "" };
        self.copy_id(frame.recipients[0], &frame.range) + suffix
    }

    /// Reads and encrypts a chunk, with a shared body if it has several recipients.
    fn payload(&self, frame: &Frame, contents: &Contents) -> io::Result<ClientPayload<'static>> {
        let (Frame { range, recipients, is_query }, &Contents { kind, total, .. }) = (frame, contents);
        if *is_query {
            let recipient_id = self.recipients[recipients[0]].sealer.recipient().to_string().into();
            let bytes = (range.len() + SHARED_OVERHEAD_BYTES) as u64;
            return Ok(ClientPayload::RoomQuery(RoomQuery { recipient_id, bytes }));
        }
        let (data, ttl_secs) = (contents.data.read(range.clone())?, ttl_secs(contents.expires_at));
        let chunk = |to: &Recipient| Chunk { kind, id: to.id, total, offset: range.start, data: data.clone() };
        // A withdrawal is not worth waking the recipient's device.
        let wake = (contents.data.size() < total).then_some(false);
        if recipients.len() == 1 {
            let to = &self.recipients[recipients[0]];
            let (recipient_id, ciphertext) =
                (to.sealer.recipient().to_string().into(), to.sealer.seal(&chunk(to)).into());
            let update = EncryptedUpdate { recipient_id, ciphertext, ttl_secs, wake, ..EncryptedUpdate::default() };
            return Ok(ClientPayload::EncryptedUpdate(update));
        }
        let body = SharedBody::seal(&data);
        let mut ciphertext = Vec::with_capacity(recipients.len() * PREFIX_BYTES + body.ciphertext().len());
        let mut copies = Vec::new();
        for index in recipients {
            let to = &self.recipients[*index];
            ciphertext.extend(to.sealer.seal_prefix(&chunk(to), &body));
            let (recipient_id, message_id) = (to.sealer.recipient().to_string(), self.copy_id(*index, range));
            copies.push(multicast::Recipient {
                recipient_id: recipient_id.into(),
                message_id: message_id.into(),
                chain: None,
            });
        }
        ciphertext.extend_from_slice(body.ciphertext());
        Ok(ClientPayload::MulticastUpdate(MulticastUpdate {
            recipients: copies,
            prefix_bytes: Some(PREFIX_BYTES as u64),
            ciphertext: ciphertext.into(),
            sender_id: None,
            ttl_secs,
            wake,
        }))
    }
}

/// Returns the lifetime that a frame needs to expire at this time.
pub(super) fn ttl_secs(expires_at: Option<Instant>) -> Option<NonZeroU64> {
    NonZeroU64::new((expires_at? - Instant::now()).as_secs_f64().ceil().max(1.0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_withdrawal_is_given_up_at_its_timeout() {
        let dialer = crate::dialer::tests::failing();
        let recipient = dialer.identity.id();
        let (mut outbox, begun) = (Outbox::new(dialer, &[recipient]).unwrap(), Instant::now());
        let total = 10 << 20;
        let mut upload = Upload::new(total, 1);
        upload.next_frame(Cut::new(&Default::default(), 1), begun).unwrap();
        upload.fail_all("interrupted");
        outbox.withdraw(&upload, Contents { kind: Kind::Message, data: &Bytes::new(), total, expires_at: None }).await;
        assert_eq!(begun.elapsed(), WITHDRAWAL_TIMEOUT);
    }
}
