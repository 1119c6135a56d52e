//! The roll call, which says which stores have answered a request, which are absent, and which are in doubt.
//!
//! The view cannot tell that, because it forgets a node that is down, and does not know whether a node has come back
//! with its data. Whoever concludes something from not finding data, or reports that data is deleted everywhere,
//! therefore takes a [`Roll`]. What an incomplete roll means for its request is up to the caller.
//!
//! | file | content |
//! |---|---|
//! | `seen` | the durable records of the stores that this one has seen |
//! | `retries` | asks stores until they answer |
//! | `pauses` | waits for the other nodes after this process was paused |

mod pauses;
mod retries;
mod seen;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use crate::context::Context;
use crate::federation_api::{ClusterName, FederationApi};
use crate::links::{AskError, LinkRefused};
use crate::remote::{Remote, Target};
use crate::view::View;
use waystation_domain::ids::{NodeId, NodeRun, StoreId};
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::{Records, StoreError};

use pauses::NodesBeforePause;
use retries::Unresponsive;
pub use seen::SeenStores;

/// The reason for the absence of a store that has no live node.
pub const DOWN: AskError = AskError::Refused(LinkRefused::Gone);

/// How long [`RollCall::insist`] repeats a request. It is enough for two time-outs, or for a node without a link to
/// count as silent.
const INSIST_TIME: Duration = Duration::from_secs(4);

/// How long it then leaves that node out, so that a reader does not wait for a slow disk with each page.
const RESPITE: Duration = Duration::from_secs(5);

/// The result of a roll call. The store of this node is never asked, but it may be in doubt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roll<A = ()> {
    /// The stores and regions that have answered, with their answers.
    pub answered: Vec<(Target, A)>,
    /// Those that may have data and have not answered, with the reason.
    pub absent: BTreeMap<Target, AskError>,
    /// Those whose answer, if there is one, does not speak for all their data. Such a store has a loss, so that data
    /// may still return with a volume or from a backup, or it has not been checked for one yet. A region is also in
    /// doubt if it holds blobs of this cluster, and this node does not list it.
    pub in_doubt: BTreeSet<Target>,
}

impl<A> Default for Roll<A> {
    fn default() -> Self {
        Self { answered: Vec::new(), absent: BTreeMap::new(), in_doubt: BTreeSet::new() }
    }
}

impl<A> Roll<A> {
    /// Whether nobody is absent or in doubt.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.absent.is_empty() && self.in_doubt.is_empty()
    }

    /// Those that are absent or in doubt.
    #[must_use]
    pub fn missing(&self) -> BTreeSet<Target> {
        self.absent.keys().chain(&self.in_doubt).cloned().collect()
    }

    /// Whether a store or a region has answered.
    #[must_use]
    pub fn has_answered(&self, target: &Target) -> bool {
        self.answered.iter().any(|(one, _)| one == target)
    }

    /// The answers without their senders.
    pub fn answers(&self) -> impl Iterator<Item = &A> {
        self.answered.iter().map(|(_, answer)| answer)
    }

    /// Puts those in doubt whose answer says that it is incomplete, as that of a region may.
    #[must_use]
    pub fn doubting(mut self, is_incomplete: impl Fn(&A) -> bool) -> Self {
        let incomplete = self.answered.iter().filter(|(_, answer)| is_incomplete(answer));
        self.in_doubt.extend(incomplete.map(|(target, _)| target.clone()));
        self
    }

    /// Adds those that are missing in another roll, and returns the answers of that roll.
    pub fn add_missing<B>(&mut self, other: Roll<B>) -> Vec<(Target, B)> {
        self.absent.extend(other.absent);
        self.in_doubt.extend(other.in_doubt);
        other.answered
    }
}

/// Whom a roll call asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whom<'a> {
    /// One live node of each other store of this cluster.
    Stores,
    /// The same, for the stores that [`View::other_stores_of`] returns. The other live ones count as present.
    StoresOf(&'a [NodeRun]),
    /// The federated clusters. The roll then says nothing about the stores of this one.
    Regions,
    /// The other stores and the federated clusters.
    All,
}

/// What the node's ledger of losses knows about the nodes that have a store of their own.
#[derive(Debug, Default)]
pub struct Expected {
    /// All nodes whose disks may have blobs, whether they are live or not.
    pub nodes: BTreeSet<NodeId>,
    /// The nodes that may have lost blobs which could still come back.
    pub with_losses: BTreeSet<NodeId>,
    /// The live runs that the ledger has checked. Any other may have come without its data. It is empty on a node
    /// without a ledger.
    pub runs: BTreeSet<NodeRun>,
}

/// Knows which stores exist, and asks them.
pub struct RollCall {
    /// The stores that this one has seen.
    pub seen: SeenStores,
    context: Arc<Context>,
    federation: Arc<FederationApi>,
    supervisor: Supervisor,
    expected: Mutex<Expected>,
    unlisted_regions: Mutex<BTreeSet<ClusterName>>,
    /// While a node is joining its cluster, it knows neither which stores exist nor whether its own has lost data.
    joining: OnceLock<JoinPhase>,
    unresponsive: Unresponsive,
    before_pause: NodesBeforePause,
}

impl RollCall {
    pub(crate) fn new(
        context: &Arc<Context>,
        store: StoreId,
        records: Arc<dyn Records>,
        federation: Arc<FederationApi>,
        supervisor: Supervisor,
    ) -> Arc<Self> {
        Arc::new(Self {
            seen: SeenStores::new(context.clone(), store, records),
            context: context.clone(),
            federation,
            supervisor,
            expected: Mutex::default(),
            unlisted_regions: Mutex::default(),
            joining: OnceLock::new(),
            unresponsive: Unresponsive::default(),
            before_pause: NodesBeforePause::new(context),
        })
    }

    /// Follows the view until the node stops. A store is remembered for `blob_lifetime` after it was last seen, and its
    /// record is renewed at each `interval`.
    pub fn start(self: &Arc<Self>, joining: JoinPhase, blob_lifetime: Duration, interval: Duration) {
        self.joining.get_or_init(|| joining);
        self.seen.set_lifetime(blob_lifetime, interval);
        let this = self.clone();
        self.supervisor.spawn_until_stopped("roll call", async move {
            tokio::join!(this.seen.keep_recorded(), this.follow_pauses());
        });
    }

    /// Takes the present state of the ledger.
    pub fn expect(&self, expected: Expected) {
        *self.expected.lock() = expected;
    }

    /// Takes the regions that hold blobs of this cluster, and that this node does not list.
    pub fn set_unlisted_regions(&self, regions: BTreeSet<ClusterName>) {
        *self.unlisted_regions.lock() = regions;
    }

    /// Returns the stores of this cluster that are down or in doubt, and the unlisted regions, without asking anybody.
    #[must_use]
    pub fn now(&self) -> Roll {
        self.roll_in(&self.context.view())
    }

    fn roll_in<A>(&self, view: &View) -> Roll<A> {
        let (databases, expected) = (self.seen.absent_databases_in(view), self.expected.lock());
        let down = expected.nodes.iter().filter(|node| !view.members.contains_key(*node)).map(StoreId::from);
        let is_joining = self.joining.get().is_some_and(|joining| !joining.has_ended());
        let unchecked = view.members.values().filter(|member| {
            (is_joining && member.run == view.me) || !(expected.runs.is_empty() || expected.runs.contains(&member.run))
        });
        let lost = expected.with_losses.iter().map(StoreId::from);
        let doubted = unchecked.map(|member| member.store.clone()).chain(lost).map(Target::Store);
        let unlisted = self.unlisted_regions.lock();
        Roll {
            answered: Vec::new(),
            absent: down.chain(databases).map(|store| (Target::Store(store), DOWN)).collect(),
            in_doubt: doubted.chain(unlisted.iter().cloned().map(Target::Cluster)).collect(),
        }
    }

    /// Asks each store or region once, all at the same time.
    ///
    /// One view decides both who is asked and who is down, so a store that comes or goes meanwhile is not overlooked.
    /// A store is in doubt if it was so before or after it was asked, because it may have changed its disk in between.
    pub async fn call<A, F>(&self, whom: Whom<'_>, ask: impl Fn(Remote) -> F) -> Roll<A>
    where
        F: Future<Output = Result<A, AskError>>,
    {
        let view = self.context.view();
        let mut roll = if whom == Whom::Regions { Roll::default() } else { self.roll_in(&view) };
        let (targets, remotes) = self.asked(whom, &view);
        let answers = join_all(remotes.into_iter().map(&ask).collect::<Vec<_>>()).await;
        for (target, answer) in targets.into_iter().zip(answers) {
            match answer {
                Ok(answer) => roll.answered.push((target, answer)),
                Err(error) => drop(roll.absent.insert(target, error)),
            }
        }
        if whom != Whom::Regions {
            roll.in_doubt.extend(self.now().in_doubt);
        }
        roll
    }

    fn asked(&self, whom: Whom<'_>, view: &View) -> (Vec<Target>, Vec<Remote>) {
        let nodes: Vec<_> = match whom {
            Whom::Stores | Whom::All => view.other_stores().collect(),
            Whom::StoresOf(nodes) => view.other_stores_of(nodes).collect(),
            Whom::Regions => Vec::new(),
        };
        let federation = self.federation.client.get().filter(|_| matches!(whom, Whom::Regions | Whom::All));
        let regions = federation.into_iter().flat_map(|client| client.all_clusters());
        let stores = nodes.into_iter().map(|node| (Target::Store(node.store.clone()), Remote::Node(node.run.clone())));
        stores.chain(regions.map(|name| (Target::Cluster(name.clone()), Remote::Cluster(name)))).unzip()
    }

    /// Asks these stores again and again, for a few seconds, until `ask` returns an answer or they have no live node. A
    /// node that has let that time pass is asked only now and then by later calls, until it answers.
    pub async fn insist<'a, A>(
        &self,
        stores: &[StoreId],
        ask: impl Fn(NodeRun) -> BoxFuture<'a, Option<A>>,
    ) -> Vec<(StoreId, A)> {
        let due = |store| self.node_of(store).filter(|node| !self.unresponsive.has_failed_within(node, RESPITE));
        let nodes = || stores.iter().filter_map(|store| Some((store.clone(), due(store)?))).collect();
        self.unresponsive.ask_all(INSIST_TIME, nodes, ask).await
    }

    /// Whether a node has left all retries of [`RollCall::insist`] unanswered.
    #[must_use]
    pub fn is_unresponsive(&self, node: &NodeRun) -> bool {
        self.unresponsive.contains(node)
    }

    /// Returns those for which a deletion must be kept: all that are missing in a roll, and the stores that have been
    /// seen and have not answered. The ledger no longer expects some of these, but they may still return.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn owed<A>(&self, roll: &Roll<A>) -> Result<Vec<Target>, StoreError> {
        let seen = self.seen.stores().await?.into_iter().map(Target::Store);
        let mut owed = roll.missing();
        owed.extend(seen.filter(|store| !roll.has_answered(store)));
        Ok(owed.into_iter().collect())
    }

    /// Returns whom to ask for a store or a region; `None` if it has no live node, or no link.
    #[must_use]
    pub fn route(&self, target: &Target) -> Option<Remote> {
        match target {
            Target::Store(store) => self.node_of(store).map(Remote::Node),
            Target::Cluster(name) => {
                self.federation.linked_clusters().contains(name).then(|| Remote::Cluster(name.clone()))
            }
        }
    }

    fn node_of(&self, store: &StoreId) -> Option<NodeRun> {
        self.context.view.borrow().node_of(store).map(|member| member.run.clone())
    }

    /// Asks a node as often as the others again, because its link is new.
    pub(crate) fn link_up(&self, node: &NodeRun) {
        self.unresponsive.remove(node);
        self.before_pause.unresponsive.remove(node);
    }
}
