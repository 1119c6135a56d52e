//! Wakes the resting connections of a service when it begins to drain, or the node stops.

use std::time::Duration;

use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

use super::protocol::Rest;
use super::supervisor::Supervisor;

/// While it rings, no connection of its service rests.
pub struct Alarm {
    stop: CancellationToken,
    rings: RwLock<CancellationToken>,
}

impl Alarm {
    /// An alarm that also rings when `supervisor` stops.
    #[must_use]
    pub fn new(supervisor: &Supervisor) -> Self {
        let stop = supervisor.token();
        Self { rings: RwLock::new(stop.child_token()), stop }
    }

    /// Ends all rests. Call this after the change that the connections are to notice.
    pub fn ring(&self) {
        self.rings.read().cancel();
    }

    /// Ends the present rests, so that each connection has one tick.
    pub fn wake(&self) {
        let mut rings = self.rings.write();
        if !rings.is_cancelled() {
            std::mem::replace(&mut *rings, self.stop.child_token()).cancel();
        }
    }

    /// Lets connections rest again.
    pub fn reset(&self) {
        std::mem::replace(&mut *self.rings.write(), self.stop.child_token()).cancel();
    }

    /// A rest that ends after `at_most`, or when this rings.
    #[must_use]
    pub fn rest(&self, at_most: Duration) -> Rest {
        Rest { at_most, until: self.rings.read().clone() }
    }
}
