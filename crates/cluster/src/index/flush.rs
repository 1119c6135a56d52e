//! Look-ups that find everything which any node had listed when they began.
//!
//! A node confirms a write to its client before the owner has the entry, and during a cut the owner goes on taking that
//! node for settled. An ordinary look-up misses such an entry. That is harmless for a reader who is told of the data
//! later, but not for one who concludes that there is none. So each node is first asked to *flush* its entries, and
//! one that does not report that it is settled afterwards counts as listed.
//!
//! All look-ups that wait share the next round of these requests, and rounds are paced, so their cost does not grow
//! with the number of clients or nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;

use super::state::TIMEOUT;
use super::{Index, Locked, Topic, Topics, Waiter};
use crate::proto::{Done, IndexUpdate, frame::Body, reply};
use crate::view::Member;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;

/// The least time between two rounds, for each node that is asked. A node thus sends 500 requests a second at most.
const PACE: Duration = Duration::from_millis(2);

/// The nodes that have flushed their entries, and the topics for which they were settled then.
type Flushed = Arc<[(NodeRun, Topics)]>;

/// The rounds of requests to flush.
#[derive(Default)]
pub struct Rounds {
    /// The number of rounds that have begun.
    begun: AtomicU64,
    last: Mutex<Option<Round>>,
}

struct Round {
    number: u64,
    flushed: Flushed,
    next_at: Instant,
}

impl Index {
    /// The other nodes with a store of their own that may have had something of these keys when the call began.
    pub async fn all_nodes_with(&self, topic: Topic, keys: Vec<KeyHash>) -> Vec<NodeRun> {
        let flushed = self.flush_others().await;
        let mut listed = join_all(keys.into_iter().map(|key| self.nodes_with(topic, key))).await.concat();
        // A node may have left the view and returned meanwhile.
        listed.extend(self.unsettled(topic));
        let has_flushed =
            |node: &NodeRun| flushed.iter().any(|(it, topics)| it == node && topics.contains(topic.into()));
        let mut nodes = self.nodes_with_own_store();
        nodes.retain(|node| listed.contains(node) || !has_flushed(node));
        nodes
    }

    /// Returns the result of a round that has begun after this call.
    async fn flush_others(&self) -> Flushed {
        let Rounds { begun, last } = &self.inner.flushes;
        let before = begun.load(Ordering::SeqCst);
        let mut last = last.lock().await;
        match &*last {
            Some(round) if round.number > before => return round.flushed.clone(),
            Some(round) if round.next_at > Instant::now() => tokio::time::sleep_until(round.next_at).await,
            _ => {}
        }
        let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
        // Every look-up returns a node that is settled for nothing, so no round has to wait for it.
        let unsettled: Vec<_> =
            self.with(|locked, _| locked.state.unsettled(Topics::NONE).map(|member| member.run.clone()).collect());
        let mut nodes = self.nodes_with_own_store();
        nodes.retain(|node| !unsettled.contains(node));
        let next_at = Instant::now() + PACE * nodes.len() as u32;
        let request = IndexUpdate { topics: Topics::ON_EVERY_NODE.0.into(), ..IndexUpdate::default() };
        let answers: Vec<_> = self.inner.links.ask_runs(nodes, &Body::IndexUpdate(request), TIMEOUT).collect().await;
        let flushed = answers.into_iter().filter_map(|(node, answer)| match answer {
            Ok(reply::Body::Done(done)) => Some((node, Topics(done.count as u16))),
            _ => None,
        });
        last.insert(Round { number, flushed: flushed.collect(), next_at }).flushed.clone()
    }

    /// Waits until the owners have confirmed all entries so far, or are late. The reply has the topics for which this
    /// node is settled then.
    pub(crate) async fn answer_flush(self) -> reply::Body {
        let mut confirmations = Vec::new();
        let waiter = || -> Waiter {
            let (sender, confirmed) = oneshot::channel();
            confirmations.push(confirmed);
            Box::new(move |_| sender.send(()).unwrap_or_default())
        };
        self.with(|locked, io| locked.state.flush(waiter, io));
        join_all(confirmations).await;
        reply::Body::Done(Done { count: self.with(|locked, _| locked.state.settled().0.into()), yes: false })
    }

    fn nodes_with_own_store(&self) -> Vec<NodeRun> {
        let has_own = |member: &&Member| member.info.shared_store.is_none();
        self.with(|Locked { state, .. }, _| state.view().others().filter(has_own).map(|it| it.run.clone()).collect())
    }
}
