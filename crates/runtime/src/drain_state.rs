//! State machine of a drain: whether the node is in service, draining, or closed. Signals and operators start or undo a
//! drain here, and the draining task (`node/drain.rs`) reports its progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Phase of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    /// The node is in service.
    #[default]
    Serving,
    /// The node accepts no new work, and waits for open connections and requests.
    Draining,
    /// The drain has been undone, and the node is coming back into service.
    Returning,
    /// The node closes what is left, and hands it over to other nodes.
    Closing,
    /// The drain has ended.
    Left,
}

/// Progress of a drain. By default, the node is in service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// The current phase.
    pub phase: Phase,
    /// The initiator of the drain. Empty while the node is in service.
    pub by: Arc<str>,
    /// When the drain started.
    pub since: Millis,
    /// The time-out: when the remaining connections are closed. Only for display, because the wall clock can be set.
    pub deadline: Millis,
    /// The same on the monotonic clock.
    pub monotonic_deadline: Millis,
    /// Whether the drain may be undone.
    pub may_return: bool,
    /// Open WebSockets.
    pub websockets: u64,
    /// Requests without a reply.
    pub requests: u64,
    /// Whether all blobs and records are also moved to other nodes or clusters.
    pub evacuates: bool,
    /// Whether that was requested, perhaps again, and the draining task has not begun with it.
    pub evacuation_requested: bool,
    /// Blobs that are still on this node, once they have been counted.
    pub blobs: u64,
    /// Whether they have been counted, and the store has not failed since.
    pub is_counted: bool,
    /// Records that no other store has confirmed, by the name of their kind. No count is zero.
    pub records: BTreeMap<&'static str, u64>,
    /// Whether others have confirmed all that the node keeps.
    pub is_evacuated: bool,
    /// Whether the process stays up after the drain, until a drain without this option.
    pub stays: bool,
    /// For a node that stays up: whether nothing is left to wait for, or the time-out has passed.
    pub settled: bool,
}

impl Progress {
    /// The number of blobs and records that are left.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.blobs + self.records.values().sum::<u64>()
    }
}

/// Options of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DrainOptions {
    /// Move all blobs and records away.
    pub evacuate: bool,
    /// Keep the process up afterwards, because its process manager would start it again.
    pub stay: bool,
}

/// Why a drain cannot be started or undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    /// The node is coming back into service.
    #[error("the node is coming back into service; ask again in a moment")]
    Returning,
    /// The node is closing already.
    #[error("the node closes what is left; there is no return")]
    Closing,
    /// A signal started the drain, or confirmed it.
    #[error("a signal told the node to leave; that is not undone")]
    BySignal,
    /// There is no drain to undo.
    #[error("the node is in service")]
    Serving,
}

/// A handle of the drain state. Clones share it.
#[derive(Clone, Default)]
pub struct DrainState {
    progress: Arc<watch::Sender<Progress>>,
}

impl DrainState {
    /// The progress and its changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// The current progress.
    #[must_use]
    pub fn now(&self) -> Progress {
        self.progress.borrow().clone()
    }

    /// Starts a drain with this time-out. If one is under way, its time-out is replaced. A drain that may not be undone
    /// stays so, and one that moves blobs away goes on with that.
    ///
    /// # Errors
    /// [`DrainError::Returning`] or [`DrainError::Closing`].
    pub fn begin(
        &self,
        by: &str,
        timeout: Duration,
        may_return: bool,
        options: DrainOptions,
    ) -> Result<(), DrainError> {
        let now = time::now();
        self.change(|progress| {
            match progress.phase {
                Phase::Serving => {
                    *progress = Progress { since: now, by: by.into(), may_return, ..progress.clone() };
                    progress.phase = Phase::Draining;
                }
                Phase::Draining => progress.may_return &= may_return,
                Phase::Returning => return Err(DrainError::Returning),
                Phase::Closing | Phase::Left => return Err(DrainError::Closing),
            }
            progress.deadline = now.plus(timeout);
            progress.monotonic_deadline = time::monotonic().plus(timeout);
            // This is the same update as the phase, because the draining task could otherwise close the node before it
            // sees the options.
            progress.evacuates |= options.evacuate;
            progress.evacuation_requested |= options.evacuate;
            progress.is_evacuated &= !options.evacuate;
            (progress.stays, progress.settled) = (options.stay && progress.may_return, false);
            Ok(())
        })
    }

    /// For the draining task: reports how many blobs are still on this node.
    pub fn set_blobs(&self, blobs: u64) {
        self.progress.send_if_modified(|progress| {
            let before = (progress.blobs, progress.is_counted);
            (progress.blobs, progress.is_counted) = (blobs, true);
            before != (blobs, true)
        });
    }

    /// For the draining task: the store fails, so it is unknown what is left in it.
    pub fn set_uncounted(&self) {
        self.progress.send_if_modified(|progress| std::mem::take(&mut progress.is_counted));
    }

    /// For the draining task: reports how many records of a kind no other store has confirmed.
    pub fn set_records(&self, kind: &'static str, count: u64) {
        self.progress.send_if_modified(|progress| {
            let before = if count == 0 { progress.records.remove(kind) } else { progress.records.insert(kind, count) };
            before.unwrap_or(0) != count
        });
    }

    /// For the draining task: others have confirmed all that the node keeps.
    pub fn set_evacuated(&self) {
        self.progress.send_modify(|progress| progress.is_evacuated = true);
    }

    /// Undoes a drain, and waits until the node is back in service.
    ///
    /// # Errors
    /// [`DrainError`].
    pub async fn undo(&self) -> Result<(), DrainError> {
        self.change(|progress| match progress.phase {
            Phase::Draining if progress.may_return => {
                progress.phase = Phase::Returning;
                Ok(())
            }
            Phase::Draining => Err(DrainError::BySignal),
            Phase::Returning => Ok(()),
            Phase::Serving => Err(DrainError::Serving),
            Phase::Closing | Phase::Left => Err(DrainError::Closing),
        })?;
        let mut watch = self.watch();
        match watch.wait_for(|progress| progress.phase != Phase::Returning).await {
            Ok(_) => Ok(()),
            Err(_) => Err(DrainError::Closing),
        }
    }

    /// For the draining task: waits until a drain is started. It may have been undone already.
    pub async fn begun(&self) {
        let mut watch = self.watch();
        // `self` holds the sender, so this cannot fail.
        let _ = watch.wait_for(|progress| progress.phase != Phase::Serving).await;
    }

    /// For the draining task: waits while load balancers learn that the node is not ready. A signal, an undo and the
    /// drain's time-out end the wait.
    pub async fn delay(&self, delay: Duration) {
        let mut watch = self.watch();
        let left = self.now().monotonic_deadline.since(time::monotonic());
        let is_over = watch.wait_for(|progress| progress.phase != Phase::Draining || !progress.may_return);
        if !delay.is_zero() {
            drop(tokio::time::timeout(delay.min(left), is_over).await);
        }
    }

    /// For the draining task: reports what is still open, and returns the next step.
    pub fn report(&self, websockets: u64, requests: u64, remaining: Remaining) -> NextStep {
        let now = time::monotonic();
        let mut next = NextStep::Wait;
        self.progress.send_if_modified(|progress| {
            let before = progress.clone();
            (progress.websockets, progress.requests) = (websockets, requests);
            progress.evacuation_requested &= remaining != Remaining::Blobs;
            next = match progress.phase {
                Phase::Returning => NextStep::Return,
                // The request came after the task had looked for one.
                _ if progress.evacuation_requested => NextStep::Wait,
                _ if remaining != Remaining::Nothing && now < progress.monotonic_deadline => NextStep::Wait,
                // An operator who keeps the process up wants it without blobs, however long that takes.
                _ if progress.stays && remaining == Remaining::Blobs => NextStep::Wait,
                _ if progress.stays => NextStep::Stay,
                _ => NextStep::Close,
            };
            progress.settled = next == NextStep::Stay;
            if next == NextStep::Close {
                (progress.phase, progress.may_return) = (Phase::Closing, false);
            }
            *progress != before
        });
        next
    }

    /// For the draining task: whether a node that stays up has passed its time-out, so that remaining connections can
    /// be closed.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        let progress = self.progress.borrow();
        progress.stays && time::monotonic() >= progress.monotonic_deadline
    }

    /// For the draining task: the node is back in service.
    pub fn end_undo(&self) {
        self.progress.send_replace(Progress::default());
    }

    /// For the draining task: the drain has ended.
    pub fn end(&self) {
        self.progress.send_modify(|progress| progress.phase = Phase::Left);
    }

    /// Waits until the drain has ended.
    pub async fn ended(&self) {
        let mut watch = self.watch();
        let _ = watch.wait_for(|progress| progress.phase == Phase::Left).await;
    }

    fn change(&self, change: impl FnOnce(&mut Progress) -> Result<(), DrainError>) -> Result<(), DrainError> {
        let mut outcome = Ok(());
        self.progress.send_if_modified(|progress| {
            outcome = change(progress);
            outcome.is_ok()
        });
        outcome
    }
}

/// Work that a drain waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remaining {
    /// Nothing.
    Nothing,
    /// Open connections or requests.
    Connections,
    /// Blobs and records that are being moved away, and perhaps open connections or requests.
    Blobs,
}

/// Next step of the draining task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// Wait on.
    Wait,
    /// Come back into service.
    Return,
    /// Stay up, out of service, until the state changes.
    Stay,
    /// Close what is left.
    Close,
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    const NO_OPTIONS: DrainOptions = DrainOptions { evacuate: false, stay: false };

    #[tokio::test]
    async fn a_drain_can_be_undone_until_the_node_closes() {
        let drain = DrainState::default();
        assert_eq!(drain.undo().await, Err(DrainError::Serving));
        drain.begin("somebody", LONG, true, NO_OPTIONS).unwrap();
        assert_eq!(drain.report(2, 1, Remaining::Connections), NextStep::Wait);
        assert_eq!((drain.now().websockets, drain.now().requests, drain.now().may_return), (2, 1, true));
        let undo = tokio::spawn({
            let drain = drain.clone();
            async move { drain.undo().await }
        });
        while drain.now().phase != Phase::Returning {
            tokio::task::yield_now().await;
        }
        assert_eq!(drain.begin("somebody", LONG, true, NO_OPTIONS), Err(DrainError::Returning));
        assert_eq!(drain.report(0, 0, Remaining::Nothing), NextStep::Return, "the undo came before nothing was left");
        drain.end_undo();
        undo.await.unwrap().unwrap();
        assert_eq!(drain.now(), Progress::default());

        drain.begin("somebody", LONG, true, NO_OPTIONS).unwrap();
        assert_eq!(drain.report(0, 0, Remaining::Nothing), NextStep::Close);
        assert_eq!(drain.undo().await, Err(DrainError::Closing));
        assert_eq!(drain.begin("somebody", LONG, true, NO_OPTIONS), Err(DrainError::Closing));
    }

    #[tokio::test]
    async fn a_drain_that_is_undone_at_once_is_noticed() {
        let drain = DrainState::default();
        drain.begin("somebody", LONG, true, NO_OPTIONS).unwrap();
        let task = async {
            drain.begun().await;
            assert_eq!(drain.report(0, 0, Remaining::Nothing), NextStep::Return);
            drain.end_undo();
        };
        // The undo is polled first.
        let (undone, ()) = tokio::join!(drain.undo(), task);
        undone.unwrap();
    }

    #[tokio::test]
    async fn a_drain_moves_blobs_away_from_its_start_until_it_is_undone() {
        let drain = DrainState::default();
        drain.begin("somebody", LONG, true, DrainOptions { evacuate: true, stay: false }).unwrap();
        assert!(drain.now().evacuates);
        drain.begin("somebody", LONG, true, NO_OPTIONS).unwrap();
        drain.set_blobs(3);
        assert!(drain.now().evacuates && drain.now().blobs == 3, "a second call does not turn it off");
        drain.end_undo();
        assert_eq!(drain.now(), Progress::default());
    }

    #[test]
    fn a_node_does_not_close_before_the_task_has_seen_a_request_to_move_blobs() {
        let drain = DrainState::default();
        drain.begin("somebody", LONG, true, DrainOptions { evacuate: false, stay: true }).unwrap();
        assert_eq!(drain.report(0, 0, Remaining::Nothing), NextStep::Stay);
        drain.begin("somebody", LONG, true, DrainOptions { evacuate: true, stay: false }).unwrap();
        for (remaining, next) in [
            (Remaining::Nothing, NextStep::Wait),
            (Remaining::Blobs, NextStep::Wait),
            (Remaining::Nothing, NextStep::Close),
        ] {
            assert_eq!(drain.report(0, 0, remaining), next);
        }
    }

    #[tokio::test]
    async fn a_node_that_stays_up_does_so_until_a_drain_without_that_option() {
        let drain = DrainState::default();
        drain.begin("somebody", LONG, true, DrainOptions { evacuate: true, stay: true }).unwrap();
        assert_eq!(drain.report(1, 0, Remaining::Connections), NextStep::Wait);
        assert!(!drain.now().settled);
        drain.begin("somebody", Duration::ZERO, true, DrainOptions { evacuate: true, stay: true }).unwrap();
        assert_eq!(drain.report(0, 0, Remaining::Blobs), NextStep::Wait, "blobs have no time-out");
        assert_eq!(drain.report(0, 0, Remaining::Nothing), NextStep::Stay);
        assert!(drain.now().settled && drain.now().phase == Phase::Draining);
        drain.begin("SIGTERM", LONG, false, NO_OPTIONS).unwrap();
        drain.begin("somebody", LONG, true, DrainOptions { evacuate: false, stay: true }).unwrap();
        assert_eq!(drain.report(0, 0, Remaining::Nothing), NextStep::Close);
    }

    #[test]
    fn a_drain_ends_in_time_though_the_clock_is_set_back() {
        let drain = DrainState::default();
        drain.begin("somebody", Duration::ZERO, true, DrainOptions { evacuate: false, stay: true }).unwrap();
        // The same as a wall clock that is set back by a minute.
        drain.progress.send_modify(|progress| progress.deadline = progress.deadline.plus(LONG));
        assert!(drain.is_overdue());
        assert_eq!(drain.report(1, 0, Remaining::Connections), NextStep::Stay);
    }

    #[tokio::test]
    async fn the_last_timeout_counts_and_a_signal_is_final() {
        let drain = DrainState::default();
        drain.begin("somebody", Duration::ZERO, true, NO_OPTIONS).unwrap();
        drain.begin("SIGTERM", LONG, false, NO_OPTIONS).unwrap();
        assert_eq!(drain.report(1, 0, Remaining::Connections), NextStep::Wait);
        assert_eq!(drain.undo().await, Err(DrainError::BySignal));
        drain.begin("somebody", Duration::ZERO, true, NO_OPTIONS).unwrap();
        assert_eq!(drain.undo().await, Err(DrainError::BySignal), "an operator cannot undo a signal");
        assert_eq!(drain.report(1, 0, Remaining::Connections), NextStep::Close, "the time-out has passed");
        drain.end();
        drain.ended().await;
    }

    #[tokio::test(start_paused = true)]
    async fn connections_are_waited_for_until_the_timeout() {
        let (drain, moment) = (DrainState::default(), Duration::from_millis(1));
        drain.begin("somebody", LONG, true, NO_OPTIONS).unwrap();
        for (time, next) in [(LONG - moment, NextStep::Wait), (moment, NextStep::Close)] {
            tokio::time::advance(time).await;
            assert_eq!(drain.report(1, 0, Remaining::Connections), next);
        }
    }
}
