//! The pages that federated clusters request: their limits, also if they are not read, and what they say of a loss.

use std::sync::Arc;

use futures::TryFutureExt;
use futures::future::{BoxFuture, join_all};
use tonic::{Code, Streaming};
use waystation::cluster::federation_api::ClusterName;
use waystation::cluster::links::MailboxHandler;
use waystation::cluster::proto::{self, MailMoved, MailMoving, MailPlace, PullPage, PullRequest, frame::Body, reply};
use waystation::cluster::roll::{Expected, RollCall};
use waystation::domain::ids::{NodeId, StoreId};
use waystation::domain::mailbox::{BlobId, MailboxKey};
use waystation::federation::proto::{Mail, frame};

use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::fake_cluster::{FakeLink, narrow_connection, patient_node, pull_on, pull_unread};
use crate::support::federation::{federated_clusters_with, is_federated};
use crate::support::intercept::replace_mailbox_handler;
use crate::support::{LONG_TIMEOUT, TestNode, id, in_time, until_async};

/// A node that stores `count` blobs of these sizes for `b`, and their ids.
async fn filled(count: u8, bytes: usize) -> (TestNode, Vec<BlobId>) {
    let settings = [
        ("RELAY_FEDERATION_ENABLED", "true"),
        ("RELAY_FEDERATION_CALLERS", "*"),
        ("RELAY_FEDERATION_ADDR", "127.0.0.1:0"),
        ("RELAY_MAX_SENDER_SHARE", "1"),
    ];
    let node = TestNode::start(&settings).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    for number in 0..count {
        sender.store(&number.to_string(), &id('b'), &vec![number; bytes]).await;
    }
    let all = PullRequest { blobs: 1024, bytes: 1 << 20, ..asked() };
    let page = page(pull_unread(&node, store_id(&node), all).await.unwrap()).await;
    let ids = page.blobs.iter().map(|blob| place_of(blob).id);
    let ids = ids.map(|id| BlobId::from_bytes(id[..].try_into().unwrap()).unwrap()).collect();
    (node, ids)
}

fn store_id(node: &TestNode) -> &waystation::domain::ids::StoreId {
    &node.node().cluster.store
}

fn asked() -> PullRequest {
    PullRequest { mailbox: MailboxKey::blobs(&id('b')).0.to_vec().into(), ..PullRequest::default() }
}

fn place_of(blob: &proto::MailBlob) -> MailPlace {
    blob.place.clone().unwrap()
}

async fn page(mut answer: Streaming<PullPage>) -> PullPage {
    in_time("a page", answer.message()).await.unwrap().unwrap()
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_page_for_a_caller_ends_with_the_blob_that_reaches_eight_mebibytes() {
    let (node, _) = filled(44, 200_000).await;
    let ask = |bytes| PullRequest { blobs: 1024, bytes, ..asked() };
    let many = page(pull_unread(&node, store_id(&node), ask(u32::MAX)).await.unwrap()).await;
    assert_eq!((many.blobs.len(), many.more), (42, true), "the last brings it past 8 MiB");
    let few = page(pull_unread(&node, store_id(&node), ask(300_000)).await.unwrap()).await;
    assert_eq!((few.blobs.len(), few.more), (2, true), "less may be asked for");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_caller_gets_at_most_sixteen_blobs_by_position_at_a_time() {
    let (node, ids) = filled(20, 10).await;
    assert_eq!(ids.len(), 20);
    let at = ids.iter().map(|id| MailPlace { rank: 0, id: id.to_bytes().to_vec().into() }).collect();
    let answered = page(pull_unread(&node, store_id(&node), PullRequest { at, ..asked() }).await.unwrap()).await;
    let places: Vec<_> = answered.blobs.iter().map(|blob| place_of(blob).id.to_vec()).collect();
    assert_eq!(places, ids[..16].iter().map(|id| id.to_bytes().to_vec()).collect::<Vec<_>>());
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_page_by_positions_ends_with_the_blob_that_reaches_the_requested_size() {
    let (node, ids) = filled(5, 1_000).await;
    let at: Vec<_> = ids.iter().map(|id| MailPlace { rank: 0, id: id.to_bytes().to_vec().into() }).collect();
    let ask = |bytes| PullRequest { at: at.clone(), bytes, ..asked() };
    let some = page(pull_unread(&node, store_id(&node), ask(1_500)).await.unwrap()).await;
    assert_eq!((some.blobs.len(), some.more), (2, true));
    let all = page(pull_unread(&node, store_id(&node), ask(0)).await.unwrap()).await;
    assert_eq!((all.blobs.len(), all.more), (5, false));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn unread_pages_count_against_the_quota_of_a_caller_until_it_reads_them_or_disconnects() {
    const QUOTA: usize = 256;
    let (node, _) = filled(2, 100_000).await;
    let all = || PullRequest { blobs: 1024, bytes: u32::MAX, ..asked() };
    let ask = || pull_unread(&node, store_id(&node), all());
    let quota_free = async || until_async("a page is sent", async || ask().await.is_ok()).await;
    // Each page has about 200 kB, of which a connection accepts 64 KiB that nobody reads.
    let mut unread = vec![ask().await.unwrap()];
    // The other pages share a connection, because a cluster may have no more connections than pages.
    let shared = narrow_connection(&node).await;
    let refused = loop {
        match pull_on(shared.clone(), store_id(&node), all()).await {
            Ok(answer) => unread.push(answer),
            Err(status) => break status,
        }
        assert!(unread.len() <= QUOTA, "none is refused");
    };
    assert_eq!((refused.code(), unread.len()), (Code::ResourceExhausted, QUOTA));
    assert_eq!(page(unread.remove(0)).await.blobs.len(), 2);
    quota_free().await;
    drop((unread, shared));
    quota_free().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_node_that_needs_many_pages_at_once_stays_within_its_quota_at_another_cluster() {
    /// More than the quota. A connection accepts only a few of them before they are read.
    const PAGES: usize = 300;
    let (called, _) = filled(1, 400_000).await;
    let url = format!("http://{}", called.node().federated.unwrap());
    let caller = patient_node(&url, &[]).await;
    is_federated(&caller, 1).await;
    let (client, cluster) = (caller.node().cluster.federation.client.get().unwrap(), ClusterName(url.into()));
    let blobs = (0..PAGES).map(|_| {
        let page =
            client.pull(&cluster, store_id(&called), PullRequest { blobs: 1, bytes: 1, ..asked() }, LONG_TIMEOUT);
        page.map_ok(|page| page.blobs.len())
    });
    assert_eq!(join_all(blobs).await, vec![Ok(1); PAGES]);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn frames_of_a_caller_with_too_long_names_are_refused() {
    let (node, _) = filled(0, 0).await;
    let mut caller = FakeLink::open(&node).await;
    let asks = |ask, bytes| {
        let principal = proto::Principal { kind: proto::Kind::Mailbox.into(), name: "n".repeat(bytes) };
        let query = Body::OwnersQuery(proto::OwnersQuery { principals: vec![principal] });
        (ask, frame::Body::Mail(Mail { node: String::new(), frame: Some(query.into()) }))
    };
    let vault = |bytes| proto::Principal { kind: proto::Kind::Vault.into(), name: "n".repeat(bytes) };
    let locates = |bytes| Body::Locate(proto::Locate { principal: Some(vault(bytes)) });
    let (ask, question) = asks(1, 320);
    caller.send_frame(ask, question);
    assert!(matches!(caller.next_reply().await, (1, reply::Body::Owners(_))));
    let (ask, question) = asks(2, 321);
    caller.send_frame(ask, question);
    assert!(matches!(caller.next_reply().await, (2, reply::Body::Failed(_))));
    caller.send(3, locates(320));
    assert!(matches!(caller.next_reply().await, (3, reply::Body::Located(_))));
    caller.send(4, locates(321));
    assert!(matches!(caller.next_reply().await, (4, reply::Body::Failed(_))));
}

/// Gives a node a loss at the moment at which it is asked for a page.
struct Losing(Arc<dyn MailboxHandler>, Arc<RollCall>, NodeId);

impl MailboxHandler for Losing {
    fn pull(&self, store: Option<StoreId>, request: PullRequest) -> BoxFuture<'static, Result<PullPage, String>> {
        let (service, roll, node) = (self.0.clone(), self.1.clone(), self.2.clone());
        Box::pin(async move {
            // The node's ledger, which knows of no loss, overwrites this each second.
            loop {
                roll.expect(Expected { with_losses: [node.clone()].into(), ..Expected::default() });
                let page = service.pull(store.clone(), request.clone()).await?;
                if page.is_in_doubt {
                    return Ok(page);
                }
                tokio::task::yield_now().await;
            }
        })
    }

    fn store_moved(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        self.0.store_moved(blobs)
    }

    fn store_offered(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        self.0.store_offered(blobs)
    }
}

#[tokio::test]
async fn a_backlog_is_incomplete_if_a_store_of_another_region_has_a_loss_after_the_search() {
    let regions = federated_clusters_with(&[1, 1], &[], &[vec![], vec![]]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    // The blob is too large to come along with the answer to the search.
    Application::idle(eu.public, handshake(&id('a'))).await.store("m", &id('b'), &[7; 100_000]).await;
    let end = async || Application::open(us.public, handshake(&id('b'))).await.backlog().await.1;
    until_async("the backlog is complete", async || end().await == "complete").await;

    let cluster = &eu.node().cluster;
    let losing =
        Losing(cluster.links.mailbox_handler().unwrap(), cluster.roll.clone(), cluster.nodes().me.node.clone());
    replace_mailbox_handler(eu, Arc::new(losing));
    assert_eq!(end().await, "unavailable");
}
