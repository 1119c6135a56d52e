//! Fetches and decrypts the messages in a mailbox, through reconnects.
//!
//! A blob stays at the relay until the caller acknowledges its whole message, so the client needs no storage of its
//! own, and can be killed at any time without losing anything. A caller that has storage can take the chunks instead.
//!
//! | file | content |
//! |---|---|
//! | `reader` | turns the relay's deliveries into the caller's `event`s |
//! | `link` | the connection, with the acknowledgments and requests that go over it |
//! | `keeper`, `ahead` | the task that works the connection while the caller is busy, and what it has read |
//! | `gaps` | counts the messages that are missing before one that arrives |
//! | `receipts` | tells the senders who ask that their messages are handled |

mod ahead;
mod event;
mod gaps;
mod keeper;
mod link;
mod reader;
mod receipts;

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::Stream;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::assembly::Incomplete;
use super::dialer::Dialer;
use super::error::Error;
use super::message::Message;
use super::outbox::Outbox;
use super::reasons::Reason;
use super::requests::{Request, Requests};
use super::transfers::Transfers;
pub use event::{Capacity, Event, Wanted};
use keeper::Wakers;
use reader::Reader;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{Chunk, Unreadable};

/// The messages in a mailbox, each of which stays at the relay until you acknowledge it.
///
/// A sender's messages come in their order, or else [`Message::missing`] says that earlier ones have not come. One that
/// is not acknowledged comes again on each new connection, so a program can be killed at any time without losing
/// anything. The inbox connects when you first wait for it, and then keeps its connection while you are busy.
///
/// It is also a [`Stream`] that never ends, and that does not repeat a message which you still hold:
///
/// ```no_run
/// # async fn example(client: waystation_client::Client) -> Result<(), waystation_client::Error> {
/// use futures::TryStreamExt;
///
/// let handle = async |message: waystation_client::Message| {
///     println!("{} has sent {} bytes", message.from, message.data.len());
///     message.acknowledge();
///     Ok(())
/// };
/// client.inbox().try_for_each_concurrent(8, handle).await
/// # }
/// ```
pub struct Inbox {
    reader: Arc<Mutex<Reader>>,
    wakers: Arc<Wakers>,
    keeper: Option<JoinHandle<()>>,
}

impl Inbox {
    /// Returns an inbox that connects when it is first awaited.
    pub(super) fn new(dialer: Dialer, transfers: Transfers, outbox: Outbox, wanted: Wanted) -> Self {
        let wakers = Arc::<Wakers>::default();
        let reader = Reader::new(dialer, transfers, outbox, wanted, wakers.clone().into());
        Self { reader: Arc::new(Mutex::new(reader)), wakers, keeper: None }
    }

    /// Waits for the next message. Cancel-safe: dropping the future loses no message.
    ///
    /// A blob that cannot be read is [passed over](Inbox::pass_over).
    ///
    /// # Errors
    /// If the client has [given up connecting](Error::is_disconnected). The next call tries again.
    pub async fn next(&mut self) -> Result<Message, Error> {
        poll_fn(|context| self.poll(context, Reader::poll_message)).await
    }

    /// Like [`Inbox::next`], but returns `None` at the end of the backlog: everything that was waiting has been
    /// delivered. A call after that looks again.
    ///
    /// # Errors
    /// Also [`Error::PartialBacklog`] in place of `None`, if more may be waiting, for example on a node that is down.
    pub async fn next_waiting(&mut self) -> Result<Option<Message>, Error> {
        self.change(Reader::look_again)?;
        match poll_fn(|context| self.poll(context, Reader::poll_message_or_end)).await? {
            Event::Message(message) => Ok(Some(message)),
            Event::CaughtUp { gap: Some(reason) } => Err(Error::PartialBacklog(reason)),
            _ if self.reader.lock().assembler.has_dropped_chunk() => Err(Error::PartialBacklog(Reason::TooLarge)),
            _ => Ok(None),
        }
    }

    /// Has the relay delete a message that you have handled, together with its attachment, as
    /// [`Message::acknowledge`] does. Before the program ends, call [`Inbox::close`], or the last messages come again.
    pub fn acknowledge(&mut self, message: &Message) {
        self.change(|reader| reader.acknowledge(message));
    }

    /// Whether the inbox has a connection now. [`Observer`](crate::Observer) reports when that changes.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.reader.lock().link.is_connected()
    }

    /// Waits until the relay has confirmed all acknowledgments, and closes the connection. Blobs that arrive meanwhile
    /// stay at the relay, and requests that have not ended are given up.
    ///
    /// # Errors
    /// Like [`Inbox::next`]. Handled messages may then be delivered again.
    pub async fn close(mut self) -> Result<(), Error> {
        self.change(|reader| reader.link.requests = Requests::default());
        let settled = poll_fn(|context| self.poll(context, Reader::poll_settled)).await;
        let (session, receipts) = self.reader.lock().end();
        if let Some(session) = session {
            session.close().await;
        }
        if let Some(receipts) = receipts {
            receipts.close().await;
        }
        settled
    }

    /// Polls the reader with a waker that wakes the keeper too.
    fn poll<T>(
        &mut self,
        context: &Context<'_>,
        poll: impl FnOnce(&mut Reader, &mut Context<'_>) -> Poll<Result<T, Error>>,
    ) -> Poll<Result<T, Error>> {
        // A keeper ends with its runtime, whereas an inbox may move on to another.
        if self.keeper.as_ref().is_none_or(JoinHandle::is_finished) {
            self.keeper = Some(tokio::spawn(keeper::run(self.reader.clone(), self.wakers.clone())));
        }
        self.wakers.caller.register(context.waker());
        let mut reader = self.reader.lock();
        let polled = poll(&mut reader, &mut Context::from_waker(&Waker::from(self.wakers.clone())));
        reader.may_reconnect = !matches!(polled, Poll::Ready(Err(_)));
        if polled.is_ready() {
            self.wakers.keeper.notify_one();
        }
        polled
    }

    /// Changes the reader, and has the keeper act on that unless the caller polls first.
    fn change<T>(&self, change: impl FnOnce(&mut Reader) -> T) -> T {
        let result = change(&mut self.reader.lock());
        self.wakers.keeper.notify_one();
        result
    }
}

/// For [finer control](crate::advanced).
impl Inbox {
    /// Like [`Inbox::next`], but returns everything that happens. The caller deals with chunks and unreadable blobs.
    ///
    /// # Errors
    /// Like [`Inbox::next`].
    pub async fn next_event(&mut self) -> Result<Event, Error> {
        poll_fn(|context| self.poll(context, Reader::poll_event)).await
    }

    /// Like [`Inbox::acknowledge`], but leaves the release of an attachment to the caller.
    pub fn acknowledge_released(&mut self, message: &Message) {
        self.change(|reader| reader.acknowledge_released(message));
    }

    /// Writes the acknowledgments now, as far as that is possible without a wait.
    pub fn flush(&mut self) {
        self.change(|reader| reader.link.flush());
    }

    /// Queues a request, whose end [`Inbox::next_event`] reports. Requests end in their order.
    pub fn ask(&mut self, request: Request) {
        self.change(|reader| reader.link.requests.add(request));
    }

    /// Reconnects, so that the relay delivers again all that is not acknowledged.
    pub fn refetch(&mut self) {
        self.change(Reader::refetch);
    }

    /// Has the relay delete a blob that is unreadable, unwanted or saved.
    pub fn delete(&mut self, blob: BlobId) {
        self.change(|reader| reader.delete(blob));
    }

    /// Leaves a saved chunk at the relay until it is passed to [`Inbox::delete`], but spares a new connection its
    /// delivery as far as possible.
    pub fn hold(&mut self, blob: BlobId) {
        self.change(|reader| reader.hold(blob));
    }

    /// Returns the limits of the node, or no limits without a connection.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        self.reader.lock().link.capacity()
    }

    /// Has the relay delete an unreadable blob, and warns of the first. The blob stays if it is in a later format, or
    /// if the inbox takes [only some senders](Wanted::Only), and so leaves all else alone.
    pub fn pass_over(&mut self, blob: BlobId, cause: Unreadable) {
        self.change(|reader| reader.pass_over(blob, cause));
    }

    /// Lists the messages of which only some chunks have arrived.
    pub fn incomplete(&self) -> impl Iterator<Item = Incomplete> {
        Vec::from_iter(self.reader.lock().assembler.incomplete()).into_iter()
    }

    /// Whether the current connection has delivered its whole backlog, so that a chunk that has not come is missing.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.reader.lock().is_caught_up()
    }

    /// Has the relay delete the chunks of the incomplete messages, unless only this client's memory was lacking.
    pub fn delete_incomplete(&mut self) {
        self.change(|reader| reader.link.acknowledgments.add(reader.assembler.clear()));
    }

    /// Whether the inbox takes this sender's messages.
    #[must_use]
    pub fn wants(&self, from: ClientId) -> bool {
        self.reader.lock().wanted.includes(from)
    }

    /// Keeps a chunk in memory, as well as the later ones of its message, until that is whole.
    pub fn assemble(&mut self, blob: BlobId, from: ClientId, chunk: Chunk) -> Option<Event> {
        self.change(|reader| reader.assemble(blob, from, chunk))
    }

    /// Returns the message that this chunk completes, if the caller has saved the others. Its data is only the chunk's.
    pub fn message_ending_with(&mut self, blob: BlobId, from: ClientId, chunk: Chunk) -> Message {
        self.change(|reader| reader.hand_over(Message::from_chunk(blob, from, chunk)))
    }
}

impl Stream for Inbox {
    type Item = Result<Message, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll(context, Reader::poll_new_message).map(Some)
    }
}

/// A combinator drops its stream before the last handlers have ended, so the keeper stays for their acknowledgments.
impl Drop for Inbox {
    fn drop(&mut self) {
        let mut reader = self.reader.lock();
        if reader.may_reconnect && !reader.is_finished() {
            reader.is_abandoned = true;
            self.wakers.keeper.notify_one();
        } else {
            drop(reader.end());
            self.keeper.iter().for_each(JoinHandle::abort);
        }
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Inbox({})", self.reader.lock().link.dialer.identity.id())
    }
}
