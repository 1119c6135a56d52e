//! Whether the database is usable. The monitor finds it out; calls wait or fail according to it.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use super::failure::{Failure, Kind};
use super::pulse::Pulse;
use crate::clock_check::ClockCheck;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Whether a call reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// A time in which the database cannot be used.
#[derive(Debug, Clone)]
pub(super) struct Outage {
    pub(super) cause: Failure,
    /// Until this time calls wait, because a failover may be under way. From then on they fail at once.
    pub(super) wait_until: Instant,
}

impl Outage {
    /// Whether the server answers, and only writes must not be sent.
    pub(super) fn allows_reads(&self) -> bool {
        matches!(self.cause.kind, Kind::Clock | Kind::Unconfirmed)
    }

    fn stops(&self, access: Access) -> bool {
        access == Access::Write || !self.allows_reads()
    }
}

#[derive(Debug, Clone, Default)]
struct State {
    outage: Option<Outage>,
    /// Grows when the monitor loses the server. Older connections may lead to a former primary.
    epoch: u64,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    state: watch::Sender<State>,
    /// The last comparison of this machine's clock with the database's.
    clock: ClockCheck,
    /// Whether anything has failed since the monitor last found the database usable.
    has_failed: AtomicBool,
    check_now: Notify,
    pub(super) pulse: Pulse,
}

impl Health {
    /// Fails if the database is known to be unusable.
    pub(super) fn admit(&self, access: Access) -> Result<(), Failure> {
        match &self.state.borrow().outage {
            Some(outage) if outage.stops(access) && outage.wait_until <= Instant::now() => Err(outage.cause.clone()),
            // The clock may have jumped since the monitor compared it.
            _ if access == Access::Write && self.clock.may_be_ahead(time::now()) => Err(Failure::clock()),
            _ => Ok(()),
        }
    }

    /// Waits until the database is usable, at most until `deadline`. Returns the epoch.
    pub(super) async fn wait(&self, access: Access, deadline: Instant) -> Result<u64, Failure> {
        let mut changes = self.state.subscribe();
        loop {
            let State { outage, epoch } = changes.borrow_and_update().clone();
            let Some(outage) = outage.filter(|outage| outage.stops(access)) else { return Ok(epoch) };
            if timeout_at(deadline.min(outage.wait_until), changes.changed()).await.is_err() {
                return Err(outage.cause);
            }
        }
    }

    /// Returns once not even reads are answered. True for the first caller that finds the server silent.
    pub(super) async fn stalled(&self) -> bool {
        let mut changes = self.state.subscribe();
        let is_away = |state: &State| state.outage.as_ref().is_some_and(|outage| outage.stops(Access::Read));
        tokio::select! {
            biased;
            () = async { drop(changes.wait_for(is_away).await) } => false,
            is_news = self.pulse.stopped(|| self.check_now.notify_one()) => is_news,
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.state.borrow().epoch
    }

    /// Records that a call or an attempt has failed.
    pub(super) fn note_failure(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Returns whether anything has failed since the last call.
    pub(super) fn take_failure(&self) -> bool {
        self.has_failed.swap(false, Ordering::Relaxed)
    }

    /// Has the monitor check the database now.
    pub(super) fn suspect(&self) {
        self.note_failure();
        self.check_now.notify_one();
    }

    pub(super) async fn suspected(&self) {
        self.check_now.notified().await;
    }

    /// Records the time that the database has told just now.
    pub(super) fn set_clock(&self, of_database: Millis) {
        self.clock.set(Some(of_database));
    }

    pub(super) fn outage(&self) -> Option<Outage> {
        self.state.borrow().outage.clone()
    }

    pub(super) fn set_outage(&self, outage: Option<Outage>) {
        self.state.send_modify(|state| {
            state.epoch += u64::from(outage.as_ref().is_some_and(|outage| !outage.allows_reads()));
            state.outage = outage;
        });
    }
}

#[cfg(test)]
mod tests;
