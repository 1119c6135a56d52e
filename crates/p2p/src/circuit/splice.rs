//! Copies the data of a circuit in both directions until both have ended.
//!
//! One task copies both directions. An idle circuit has no buffer: reads go through one buffer per thread. Only bytes
//! that the other side does not accept at once are kept, and until it has accepted them, nothing more is read for it.
//! This back-pressure slows only the circuit of the slow reader, and bounds the memory that it takes.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::num::NonZeroU32;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::{AsyncRead, AsyncWrite};
use prometheus_client::metrics::counter::Counter;
use tokio::time::{Instant, Sleep, sleep_until};

use waystation_config::P2pConfig;
use waystation_wire::p2p::circuit::Limit;

use super::backlog::Backlog;
use super::throttle::Throttle;

const READ_BYTES: usize = 64 << 10;

/// Time-out for a circuit on which nothing moves although data waits to be written, or one direction has ended. The
/// other peer is most likely gone.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of reads from one direction before the task yields to others.
const READS_PER_POLL: usize = 16;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
}

/// Limits on one circuit. By default there are none.
#[derive(Debug, Clone, Copy, Default)]
pub struct CircuitLimits {
    pub duration: Option<Duration>,
    /// Maximum number of bytes in each direction.
    pub bytes: Option<u64>,
    /// Maximum rate in each direction, in bytes per second. Faster data is delayed.
    pub rate: Option<NonZeroU32>,
    pub idle: Option<Duration>,
}

impl CircuitLimits {
    #[must_use]
    pub fn new(config: &P2pConfig) -> Self {
        Self {
            duration: config.circuit_duration,
            bytes: config.circuit_bytes,
            rate: config.circuit_rate,
            idle: config.circuit_idle_timeout,
        }
    }

    /// The limits that clients are told with a reservation or circuit.
    #[must_use]
    pub fn announced(&self) -> Limit {
        let seconds = self.duration.map(|duration| u32::try_from(duration.as_secs()).unwrap_or(u32::MAX));
        Limit { seconds, bytes: self.bytes }
    }
}

#[derive(Debug)]
pub enum CircuitEnd {
    Closed,
    Broken(io::Error),
    DurationLimit,
    ByteLimit,
    /// It timed out because nothing moved although data waited to be written, or one direction had ended.
    Stalled,
    /// It timed out because neither peer sent anything.
    Idle,
    /// The node had no memory for the data that waited in it.
    Memory,
}

impl CircuitEnd {
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self::Closed => "done",
            Self::Broken(_) => "broken",
            Self::DurationLimit => "duration",
            Self::ByteLimit => "bytes",
            Self::Stalled => "stuck",
            Self::Idle => "idle",
            Self::Memory => "memory",
        }
    }
}

/// Copies data between `source` and `target` until both are closed or a limit is reached. Dropping the future resets
/// both. `counter` counts the bytes as they are copied.
pub async fn splice<A, B>(
    mut source: A,
    mut target: B,
    limits: &CircuitLimits,
    backlog: &Backlog,
    counter: &Counter,
) -> CircuitEnd
where
    A: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
{
    let mut forth = Direction::new(limits, counter);
    let mut back = Direction::new(limits, counter);
    let mut idle = IdleTimer::new();
    let mut tracked = backlog.track();
    let copy = poll_fn(|cx| {
        let done = (forth.poll(cx, &mut source, &mut target)?, back.poll(cx, &mut target, &mut source)?);
        match done {
            (Poll::Ready(()), Poll::Ready(())) => Poll::Ready(Ok(())),
            _ => {
                let is_throttled = forth.is_throttled() || back.is_throttled();
                let is_backed_up = is_throttled || !forth.unwritten.is_empty() || !back.unwritten.is_empty();
                if tracked.must_end(cx, is_backed_up, forth.copied + back.copied) {
                    return Poll::Ready(Err(CircuitEnd::Memory));
                }
                let is_stalled = forth.is_stalled() || back.is_stalled();
                let idle_timeout = limits.idle.filter(|_| !is_throttled);
                let timeout = idle_timeout.into_iter().chain(is_stalled.then_some(STALL_TIMEOUT)).min();
                idle.poll(cx, timeout, forth.progress.wrapping_add(back.progress))
                    .map(|()| Err(if is_stalled { CircuitEnd::Stalled } else { CircuitEnd::Idle }))
            }
        }
    });
    let end = match limits.duration {
        None => copy.await,
        Some(longest) => tokio::time::timeout(longest, copy).await.unwrap_or(Err(CircuitEnd::DurationLimit)),
    };
    let end = end.err().unwrap_or(CircuitEnd::Closed);
    if let CircuitEnd::Broken(error) = &end {
        tracing::debug!(%error, "circuit closed: reading or writing failed");
    }
    end
}

/// Time-out for a circuit on which nothing moves.
struct IdleTimer {
    /// `None` while there is no time-out, so that most circuits have no timer.
    timer: Option<Pin<Box<Sleep>>>,
    timeout: Duration,
    /// The progress at the last call, and when the circuit ends unless there is more.
    progress: u64,
    end: Instant,
}

impl IdleTimer {
    fn new() -> Self {
        Self { timer: None, timeout: Duration::ZERO, progress: 0, end: Instant::now() }
    }

    /// Ready once nothing has moved for `timeout`; it counts anew when that changes.
    fn poll(&mut self, cx: &mut Context<'_>, timeout: Option<Duration>, progress: u64) -> Poll<()> {
        if timeout != Some(self.timeout) {
            self.timer = None;
        }
        let Some(timeout) = timeout else { return Poll::Pending };
        if self.timer.is_none() || progress != self.progress {
            (self.timeout, self.progress, self.end) = (timeout, progress, Instant::now() + timeout);
        }
        let end = self.end;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(end)));
        // The timer is set anew only when it fires, and not for all data.
        while timer.as_mut().poll(cx).is_ready() {
            if timer.deadline() >= end {
                return Poll::Ready(());
            }
            timer.as_mut().reset(end);
        }
        Poll::Pending
    }
}

/// One direction of a circuit.
struct Direction<'a> {
    counter: &'a Counter,
    /// Bytes that were read and are not yet written.
    unwritten: Bytes,
    copied: u64,
    /// Changes whenever data is read, or written later.
    progress: u64,
    max_bytes: Option<u64>,
    throttle: Option<(Throttle, Pin<Box<Sleep>>)>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Closing,
    Closed,
}

impl<'a> Direction<'a> {
    fn new(limits: &CircuitLimits, counter: &'a Counter) -> Self {
        let now = Instant::now();
        Self {
            counter,
            unwritten: Bytes::new(),
            copied: 0,
            progress: 0,
            max_bytes: limits.bytes,
            throttle: limits.rate.map(|rate| (Throttle::new(rate, now), Box::pin(sleep_until(now)))),
            state: State::Open,
        }
    }

    /// Whether the rate limit delays data now.
    fn is_throttled(&self) -> bool {
        self.throttle.as_ref().is_some_and(|(throttle, _)| throttle.next(Instant::now()).is_some())
    }

    /// Whether data waits to be written, or this direction has ended.
    fn is_stalled(&self) -> bool {
        !self.unwritten.is_empty() || self.state != State::Open
    }

    /// Copies as much as possible now. Ready once this direction is closed.
    fn poll<R, W>(&mut self, cx: &mut Context<'_>, from: &mut R, to: &mut W) -> Poll<Result<(), CircuitEnd>>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let mut reads_left = READS_PER_POLL;
        while self.state == State::Open {
            ready!(self.write_rest(cx, to))?;
            if !self.may_read(cx) {
                return self.flush(cx, to);
            }
            if reads_left == 0 {
                cx.waker().wake_by_ref();
                return self.flush(cx, to);
            }
            reads_left -= 1;
            match self.read(cx, from, to)? {
                Poll::Ready(0) => self.state = State::Closing,
                Poll::Ready(_) => {}
                Poll::Pending => return self.flush(cx, to),
            }
        }
        if self.state == State::Closing {
            ready!(Pin::new(to).poll_close(cx)).map_err(CircuitEnd::Broken)?;
            self.state = State::Closed;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once, and writes what the other side accepts. Returns the number of bytes read.
    fn read<R, W>(&mut self, cx: &mut Context<'_>, from: &mut R, to: &mut W) -> Result<Poll<usize>, CircuitEnd>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        SCRATCH.with_borrow_mut(|scratch| {
            let room = usize::try_from(self.bytes_left()).unwrap_or(usize::MAX).min(READ_BYTES);
            // At the limit, one more byte is read to find out whether there is more data.
            let buffer = &mut scratch[..room.max(1)];
            let read = match Pin::new(from).poll_read(cx, buffer) {
                Poll::Ready(read) => read.map_err(CircuitEnd::Broken)?,
                Poll::Pending => return Ok(Poll::Pending),
            };
            if read > room {
                return Err(CircuitEnd::ByteLimit);
            }
            self.copied += read as u64;
            self.progress = self.progress.wrapping_add(read as u64);
            self.counter.inc_by(read as u64);
            if let Some((throttle, _)) = &mut self.throttle {
                throttle.record(read, Instant::now());
            }
            let written = write(cx, to, &buffer[..read])?;
            self.unwritten = Bytes::copy_from_slice(&buffer[written..read]);
            Ok(Poll::Ready(read))
        })
    }

    /// Writes the bytes that the other side did not accept before.
    fn write_rest<W: AsyncWrite + Unpin>(&mut self, cx: &mut Context<'_>, to: &mut W) -> Poll<Result<(), CircuitEnd>> {
        let written = write(cx, to, &self.unwritten)?;
        self.progress = self.progress.wrapping_add(written as u64);
        self.unwritten.advance(written);
        if !self.unwritten.is_empty() {
            return Poll::Pending;
        }
        self.unwritten = Bytes::new();
        Poll::Ready(Ok(()))
    }

    /// Flushes, so that written data does not wait in a buffer until more arrives.
    fn flush<W: AsyncWrite + Unpin>(&mut self, cx: &mut Context<'_>, to: &mut W) -> Poll<Result<(), CircuitEnd>> {
        match Pin::new(to).poll_flush(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(CircuitEnd::Broken(error))),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    }

    /// Whether the rate limit allows more data now. If not, the task is woken as soon as it does.
    fn may_read(&mut self, cx: &mut Context<'_>) -> bool {
        let Some((throttle, sleep)) = &mut self.throttle else { return true };
        let Some(next) = throttle.next(Instant::now()) else { return true };
        sleep.as_mut().reset(next);
        pin!(sleep.as_mut()).poll(cx).is_ready()
    }

    fn bytes_left(&self) -> u64 {
        self.max_bytes.map_or(u64::MAX, |max_bytes| max_bytes.saturating_sub(self.copied))
    }
}

/// Writes as much as `to` accepts now. Returns the number of bytes.
fn write(cx: &mut Context<'_>, to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<usize, CircuitEnd> {
    let mut written = 0;
    while written < bytes.len() {
        match Pin::new(&mut *to).poll_write(cx, &bytes[written..]).map_err(CircuitEnd::Broken)? {
            Poll::Ready(0) => return Err(CircuitEnd::Broken(io::ErrorKind::WriteZero.into())),
            Poll::Ready(accepted) => written += accepted,
            Poll::Pending => break,
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests;
