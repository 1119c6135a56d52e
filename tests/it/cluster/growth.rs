//! What clients do takes a few frames between nodes, however many nodes there are.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::support::agent::envelope;
use crate::support::cluster::all_settle;
use crate::support::p2p::{P2P, all_have_their_shares, relay_id, reserved};
use crate::support::{TestAgent, TestMailbox, TestNode, TestVault};

/// One question to all of these would add 22 frames to an operation, and one notification 11.
const NODES: usize = 12;

/// How often an operation is tried. A node that is late on a busy machine has all nodes asked for a moment.
const ATTEMPTS: usize = 5;

/// New key bindings go to all nodes in batches, at most once in this time.
const BATCH_DELAY: Duration = Duration::from_millis(300);

/// A batch takes a request to each other node, and its reply.
const BATCH_FRAMES: u64 = 2 * (NODES as u64 - 1);

fn name(kind: u8, number: usize) -> String {
    format!("{kind:02x}{number:062x}")
}

/// Runs an operation once at each node, with a number of its own, and checks the mean of its frames.
async fn takes_at_most(frames: u64, what: &str, nodes: &[TestNode], operation: impl AsyncFn(&TestNode, usize)) {
    check_frames(frames, 0, what, nodes, operation).await;
}

/// The same for an operation that binds a name. A slow machine fits fewer bindings into each batch, so the batches that
/// the elapsed time allows are not counted.
async fn binds_in_at_most(frames: u64, what: &str, nodes: &[TestNode], operation: impl AsyncFn(&TestNode, usize)) {
    check_frames(frames, BATCH_FRAMES, what, nodes, operation).await;
}

async fn check_frames(
    frames: u64,
    batch_frames: u64,
    what: &str,
    nodes: &[TestNode],
    operation: impl AsyncFn(&TestNode, usize),
) {
    let sent = || nodes.iter().map(|node| node.node().metrics.cluster.frames_sent.get()).sum::<u64>();
    let mut means = Vec::new();
    for attempt in 0..ATTEMPTS {
        all_settle(nodes).await;
        let (before, start) = (sent(), Instant::now());
        for (at, node) in nodes.iter().enumerate() {
            operation(node, attempt * NODES + at).await;
        }
        let batches = (start.elapsed().as_millis() / BATCH_DELAY.as_millis()) as u64;
        let mean = (sent() - before).saturating_sub(batches * batch_frames).div_ceil(NODES as u64);
        println!("{what}: {mean} frames");
        if mean <= frames {
            return;
        }
        means.push(mean);
    }
    panic!("{what} takes {means:?} frames, and not at most {frames}");
}

#[tokio::test]
async fn visits_to_mailboxes_ask_only_the_nodes_that_have_something() {
    let nodes = TestNode::cluster(NODES, &[]).await;
    let leave = async |mut client: TestMailbox| {
        client.settle().await;
        client.close().await;
    };
    takes_at_most(14, "a visit without a proof", &nodes, async |node, n| {
        let mut client = TestMailbox::plain(node.public, &name(1, n)).await;
        // An acknowledgment waits until the access is decided. This one has expired, so nobody is asked for it.
        client.acknowledge("00000000-0001-7000-8000-000000000000", "Delivered").await;
        leave(client).await;
    })
    .await;
    let prove = async |node: &TestNode, n: usize| leave(TestMailbox::proven(node.public, n as u8 + 1).await).await;
    binds_in_at_most(19, "a first visit with a proof", &nodes, prove).await;
    takes_at_most(12, "a later one", &nodes, async |node, n| prove(node, n % NODES).await).await;

    let sender = tokio::sync::Mutex::new(TestMailbox::plain(nodes[0].public, &name(2, 0)).await);
    takes_at_most(38, "a store, and a visit that fetches it", &nodes, async |node, n| {
        let mut sender = sender.lock().await;
        sender.store("m", &name(3, n), b"blob").await;
        let mut client = TestMailbox::plain(node.public, &name(3, n)).await;
        let blob = client.expect_blob(b"blob").await;
        sender.expect_status("m", "Delivered").await;
        client.acknowledge(&blob, "Delivered").await;
        leave(client).await;
    })
    .await;
}

#[tokio::test]
async fn vaults_and_requests_for_absent_ones_ask_only_the_nodes_that_have_something() {
    let nodes = TestNode::cluster(NODES, &[("RELAY_VAULT_RECONNECT_GRACE_SECS", "300")]).await;
    let requests = AtomicUsize::new(0);
    let come = async |node: &TestNode, n: usize| {
        let mut vault = TestVault::registered(node.public, &format!("vault_{n}"), 1).await;
        // A delivery waits for the handover.
        let (mut agent, id) = (TestAgent::connect(node.public).await, requests.fetch_add(1, Relaxed).to_string());
        agent.ask(&format!("vault_{n}"), &id).await;
        vault.expect_request(&id).await;
        vault.respond(&id, "EjRW").await;
        agent.expect_response(&id).await;
        vault.close().await;
    };
    binds_in_at_most(41, "a first registration", &nodes, come).await;
    takes_at_most(50, "a return", &nodes, async |_, n| come(&nodes[(n + 1 + n / NODES) % NODES], n % NODES).await)
        .await;

    takes_at_most(12, "a request to an absent vault", &nodes, async |node, n| {
        let mut agent = TestAgent::connect(node.public).await;
        agent.send_frame("request", envelope("vault_absent", &n.to_string())).await;
        assert_eq!(agent.expect("error").await["code"], "RELAY_VAULT_NOT_CONNECTED");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rendezvous_registration_and_a_discovery_involve_only_their_owners() {
    let nodes = TestNode::cluster(NODES, P2P).await;
    let peers = futures::future::join_all(nodes.iter().map(reserved)).await;
    all_have_their_shares(&nodes).await;
    takes_at_most(9, "a registration and a discovery", &nodes, async |node, n| {
        let (peer, at) = (&peers[n % NODES], relay_id(node));
        peer.register(at, "x", None).await.unwrap();
        assert!(peer.discover(at, Some("x"), None, None).await.unwrap().0.contains(&peer.id));
    })
    .await;
}
