//! Whether the node is ready for clients. All health checks, over whichever protocol, use this.

use tokio::sync::watch;

use super::drain_state::{DrainState, Phase};
use super::join_phase::JoinPhase;

/// Readiness of the node. Clones share it.
#[derive(Clone)]
pub struct Readiness {
    joining: JoinPhase,
    drain: DrainState,
    /// Whether the node leaves its clients to others, because it cannot serve them.
    steps_back: watch::Sender<bool>,
}

impl Readiness {
    /// The node is ready from the end of `joining` until it drains, unless it [steps back](Self::step_back).
    #[must_use]
    pub fn new(joining: JoinPhase, drain: DrainState) -> Self {
        Self { joining, drain, steps_back: watch::Sender::default() }
    }

    /// Whether load balancers should send clients to the node.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.is_in_service() && !*self.steps_back.borrow()
    }

    /// Whether the node has joined its cluster and does not drain.
    #[must_use]
    pub fn is_in_service(&self) -> bool {
        self.joining.has_ended() && !self.is_draining()
    }

    /// Sets whether the node leaves new clients to other nodes. Returns whether that is a change.
    pub fn step_back(&self, steps_back: bool) -> bool {
        self.steps_back.send_if_modified(|before| std::mem::replace(before, steps_back) != steps_back)
    }

    /// Whether the node is draining or has left service.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain.now().phase != Phase::Serving
    }

    /// Waits until the node is ready, or until it is not.
    pub async fn becomes(&self, ready: bool) {
        let (mut progress, mut steps_back) = (self.drain.watch(), self.steps_back.subscribe());
        loop {
            // Read first: the node may join while the rest is read.
            let is_joining = !self.joining.has_ended();
            if self.is_ready() == ready {
                return;
            }
            tokio::select! {
                // This holds the senders, so neither can fail.
                _ = progress.changed() => {}
                _ = steps_back.changed() => {}
                () = self.joining.ended(), if is_joining => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::drain_state::{DrainOptions, NextStep, Remaining};

    #[tokio::test]
    async fn a_node_is_ready_from_joining_until_a_drain() {
        let (joining, drain) = (JoinPhase::default(), DrainState::default());
        let readiness = Readiness::new(joining.clone(), drain.clone());
        assert!(!readiness.is_ready() && !readiness.is_draining());
        tokio::join!(readiness.becomes(true), async { joining.end() });
        let begin = || drain.begin("somebody", Duration::from_secs(60), true, DrainOptions::default());
        tokio::join!(readiness.becomes(false), async { begin().unwrap() });
        assert!(readiness.is_draining());
        let undo = async { drain.undo().await.unwrap() };
        let undone = async {
            while drain.now().phase != Phase::Returning {
                tokio::task::yield_now().await;
            }
            assert!(!readiness.is_ready(), "it is on its way back");
            assert_eq!(drain.report(0, 0, Remaining::Nothing), NextStep::Return);
            drain.end_undo();
        };
        tokio::join!(readiness.becomes(true), undo, undone);
    }

    #[tokio::test]
    async fn a_node_that_steps_back_is_not_ready_and_stays_in_service() {
        let joining = JoinPhase::default();
        joining.end();
        let readiness = Readiness::new(joining, DrainState::default());
        tokio::join!(readiness.becomes(false), async { assert!(readiness.step_back(true)) });
        assert!(readiness.is_in_service() && !readiness.is_draining() && !readiness.step_back(true));
        tokio::join!(readiness.becomes(true), async { assert!(readiness.step_back(false)) });
    }

    #[tokio::test]
    async fn a_node_that_drains_before_it_has_joined_is_never_ready() {
        let (joining, drain) = (JoinPhase::default(), DrainState::default());
        let readiness = Readiness::new(joining.clone(), drain.clone());
        drain.begin("somebody", Duration::from_secs(60), true, DrainOptions::default()).unwrap();
        joining.end();
        assert!(!readiness.is_ready());
    }
}
