//! Queues the key bindings and records (*rows*) that wait to be [copied](super::copies) to each federated cluster. This
//! module does no I/O.
//!
//! The queues are bounded. When a row does not fit, or may never have been queued, the queue records a *gap*, and the
//! sender closes the gap by comparing the whole store with the other cluster. A *confirmation* is the step in which the
//! sender raises that cluster's watermark.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::federation_api::ClusterName;
use super::proto::row::Row;
use waystation_domain::clock::{Epoch, Millis};

/// Most bytes that are queued for one cluster, enough for about 10,000 bindings. A comparison finds any further rows.
const MAX_BYTES: usize = 1 << 20;

/// A binding that is older than `OLD` when it reaches this store came from a comparison, so other clusters probably
/// have it already. At most `MAX_OLD` such bindings are queued, and beyond that the stores are compared instead.
const OLD: Duration = Duration::from_secs(10);
const MAX_OLD: usize = 256;

/// The queues of all clusters that take copies.
#[derive(Default)]
pub struct CopyQueues(RwLock<HashMap<ClusterName, Arc<CopyQueue>>>);

/// The rows that have yet to be sent to one cluster. The queue outlives a link, so that the changes during an outage
/// are sent first after reconnecting.
#[derive(Default)]
pub struct CopyQueue {
    state: Mutex<State>,
    /// Is notified when there are rows to send, or a confirmation is needed.
    pub has_news: Notify,
    /// Is notified when the cluster may lack rows that are not in the queue.
    pub has_gap: Notify,
}

#[derive(Default)]
struct State {
    rows: VecDeque<Arc<Row>>,
    /// How many of these rows [`CopyQueue::peek_new`] has returned.
    peeked: usize,
    bytes: usize,
    old_bindings: Vec<Arc<Row>>,
    needs_confirmation: bool,
    /// The number of gaps so far, and how many of them a comparison has closed.
    gaps: u64,
    closed_gaps: u64,
}

impl CopyQueues {
    /// Returns the queue of a cluster, and creates it if necessary. New rows are added to it until it is closed.
    pub fn open(&self, cluster: &ClusterName) -> Arc<CopyQueue> {
        self.0.write().entry(cluster.clone()).or_default().clone()
    }

    pub fn close(&self, cluster: &ClusterName) {
        self.0.write().remove(cluster);
    }

    /// Queues a row for all clusters except `from`. The closure is called only if there is a queue.
    pub fn add(&self, row: impl FnOnce() -> Row, from: Option<&ClusterName>, now: Millis) {
        let queues = self.0.read();
        if queues.is_empty() {
            return;
        }
        let row = Arc::new(row());
        for (cluster, queue) in queues.iter() {
            let mut state = queue.state.lock();
            state.needs_confirmation |= matches!(*row, Row::Binding(_));
            if Some(cluster) != from && !state.push(&row, now) {
                state.gaps += 1;
                queue.has_gap.notify_one();
            }
            queue.has_news.notify_one();
        }
    }

    /// Records that the store may have rows which no node has queued.
    pub fn add_gap(&self) {
        self.0.read().values().for_each(|queue| queue.add_gap());
    }
}

impl State {
    /// Returns false if there is no room for the row.
    fn push(&mut self, row: &Arc<Row>, now: Millis) -> bool {
        match &**row {
            Row::Binding(bound) if now.since(Epoch(bound.bound_at).time()) > OLD => {
                let has_room = self.old_bindings.len() < MAX_OLD;
                self.old_bindings.extend(has_room.then(|| row.clone()));
                has_room
            }
            _ if self.bytes + row.encoded_len() > MAX_BYTES => false,
            _ => {
                self.bytes += row.encoded_len();
                self.rows.push_back(row.clone());
                true
            }
        }
    }
}

impl CopyQueue {
    /// Takes the rows that are to be sent at once.
    pub fn take_new(&self) -> Vec<Row> {
        let mut state = self.state.lock();
        (state.bytes, state.peeked) = (0, 0);
        std::mem::take(&mut state.rows).into_iter().map(Arc::unwrap_or_clone).collect()
    }

    /// Returns the new rows that no earlier call has returned, but leaves them in the queue for
    /// [`CopyQueue::take_new`].
    pub fn peek_new(&self) -> Vec<Row> {
        let mut state = self.state.lock();
        let rows = state.rows.range(state.peeked..).map(|row| Row::clone(row)).collect();
        state.peeked = state.rows.len();
        rows
    }

    /// Takes the [old](OLD) bindings, which are sent only as part of a confirmation.
    pub fn take_old(&self) -> Vec<Row> {
        std::mem::take(&mut self.state.lock().old_bindings).into_iter().map(Arc::unwrap_or_clone).collect()
    }

    /// Returns whether the store has gained bindings, or a comparison has finished, since the last call.
    pub fn take_needs_confirmation(&self) -> bool {
        std::mem::take(&mut self.state.lock().needs_confirmation)
    }

    /// Records that the cluster may lack rows that are not in the queue.
    pub fn add_gap(&self) {
        self.state.lock().gaps += 1;
        self.has_gap.notify_one();
    }

    /// The sequence number of the latest gap, or `None` if a comparison has closed it.
    pub fn open_gap(&self) -> Option<u64> {
        let state = self.state.lock();
        (state.gaps > state.closed_gaps).then_some(state.gaps)
    }

    /// Closes all gaps up to `number`, at the end of a comparison that began after that gap opened.
    pub fn close_gap(&self, number: u64) {
        let mut state = self.state.lock();
        (state.closed_gaps, state.needs_confirmation) = (number, true);
        self.has_news.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::Bound;

    const NOW: Millis = Millis(1_000_000);

    fn binding(at: Millis) -> Row {
        Row::Binding(Bound { principal: None, key: vec![7; 100].into(), bound_at: at.0 << 16 })
    }

    fn name(name: &str) -> ClusterName {
        ClusterName(name.into())
    }

    #[test]
    fn a_binding_is_not_sent_back_but_both_clusters_confirm_it() {
        let queues = CopyQueues::default();
        let [eu, us] = ["eu", "us"].map(|cluster| queues.open(&name(cluster)));
        queues.add(|| binding(NOW), Some(&name("eu")), NOW);
        assert_eq!((eu.take_new(), us.take_new()), (vec![], vec![binding(NOW)]));
        assert!(eu.take_needs_confirmation() && us.take_needs_confirmation());
    }

    #[test]
    fn rows_that_do_not_fit_leave_a_gap() {
        for (at, room) in [(NOW, MAX_BYTES / binding(NOW).encoded_len()), (Millis(1), MAX_OLD)] {
            let queues = CopyQueues::default();
            let queue = queues.open(&name("eu"));
            (0..room).for_each(|_| queues.add(|| binding(at), None, NOW));
            assert_eq!(queue.open_gap(), None);
            queues.add(|| binding(at), None, NOW);
            assert_eq!((queue.open_gap(), queue.take_new().len() + queue.take_old().len()), (Some(1), room));
        }
    }

    #[test]
    fn a_comparison_does_not_close_a_gap_that_opened_after_it_began() {
        let queue = CopyQueue::default();
        queue.add_gap();
        let begun = queue.open_gap().unwrap();
        queue.add_gap();
        queue.close_gap(begun);
        queue.close_gap(queue.open_gap().unwrap());
        assert_eq!(queue.open_gap(), None);
    }
}
