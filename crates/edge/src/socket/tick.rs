//! Checks the time-outs of a WebSocket: once a second, and while nothing happens, only when the next one is due.

use std::task::{Context, Poll};

use tokio::time::Instant;
use tokio_tungstenite::tungstenite::{Bytes, Message};

use super::super::timeouts::Due;
use super::{Ended, Phase, Socket};
use crate::refusal::Closed;
use crate::wire::Transport;
use waystation_platform::has_unsent;
use waystation_runtime::listener::tcp_of;
use waystation_runtime::protocol::Rest;
use waystation_security::blocklist::BLOCKED;

impl Socket {
    /// Returns whether the time-outs are to be checked now.
    pub(super) fn poll_tick(&mut self, context: &mut Context<'_>, now: Instant) -> bool {
        let interval = self.edge.settings.tick;
        let Poll::Ready(late) = self.ticker.poll(context, interval, now) else { return false };
        if late >= interval {
            self.timeouts.skip(late);
        }
        true
    }

    /// Checks the time-outs, and lets the protocol check its own. Messages that this queues are written when the task
    /// runs again: it is woken here, or by the outbox.
    pub(super) fn tick(&mut self, context: &mut Context<'_>, now: Instant) -> Result<(), Ended> {
        self.free_memory()?;
        if self.is_hogging_memory(now) {
            return Err(Ended(Some("stalled")));
        }
        let is_queued = self.wire.is_queued() || self.is_held();
        match &self.wire.stream {
            Transport::Left(socket) => self.timeouts.check_sending(now, || has_unsent(tcp_of(socket))),
            Transport::Right(_) => self.timeouts.check_stream(now),
        }
        if self.phase == Phase::Open {
            if is_queued || self.timeouts.is_transferring() {
                self.protocol.on_transfer();
            }
            if self.edge.blocks().is_some_and(|blocks| blocks.has_address(self.address)) {
                self.outbox.close(BLOCKED.0, BLOCKED.1);
            }
            if self.edge.is_stopping() {
                self.outbox.close(1012, "service restart");
            }
            if self.waiting.is_none() && !self.is_held() {
                let step = self.protocol.on_tick();
                if !self.apply(step) {
                    context.waker().wake_by_ref();
                }
            }
        }
        // A client that is slow to read is not idle: its messages may wait until it has read more.
        let in_use = is_queued || self.waiting.is_some() || !self.frames.is_empty() || self.protocol.in_use();
        match self.timeouts.due(now, &self.edge.settings, in_use) {
            Due::Nothing => {}
            Due::Cut(reason) => return Err(Ended((self.phase == Phase::Open).then_some(reason))),
            Due::Idle => self.close(1000, "Idle timeout", Closed::Idle),
            Due::Ping => {
                self.ping()?;
                context.waker().wake_by_ref();
            }
        }
        let rest = self.rest(now, in_use).filter(|_| !self.wire.is_queued() && self.wire.stall().is_none());
        self.ticker.schedule(context, self.edge.settings.tick, now, rest);
        Ok(())
    }

    /// Returns the time in which no tick has anything to do, unless something is read or written.
    fn rest(&self, now: Instant, in_use: bool) -> Option<Rest> {
        if self.phase != Phase::Open || self.waiting.is_some() || !self.frames.is_empty() {
            return None;
        }
        let quiet = self.timeouts.quiet_for(now, &self.edge.settings, in_use)?;
        self.protocol.rest().map(|rest| Rest { at_most: rest.at_most.min(quiet), ..rest })
    }

    pub(super) fn ping(&mut self) -> Result<(), Ended> {
        self.control(|ws, wire| ws.write(wire, Message::Ping(Bytes::new())).and_then(|()| ws.flush(wire)))
    }
}
