//! While the database is stopped or frozen, nothing counts as stored and all else goes on. Then the node heals by itself.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use tokio::net::UdpSocket;
use tokio::task::block_in_place;

use crate::support::metrics::metric_is;
use crate::support::p2p::{self, connected, relay, reserved};
use crate::support::peer::echoes;
use crate::support::postgres::Server;
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts};
use crate::support::{
    ELSEWHERE, TestMailbox, TestNode, TestVault, as_settings, exchange, get, id, one_of_each, registration, until,
    until_async,
};

const UP: &str = "waystation_postgres_up";

/// The requests of one connection that a node runs at once.
const IN_FLIGHT: usize = 64;

/// Starts a server, and returns it with the settings of a node that uses it.
fn database(directory: &tempfile::TempDir) -> (Server, Vec<(&'static str, String)>) {
    let server = block_in_place(|| Server::start(&[]));
    let settings = vec![
        ("RELAY_STORAGE_BACKEND", "postgres".to_owned()),
        ("RELAY_POSTGRES_URL", server.url()),
        ("RELAY_DATA_DIR", directory.path().display().to_string()),
    ];
    (server, settings)
}

/// Sends a blob, and returns the answer.
async fn answer(sender: &mut TestMailbox, message_id: &str, recipient: &str) -> String {
    sender.update(message_id, recipient, message_id.as_bytes()).await;
    sender.expect_type("Acknowledgment").await["payload"]["status"].as_str().unwrap().to_owned()
}

/// Sends twice as many blobs as a node takes from a connection at once, all of which must fail.
async fn flood(address: SocketAddr, sender: char) {
    let mut client = TestMailbox::plain(address, &id(sender)).await;
    for number in 0..2 * IN_FLIGHT {
        client.update(&number.to_string(), &format!("{number:064x}"), b"flood").await;
    }
    for number in 0..2 * IN_FLIGHT {
        client.expect_status(&number.to_string(), "Failed").await;
    }
}

async fn outage(begin: fn(&Server), end: fn(&Server)) {
    let (directory, ports) = (tempfile::tempdir().unwrap(), TurnPorts::new());
    let (server, settings) = database(&directory);
    let settings = [&as_settings(&settings)[..], &[TURN_SECRET]].concat();
    let (node, mut vault, mut agent) = one_of_each(&ports.with(&p2p::with(&settings))).await;
    let (target, source, late) = (reserved(&node).await, connected(&node).await, connected(&node).await);
    source.dial_through(&relay(&node), target.id).await.unwrap();
    let circuit = source.stream(target.id).await;
    let (mut caller, callee) = (TurnClient::new(ports.clients).await, UdpSocket::bind((ELSEWHERE, 0)).await.unwrap());
    caller.allocate().await.unwrap();
    caller.permit(callee.local_addr().unwrap()).await.unwrap();
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    sender.store("before", &id('b'), b"before").await;
    sender.store("waits", &id('c'), b"waits").await;
    let before = recipient.expect_blob(b"before").await;

    block_in_place(|| begin(&server));
    recipient.acknowledge(&before, "Delivered").await;
    let mut newcomer = TestMailbox::quiet(node.public, &id('c')).await;
    let mut new_vault = TestVault::connect(node.public).await;
    new_vault.send_frame("register", registration("vault_demo02", 8)).await;
    let absent = id('d');
    let (status, (code, _)) = tokio::join!(answer(&mut sender, "during", &absent), new_vault.closed());
    assert_eq!((status.as_str(), code), ("Failed", 1013));
    metric_is(node.public, UP, |up| up == 0.0).await;
    assert_eq!(get(node.public, "/ready").await.status, 200);
    exchange(&mut agent, &mut vault, "during").await;
    assert!(echoes(circuit, 100_000).await);
    late.dial_through(&relay(&node), target.id).await.unwrap();
    caller.reaches(&callee).await;

    block_in_place(|| end(&server));
    until_async("a blob is stored", async || answer(&mut sender, "after", &id('b')).await == "Stored").await;
    metric_is(node.public, UP, |up| up == 1.0).await;
    recipient.expect_blob(b"after").await;
    newcomer.expect_blob(b"waits").await;
    TestVault::registered(node.public, "vault_demo02", 8).await;
    // The acknowledgment in the outage has deleted its blob.
    recipient.settle().await;
    TestMailbox::quiet(node.public, &id('b')).await.expect_blob(b"after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_outlasts_a_stopped_database() {
    outage(Server::stop, Server::restart).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_outlasts_a_frozen_database() {
    outage(Server::freeze, Server::thaw).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_queue_for_a_frozen_database_stays_bounded_and_empties() {
    const SENDERS: [char; 4] = ['a', 'b', 'c', 'd'];
    let directory = tempfile::tempdir().unwrap();
    let (server, settings) = database(&directory);
    let node = TestNode::start(&as_settings(&settings)).await;
    let (queued, most) = (&node.node().metrics.postgres.queued, Cell::new(0));
    block_in_place(|| server.freeze());
    let watch = async {
        loop {
            most.set(queued.get().max(most.get()));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        _ = join_all(SENDERS.map(|sender| flood(node.public, sender))) => {}
        () = watch => {}
    }
    // Each session also looks for its owner and its blobs, and the node has a few calls of its own.
    let limit = SENDERS.len() * (IN_FLIGHT + 8);
    assert!((1..=limit).contains(&usize::try_from(most.get()).unwrap()), "{most:?}");
    until("the queue is empty", || queued.get() == 0).await;
}
