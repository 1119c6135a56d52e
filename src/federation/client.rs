//! Calls to federated clusters: implements [`FederationClient`], the services' API to other clusters.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::uri::PathAndQuery;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Request, Status};

use super::cluster::{FederatedCluster, Traffic};
use super::connection::beside_link;
use super::flow_control::{Window, remote_half};
use super::frames::wrap;
use super::proto::{CircuitCall, OffloadPart, PullRequest};
use super::read_limits::{ClusterCodec, PAGE_LIMIT};
use super::{Federation, Inner};
use crate::cluster::federation_api::{Answers, Caller, ClusterName, FederationClient};
use crate::cluster::links::circuits::{PART_LIMIT, PARTS, status};
use crate::cluster::links::{AskError, LinkRefused, RemoteHalf};
use crate::cluster::proto::{
    self, CircuitOpen, CircuitPart, MailMoveOutcome, MailMoved, MailMoving, PullPage, circuit_part::Part, frame::Body,
    reply,
};
use crate::cluster::quota::Tenant;
use crate::domain::ids::StoreId;
use crate::domain::offload::StorageCapacity;

const PULL: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Pull");
const OFFLOAD: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Offload");
const CIRCUIT: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Circuit");

impl FederationClient for Federation {
    fn linked_clusters(&self) -> Vec<ClusterName> {
        self.names(FederatedCluster::is_up)
    }

    fn all_clusters(&self) -> Vec<ClusterName> {
        self.inner.clusters.read().keys().cloned().collect()
    }

    fn serving_clusters(&self) -> Vec<ClusterName> {
        self.names(FederatedCluster::serves)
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
        let request = PullRequest { hello: Some(inner.hello()), node: store.to_string(), what: Some(what) };
        async move { Ok(timeout(within, pull(&inner, &*cluster?, request)).await??) }.boxed()
    }

    fn storage_capacities(&self) -> Vec<(ClusterName, StorageCapacity)> {
        let clusters = self.inner.clusters.read();
        clusters.values().filter_map(|cluster| Some((cluster.name.clone(), cluster.storage_capacity()?))).collect()
    }

    fn knows(&self, cluster: &ClusterName) -> bool {
        self.inner.clusters.read().contains_key(cluster)
    }

    fn public_url(&self, cluster: &ClusterName) -> Option<String> {
        Some(self.cluster(cluster).ok()?.status().public_url).filter(|url| !url.is_empty())
    }

    fn offload(&self, cluster: &ClusterName, blobs: Vec<MailMoving>, within: Duration) -> BoxFuture<'static, Answers> {
        let inner = self.inner.clone();
        let cluster = self.cluster(cluster);
        async move {
            let cluster = match cluster {
                Ok(cluster) => cluster,
                Err(refused) => return (Vec::new(), Some(AskError::Refused(refused))),
            };
            let mut answers = Vec::with_capacity(blobs.len());
            let offering = async { Ok(timeout(within, offload(&inner, &cluster, blobs, &mut answers)).await??) };
            let offered: Result<(), AskError> = offering.await;
            // Each node refuses and fails for itself: at the cluster's address, another one may accept the blobs.
            if offered.is_err() || answers.iter().any(is_of_node) {
                cluster.reconnect(Traffic::Offers);
            }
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

    fn notify(&self, caller: Caller, about: &StoreId, body: Body) -> Result<(), LinkRefused> {
        self.inner.inbound.get(caller).ok_or(LinkRefused::Gone)?.queue.push(0, wrap(Some(about), body))
    }

    fn reply(&self, caller: Caller, ask: u64, body: reply::Body) {
        self.inner.inbound.reply(caller, ask, body);
    }

    fn identity(&self, cluster: &ClusterName) -> Option<String> {
        let status = self.cluster(cluster).ok()?.status();
        (!status.cluster_id.is_empty()).then(|| format!("{}/{}", status.cluster_id, status.region))
    }

    fn caller_identity(&self, caller: Caller) -> Option<String> {
        self.inner.inbound.get(caller).map(|link| format!("{}/{}", link.names.0, link.names.1))
    }

    fn callers(&self) -> Vec<Caller> {
        self.inner.inbound.callers()
    }

    fn tenant(&self, caller: Caller) -> Option<Tenant> {
        Some(self.inner.inbound.get(caller)?.tenant)
    }
}

impl Federation {
    fn cluster(&self, name: &ClusterName) -> Result<Arc<FederatedCluster>, LinkRefused> {
        self.inner.clusters.read().get(name).cloned().ok_or(LinkRefused::Gone)
    }

    /// The names of the clusters that `is_wanted` accepts.
    fn names(&self, is_wanted: impl Fn(&FederatedCluster) -> bool) -> Vec<ClusterName> {
        let clusters = self.inner.clusters.read();
        clusters.values().filter(|cluster| is_wanted(cluster)).map(|cluster| cluster.name.clone()).collect()
    }
}

async fn pull(inner: &Arc<Inner>, cluster: &FederatedCluster, request: PullRequest) -> Result<PullPage, Status> {
    // The semaphore is never closed.
    let _permit = cluster.pull_permits.acquire().await;
    let mut grpc = beside_link(inner, cluster, Traffic::Pulls).await?.max_decoding_message_size(PAGE_LIMIT);
    let page = grpc.unary(Request::new(request), PULL, ClusterCodec::<PullRequest, PullPage>::default()).await?;
    Ok(page.into_inner())
}

/// Offers blobs to a federated cluster, and adds its answers to `answers` in the order of the blobs.
async fn offload(
    inner: &Arc<Inner>,
    cluster: &FederatedCluster,
    blobs: Vec<MailMoving>,
    answers: &mut Vec<MailMoved>,
) -> Result<(), Status> {
    let mut grpc = beside_link(inner, cluster, Traffic::Offers).await?;
    let hello = OffloadPart { hello: Some(inner.hello()), blob: None };
    let parts = blobs.into_iter().map(|blob| OffloadPart { hello: None, blob: Some(blob) });
    let parts = stream::iter(std::iter::once(hello).chain(parts));
    let codec = ClusterCodec::<OffloadPart, MailMoved>::default();
    let mut responses = grpc.streaming(Request::new(parts), OFFLOAD, codec).await?.into_inner();
    while let Some(answer) = responses.message().await? {
        answers.push(answer);
    }
    Ok(())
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
    let mut grpc = beside_link(inner, cluster, Traffic::Circuits).await?.max_decoding_message_size(PART_LIMIT);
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
    use tonic::transport::Endpoint;

    use super::*;
    use crate::config::{Config, PeerUrl};
    use crate::federation::drain::tests::federation;
    use crate::federation::proto::Hello;
    use crate::federation::queue::Queue;
    use crate::observe::metrics::Metrics;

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
        let (queue, _batches) = Queue::new(metrics);
        cluster.up(queue, Hello::default());
        assert!(federation.offload(&name, Vec::new(), Duration::from_secs(30)).await.1.is_some());
        let mut is_new = false;
        let open = || {
            is_new = true;
            Endpoint::from_static("http://eu").connect_lazy()
        };
        cluster.channel(Traffic::Offers, open).unwrap();
        assert!(is_new);
    }
}
