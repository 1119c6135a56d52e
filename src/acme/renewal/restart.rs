//! A node that starts during the pause after a failure makes the next attempt itself, as soon as the authority's limits
//! allow: operators restart a node when they have repaired something, and the repair may be in its settings only.

use std::time::Duration;

use super::Renewal;
use crate::acme::announcement;
use crate::cluster::view::View;
use crate::domain::clock::Millis;
use crate::runtime::time;

/// Time between the turns of nodes that start together. The first one begins an attempt, and the others see that.
const TURN: Duration = Duration::from_secs(2);

/// Nodes of a worse rank share the last turn, so that a restart in a large cluster has its effect soon.
const LAST_TURN: usize = 8;

/// The start of this node during a series of attempts.
#[derive(Clone, Copy)]
pub(super) struct Restart {
    /// The number of the attempt that the node has found.
    count: u32,
    at: Millis,
}

impl Renewal {
    /// Notes that the node has started after attempt number `count`, and logs the failure: its line was in the log of
    /// another run.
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

    /// Returns when this node may make an attempt because it has started; `None` once any node has begun one.
    pub(super) fn after_restart(&self, view: &View) -> Option<Millis> {
        let restart = self.restart.filter(|_| self.ordering_node(view).is_none())?;
        let attempt = self.pending().filter(|attempt| attempt.count == restart.count)?;
        let challenges = self.shared.authority.config.challenges.len();
        let allowed = attempt.backoff.after_restart(&announcement::settings(view), challenges);
        let turn = announcement::rank(view, &self.tag)?.min(LAST_TURN);
        Some(allowed.max(restart.at).plus(TURN * u32::try_from(turn).ok()?))
    }
}
