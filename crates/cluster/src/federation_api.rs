//! Interface between the services of this cluster and federated clusters: [`FederationClient`] sends, and each service
//! has a [`FederationHandler`] that receives.
//!
//! Whichever node answers at a federated cluster speaks for all of it. A *caller* is one inbound connection from a node
//! of a federated cluster. Messages are the same as between two nodes of one cluster. They cross between clusters once:
//! a message from a caller is forwarded inside this cluster only.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::convert;
use super::links::{AskError, LinkRefused, RemoteHalf};
use super::proto::{
    CircuitOpen, Locate, MailMoved, MailMoving, OwnersQuery, PullPage, PullRequest, frame::Body, reply,
};
use super::quota::Tenant;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::StoreId;
use waystation_domain::offload::StorageCapacity;
use waystation_domain::principal::{Liveness, Principal};
use waystation_runtime::slot::Slot;

/// Time-out for a federated cluster to report who owns a name, or whether it serves a client. A cluster that does not
/// answer in time is taken to serve, and to own, nothing; otherwise one that is down would keep every client from
/// learning that somebody is absent. Between nodes of one cluster silence never means absence.
const CLUSTER_TIMEOUT: Duration = Duration::from_millis(1500);

/// Pause before a request to a cluster without a link is retried: its link may be back in a moment.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Pause before a request to an overloaded cluster is retried.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Answer of a federated cluster to whether it serves a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterAnswer {
    /// It serves the client, with this liveness and epoch.
    Serves(Liveness, Epoch),
    /// It does not serve the client.
    Absent,
    /// It is overloaded and has not answered, or this node has no permit left for another such request. Ask again
    /// later.
    Busy,
    /// It did not answer within the time-out.
    Silent,
}

/// A federated cluster that this node connects to, named by the URL that the operator configured.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterName(pub Arc<str>);

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// One inbound connection from a node of a federated cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Caller(pub u64);

/// Results for the blobs that were offered to a federated cluster, and the error if some have no result.
pub type Answers = (Vec<MailMoved>, Option<AskError>);

/// Client for federated clusters.
pub trait FederationClient: Send + Sync {
    /// The clusters whose link is up.
    fn linked_clusters(&self) -> Vec<ClusterName>;

    /// All configured clusters, whether their link is up or not. A cluster with several URLs is listed once, and this
    /// cluster itself is not.
    fn all_clusters(&self) -> Vec<ClusterName>;

    /// The clusters that are not draining and whose link is up, or was until a moment ago, or has just been configured:
    /// such a link may be up in a moment.
    fn serving_clusters(&self) -> Vec<ClusterName>;

    /// Whether a cluster lacks its link only because the linked node has just begun to drain, and another is about to
    /// take over. This ends after a few seconds, even if no other does.
    fn is_relinking(&self, cluster: &ClusterName) -> bool;

    /// Sends a message to a cluster: to one store of it, or to the cluster as a whole.
    ///
    /// # Errors
    /// [`LinkRefused`], at once.
    fn send(&self, cluster: &ClusterName, store: Option<&StoreId>, body: Body) -> Result<(), LinkRefused>;

    /// Sends a request to a cluster: to one store of it, or to the cluster as a whole. Fails with [`AskError`] once the
    /// link has made no progress for `timeout`, or after 16 times `timeout` in total. Pings do not count as progress.
    fn ask(
        &self,
        cluster: &ClusterName,
        store: Option<&StoreId>,
        body: Body,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<reply::Body, AskError>>;

    /// Fetches a part of a mailbox from a store of a cluster. Fails with [`AskError`] once the connection has made no
    /// progress for `timeout`, or the answer has not begun after 16 times as long. A page may be shorter than asked.
    fn pull(
        &self,
        cluster: &ClusterName,
        store: &StoreId,
        what: PullRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PullPage, AskError>>;

    /// Storage use of the clusters whose link is up and that are not draining.
    fn storage_capacities(&self) -> Vec<(ClusterName, StorageCapacity)>;

    /// Whether a cluster is configured here, whether its link is up or not.
    fn knows(&self, cluster: &ClusterName) -> bool;

    /// URL at which clients reach a cluster, if it has ever announced one.
    fn public_url(&self, cluster: &ClusterName) -> Option<String>;

    /// Offers blobs to a cluster, which is to store them. Returns the results in the order of `blobs`, and an error if
    /// some are missing. Gives up once the connection has made no progress for `timeout`.
    fn offload(&self, cluster: &ClusterName, blobs: Vec<MailMoving>, timeout: Duration) -> BoxFuture<'static, Answers>;

    /// Connects a circuit to a libp2p peer of a federated cluster: the remote half, or the status with which the
    /// cluster refuses. Fails with [`AskError`] after `timeout` at the latest.
    fn circuit(
        &self,
        cluster: &ClusterName,
        open: CircuitOpen,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Result<RemoteHalf, i32>, AskError>>;

    /// Notifies a caller about a mailbox to which it has subscribed, in a store of this cluster.
    ///
    /// # Errors
    /// [`LinkRefused`], at once.
    fn notify(&self, caller: Caller, about: &StoreId, body: Body) -> Result<(), LinkRefused>;

    /// Replies to a caller's request.
    fn reply(&self, caller: Caller, ask: u64, body: reply::Body);

    /// The tenant whose quotas a caller uses, or `None` once the caller has disconnected.
    fn tenant(&self, caller: Caller) -> Option<Tenant>;

    /// The *identity* that a listed cluster states for itself. It is the same at all addresses of the cluster, for all
    /// its nodes in one region, and after restarts. Returns `None` until the cluster has answered once.
    fn identity(&self, cluster: &ClusterName) -> Option<String>;

    /// The [identity](Self::identity) of a caller's cluster, or `None` once the caller has disconnected.
    fn caller_identity(&self, caller: Caller) -> Option<String>;

    /// Finds the listed cluster in which a node has stated this identity.
    fn cluster_with(&self, identity: &str) -> Option<ClusterName>;
}

/// A service that exchanges messages with federated clusters. Called in the order of arrival; must not block.
///
/// Messages about mailboxes may name a store, those about vaults never do.
pub trait FederationHandler: Send + Sync {
    /// Handles a message from a caller, for one store of this cluster or for all of it. The caller expects a reply if
    /// `ask` is not zero.
    fn caller_frame(&self, caller: Caller, ask: u64, store: Option<StoreId>, body: Body);

    /// A caller has disconnected.
    fn caller_gone(&self, caller: Caller);

    /// Handles a message from a federated cluster, about one of its stores or about all of it.
    fn cluster_frame(&self, cluster: &ClusterName, about: Option<StoreId>, body: Body);

    /// A link to a federated cluster was opened. Messages on an older one may be lost.
    fn cluster_up(&self, cluster: &ClusterName);

    /// The link to a federated cluster has ended.
    fn cluster_down(&self, _cluster: &ClusterName) {}

    /// An operator has removed a federated cluster.
    fn cluster_removed(&self, _cluster: &ClusterName) {}
}

/// The client and the handlers for federated clusters, each empty until its part has started.
#[derive(Default)]
pub struct FederationApi {
    /// The client. Empty if federation is disabled.
    pub client: Slot<dyn FederationClient>,
    /// Handler of the mailbox service.
    pub mailbox: Slot<dyn FederationHandler>,
    /// Handler of the vault service.
    pub vault: Slot<dyn FederationHandler>,
    /// Handler of key bindings and records.
    pub copies: Slot<dyn FederationHandler>,
    /// Exchanges the keys of the digests of addresses over each new link.
    pub address_keys: Slot<dyn FederationHandler>,
}

impl FederationApi {
    /// The clusters whose link is up.
    #[must_use]
    pub fn linked_clusters(&self) -> Vec<ClusterName> {
        self.client.get().map(|client| client.linked_clusters()).unwrap_or_default()
    }

    /// The handlers that have started.
    pub fn handlers(&self) -> impl Iterator<Item = Arc<dyn FederationHandler>> {
        [&self.copies, &self.mailbox, &self.vault, &self.address_keys].into_iter().filter_map(Slot::get)
    }

    /// Whether federation is enabled.
    #[must_use]
    pub fn is_federated(&self) -> bool {
        self.client.is_filled()
    }

    /// Asks a federated cluster whether it serves a vault or a libp2p peer, once `permits` has one free. Until the
    /// time-out it retries while the cluster is overloaded, and waits for a link that has just ended.
    pub async fn locate(&self, cluster: &ClusterName, principal: &Principal, permits: &Semaphore) -> ClusterAnswer {
        // Without a permit the cluster was not asked, so its silence says nothing.
        let Ok(Ok(_permit)) = timeout(CLUSTER_TIMEOUT, permits.acquire()).await else { return ClusterAnswer::Busy };
        let Some(client) = self.client.get() else { return ClusterAnswer::Silent };
        let locate = Body::Locate(Locate { principal: Some(convert::principal(principal)) });
        // The wait for the permit does not count: a cluster that is asked late has not been silent.
        match ask_until(&*client, cluster, &locate, Instant::now() + CLUSTER_TIMEOUT).await {
            Ok(reply::Body::Located(located)) => convert::liveness_from(located.standing())
                .map_or(ClusterAnswer::Absent, |liveness| ClusterAnswer::Serves(liveness, Epoch(located.epoch))),
            Err(AskError::Busy) => ClusterAnswer::Busy,
            Ok(_) | Err(_) => ClusterAnswer::Silent,
        }
    }

    /// Sends a request to a federated cluster. Until the time-out it retries while the cluster is overloaded, and waits
    /// for a link that has just ended.
    ///
    /// # Errors
    /// [`AskError`] if it does not answer in time.
    pub async fn ask(&self, cluster: &ClusterName, body: &Body) -> Result<reply::Body, AskError> {
        let client = self.client.get().ok_or(LinkRefused::Gone)?;
        ask_until(&*client, cluster, body, Instant::now() + CLUSTER_TIMEOUT).await
    }

    /// The clusters whose link is up, or was until a moment ago.
    #[must_use]
    pub fn reachable_clusters(&self) -> BTreeSet<ClusterName> {
        let serving = self.client.get().map(|client| client.serving_clusters()).unwrap_or_default();
        self.linked_clusters().into_iter().chain(serving).collect()
    }

    /// See [`FederationClient::is_relinking`].
    #[must_use]
    pub fn is_relinking(&self, cluster: &ClusterName) -> bool {
        self.client.get().is_some_and(|client| client.is_relinking(cluster))
    }

    /// Waits while a cluster is relinking.
    pub async fn await_link(&self, cluster: &ClusterName) {
        while self.is_relinking(cluster) {
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// See [`FederationClient::cluster_with`].
    #[must_use]
    pub fn cluster_with(&self, identity: &str) -> Option<ClusterName> {
        self.client.get()?.cluster_with(identity)
    }

    /// Asks these clusters which key owns a name. Returns the first cluster that reports a key, with that key. Calls
    /// `is_silent` for each cluster that has not answered.
    ///
    /// # Errors
    /// [`AskError::Busy`] if none names a key and one is overloaded: the name may be owned there.
    pub async fn owner(
        &self,
        clusters: BTreeSet<ClusterName>,
        principal: &Principal,
        is_silent: impl Fn(&ClusterName),
    ) -> Result<Option<(ClusterName, Bytes)>, AskError> {
        let is_silent = &is_silent;
        let asked = clusters.into_iter().map(|cluster| async move {
            let owners = self.owners_at(&cluster, std::slice::from_ref(principal)).await;
            if owners.as_ref().is_err_and(AskError::is_silence) {
                is_silent(&cluster);
            }
            let owners = owners?;
            Ok(owners.into_iter().next().flatten().map(|key| (cluster, key)))
        });
        let mut owner = Ok(None);
        for answer in join_all(asked).await {
            match answer {
                Ok(Some(found)) => return Ok(Some(found)),
                Err(AskError::Busy) => owner = Err(AskError::Busy),
                Ok(None) | Err(_) => {}
            }
        }
        owner
    }

    /// The keys that own these names at one federated cluster. Until the time-out it retries while that cluster is
    /// overloaded, and waits for a link that has just ended.
    ///
    /// # Errors
    /// [`AskError`] if it does not answer in time.
    pub async fn owners_at(&self, cluster: &ClusterName, names: &[Principal]) -> Result<Vec<Option<Bytes>>, AskError> {
        let client = self.client.get().ok_or(LinkRefused::Gone)?;
        let query = OwnersQuery { principals: names.iter().map(convert::principal).collect() };
        match ask_until(&*client, cluster, &Body::OwnersQuery(query), Instant::now() + CLUSTER_TIMEOUT).await? {
            reply::Body::Owners(found) => {
                Ok(found.keys.into_iter().map(|key| Some(key).filter(|key| !key.is_empty())).collect())
            }
            _ => Err(AskError::Failed("unexpected reply".to_owned())),
        }
    }

    /// Drops the client and the handlers.
    pub fn clear(&self) {
        self.client.clear();
        self.mailbox.clear();
        self.vault.clear();
        self.copies.clear();
        self.address_keys.clear();
    }
}

/// Sends a request to a cluster as a whole. Until `until` it retries while that cluster is overloaded or the link is
/// full, and after the link has ended: the next one may lead to another node of the cluster, which can answer as well.
async fn ask_until(
    client: &dyn FederationClient,
    cluster: &ClusterName,
    body: &Body,
    until: Instant,
) -> Result<reply::Body, AskError> {
    let mut was_busy = false;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let answer = match client.ask(cluster, None, body.clone(), left).await {
            // The cluster was not asked, so its silence says nothing.
            Err(AskError::Refused(LinkRefused::Full)) => Err(AskError::Busy),
            // A repeat has had only the rest of the time.
            Err(AskError::TimedOut) if was_busy => Err(AskError::Busy),
            answer => answer,
        };
        was_busy = matches!(answer, Err(AskError::Busy));
        let pause = match &answer {
            Err(AskError::Busy) => BUSY_PAUSE,
            Err(AskError::Broken | AskError::Refused(LinkRefused::Gone)) => RECONNECT_PAUSE,
            _ => return answer,
        };
        if Instant::now() + pause >= until {
            return answer;
        }
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests;
