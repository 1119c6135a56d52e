//! The task of one WebSocket or libp2p stream: a single poll loop that writes the messages of the outbox, reads
//! messages as fast as the protocol accepts them, and checks the time-outs.
//!
//! Back-pressure: reading stops while the protocol or a message waits, and while the client is slow to read. Writing
//! never waits for reading. The task ends when the connection ends, for whichever reason.

mod closing;
mod decoder;
mod memory;
mod throttling;
mod tick;
mod ticker;

use std::future::Future;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::AsyncWrite;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::WebSocketContext;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::Edge;
use super::frames::FrameQueue;
use super::refusal::Closed;
use super::timeouts::SocketTimeouts;
use super::wire::{MessageLimits, Transport, Wire};
use decoder::Decoder;
use throttling::Throttled;
use ticker::Ticker;
use waystation_observe::metrics::count;
use waystation_runtime::budget::{SMALL_BYTES, Stall};
use waystation_runtime::level::Held;
use waystation_runtime::outbox::{Next, Outbox, Outgoing};
use waystation_runtime::protocol::{Incoming, Protocol, Step};
use waystation_security::limiter::ConnectionLimiter;

/// Most messages that one poll reads, so that other connections are served too.
const MESSAGES_PER_POLL: usize = 64;

/// The server's side of one WebSocket: a future that is ready when the connection has ended.
pub struct Socket {
    decoder: Decoder,
    /// Whether a message has grown the buffer of `decoder`.
    has_grown: bool,
    wire: Wire,
    frames: FrameQueue,
    /// The progress of `frames` while the socket is full.
    write_stall: Option<Stall>,
    outbox: Outbox,
    protocol: Box<dyn Protocol>,
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    throttled: Option<Box<Throttled>>,
    limiter: Option<ConnectionLimiter>,
    /// The rate of `limiter`.
    rate: Option<NonZeroU32>,
    ticker: Ticker,
    timeouts: SocketTimeouts,
    phase: Phase,
    /// Metric label of the reason to close, if the close code does not determine it.
    cause: Option<Closed>,
    traffic: Traffic,
    address: IpAddr,
    edge: Edge,
    /// The connection's permits, held until it ends.
    _permits: Box<dyn Send>,
    /// The last field, because dropping `protocol` above finishes its work first, and the connection counts until then.
    _counted: Held,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Both sides send messages.
    Open,
    /// The relay has sent its close and waits for the client's; messages of the client count as late.
    Closing,
    /// Both sides have sent their close. The rest of the queue is written, then the connection ends.
    Flushing,
    /// The client has sent invalid data, or is a libp2p peer. The relay writes its close and discards further input.
    Rejecting,
}

/// Bytes of one poll, added to the node's metrics at its end.
#[derive(Debug, Default)]
struct Traffic {
    received: u64,
    sent: u64,
    /// Bytes that this connection has added to the gauge of queued bytes.
    queued: i64,
    /// Bytes of large writes, in all polls.
    bulk: u64,
}

/// The connection has ended. If the relay has cut it, this holds the metric label of the reason.
struct Ended(Option<&'static str>);

impl Socket {
    /// Takes over a stream after the WebSocket handshake, with the bytes that were read beyond the handshake. `permits`
    /// are dropped when the connection ends.
    pub fn new(
        edge: Edge,
        address: IpAddr,
        stream: Transport,
        already_read: Vec<u8>,
        outbox: Outbox,
        protocol: Box<dyn Protocol>,
        permits: Box<dyn Send>,
    ) -> Self {
        let accepted = edge.settings.max_message_size;
        let limits = MessageLimits { accepted, read: protocol.message_limit(accepted) };
        let mut wire = Wire::new(stream, already_read.into(), limits, outbox.account().clone());
        let decoder = Decoder::new(&mut wire);
        let ticker = Ticker::new(edge.inner.started, edge.settings.tick, Instant::now());
        let counted = edge.inner.websockets.hold(1);
        Self {
            frames: FrameQueue::new(decoder.is_of_peer()),
            decoder,
            has_grown: false,
            wire,
            write_stall: None,
            outbox,
            protocol,
            waiting: None,
            throttled: None,
            limiter: None,
            rate: None,
            ticker,
            timeouts: SocketTimeouts::new(Instant::now()),
            phase: Phase::Open,
            cause: None,
            traffic: Traffic::default(),
            address,
            edge,
            _permits: permits,
            _counted: counted,
        }
    }

    fn run(&mut self, context: &mut Context<'_>) -> Result<(), Ended> {
        let now = Instant::now();
        let is_tick = self.poll_tick(context, now);
        self.exchange(context, now)?;
        // Messages that wait are read first: a client that has sent some is not silent.
        if is_tick { self.tick(context, now) } else { Ok(()) }
    }

    /// Writes and reads until the socket, the protocol or the budget stops it.
    fn exchange(&mut self, context: &mut Context<'_>, now: Instant) -> Result<(), Ended> {
        let mut budget = MESSAGES_PER_POLL;
        let mut more = true;
        self.outbox.unregister_waker();
        loop {
            self.poll_held(context, now);
            self.protocol.proceed(context);
            let drained = self.write(context, now)?;
            match self.phase {
                Phase::Flushing if drained => return Err(Ended(None)),
                Phase::Flushing => return Ok(()),
                Phase::Rejecting => return if drained { self.discard(context) } else { Ok(()) },
                Phase::Open | Phase::Closing => {}
            }
            if !more || !self.may_read(context, now, drained) {
                return Ok(());
            }
            // The next iteration answers the messages read here, before this task sleeps or other connections are
            // served. So what they queue need not wake it.
            self.outbox.unregister_waker();
            more = self.read(&mut budget, now)? && budget > 0;
            if !more {
                self.end_batch(budget > 0 && !self.wire.is_queued());
            }
            if budget == 0 {
                context.waker().wake_by_ref();
            }
        }
    }

    /// Writes until the queue is empty (true) or the socket accepts no more (false).
    fn write(&mut self, context: &mut Context<'_>, now: Instant) -> Result<bool, Ended> {
        loop {
            self.fill_queue(context, now)?;
            if self.frames.is_empty() {
                self.write_stall = None;
                // TLS keeps the last bytes that the socket has not accepted. A failure shows at the next read.
                return Ok(Pin::new(&mut self.wire.stream).poll_flush(context).is_ready());
            }
            match self.frames.poll_write(&mut self.wire.stream, context) {
                Poll::Ready(Ok(bytes)) => {
                    self.timeouts.written(now, bytes, self.frames.is_empty());
                    self.traffic.bulk += if bytes >= SMALL_BYTES { bytes as u64 } else { 0 };
                    self.outbox.wrote(self.frames.held_bytes());
                    self.write_stall.iter_mut().for_each(|stall| stall.moved(bytes, now));
                }
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::TimedOut => return Err(self.timed_out()),
                Poll::Ready(Err(_)) if self.phase == Phase::Open => {
                    // The client reads no more, but the messages that it has already sent are still processed.
                    self.frames = FrameQueue::new(self.decoder.is_of_peer());
                    self.outbox.abandon();
                    return Ok(true);
                }
                Poll::Ready(Err(_)) => return Err(Ended(None)),
                Poll::Pending => {
                    self.timeouts.blocked(now);
                    self.write_stall.get_or_insert(Stall::new(now));
                    return Ok(false);
                }
            }
        }
    }

    /// Queues frames for writing: control frames, then messages while there is room. A cut or overflow is noticed even
    /// without room.
    fn fill_queue(&mut self, context: &mut Context<'_>, now: Instant) -> Result<(), Ended> {
        self.queue_control()?;
        while self.phase == Phase::Open && (self.frames.has_room() || self.outbox.poll_closed(context).is_ready()) {
            match self.outbox.poll_next(context) {
                Poll::Pending => break,
                Poll::Ready(Next::Write(message)) => self.queue_message(message),
                Poll::Ready(Next::Probe) => {
                    self.ping()?;
                    self.timeouts.probe(now);
                }
                Poll::Ready(Next::Overflow) => return Err(Ended(Some("slow_reader"))),
                Poll::Ready(Next::Cut(reason)) => return Err(Ended(Some(reason))),
                Poll::Ready(Next::Close(code, reason)) => {
                    let next = if self.outbox.is_turned_away() { Phase::Flushing } else { Phase::Closing };
                    self.begin_close(code, reason, next, now)?;
                }
            }
        }
        self.queue_control()
    }

    fn queue_message(&mut self, message: Outgoing) {
        self.traffic.sent += message.len() as u64;
        self.frames.push_message(message);
    }

    fn queue_control(&mut self) -> Result<(), Ended> {
        while let Some(control) = self.wire.take_control() {
            self.frames.push_encoded(control);
            // tungstenite holds back pongs that had no room beside these, and would send them only with the next one.
            self.control(WebSocketContext::flush)?;
        }
        Ok(())
    }

    /// Returns whether to read more: not while the protocol or a message waits, or the client is slow to read.
    fn may_read(&mut self, context: &mut Context<'_>, now: Instant, drained: bool) -> bool {
        if self.is_held() || self.wire.awaits_budget() {
            self.timeouts.reading_paused(now);
            return false;
        }
        if let Some(waiting) = &mut self.waiting {
            self.timeouts.reading_paused(now);
            if waiting.as_mut().poll(context).is_pending() {
                return false;
            }
            self.waiting = None;
        }
        // Otherwise the requests and pings of a client that does not read its responses would fill its queues. They
        // are ignored after the relay's close.
        let has_room = || self.outbox.queued_bytes() <= self.edge.settings.send_queue_bytes / 2;
        let may_read = drained || self.phase == Phase::Closing || (has_room() && self.frames.has_room_for_pongs());
        if !may_read {
            self.timeouts.reading_paused(now);
        }
        may_read
    }

    /// Reads messages while there are any, the protocol accepts them and the budget lasts. Returns false if the socket
    /// has no more data, so that the task has to wait.
    fn read(&mut self, budget: &mut usize, now: Instant) -> Result<bool, Ended> {
        let before = self.wire.received();
        let mut complete = false;
        let more = loop {
            if *budget == 0 {
                break true;
            }
            match self.decoder.read(&mut self.wire) {
                Ok(message) => {
                    *budget -= 1;
                    complete = true;
                    let length = (message.is_text() || message.is_binary()).then(|| message.len());
                    let goes_on = self.handle_message(message, now)?;
                    if let Some(length) = length {
                        self.end_message(length)?;
                    }
                    if !goes_on {
                        break true;
                    }
                }
                Err(Error::Io(error)) if error.kind() == ErrorKind::Interrupted => self.begin_long_message()?,
                Err(error) => break self.handle_error(error, now)?,
            }
        };
        let bytes = self.wire.received() - before;
        if bytes > 0 || complete {
            self.timeouts.received(now, bytes, complete);
            if let Some(stall) = self.wire.stall() {
                stall.moved(bytes as usize, now);
            }
        }
        Ok(more)
    }

    /// Processes one message. Returns false if no further message may be read for now.
    fn handle_message(&mut self, message: Message, now: Instant) -> Result<bool, Ended> {
        if self.phase == Phase::Closing
            && let Some(late) = incoming(&message)
        {
            let step = self.protocol.on_late_message(late);
            return Ok(self.apply(step));
        }
        if self.phase != Phase::Open || message.is_close() {
            return Ok(true);
        }
        if self.rate != self.edge.message_rate() {
            self.rate = self.edge.message_rate();
            self.limiter = self.rate.map(ConnectionLimiter::new);
        }
        if self.limiter.as_ref().is_some_and(|limiter| !limiter.check()) && !self.protocol.take_extra_message() {
            self.cause = Some(Closed::RateLimit);
            self.begin_close(1008, "rate limit", Phase::Closing, now)?;
            return Ok(false);
        }
        if message.is_ping() {
            self.protocol.on_ping();
            // The pong must not wait for the next read, which may be held back.
            self.control(WebSocketContext::flush)?;
        }
        let Some(incoming) = incoming(&message) else { return Ok(true) };
        if incoming.bytes().len() > self.protocol.message_limit(self.edge.settings.max_message_size) {
            self.cause = Some(Closed::TooBig);
            self.begin_close(1009, "message too big", Phase::Closing, now)?;
            return Ok(false);
        }
        self.timeouts.received_message(now);
        self.traffic.received += incoming.bytes().len() as u64;
        Ok(self.throttle(message, now))
    }

    /// Carries out the protocol's step. Returns true if the next message may be read at once.
    fn apply(&mut self, step: Step) -> bool {
        match step {
            Step::Continue => return true,
            Step::Wait(future) => self.waiting = Some(future),
            Step::Close(code, reason) => self.outbox.close(code, reason),
        }
        false
    }

    /// Adds the traffic of this poll to the node's metrics.
    fn report_traffic(&mut self) {
        let edge = &self.edge.metrics.edge;
        let Traffic { received, sent, queued, .. } = &mut self.traffic;
        for (counter, amount) in [(&edge.received_bytes, received), (&edge.sent_bytes, sent)] {
            if *amount > 0 {
                counter.inc_by(std::mem::take(amount));
            }
        }
        let waiting = if self.frames.is_empty() { 0 } else { self.frames.bytes() + self.outbox.queued_bytes() };
        let waiting = i64::try_from(waiting).unwrap_or(i64::MAX);
        if waiting != *queued {
            edge.queued_bytes.inc_by(waiting - *queued);
            *queued = waiting;
        }
    }
}

/// Returns `None` for a control frame.
fn incoming(message: &Message) -> Option<Incoming<'_>> {
    match message {
        Message::Text(text) => Some(Incoming::Text(text)),
        Message::Binary(bytes) => Some(Incoming::Binary(bytes)),
        _ => None,
    }
}

impl Future for Socket {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let socket = &mut *self;
        socket.wire.set_waker(context.waker());
        let outcome = socket.run(context);
        socket.report_traffic();
        match outcome {
            Ok(()) => Poll::Pending,
            Err(Ended(reason)) => {
                match reason {
                    Some(reason) => count(&socket.edge.metrics.edge.closed, reason),
                    None => socket.notify_close(context),
                }
                Poll::Ready(())
            }
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.outbox.abandon();
        self.edge.metrics.edge.queued_bytes.dec_by(self.traffic.queued);
    }
}
