//! An operator finds a faulty client, blocks it, deletes its blobs and changes limits, at any node.

use serde_json::Value;

use super::{fill, home, post, user};
use crate::support::admin::{self, printed};
use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{heal, split};
use crate::support::mailbox::{proof, proven_id};
use crate::support::metrics::counter_is;
use crate::support::peer::TestPeer;
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts};
use crate::support::{Socket, TestMailbox, TestNode, TestVault, VAULT, get, id, on_disk, p2p, until_async};

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn the_heaviest_sender_is_found_and_only_its_blobs_are_purged() {
    let nodes = TestNode::cluster(2, &[("RELAY_RATE_LIMIT", "1000")]).await;
    let admin = nodes[0].node().admin;
    user(&nodes[1], 2).await.store("m", &id('a'), b"innocent").await;
    user(&nodes[0], 1).await.store("m", &id('b'), b"x").await;
    let mut faulty = user(&nodes[1], 1).await;
    for number in 0..300 {
        faulty.store(&number.to_string(), &id('a'), b"x").await;
    }
    let first: Value = serde_json::from_str(&printed(admin, &["senders", "--limit", "1", "--json"]).await).unwrap();
    assert!(first["stored_blobs"] == 301 && first["sent_blobs"] == 301 && first["name"] == "", "{first}");
    assert!(printed(admin, &["purge", "--sender", &proven_id(1), "--dry-run"]).await.starts_with("would delete 301 "));
    assert!(printed(admin, &["purge", "--sender", first["hash"].as_str().unwrap()]).await.starts_with("deleted 301 "));
    assert_eq!(Application::open(nodes[0].public, handshake(&id('a'))).await.backlog().await.0, [b"innocent"]);
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_keeps_changing_its_key_is_found_and_purged_by_its_address() {
    let nodes = TestNode::cluster(2, &[]).await;
    let admin = nodes[0].node().admin;
    TestMailbox::proven_from(nodes[0].public, 1, home(2)).await.store("m", &id('a'), &[0; 3000]).await;
    for run in 10..20 {
        let node = &nodes[usize::from(run % 2)];
        TestMailbox::proven_from(node.public, run, home(9)).await.store("m", &id('a'), &[0; 1000]).await;
    }
    let listed = printed(admin, &["senders", "--limit", "2", "--reveal-ids"]).await;
    let last = listed.lines().last().unwrap();
    assert!(last.contains("address of 10 senders") && last.contains("127.0.0.9"), "{listed}");

    assert!(printed(admin, &["purge", "--sender", "127.0.0.9", "--dry-run"]).await.starts_with("would delete 10 "));
    let hash = last.split_whitespace().next().unwrap();
    assert!(printed(admin, &["purge", "--sender", hash]).await.starts_with("deleted 10 "));
    assert_eq!(Application::open(nodes[1].public, handshake(&id('a'))).await.backlog().await.0, [[0; 3000]]);
    let again = admin::run(admin, &["purge", "--sender", hash]).await;
    assert!(again.status.code() == Some(1) && again.stderr.starts_with(b"no waiting blob matches"), "{again:?}");
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_key_loses_its_connections_on_all_nodes_until_it_is_unblocked() {
    let nodes = TestNode::cluster(2, &[]).await;
    let (mut faulty, mut neighbour) = (user(&nodes[1], 1).await, user(&nodes[1], 2).await);
    let mut vault = TestVault::registered(nodes[1].public, VAULT, 1).await;
    printed(nodes[0].node().admin, &["block", &proven_id(1)]).await;
    assert_eq!((faulty.socket.closed_eventually().await.0, vault.closed_eventually().await.0), (4403, 4403));
    assert_eq!(Application::attempt(nodes[0].public, proof(1)).await.next().await.payload["reason"], "blocked");
    neighbour.ping().await;
    printed(nodes[1].node().admin, &["unblock", &proven_id(1)]).await;
    user(&nodes[0], 1).await;
    assert!(!admin::run(nodes[0].node().admin, &["unblock", &proven_id(1)]).await.status.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_reaches_the_nodes_that_were_cut_off() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut socket = Socket::open(nodes[1].public, "/ws-client", Some(home(2))).await.unwrap();
    split(&nodes).await;
    printed(nodes[0].node().admin, &["block", "--network", "127.0.0.2/31"]).await;
    heal(&nodes).await;
    assert_eq!(socket.closed_eventually().await.0, 4403);
    assert_eq!((post(&nodes[1], 2, 1).await, post(&nodes[1], 1, 1).await), (403, 201));
}

#[tokio::test]
async fn a_block_survives_a_restart_and_ends_with_its_duration() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    printed(node.node().admin, &["block", "127.0.0.1"]).await;
    node.stop().await;
    let node = TestNode::start(&on_disk(folder.path())).await;
    assert_eq!((post(&node, 1, 1).await, get(node.public, "/health").await.status.as_u16()), (403, 200));
    assert!(!printed(node.node().admin, &["blocks"]).await.contains("127.0.0.1"));
    assert!(printed(node.node().admin, &["blocks", "--reveal-ids"]).await.contains("127.0.0.1"));
    printed(node.node().admin, &["block", "127.0.0.1", "--for", "1s"]).await;
    until_async("the block ends", async || post(&node, 1, 1).await == 201).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_ends_calls_and_reservations() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&p2p::with(&ports.with(&[TURN_SECRET]))).await;
    let metrics = &node.node().metrics;
    let _peer = p2p::reserved(&node).await;
    TurnClient::new(ports.clients).await.allocate().await.unwrap();
    printed(node.node().admin, &["block", "127.0.0.0/8"]).await;
    counter_is(|| (metrics.turn.allocations.get(), metrics.p2p.connections.get()), (0, 0)).await;
    assert_eq!(TurnClient::new(ports.clients).await.allocate().await, Err(403));
    assert!(TestPeer::start().reserve(&p2p::relay(&node)).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_reload_rates_and_quotas_for_open_connections_too() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "max_storage_bytes = '1MiB'").unwrap();
    let nodes =
        TestNode::cluster(2, &[("RELAY_CONFIG", file.path().to_str().unwrap()), ("RELAY_RATE_LIMIT", "")]).await;
    let (admin, mut client) = (nodes[0].node().admin, user(&nodes[1], 1).await);
    fill(&nodes[1], 2, 600_000).await;
    std::fs::write(&file, "max_storage_bytes = '5MiB'\nrate_limit = 1\nblob_ttl_secs = 9").unwrap();
    let reloaded = admin::run(admin, &["reload"]).await;
    assert!(
        !reloaded.status.success() && reloaded.stderr.ends_with(b"a restart: RELAY_BLOB_TTL_SECS\n"),
        "{reloaded:?}"
    );
    let table = String::from_utf8(reloaded.stdout).unwrap();
    assert_eq!(table.matches("RELAY_MAX_STORAGE_BYTES RELAY_RATE_LIMIT  RELAY_BLOB_TTL_SECS").count(), 2, "{table}");
    client.store("m", &id('a'), &vec![0; 600_000]).await;
    client.is_refused(&update(&id('a')), b"x", "rate_limited").await;
    std::fs::write(&file, "max_storage_bytes = '5MiB'").unwrap();
    printed(admin, &["reload"]).await;
    std::fs::write(&file, "max_storage_bytes = 'plenty'").unwrap();
    assert!(!admin::run(admin, &["reload"]).await.status.success());
    assert!(printed(admin, &["config"]).await.contains("5242880"));
}
