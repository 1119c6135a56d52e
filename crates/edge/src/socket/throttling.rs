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
use waystation_runtime::listener::tcp_of;
use waystation_runtime::protocol::Priority;
use waystation_runtime::throttle::{Claim, Load, Verdict, cost_of};

/// The least load of a client that goes on sending while it waits. The node cannot count the messages that it does not
/// read, so all clients would look light when an overload begins.
const BACKLOG_LOAD: f32 = 4.0;

/// The state of a connection that has had to wait.
#[derive(Default)]
pub(super) struct Throttled {
    load: Load,
    held: Option<Held>,
    /// Since when the messages that come next have been waiting.
    behind_since: Option<Instant>,
    /// The credit that is left for these messages.
    credit: usize,
    /// Is set while they are being refused.
    retry_after: Option<Duration>,
}

struct Held {
    message: Message,
    claim: Claim,
    verdict: BoxFuture<'static, Verdict>,
    _memory: Permit,
}

impl Socket {
    /// Passes a message to the protocol, now or later. Returns false if no further message may be read for now.
    pub(super) fn throttle(&mut self, message: Message, now: Instant) -> bool {
        let Some(incoming) = incoming(&message) else { return true };
        let (throttle, cost) = (&self.edge.throttle, cost_of(message.len()));
        if let Some(throttled) = &mut self.throttled {
            if self.wire.take_caught_up() {
                throttled.behind_since.iter_mut().for_each(|since| *since = now);
            }
            if throttled.retry_after.is_some() || throttled.credit >= cost {
                throttled.credit = throttled.credit.saturating_sub(cost);
                throttled.load.add(cost as f32, now);
                return self.pass_on(&message);
            }
        }
        let priority = if throttle.try_start(cost) { Priority::Completes } else { self.protocol.priority(incoming) };
        if priority == Priority::Completes {
            return self.pass_on(&message);
        }
        let (throttled, account) = (self.throttled.get_or_insert_default(), self.outbox.account());
        let (load, since) = (throttled.load.add(cost as f32, now), *throttled.behind_since.get_or_insert(now));
        let is_refusable = priority == Priority::Refusable;
        let claim = Claim { cost: cost.max(throttle.batch_for(load)), load, since, is_refusable };
        let _memory = account.charge(Direction::Incoming, message.len());
        throttled.held = Some(Held { message, claim, verdict: throttle.wait(account, claim).boxed(), _memory });
        false
    }

    /// Passes the held message on, if its verdict has come.
    pub(super) fn poll_held(&mut self, context: &mut Context<'_>, now: Instant) {
        let Some(throttled) = self.throttled.as_deref_mut() else { return };
        let Some(Held { message, claim, verdict, .. }) = &mut throttled.held else { return };
        self.timeouts.reading_paused(now);
        match verdict.poll_unpin(context) {
            Poll::Ready(Verdict::Start) => throttled.credit = claim.cost - cost_of(message.len()),
            Poll::Ready(Verdict::Refuse(time)) => throttled.retry_after = Some(time),
            Poll::Pending => {
                let mut has_more =
                    || self.wire.has_unread() || tcp_of(&self.wire.stream).poll_read_ready(context).is_ready();
                if claim.load < BACKLOG_LOAD && has_more() {
                    claim.load = throttled.load.add(BACKLOG_LOAD, now);
                    *verdict = self.edge.throttle.wait(self.outbox.account(), *claim).boxed();
                    context.waker().wake_by_ref();
                }
                return;
            }
        }
        if let Some(held) = throttled.held.take().filter(|_| self.phase == Phase::Open) {
            self.pass_on(&held.message);
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.throttled.as_ref().is_some_and(|throttled| throttled.held.is_some())
    }

    /// Has the next message ask the throttle again. `is_drained` says that all of the client's messages are read.
    pub(super) fn end_batch(&mut self, is_drained: bool) {
        if let Some(throttled) = &mut self.throttled {
            (throttled.credit, throttled.retry_after) = (0, None);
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
