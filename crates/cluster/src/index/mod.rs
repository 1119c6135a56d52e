//! The index: which nodes have something of a key, so that a node asks or tells these and not all.
//!
//! A node lists each of its keys at that key's one owner node, in memory. When all owners have confirmed all its keys
//! for the present view, it tells every node that it is *settled*. It takes that back when the view changes, a link is
//! new, or an owner is late. A look-up returns the listed nodes and all unsettled ones, or every node if the owner does
//! not answer for the same view. So changes and failures cost frames, and hide nothing.
//!
//! Of two nodes that each list a key and then look it up, at least one finds the other.
//!
//! | file | content |
//! |---|---|
//! | `state` | the rules, without input or output |
//! | `own`, `outgoing` | this node's entries, and how far each owner has confirmed them |
//! | `flush` | look-ups that also find the entries which are still on their way |
//! | `tables` | the entries of other nodes here |
//! | `members`, `topic` | owners by the view; kinds of entry |

mod flush;
mod members;
mod outgoing;
mod own;
mod state;
mod tables;
#[cfg(test)]
mod tests;
mod topic;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::links::Links;
use super::pauses::Pauses;
use super::proto::{IndexReply, IndexUpdate};
use super::view::{Member, View};
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;

use state::{Candidates, Io, State, TIMEOUT};
use topic::Entry;
pub use topic::{Topic, Topics};

/// Interval of the timer, which runs only while updates wait or are unconfirmed.
const TICK: Duration = Duration::from_millis(250);

/// Gets the result of a look-up, under the lock of the index.
type Waiter = Box<dyn FnOnce(Candidates) + Send>;

/// A node's part of the index. Clones share it.
#[derive(Clone)]
pub struct Index {
    inner: Arc<Inner>,
}

struct Inner {
    locked: Mutex<Locked>,
    links: Links,
    pauses: Arc<Pauses>,
    work: Notify,
    flushes: flush::Rounds,
    metrics: Arc<Metrics>,
}

struct Locked {
    state: State<Waiter>,
    views: watch::Receiver<Arc<View>>,
    pauses: u64,
    stamp: u64,
    is_timer_running: bool,
}

/// Keeps this node listed for a key until it is dropped.
#[must_use]
pub struct Listing {
    index: Index,
    entry: Entry,
}

/// A point in the order of insertions.
#[derive(Debug, Clone, Copy)]
pub struct Stamp(u64);

impl Index {
    /// Creates an empty index. The caller must drive `Index::run`.
    pub fn new(
        mut views: watch::Receiver<Arc<View>>,
        links: Links,
        pauses: Arc<Pauses>,
        metrics: Arc<Metrics>,
    ) -> Self {
        // There are no links yet. Each new one begins a handover.
        let mut io = Io { now: time::monotonic(), send: &mut |_, _| false };
        let state = State::new(views.borrow_and_update().clone(), &mut io);
        let locked =
            Mutex::new(Locked { state, views, pauses: pauses.count(io.now), stamp: 0, is_timer_running: false });
        Self {
            inner: Arc::new(Inner {
                locked,
                links,
                pauses,
                work: Notify::new(),
                flushes: flush::Rounds::default(),
                metrics,
            }),
        }
    }

    /// Lists this node for a key, until all guards of it are dropped. A topic has either guards or insertions.
    pub fn list(&self, topic: Topic, key: KeyHash) -> Listing {
        let entry = Entry::new(topic, key);
        self.with(|locked, io| locked.state.update(entry, |guards| guards + 1, true, io));
        Listing { index: self.clone(), entry }
    }

    /// Lists this node for a key until it is removed. The owner learns of it with the next look-up of the key, or
    /// within a `TICK`.
    pub fn insert(&self, topic: Topic, key: KeyHash) {
        self.with(|locked, io| locked.insert(Entry::new(topic, key), false, io));
    }

    /// Like [`Index::insert`], but tells the owner at once.
    pub fn insert_now(&self, topic: Topic, key: KeyHash) {
        self.with(|locked, io| locked.insert(Entry::new(topic, key), true, io));
    }

    /// Removes a key that was inserted.
    pub fn remove(&self, topic: Topic, key: KeyHash) {
        self.with(|locked, io| locked.state.update(Entry::new(topic, key), |_| 0, false, io));
    }

    /// Returns the current position in the order of insertions. A caller takes a stamp, finds that its store has
    /// nothing for a key, and then removes the key only up to that stamp. That way it cannot undo the insertion for a
    /// later write.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp(self.inner.locked.lock().stamp)
    }

    /// Moves a key to another topic, if it is listed and was not inserted after `until`.
    pub fn move_to(&self, from: Topic, to: Topic, key: KeyHash, until: Stamp) {
        self.with(|locked, io| {
            let entry = Entry::new(from, key);
            if locked.state.own().get(entry).is_some_and(|stamp| stamp <= until.0) {
                locked.insert(Entry::new(to, key), false, io);
                locked.state.update(entry, |_| 0, false, io);
            }
        });
    }

    /// Removes all keys of a topic that were not inserted after `until`.
    pub async fn remove_all(&self, topic: Topic, until: Stamp) {
        for shard in 0..own::SHARDS {
            self.with(|Locked { state, .. }, io| {
                let is_old = |(entry, stamp): &(Entry, u64)| entry.is_of(topic) && *stamp <= until.0;
                let old: Vec<_> = state.own().in_shard(shard).filter(is_old).collect();
                old.into_iter().for_each(|(entry, _)| state.update(entry, |_| 0, false, io));
            });
            tokio::task::consume_budget().await;
        }
    }

    /// Says that all keys which the store has in these topics have been inserted.
    pub fn set_loaded(&self, topics: impl Into<Topics>) {
        self.with(|locked, _| locked.state.set_ready(topics.into(), true));
    }

    /// Says that the owner nodes of `view` have confirmed all that this node has of a topic that is handed over. Does
    /// nothing if the view has been replaced.
    pub fn set_ready(&self, topic: Topic, view: &Arc<View>) {
        self.with(|Locked { state, .. }, _| {
            if Arc::ptr_eq(state.view(), view) {
                state.set_ready(topic.into(), true);
            }
        });
    }

    /// Says that an owner node may lack something of a topic that is handed over. Every node is told so before any
    /// later frame.
    pub fn set_unready(&self, topic: Topic) {
        self.with(|locked, _| locked.state.set_ready(topic.into(), false));
    }

    /// The other nodes that may have something of a key in these topics. On return, look-ups of all nodes that answer
    /// find what this node has listed for the key before.
    pub async fn nodes_with(&self, topics: impl Into<Topics>, key: KeyHash) -> Vec<NodeRun> {
        self.look_up(topics.into(), key, None).await
    }

    /// Combines [`Index::nodes_with`] for the first topic and [`Index::tell`] for the second in a single request.
    pub async fn nodes_with_and_tell(
        &self,
        [first, second]: [Topic; 2],
        key: KeyHash,
        tell: impl FnOnce(Vec<NodeRun>) + Send + 'static,
    ) -> Vec<NodeRun> {
        self.look_up(first.into(), key, Some((second.into(), Box::new(move |found: Candidates| tell(found.nodes)))))
            .await
    }

    async fn look_up(&self, topics: Topics, key: KeyHash, second: Option<(Topics, Waiter)>) -> Vec<NodeRun> {
        let (sender, found) = oneshot::channel();
        let waiter = Box::new(move |found| sender.send(found).unwrap_or_default());
        self.with(|locked, io| locked.state.look_up_both(key, (topics, waiter), second, io));
        let Ok(Candidates { nodes, uninformed }) = found.await else { return Vec::new() };
        let confirm = |node| self.inner.links.ask(node, IndexUpdate::barrier(), TIMEOUT);
        join_all(uninformed.iter().map(confirm)).await;
        nodes
    }

    /// Calls `tell` with the other nodes that may have something of a key. Calls for one key keep their order,
    /// because they run under the lock of the index: `tell` must only queue frames.
    pub fn tell(&self, topic: Topic, key: KeyHash, tell: impl FnOnce(Vec<NodeRun>) + Send + 'static) {
        let waiter = Box::new(move |found: Candidates| tell(found.nodes));
        self.with(|locked, io| locked.state.look_up(topic.into(), key, waiter, io));
    }

    /// Whether a node, which may be this one, is settled for a topic in the present view.
    #[must_use]
    pub fn is_settled(&self, topic: Topic, node: &NodeRun) -> bool {
        self.with(|Locked { state, .. }, _| {
            if *node == state.view().me {
                return state.is_ready(topic.into());
            }
            state.view().is_live(node) && state.unsettled(topic.into()).all(|member| member.run != *node)
        })
    }

    /// The nodes that every look-up in a topic returns now.
    #[must_use]
    pub fn unsettled(&self, topic: Topic) -> Vec<NodeRun> {
        self.with(|locked, _| locked.state.unsettled(topic.into()).map(|member| member.run.clone()).collect())
    }

    /// The other nodes that may have something of a key in a topic that is handed over: its two owner nodes, and those
    /// that are not settled. Also returns the view in which that holds.
    #[must_use]
    pub fn owners_and_unsettled(&self, topic: Topic, key: KeyHash) -> (Arc<View>, Vec<NodeRun>) {
        self.with(|Locked { state, .. }, _| {
            let view = state.view().clone();
            let owners = view.owners(key).filter(|owner| owner.run != view.me);
            let run = |member: &Member| member.run.clone();
            let mut nodes: Vec<_> = owners.chain(state.unsettled(topic.into())).map(run).collect();
            nodes.sort_unstable();
            nodes.dedup();
            (view, nodes)
        })
    }

    /// Hands entries over, sends changes that wait, and notices late nodes, for ever.
    pub(super) async fn run(&self) {
        let mut next_tick = time::monotonic();
        loop {
            let (can_go_on, is_busy) = self.with(|locked, io| {
                if io.now >= next_tick {
                    next_tick = io.now.plus(TICK);
                    locked.state.tick(io);
                }
                locked.state.hand_over(io);
                self.report(&locked.state);
                locked.is_timer_running = locked.state.is_busy();
                (locked.state.can_hand_over(), locked.is_timer_running)
            });
            match (can_go_on, is_busy) {
                (true, _) => tokio::task::yield_now().await,
                (false, true) => drop(tokio::time::timeout(TICK, self.inner.work.notified()).await),
                (false, false) => {
                    self.inner.work.notified().await;
                    next_tick = time::monotonic().plus(TICK);
                }
            }
        }
    }

    /// Takes the present view, after the links have.
    pub(super) fn follow(&self) {
        self.with(|locked, _| self.report(&locked.state));
    }

    pub(super) fn link_up(&self, node: &NodeRun) {
        self.with(|locked, io| locked.state.link_up(node, io));
    }

    /// A stream from a node has ended, so this one would not learn that the other is no longer settled.
    pub(super) fn stream_closed(&self, node: &NodeRun) {
        self.with(|locked, io| {
            locked.state.forget(node, io);
            self.report(&locked.state);
        });
    }

    pub(super) fn handle_update(&self, from: &NodeRun, update: &IndexUpdate) {
        self.with(|locked, io| {
            locked.state.handle_update(from, update, io);
            if update.topics == 0 {
                self.report(&locked.state);
            }
        });
    }

    pub(super) fn handle_reply(&self, from: &NodeRun, reply: IndexReply) {
        self.with(|locked, io| {
            let is_lookup = reply.found;
            locked.state.handle_reply(from, reply, io);
            if !is_lookup {
                self.report(&locked.state);
            }
        });
    }

    fn report(&self, state: &State<Waiter>) {
        self.inner.metrics.cluster.unsettled_nodes.set(state.unsettled(Topics::ON_EVERY_NODE).count() as i64);
    }

    /// Calls `action` with the state, which has the present view and knows of any pause, and carries out what follows.
    fn with<R>(&self, action: impl FnOnce(&mut Locked, &mut Io<'_>) -> R) -> R {
        let Inner { locked, links, pauses, .. } = &*self.inner;
        let pauses = pauses.count(time::monotonic());
        let mut locked = locked.lock();
        let mut io = Io { now: time::monotonic(), send: &mut |to, body| links.queue(to, body).is_ok() };
        locked.catch_up(pauses, &mut io);
        let result = action(&mut locked, &mut io);
        self.finish(&mut locked, &mut io);
        result
    }

    fn finish(&self, Locked { state, is_timer_running, .. }: &mut Locked, io: &mut Io<'_>) {
        self.inner.metrics.cluster.index_entries.set(state.len() as i64);
        state.finish(io).into_iter().for_each(|(waiter, found)| waiter(found));
        if state.can_hand_over() || (!*is_timer_running && state.is_busy()) {
            *is_timer_running = true;
            self.inner.work.notify_one();
        }
    }
}

impl Locked {
    fn insert(&mut self, entry: Entry, is_urgent: bool, io: &mut Io<'_>) {
        self.stamp += 1;
        self.state.update(entry, |_| self.stamp, is_urgent, io);
    }

    fn catch_up(&mut self, pauses: u64, io: &mut Io<'_>) {
        if pauses > self.pauses {
            self.pauses = pauses;
            self.state.forget_all(io);
        }
        if self.views.has_changed().unwrap_or(false) {
            let view = self.views.borrow_and_update().clone();
            self.state.follow(view, io);
        }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.index.with(|locked, io| locked.state.update(self.entry, |guards| guards - 1, false, io));
    }
}

impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listing")
    }
}
