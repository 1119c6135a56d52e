//! The timer of a WebSocket: it ticks at a fixed interval, and leaves out the ticks of a rest.
//!
//! The ticks of all connections fall on a few instants in each interval, so that the runtime wakes once for many.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::WaitForCancellationFutureOwned;

use waystation_runtime::protocol::Rest;

/// Instants in each interval. With one, a drain would send all clients away in the same moment.
const PHASES: u32 = 8;

pub(super) struct Ticker {
    /// Its deadlines are whole intervals after `first`.
    timer: Pin<Box<Sleep>>,
    first: Instant,
    /// Set during a rest, which it ends by waking the task. The time is that of the rest's beginning.
    alarm: Option<(Pin<Box<WaitForCancellationFutureOwned>>, Instant)>,
}

impl Ticker {
    /// `origin` is the same for all connections.
    pub(super) fn new(origin: Instant, interval: Duration, now: Instant) -> Self {
        let first = first_from(origin, interval / PHASES, now + interval);
        Self { timer: Box::pin(sleep_until(first)), first, alarm: None }
    }

    /// Returns how late the tick is, if one is due; [`Ticker::schedule`] must follow then. Every call ends a rest:
    /// whatever has woken the task may have begun a time-out.
    ///
    /// A long rest ends with a tick at once, so that a heartbeat wakes its connection once and not twice. After an
    /// alarm the tick keeps its phase.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, interval: Duration, now: Instant) -> Poll<Duration> {
        let deadline = self.timer.deadline();
        if let Some((mut alarm, began)) = self.alarm.take().filter(|_| deadline > now) {
            if now >= began + interval && alarm.as_mut().poll(context).is_pending() {
                return Poll::Ready(Duration::ZERO);
            }
            self.timer.as_mut().reset(first_from(self.first, interval, now));
        }
        self.timer.as_mut().poll(context).map(|()| now.saturating_duration_since(self.timer.deadline()))
    }

    /// Sets the next tick: the first after `rest`, if there is one.
    pub(super) fn schedule(&mut self, context: &mut Context<'_>, interval: Duration, now: Instant, rest: Option<Rest>) {
        // A late tick is not followed by another at once.
        let mut pause = interval / 2;
        if let Some(Rest { at_most, until }) = rest.filter(|rest| rest.at_most > interval) {
            let mut alarm = Box::pin(until.cancelled_owned());
            if alarm.as_mut().poll(context).is_pending() {
                (pause, self.alarm) = (at_most, Some((alarm, now)));
            }
        }
        let next = first_from(self.first, interval, now + pause);
        self.timer.as_mut().reset(next);
        if self.timer.as_mut().poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
    }
}

/// Returns the first instant after `earliest` that is whole steps after `origin`.
fn first_from(origin: Instant, step: Duration, earliest: Instant) -> Instant {
    earliest + (step - remainder(earliest.saturating_duration_since(origin), step))
}

fn remainder(time: Duration, step: Duration) -> Duration {
    Duration::from_nanos_u128(time.as_nanos().checked_rem(step.as_nanos()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::task::Waker;

    use tokio_util::sync::CancellationToken;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn a_rest_leaves_out_ticks_until_anything_wakes_the_connection() {
        let (start, context) = (Instant::now() + 1000 * SECOND, &mut Context::from_waker(Waker::noop()));
        let mut ticker = Ticker::new(start, SECOND, start);
        let deadline = |ticker: &Ticker| ticker.timer.deadline();
        let (first, until) = (deadline(&ticker), CancellationToken::new());
        let rest = || Some(Rest { at_most: SECOND * 59 / 2, until: until.clone() });
        ticker.schedule(context, SECOND, first, rest());
        assert_eq!(deadline(&ticker), first + 30 * SECOND);
        assert!(ticker.poll(context, SECOND, first + SECOND / 2).is_pending(), "a busy connection ticks as ever");
        assert_eq!(deadline(&ticker), first + SECOND);
        ticker.schedule(context, SECOND, first + SECOND, rest());
        assert!(ticker.poll(context, SECOND, first + SECOND * 9 / 4).is_ready());
        ticker.schedule(context, SECOND, first + SECOND * 9 / 4, rest());
        assert_eq!(deadline(&ticker), first + 32 * SECOND);
        until.cancel();
        assert!(ticker.poll(context, SECOND, first + SECOND * 7 / 2).is_pending(), "an alarm keeps the phase");
        assert_eq!(deadline(&ticker), first + 4 * SECOND);
        ticker.schedule(context, SECOND, first + 4 * SECOND, rest());
        assert_eq!(deadline(&ticker), first + 5 * SECOND);
    }

    #[tokio::test]
    async fn the_ticks_of_many_connections_fall_on_few_instants() {
        let origin = Instant::now();
        let opened = (0..1000).map(|n| origin + Duration::from_millis(n));
        let ticks: BTreeSet<_> = opened.map(|now| Ticker::new(origin, SECOND, now).timer.deadline()).collect();
        assert_eq!(ticks.len(), PHASES as usize);
    }
}
