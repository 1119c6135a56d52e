//! Calls to federated clusters: implements [`FederationClient`], the services' API to other clusters.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Request, Status};

use super::cluster::{FederatedCluster, Role};
use super::flow_control::{Window, remote_half};
use super::frames::wrap;
use super::progress::TRANSFER_LIMIT;
use super::proto::{CircuitCall, OffloadPart, PullRequest};
use super::pulls::pull;
use super::read_limits::ClusterCodec;
use super::side::{SideChannel, Traffic};
use super::{Federation, Inner};
use waystation_cluster::federation_api::{Answers, Caller, ClusterName, FederationClient};
use waystation_cluster::links::circuits::{PART_LIMIT, PARTS, status};
use waystation_cluster::links::{AskError, LinkRefused, RemoteHalf};
use waystation_cluster::proto::{
    self, CircuitOpen, CircuitPart, MailMoveOutcome, MailMoved, MailMoving, PullPage, circuit_part::Part, frame::Body,
    reply,
};
use waystation_cluster::quota::Tenant;
use waystation_domain::ids::StoreId;
use waystation_domain::offload::StorageCapacity;

const OFFLOAD: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Offload");
const CIRCUIT: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Circuit");

impl FederationClient for Federation {
    fn linked_clusters(&self) -> Vec<ClusterName> {
        self.names(FederatedCluster::is_up)
    }

    fn all_clusters(&self) -> Vec<ClusterName> {
        self.names(|_| true)
    }

    fn serving_clusters(&self) -> Vec<ClusterName> {
        self.names(FederatedCluster::serves)
    }

    fn is_relinking(&self, cluster: &ClusterName) -> bool {
        self.cluster(cluster).is_ok_and(|cluster| cluster.is_relinking())
    }

    fn send(&self, cluster: &ClusterName, store: Option<&StoreId>, body: Body) -> Result<(), LinkRefused> {
        self.cluster(cluster)?.push(wrap(store, body))
    }

    fn ask(
        &self,
        cluster: &ClusterName,
        store: Option<&StoreId>,
        body: Body,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<reply::Body, AskError>> {
        let asked = self.cluster(cluster).map(|cluster| cluster.ask(wrap(store, body), timeout));
        async move { asked?.await }.boxed()
    }

    fn pull(
        &self,
        cluster: &ClusterName,
        store: &StoreId,
        what: proto::PullRequest,
        within: Duration,
    ) -> BoxFuture<'static, Result<PullPage, AskError>> {
        let inner = self.inner.clone();
        let cluster = self.cluster(cluster);
        let request =
            PullRequest { hello: Some(inner.hello()), node: store.to_string(), what: Some(what), small_only: false };
        async move { pull(&inner, &*cluster?, request, within).await }.boxed()
    }

    fn storage_capacities(&self) -> Vec<(ClusterName, StorageCapacity)> {
        let clusters = self.inner.clusters.read();
        clusters.values().filter_map(|cluster| Some((cluster.name.clone(), cluster.storage_capacity()?))).collect()
    }

    fn knows(&self, cluster: &ClusterName) -> bool {
        self.inner.clusters.read().get(cluster).is_some_and(|entry| entry.role() == Role::Called)
    }

    fn public_url(&self, cluster: &ClusterName) -> Option<String> {
        Some(self.cluster(cluster).ok()?.status().public_url).filter(|url| !url.is_empty())
    }

    fn offload(&self, cluster: &ClusterName, blobs: Vec<MailMoving>, within: Duration) -> BoxFuture<'static, Answers> {
        let inner = self.inner.clone();
        let cluster = self.cluster(cluster);
        async move {
            let mut answers = Vec::with_capacity(blobs.len());
            let offered = match cluster {
                Ok(cluster) => offload(&inner, &cluster, blobs, within, &mut answers).await,
                Err(refused) => Err(refused.into()),
            };
            (answers, offered.err())
        }
        .boxed()
    }

    fn circuit(
        &self,
        cluster: &ClusterName,
        open: CircuitOpen,
        within: Duration,
    ) -> BoxFuture<'static, Result<Result<RemoteHalf, i32>, AskError>> {
        let inner = self.inner.clone();
        let cluster = self.cluster(cluster);
        async move { Ok(timeout(within, circuit(&inner, &*cluster?, open)).await??) }.boxed()
    }

    fn notify(&self, caller: Caller, about: &StoreId, mut body: Body) -> Result<(), LinkRefused> {
        let link = self.inner.inbound.get(caller).ok_or(LinkRefused::Gone)?;
        // The caller then reads the blob as a page, on another connection.
        if let Body::MailWaiting(waiting) = &mut body {
            waiting.attached.take_if(|blob| link.queue.is_too_slow_for(blob.encoded_len()));
        }
        link.queue.push(0, wrap(Some(about), body))
    }

    fn reply(&self, caller: Caller, ask: u64, body: reply::Body) {
        self.inner.inbound.reply(caller, ask, body);
    }

    fn identity(&self, cluster: &ClusterName) -> Option<String> {
        Some(self.cluster(cluster).ok()?.names()?.to_string())
    }

    fn caller_identity(&self, caller: Caller) -> Option<String> {
        self.inner.inbound.get(caller).map(|link| link.names.to_string())
    }

    fn cluster_with(&self, identity: &str) -> Option<ClusterName> {
        let has_said = |cluster: &FederatedCluster| cluster.names().is_some_and(|names| names.to_string() == identity);
        // The nodes of one cluster may be in several regions.
        let has_reported = |cluster: &FederatedCluster| {
            cluster.report().is_some_and(|report| report.identities.iter().any(|one| one == identity))
        };
        self.names(has_said).pop().or_else(|| self.names(has_reported).pop())
    }

    fn tenant(&self, caller: Caller) -> Option<Tenant> {
        Some(self.inner.inbound.get(caller)?.tenant)
    }
}

impl Federation {
    /// Finds a cluster by any of its URLs, because a stored hint may have a URL that is now a standby.
    fn cluster(&self, name: &ClusterName) -> Result<Arc<FederatedCluster>, LinkRefused> {
        let clusters = self.inner.clusters.read();
        let entry = clusters.get(name).ok_or(LinkRefused::Gone)?;
        match entry.role() {
            Role::Called => Ok(entry.clone()),
            Role::Standby(first) => clusters.get(&first).cloned().ok_or(LinkRefused::Gone),
            Role::Own => Err(LinkRefused::Gone),
        }
    }

    /// The names of the clusters that `is_wanted` accepts.
    fn names(&self, is_wanted: impl Fn(&FederatedCluster) -> bool) -> Vec<ClusterName> {
        let clusters = self.inner.clusters.read();
        let called = clusters.values().filter(|cluster| cluster.role() == Role::Called);
        called.filter(|cluster| is_wanted(cluster)).map(|cluster| cluster.name.clone()).collect()
    }
}

/// Offers blobs to a federated cluster, and adds its answers to `answers` in the order of the blobs.
async fn offload(
    inner: &Arc<Inner>,
    cluster: &FederatedCluster,
    blobs: Vec<MailMoving>,
    within: Duration,
    answers: &mut Vec<MailMoved>,
) -> Result<(), AskError> {
    let side = SideChannel::of(inner, cluster, Traffic::Offers)?;
    let offered = blobs.len();
    let hello = OffloadPart { hello: Some(inner.hello()), blob: None };
    let parts = blobs.into_iter().map(|blob| OffloadPart { hello: None, blob: Some(blob) });
    let parts = stream::iter(std::iter::once(hello).chain(parts));
    let codec = ClusterCodec::<OffloadPart, MailMoved>::default();
    let offering = async {
        let mut responses = side.grpc().await?.streaming(Request::new(parts), OFFLOAD, codec).await?.into_inner();
        while let Some(answer) = responses.message().await? {
            side.progress.advance();
            // An empty message is not an answer, but only a sign that the offered data is arriving.
            if answer != MailMoved::default() && answers.len() < offered {
                answers.push(answer);
            }
        }
        Ok(())
    };
    let result = side.progress.watch(within, TRANSFER_LIMIT, offering).await.unwrap_or_else(|why| Err(why.into()));
    // Each node refuses and fails for itself: at the cluster's address, another one may accept the blobs.
    if result.is_err() || answers.iter().any(is_of_node) {
        cluster.disconnect(&side);
    }
    result
}

/// Whether a blob was refused because of the node that answered, and not because of the blob.
fn is_of_node(answer: &MailMoved) -> bool {
    matches!(answer.outcome(), MailMoveOutcome::Full | MailMoveOutcome::Closed | MailMoveOutcome::Failed)
}

/// Asks a federated cluster to connect a circuit. Returns the remote half, or the status with which it was refused.
async fn circuit(
    inner: &Arc<Inner>,
    cluster: &FederatedCluster,
    open: CircuitOpen,
) -> Result<Result<RemoteHalf, i32>, Status> {
    let mut grpc =
        SideChannel::of(inner, cluster, Traffic::Circuits)?.grpc().await?.max_decoding_message_size(PART_LIMIT);
    let window = Window::new();
    let (sender, parts) = mpsc::channel(PARTS);
    let part = Some(CircuitPart { part: Some(Part::Open(open)) });
    let first = stream::iter([CircuitCall { hello: Some(inner.hello()), part }]);
    let others = window.0.outgoing(parts).map(|part| CircuitCall { hello: None, part: Some(part) });
    let codec = ClusterCodec::<CircuitCall, CircuitPart>::default();
    let mut answer = grpc.streaming(Request::new(first.chain(others)), CIRCUIT, codec).await?.into_inner();
    let ended = cluster.ended.clone();
    let distrusted = cluster.trust();
    let ended = async move {
        tokio::select! {
            () = ended.cancelled() => {}
            () = distrusted.cancelled() => {}
        }
    };
    let answered = status(&mut answer).await?;
    Ok(answered.map(|()| remote_half(window, sender, answer, ended, (), &inner.supervisor)))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpSocket;

    use super::*;
    use crate::connection::{Address, Route};
    use crate::drain::tests::federation;
    use crate::progress::Progress;
    use crate::queue::Queue;
    use waystation_config::{Config, PeerUrl};
    use waystation_observe::metrics::Metrics;

    #[tokio::test]
    async fn after_an_offer_has_failed_the_next_one_opens_a_new_connection() {
        let metrics = Metrics::new();
        let federation = federation(Config::from_pairs([]).unwrap().federation, &metrics);
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let url = PeerUrl::parse(&format!("http://{}", closed.local_addr().unwrap())).unwrap();
        assert!(federation.call(&url, true));
        let name = federation.all_clusters().remove(0);
        let cluster = federation.cluster(&name).unwrap();
        let (queue, _batches) = Queue::unlimited(metrics);
        cluster.up(queue, Address { url, route: Route::default() }, Progress::default());
        let side = || SideChannel::of(&federation.inner, &cluster, Traffic::Offers).unwrap().progress;
        let before = side();
        assert!(side().is_same(&before));
        assert!(federation.offload(&name, Vec::new(), Duration::from_secs(30)).await.1.is_some());
        assert!(!side().is_same(&before));
    }
}
