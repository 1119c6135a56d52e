//! The interface between a connection and the protocol that runs on it.
//!
//! The connection owns the socket: it reads, writes, pings, and measures time. The protocol handles messages and
//! replies through its [`Outbox`](super::outbox::Outbox). It never blocks. If a message has to wait (such as a
//! registration that another node checks), the protocol returns a future, and the connection reads no further message
//! until that is done, while it goes on writing. Work that need not delay the next message is driven by the
//! connection's task, see [`Protocol::proceed`].

use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

/// One message of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incoming<'a> {
    /// A text message.
    Text(&'a str),
    /// A binary message.
    Binary(&'a Bytes),
}

impl<'a> Incoming<'a> {
    /// The payload of either kind of message.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }

    /// The payload of a text message.
    #[must_use]
    pub fn text(self) -> Option<&'a str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }
}

/// The connection's next step after a message or a tick.
pub enum Step {
    /// Read the next message.
    Continue,
    /// Run this future to its end before the next message is read.
    Wait(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// Write what is queued, then close with this code (RFC 6455, section 7.4) and reason.
    Close(u16, &'static str),
}

/// How a node that is short of time treats a message. See [`throttle`](super::throttle).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// The message completes something, and never waits.
    Completes,
    /// It is new work, which waits for as long as it takes.
    Deferrable,
    /// It is new work, and its client can be told to retry.
    Refusable,
}

/// A time in which a protocol needs no ticks. It also ends when anything is read or written.
pub struct Rest {
    /// The time until the protocol's next time-out.
    pub at_most: Duration,
    /// Ends the rest early. It must be cancelled when the node stops: see [`Alarm`](super::alarm::Alarm).
    pub until: CancellationToken,
}

/// A protocol on one connection. It is dropped when the connection has ended for any reason.
pub trait Protocol: Send {
    /// Handles a message.
    fn on_message(&mut self, message: Incoming<'_>) -> Step;

    /// Classifies the message that is handled next. This is called only while the node is short of time.
    fn priority(&mut self, message: Incoming<'_>) -> Priority {
        let _ = message;
        Priority::Completes
    }

    /// Like [`Self::on_message`], but refuses the message if it is [`Priority::Refusable`].
    fn on_excess(&mut self, message: Incoming<'_>, retry_after: Duration) -> Step {
        let _ = retry_after;
        self.on_message(message)
    }

    /// Handles a message that has crossed the relay's close on the way. Replies no longer reach the client.
    fn on_late_message(&mut self, message: Incoming<'_>) -> Step {
        let _ = message;
        Step::Continue
    }

    /// Called about once a second unless the protocol rests, so that it can check its time-outs.
    fn on_tick(&mut self) -> Step {
        Step::Continue
    }

    /// Called after a tick. Most connections are idle, and their ticks would be most of what an idle node does.
    fn rest(&self) -> Option<Rest> {
        None
    }

    /// Continues work that earlier messages have started, as far as possible now. If some is left, it must wake
    /// `context`. Called whenever the connection's task runs: before it writes, and again after messages have been
    /// handled.
    fn proceed(&mut self, context: &mut Context<'_>) {
        let _ = context;
    }

    /// The client has sent a ping.
    fn on_ping(&mut self) {}

    /// A long message is on its way to or from the client, which may have no chance to send anything else. Called before
    /// each tick meanwhile. The connection ends by itself if the message makes no progress.
    fn on_transfer(&mut self) {}

    /// The longest message that the connection reads, in bytes. `configured` is the operator's limit. A longer message
    /// closes the connection with code 1009. The limit may become smaller after the first message.
    fn message_limit(&self, configured: usize) -> usize {
        configured
    }

    /// Asks for one message beyond the rate that the operator allows each connection. If this returns false, the
    /// connection is closed with code 1008.
    fn take_extra_message(&mut self) -> bool {
        false
    }

    /// Whether the connection is in use even if no messages are exchanged. An idle connection that is not in use is
    /// closed.
    fn in_use(&self) -> bool;
}
