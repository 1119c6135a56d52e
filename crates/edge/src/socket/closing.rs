//! Closes a WebSocket: handles closes from either side (RFC 6455, section 7) and invalid input.

use std::io::ErrorKind;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, WebSocketContext};
use tokio_tungstenite::tungstenite::{Error, Utf8Bytes};
use tokio_util::either::Either;

use super::super::wire::{Transport, Wire};
use super::decoder::Decoder;
use super::{Ended, Phase, Socket};
use crate::refusal::Closed;
use waystation_mailbox::MailboxProtocol;
use waystation_runtime::outbox::{Next, Outgoing};
use waystation_security::blocklist::BLOCKED;

/// Most bytes of a rejected message that are read and discarded in one call.
const DISCARD_BYTES: usize = 2048;

impl Socket {
    /// Handles an error of reading. Returns true if the socket has entered another phase and must go on at once, and
    /// false if it has no data for now.
    pub(super) fn handle_error(&mut self, error: Error, now: Instant) -> Result<bool, Ended> {
        let (code, reason, cause) = match error {
            Error::Io(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Error::Io(error) if error.kind() == ErrorKind::TimedOut => return Err(self.timed_out()),
            Error::ConnectionClosed => {
                self.phase = Phase::Flushing;
                self.timeouts.closing(now);
                return Ok(true);
            }
            Error::Io(error) if error.kind() == ErrorKind::FileTooLarge => (1009, "message too big", Closed::TooBig),
            Error::Io(error) if error.kind() == ErrorKind::InvalidInput => (1002, "bad length", Closed::ProtocolError),
            Error::Capacity(_) => (1009, "message too big", Closed::TooBig),
            Error::Utf8(_) => (1007, "invalid UTF-8", Closed::InvalidUtf8),
            Error::Protocol(error) if !is_disconnect(&error) => (1002, "protocol error", Closed::ProtocolError),
            _ => return Err(Ended(None)),
        };
        if self.phase == Phase::Closing {
            return Err(Ended(None));
        }
        self.cause = Some(cause);
        self.begin_close(code, reason, Phase::Rejecting, now)?;
        Ok(true)
    }

    /// The kernel has ended the connection: it has applied the write timeout, or the client is gone.
    pub(super) fn timed_out(&self) -> Ended {
        Ended((self.phase == Phase::Open && self.timeouts.is_sending()).then_some("write_timeout"))
    }

    /// Closes the connection once the queue is written.
    pub(super) fn close(&mut self, code: u16, reason: &'static str, cause: Closed) {
        self.cause = Some(cause);
        self.outbox.close(code, reason);
    }

    /// Queues the relay's close frame.
    pub(super) fn begin_close(
        &mut self,
        code: u16,
        reason: &'static str,
        next: Phase,
        now: Instant,
    ) -> Result<(), Ended> {
        // Messages queued before the close are still sent. The task is running, so the outbox need not wake it.
        self.outbox.release_acks();
        while let Poll::Ready(Next::Write(message)) = self.outbox.poll_next(&mut Context::from_waker(Waker::noop())) {
            self.queue_message(message);
        }
        self.phase = next;
        self.waiting = None;
        self.timeouts.closing(now);
        let cause = self.cause.unwrap_or(match code {
            1000 => Closed::Normal,
            1008 => Closed::Policy,
            1009 => Closed::TooBig,
            1012 => Closed::Restart,
            code if code == BLOCKED.0 => Closed::Blocked,
            _ => Closed::Protocol,
        });
        self.edge.metrics.refuse(&self.edge.metrics.edge.closed, &cause, None);
        if self.decoder.is_of_peer() {
            // A peer answers by ending its side of the stream.
            self.phase = Phase::Rejecting;
            self.queue_message(Outgoing::Binary(MailboxProtocol::close_frame(code, reason)));
            return Ok(());
        }
        let frame = CloseFrame { code: CloseCode::from(code), reason: Utf8Bytes::from_static(reason) };
        // Pongs that wait there could leave no room for the close frame.
        self.queue_control()?;
        self.control(|ws, wire| ws.close(wire, Some(frame)))
    }

    /// Passes control frames to tungstenite, which may hold them back.
    pub(super) fn control(
        &mut self,
        act: impl FnOnce(&mut WebSocketContext, &mut Wire) -> Result<(), Error>,
    ) -> Result<(), Ended> {
        let Decoder::WebSocket(decoder) = &mut self.decoder else { return Ok(()) };
        match act(decoder, &mut self.wire) {
            Ok(()) => Ok(()),
            Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            Err(Error::ConnectionClosed) => {
                self.phase = Phase::Flushing;
                self.timeouts.closing(Instant::now());
                Ok(())
            }
            Err(_) => Err(Ended(None)),
        }
    }

    /// Ends TLS or a libp2p stream with its own close, if that is taken at once. Without it, clients report a cut.
    pub(super) fn notify_close(&mut self, context: &mut Context<'_>) {
        if !matches!(self.wire.stream, Transport::Left(Either::Left(_))) {
            drop(Pin::new(&mut self.wire.stream).poll_shutdown(context));
        }
    }

    /// Shuts down the relay's side and discards further input. Closing with unread bytes would send a reset, and the
    /// client might lose the close frame.
    pub(super) fn discard(&mut self, context: &mut Context<'_>) -> Result<(), Ended> {
        let mut stream = Pin::new(&mut self.wire.stream);
        match stream.as_mut().poll_shutdown(context) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(_)) => return Err(Ended(None)),
            Poll::Pending => return Ok(()),
        }
        loop {
            let mut bytes = [0; DISCARD_BYTES];
            let mut buffer = ReadBuf::new(&mut bytes);
            match stream.as_mut().poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
                Poll::Ready(_) => return Err(Ended(None)),
                Poll::Pending => return Ok(()),
            }
        }
    }
}

/// Returns whether the client has only disconnected, as clients do.
fn is_disconnect(error: &ProtocolError) -> bool {
    matches!(error, ProtocolError::ResetWithoutClosingHandshake | ProtocolError::ReceivedAfterClosing)
}
