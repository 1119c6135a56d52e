//! Connections between regions that are slow, stall or die. A transfer does not time out while it makes progress, and
//! small frames and pages overtake large ones.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use prost::Message;
use waystation::cluster::federation_api::{ClusterName, FederationClient};
use waystation::cluster::links::AskError;
use waystation::cluster::proto::{Answer, MailMoving, OwnersQuery, Principal, PullPage, PullRequest, frame::Body};
use waystation::config::Config;
use waystation::domain::mailbox::MailboxKey;
use waystation::federation::proto::{Frame, Piece, frame};

use crate::support::application::{Application, handshake};
use crate::support::fake_cluster::{FakeCluster, FakeLink, patient_node};
use crate::support::federation::{FIRST_CALLER, federation_settings, is_federated, other_cluster};
use crate::support::metrics::metric_is;
use crate::support::{LONG_TIMEOUT, TcpProxy, TestNode, id, in_time, until};

/// The recipients of a large blob and of a small one.
const LARGE: char = 'b';
const SMALL: char = 'c';
const LARGE_BYTES: usize = 600_000;

/// Two federated nodes, with a proxy between them that a test can throttle or stall.
struct Line {
    caller: TestNode,
    called: TestNode,
    proxy: TcpProxy,
    name: ClusterName,
}

fn client(node: &TestNode) -> Arc<dyn FederationClient> {
    node.node().cluster.federation.client.get().unwrap()
}

impl Line {
    async fn start(settings: &[(&str, &str)]) -> Self {
        let called = TestNode::start(&federation_settings("us", "127.0.0.1:0", "")).await;
        let mut sender = Application::idle(called.public, handshake(&id('a'))).await;
        sender.store("large", &id(LARGE), &vec![7; LARGE_BYTES]).await;
        sender.store("small", &id(SMALL), b"x").await;
        let proxy = TcpProxy::start(&[called.node().federated.unwrap()]).await;
        let caller = patient_node(&proxy.url(), settings).await;
        is_federated(&caller, 1).await;
        Self { caller, called, name: ClusterName(proxy.url().into()), proxy }
    }

    fn pull(&self, recipient: char, timeout: Duration) -> BoxFuture<'static, Result<PullPage, AskError>> {
        let mailbox = MailboxKey::blobs(&id(recipient)).0.to_vec().into();
        let request = PullRequest { mailbox, blobs: 64, bytes: 1 << 20, ..PullRequest::default() };
        client(&self.caller).pull(&self.name, &self.called.node().cluster.store, request, timeout)
    }
}

fn answer(vault: &str, bytes: usize) -> Body {
    Body::Answer(Answer { vault_id: vault.to_owned(), frame: vec![7; bytes].into(), ..Answer::default() })
}

#[tokio::test]
#[ignore = "slow"]
async fn transfers_that_take_longer_than_their_timeout_succeed_while_they_progress() {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let line = Line::start(&[]).await;
    line.proxy.throttle(LARGE_BYTES as u32 / 6);
    let blob = MailMoving { body: vec![7; LARGE_BYTES].into(), ..MailMoving::default() };
    let principals = vec![Principal { name: "n".repeat(300), ..Principal::default() }; LARGE_BYTES / 300];
    let (page, (answers, error), reply) = tokio::join!(
        line.pull(LARGE, TIMEOUT),
        client(&line.caller).offload(&line.name, vec![blob], TIMEOUT),
        client(&line.caller).ask(&line.name, None, Body::OwnersQuery(OwnersQuery { principals }), TIMEOUT),
    );
    assert_eq!((page.map(|page| page.blobs.len()), answers.len(), error, reply.err()), (Ok(1), 1, None, None));
}

#[tokio::test]
async fn a_stalled_connection_for_pages_is_replaced_while_the_link_stays() {
    let line = Line::start(&[]).await;
    line.pull(SMALL, LONG_TIMEOUT).await.unwrap();
    line.proxy.stall_after(LARGE_BYTES / 2);
    assert_eq!(line.pull(LARGE, Duration::from_millis(500)).await, Err(AskError::TimedOut));
    assert_eq!(line.pull(SMALL, LONG_TIMEOUT).await.unwrap().blobs.len(), 1);
    assert_eq!(other_cluster(&line.caller).last_error, None);
}

#[tokio::test]
async fn a_small_page_does_not_wait_for_large_ones() {
    let line = Line::start(&[]).await;
    line.proxy.stall_after(LARGE_BYTES / 2);
    let large: Vec<_> = (0..80).map(|_| tokio::spawn(line.pull(LARGE, LONG_TIMEOUT))).collect();
    until("the large pages are stuck", || line.proxy.has_stalled()).await;
    assert_eq!(in_time("the small page", line.pull(SMALL, LONG_TIMEOUT)).await.unwrap().blobs.len(), 1);
    line.proxy.stall_after(usize::MAX);
    assert!(join_all(large).await.into_iter().all(|page| page.unwrap().unwrap().blobs.len() == 1));
}

#[tokio::test]
async fn a_request_without_an_answer_ends_although_the_link_is_busy() {
    let mut cluster = FakeCluster::listen().await;
    let (node, [mut link]) = FakeCluster::linked_node([&mut cluster]).await;
    let (name, query) = (ClusterName(cluster.url.as_str().into()), Body::OwnersQuery(OwnersQuery::default()));
    let asked = client(&node).ask(&name, None, query, Duration::from_millis(100));
    let chatter = async {
        loop {
            link.send_frame(0, frame::Body::Piece(Piece { lane: 1, length: 0, ..Piece::default() }));
            link.send_frame(0, frame::Body::Confirmed(0));
            link.next_frame().await;
        }
    };
    tokio::select! {
        answer = in_time("the request ends", asked) => assert_eq!(answer, Err(AskError::TimedOut)),
        () = chatter => {}
    }
}

#[tokio::test]
async fn both_ends_notice_a_dead_line_within_the_timeout_of_the_caller() {
    assert!(Config::from_pairs([]).unwrap().federation.peer_timeout < Duration::from_secs(10));
    let line = Line::start(&[("RELAY_FEDERATION_PEER_TIMEOUT", "2")]).await;
    line.proxy.silence();
    is_federated(&line.caller, 0).await;
    metric_is(line.called.public, "waystation_federation_callers", |callers| callers == 0.0).await;
}

#[tokio::test]
async fn a_small_frame_overtakes_a_large_one_unless_both_are_for_one_vault() {
    let node = patient_node("", &[]).await;
    let mut link = FakeLink::open(&node).await;
    let sent = [answer("busy", 2 << 20), answer("busy", 1), answer("other", 1)];
    for body in sent.clone() {
        client(&node).notify(FIRST_CALLER, &node.node().cluster.store, body).unwrap();
    }
    let (mut received, mut bytes) = (Vec::new(), Vec::new());
    while received.len() < sent.len() {
        let mut body = link.next_frame().await;
        if let frame::Body::Piece(piece) = &body {
            link.send_frame(0, frame::Body::Confirmed(1));
            bytes.extend_from_slice(&piece.data);
            if bytes.len() as u64 == piece.length {
                body = Frame::decode(&std::mem::take(&mut bytes)[..]).unwrap().body.unwrap();
            }
        }
        if let frame::Body::Vault(vault) = body {
            let body = vault.frame.unwrap().body.unwrap();
            received.push(sent.iter().position(|one| *one == body).unwrap());
        }
    }
    assert_eq!(received, [2, 0, 1]);
    metric_is(node.public, "waystation_federation_queued_bytes", |bytes| bytes == 0.0).await;
}

#[tokio::test]
async fn frames_for_a_caller_that_confirms_nothing_are_bounded() {
    let node = patient_node("", &[]).await;
    let link = FakeLink::open(&node).await;
    let send = |body| client(&node).notify(FIRST_CALLER, &node.node().cluster.store, body);
    assert_eq!((0..20).filter(|_| send(answer("busy", 1 << 20)).is_ok()).count(), 15);
    assert_eq!(send(answer("other", 1)), Ok(()));
    drop(link);
    metric_is(node.public, "waystation_federation_queued_bytes", |bytes| bytes == 0.0).await;
}

#[tokio::test]
async fn invalid_pieces_end_their_link() {
    let node = patient_node("", &[]).await;
    let piece = |lane, length| {
        let piece = Piece { lane, length, data: vec![0xff; 2].into() };
        Frame { ask: 0, body: Some(frame::Body::Piece(piece)) }
    };
    let too_many = (0..1025).map(|lane| piece(lane, 3)).collect();
    for frames in [vec![piece(1, u64::MAX)], vec![piece(1, 3); 2], vec![piece(1, 2)], too_many] {
        let mut link = FakeLink::open(&node).await;
        link.send_batch(frames);
        link.ended().await;
    }
    metric_is(node.public, r#"waystation_federation_refused_total{reason="pieces"}"#, |count| count == 4.0).await;
}
