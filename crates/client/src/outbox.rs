//! Encrypts messages and stores them at the relay, through reconnects, rate limits and full mailboxes.
//!
//! | file | content |
//! |---|---|
//! | `task` | owns the connection, and feeds the schedule with what happens |
//! | `schedule` | decides which message sends the next frame, and applies the answers |
//! | `lane` | keeps the messages to one recipient in order |
//! | `job`, `upload` | one message: its frames, and the chunks that each recipient still lacks |
//! | `stores` | tells apart the stores that a message's chunks go to |
//!
//! Each chunk keeps its id when it is sent again, so the relay stores it once. The queue holds only messages whose
//! futures the application holds, and so needs no limit of its own.

mod job;
mod lane;
mod schedule;
mod stores;
mod task;
mod upload;

use std::collections::HashSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::dialer::Dialer;
use super::error::Error;
use super::expiry::Expiry;
use super::message::Message;
use super::source::Source;
use task::{Command, Task};
use waystation_crypto::identity::ClientId;
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_wire::attachment::Pointer;
use waystation_wire::blob::{MAX_MESSAGE_BYTES, MessageId, SEQUENCE_LIMIT};

/// The most recipients of one message, as in the JavaScript library.
pub const MAX_RECIPIENTS: usize = 1000;

/// A message that is to be sent. Text and bytes convert into one.
#[must_use]
pub struct Outgoing {
    data: Arc<dyn Source>,
    numbering: Numbering,
    lifetime: Option<Duration>,
    is_quiet: bool,
}

/// Where the id of a message comes from.
enum Numbering {
    /// It is the next in the stream to its recipient.
    Next,
    Fixed(MessageId),
    /// The message is this pointer, which was first tried at this time.
    Pointer(Bytes, Millis),
    /// The message is a receipt, which has a stream of its own.
    Receipt,
}

impl Outgoing {
    /// Takes the contents. By default, a sender may have about 25 MB in a mailbox, so send larger ones as a file.
    pub fn new(data: impl Into<Bytes>) -> Self {
        Self::from_source(Arc::<Bytes>::new(data.into()))
    }

    /// Takes contents that are not in memory. They are read on the client's task, which that holds up.
    pub fn from_source(data: Arc<dyn Source>) -> Self {
        Self { data, numbering: Numbering::Next, lifetime: None, is_quiet: false }
    }

    /// Makes a reply, whose id follows from the message and the contents. If the message is handled a second time with
    /// the same result, the relay and the recipient therefore take the second reply for a duplicate.
    pub fn reply(message: &Message, data: impl Into<Bytes>) -> Self {
        let (data, mut id): (Bytes, _) = (data.into(), message.id);
        id.stream.copy_from_slice(&digest(&[b"reply", &message.id.stream, &data])[..16]);
        Self { numbering: Numbering::Fixed(id), ..Self::new(data) }
    }

    pub(super) fn pointer(pointer: &Pointer, finished: Millis) -> Self {
        let data = pointer.encode();
        Self { numbering: Numbering::Pointer(data.clone(), finished), ..Self::new(data) }
    }

    pub(super) fn receipt(ids: String) -> Self {
        Self { numbering: Numbering::Receipt, ..Self::new(ids).quiet() }
    }

    /// Sends the message under this id, so that the relay and the recipient take a second attempt for a duplicate, even
    /// after a restart. Get the id from [`MessageId::generate`], and save it with the message. Never use it for other
    /// contents, which would be dropped as a duplicate too.
    pub fn id(self, id: MessageId) -> Self {
        Self { numbering: Numbering::Fixed(id), ..self }
    }

    /// Gives the message up, here or at the relay, if it is not fetched within this time, which also passes while the
    /// device sleeps. If the relay keeps no message for so long, the send fails with [`Error::TooLarge`].
    pub fn lifetime(self, lifetime: impl Into<Option<Duration>>) -> Self {
        Self { lifetime: lifetime.into(), ..self }
    }

    /// Keeps the message from waking the recipient's device with a push.
    pub fn quiet(self) -> Self {
        Self { is_quiet: true, ..self }
    }
}

impl<T: Into<Bytes>> From<T> for Outgoing {
    fn from(data: T) -> Self {
        Self::new(data)
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Outgoing({} bytes)", self.data.size())
    }
}

/// What became of a message for one recipient.
#[derive(Debug, Clone)]
#[must_use = "the message may have failed for this recipient"]
pub struct Outcome {
    /// The recipient.
    pub to: ClientId,
    /// The id under which the recipient gets the message. After a failure, pass it to [`Outgoing::id`] to try again.
    pub id: MessageId,
    /// Whether the relay has stored the whole message.
    pub result: Result<(), Error>,
}

/// A message on its way. It yields one outcome for each recipient, in their order.
#[derive(Debug)]
#[must_use = "dropping it gives the message up"]
pub struct Sending {
    /// `None` once the outcomes have been taken.
    outbox: Option<Outbox>,
    number: u64,
    recipients: Arc<[ClientId]>,
    outcomes: oneshot::Receiver<Vec<Outcome>>,
}

impl Sending {
    /// Gives the message up, as dropping does. You can still await it, to learn for whom it was stored already.
    pub fn cancel(&self) {
        self.outbox.iter().for_each(|outbox| outbox.tell(Command::Cancel(self.number)));
    }
}

impl Future for Sending {
    type Output = Vec<Outcome>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Vec<Outcome>> {
        let outcomes = ready!(Pin::new(&mut self.outcomes).poll(context));
        let is_closed = self.outbox.take().is_none_or(|outbox| outbox.is_closed.load(Ordering::Relaxed));
        Poll::Ready(outcomes.unwrap_or_else(|_| {
            let cut_off = || Error::Broken("the client's Tokio runtime has shut down during the send".to_owned());
            unsent(&self.recipients, &if is_closed { Error::Closed } else { cut_off() })
        }))
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// A message as the task gets it.
struct Submission {
    /// Its place among all messages. It is even, and the odd number after it is kept for its withdrawal.
    number: u64,
    recipients: Arc<[ClientId]>,
    message: Outgoing,
    expiry: Option<Expiry>,
    outcomes: oneshot::Sender<Vec<Outcome>>,
}

/// The way to the task, which ends with the last clone.
#[derive(Debug, Clone)]
pub(super) struct Outbox {
    commands: mpsc::UnboundedSender<Command>,
    last_number: Arc<Mutex<u64>>,
    is_closed: Arc<AtomicBool>,
}

impl Outbox {
    pub(super) fn new(dialer: Dialer) -> Self {
        let (commands, received) = mpsc::unbounded_channel();
        tokio::spawn(Task::new(dialer).run(received));
        Self { commands, last_number: Arc::default(), is_closed: Arc::default() }
    }

    pub(super) fn send(&self, to: &[ClientId], message: Outgoing) -> Sending {
        let (recipients, (outcomes, awaited)) = (distinct(to), oneshot::channel());
        let expiry = message.lifetime.map(Expiry::after);
        let mut sending = Sending { outbox: None, number: 0, recipients: recipients.clone(), outcomes: awaited };
        match check_recipients(&recipients).and_then(|()| check_message(&message)).and_then(|()| self.check_runtime()) {
            Ok(()) => {
                // The lock makes the task get the messages in the order of their numbers.
                let mut number = self.last_number.lock();
                *number += 2;
                (sending.outbox, sending.number) = (Some(self.clone()), *number);
                self.tell(Command::Send(Submission { number: *number, recipients, message, expiry, outcomes }));
            }
            Err(error) => drop(outcomes.send(unsent(&recipients, &error))),
        }
        sending
    }

    /// Opens the connection for a message that is about to come, if one attempt can.
    pub(super) fn stand_by(&self) {
        self.tell(Command::StandBy);
    }

    /// Replaces the connection if it is idle. Whatever has broken another connection may have silenced it.
    pub(super) fn distrust(&self) {
        self.tell(Command::Distrust);
    }

    pub(super) async fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.tell(Command::Close);
        self.commands.closed().await;
    }

    /// Fails if the task has ended although nobody has closed the client.
    fn check_runtime(&self) -> Result<(), Error> {
        let has_ended = self.commands.is_closed() && !self.is_closed.load(Ordering::Relaxed);
        if has_ended { Err(Error::RuntimeEnded) } else { Ok(()) }
    }

    fn tell(&self, command: Command) {
        // If the task has ended, the missing outcomes say so.
        drop(self.commands.send(command));
    }
}

/// Leaves out the recipients who are named again.
pub(super) fn distinct(recipients: &[ClientId]) -> Arc<[ClientId]> {
    if recipients.len() == 1 {
        return recipients.into();
    }
    let mut seen = HashSet::new();
    recipients.iter().copied().filter(|to| seen.insert(*to)).collect()
}

pub(super) fn check_recipients(recipients: &[ClientId]) -> Result<(), Error> {
    match recipients.len() {
        1..=MAX_RECIPIENTS => Ok(()),
        _ => Err(Error::Invalid(format!("a message needs 1 to {MAX_RECIPIENTS} recipients"))),
    }
}

fn check_message(message: &Outgoing) -> Result<(), Error> {
    if matches!(message.numbering, Numbering::Fixed(id) if id.sequence >= SEQUENCE_LIMIT) {
        return Err(Error::Invalid("the sequence in the id of a message must be below 2^53".to_owned()));
    }
    if message.data.size() <= MAX_MESSAGE_BYTES as u64 {
        return Ok(());
    }
    Err(Error::TooLarge(format!("a message can have at most {MAX_MESSAGE_BYTES} bytes, so send it as a file")))
}

fn unsent(recipients: &[ClientId], error: &Error) -> Vec<Outcome> {
    let outcome = |to: &ClientId| Outcome { to: *to, id: MessageId::first(time::now()), result: Err(error.clone()) };
    recipients.iter().map(outcome).collect()
}
