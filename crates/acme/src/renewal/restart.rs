//! Lets a node that starts during the backoff after a failure make the next attempt itself, as soon as the authority's
//! limits allow. Operators restart a node when they have fixed something, and the fix may be in that node's settings
//! only.

use std::time::Duration;

use super::Renewal;
use crate::announcement;
use waystation_cluster::view::View;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Nodes that start together take turns at this interval, so that the others see the attempt of the first.
const TURN: Duration = Duration::from_secs(2);

/// Nodes that rank behind this position share the last turn, so that a restart takes effect soon even in a large
/// cluster.
const LAST_TURN: usize = 8;

/// The start of this node during a series of failed attempts.
#[derive(Clone, Copy)]
pub(super) struct Restart {
    /// The number of the last attempt before the start.
    count: u32,
    at: Millis,
}

impl Renewal {
    /// Notes that the node has started after attempt number `count`. Logs that attempt's failure again, because the
    /// original line is in the log of another run.
    pub(super) fn restart_after(&mut self, count: u32) {
        self.restart = Some(Restart { count, at: time::now() });
        let Some(error) = self.pending().and_then(|attempt| attempt.error.as_ref()) else { return };
        let wait = self.next_order(&self.shared.membership.view()).since(time::now());
        tracing::warn!(
            name = self.name,
            error,
            next_in = ?Duration::from_secs(wait.as_secs()),
            "the last order of a certificate has failed: when the cause is fixed, `waystation admin certificates \
             --renew` orders without waiting for the next attempt"
        );
    }

    /// Returns when this node's start entitles it to an attempt; `None` once any node has begun a new attempt.
    pub(super) fn after_restart(&self, view: &View) -> Option<Millis> {
        let restart = self.restart.filter(|_| self.ordering_node(view).is_none())?;
        let attempt = self.pending().filter(|attempt| attempt.count == restart.count)?;
        let challenges = self.shared.authority.config.challenges.len();
        let allowed = attempt.backoff.after_restart(&announcement::settings(view), challenges);
        let turn = announcement::rank(view, &self.tag)?.min(LAST_TURN);
        Some(allowed.max(restart.at).plus(TURN * u32::try_from(turn).ok()?))
    }
}
