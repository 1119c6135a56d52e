//! Holds a WebSocket's message back while the node's [throttle](waystation_runtime::throttle) has no credit for it.
//!
//! Nothing more is read meanwhile, which slows the sender down. If the message is refused in the end, so is the new
//! work that has piled up behind it, and the acknowledgments in between are handled.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;

use super::{Phase, Socket, incoming};
use waystation_runtime::budget::{Direction, Permit};
use waystation_runtime::protocol::Priority;
use waystation_runtime::throttle::{Claim, Rate, Verdict, cost_of};

/// How much heavier a client counts if its next message is there as soon as one has passed. The node cannot see the
/// rate of a client that it does not read.
const BACKLOG_FACTOR: f32 = 4.0;

/// The state of a connection that has had to wait.
#[derive(Default)]
pub(super) struct Throttled {
    load: Rate,
    held: Option<(Message, BoxFuture<'static, Verdict>, Permit)>,
    /// Since when the messages that come next have been waiting.
    behind_since: Option<Instant>,
    /// Is set while the backlog is being refused.
    retry_after: Option<Duration>,
}

impl Socket {
    /// Passes a message to the protocol, now or later. Returns false if no further message may be read for now.
    pub(super) fn throttle(&mut self, message: Message, now: Instant) -> bool {
        let Some(incoming) = incoming(&message) else { return true };
        let cost = cost_of(message.len());
        if let Some(throttled) = &mut self.throttled {
            if self.wire.take_caught_up() {
                throttled.behind_since.iter_mut().for_each(|since| *since = now);
            }
            if throttled.retry_after.is_some() {
                throttled.load.add(cost as f32, now);
                return self.pass_on(&message);
            }
        }
        let priority =
            if self.edge.throttle.try_start(cost) { Priority::Completes } else { self.protocol.priority(incoming) };
        if priority == Priority::Completes {
            return self.pass_on(&message);
        }
        let throttled = self.throttled.get_or_insert_default();
        let claim = Claim {
            cost,
            load: throttled.load.add(cost as f32, now) * throttled.behind_since.map_or(1.0, |_| BACKLOG_FACTOR),
            since: *throttled.behind_since.get_or_insert(now),
            is_refusable: priority == Priority::Refusable,
        };
        let account = self.outbox.account();
        let memory = account.charge(Direction::Incoming, message.len());
        throttled.held = Some((message, self.edge.throttle.wait(account, claim).boxed(), memory));
        false
    }

    /// Passes the held message on, if its verdict has come.
    pub(super) fn poll_held(&mut self, context: &mut Context<'_>, now: Instant) {
        let Some(Throttled { held, retry_after, .. }) = self.throttled.as_deref_mut() else { return };
        let Some((_, verdict, _)) = held else { return };
        self.timeouts.reading_paused(now);
        let Poll::Ready(verdict) = verdict.poll_unpin(context) else { return };
        if let Verdict::Refuse(time) = verdict {
            *retry_after = Some(time);
        }
        if let Some((message, ..)) = held.take().filter(|_| self.phase == Phase::Open) {
            self.pass_on(&message);
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.throttled.as_ref().is_some_and(|throttled| throttled.held.is_some())
    }

    /// Has the next message ask the throttle again. `is_drained` says that all of the client's messages are read.
    pub(super) fn end_refusals(&mut self, is_drained: bool) {
        if let Some(throttled) = &mut self.throttled {
            throttled.retry_after = None;
            throttled.behind_since.take_if(|_| is_drained);
        }
    }

    fn pass_on(&mut self, message: &Message) -> bool {
        let Some(incoming) = incoming(message) else { return true };
        let step = match self.throttled.as_ref().and_then(|throttled| throttled.retry_after) {
            Some(retry_after) => {
                self.edge.throttle.charge_refusal(cost_of(message.len()));
                self.protocol.on_excess(incoming, retry_after)
            }
            None => self.protocol.on_message(incoming),
        };
        self.apply(step)
    }
}
