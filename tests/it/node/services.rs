//! Nodes that serve only the services in `RELAY_SERVICES`, alone and beside nodes that serve others.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use serde_json::json;
use tokio_tungstenite::tungstenite::Error;
use waystation::cluster::proto::{MailMoveOutcome, MailMoving};
use waystation::mailbox::Goal;

use crate::support::admin::printed;
use crate::support::cluster::all_meet;
use crate::support::federation::two_clusters;
use crate::support::mailbox::proven_id;
use crate::support::metrics::metric_is;
use crate::support::offload::{acknowledge, blobs, fill, numbers, read};
use crate::support::process::waystation;
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts};
use crate::support::{
    Process, SEED, Socket, TestAgent, TestMailbox, TestNode, TestVault, VAULT, envelope, exchange, free_address, get,
    id, in_time, on_disk, post, registration, until,
};

const TURN_ONLY: (&str, &str) = ("RELAY_SERVICES", "turn");
const REFUSED: &str = "waystation_edge_refused_total{reason=\"service_disabled\"}";
const NO_VAULTS: &str = "this node does not serve vaults: see RELAY_SERVICES";
const NO_MAILBOXES: &str = "this node does not serve mailboxes: see RELAY_SERVICES";

async fn expect_refused_handshake(node: SocketAddr, path: &str) {
    match Socket::open(node, path, None).await {
        Err(Error::Http(response)) => assert_eq!(response.status(), 403, "{path}"),
        Err(other) => panic!("{path}: {other}"),
        Ok(_) => panic!("{path} is open"),
    }
}

#[tokio::test]
async fn a_node_for_mailboxes_refuses_vaults_and_agents() {
    let node = TestNode::start(&[("RELAY_SERVICES", "mailbox")]).await;
    let replies = [
        post(node.public, "/relay/request", &envelope(VAULT, "req_1")).await,
        get(node.public, "/relay/response/req_1").await,
        get(node.public, "/v1/mobile/pairings/invite/status").await,
    ];
    for reply in replies {
        assert_eq!(reply.error(), (403, "RELAY_UNAVAILABLE".to_owned(), NO_VAULTS.to_owned()));
    }
    for path in ["/ws", "/ws-client"] {
        expect_refused_handshake(node.public, path).await;
    }
    let mut vault = Socket::open(node.public, "/", None).await.unwrap();
    vault.send_frame("register", registration(VAULT, SEED)).await;
    assert_eq!(vault.next().await, json!({"type": "error", "code": "RELAY_UNAVAILABLE", "message": NO_VAULTS}));
    assert_eq!(vault.closed().await, (1008, NO_VAULTS.to_owned()));
    metric_is(node.public, REFUSED, |value| value == 6.0).await;

    TestMailbox::plain(node.public, &id('a')).await.store("m", &id('b'), b"x").await;
    assert_eq!(get(node.public, "/pubkey").await.status, 200);
    assert_eq!(get(node.public, "/unknown").await.status, 404);
}

#[tokio::test]
async fn a_node_for_vaults_refuses_mailbox_clients_and_libp2p_peers() {
    let node = TestNode::start(&[("RELAY_SERVICES", "vault")]).await;
    let mut client = TestMailbox::attempt(node.public, &json!({"type": "Handshake", "client_id": id('a')})).await;
    assert_eq!(client.closed().await, (1008, NO_MAILBOXES.to_owned()));
    expect_refused_handshake(node.public, "/any/path").await;
    assert_eq!(get(node.public, "/pubkey").await.error().2, NO_MAILBOXES);
    let mut peer = Socket::open(node.public, "/", None).await.unwrap();
    peer.send_raw(b"\x13/multistream/1.0.0\n".to_vec()).await;
    assert_eq!(peer.closed().await, (1008, "this node does not serve libp2p peers: see RELAY_SERVICES".to_owned()));
    metric_is(node.public, REFUSED, |value| value == 4.0).await;

    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    exchange(&mut TestAgent::connect(node.public).await, &mut vault, "req_1").await;
}

#[tokio::test]
async fn a_node_for_turn_relays_and_answers_operators_and_has_no_port_for_libp2p() {
    let ports = TurnPorts::new();
    let p2p = free_address();
    let listen = format!("/ip4/127.0.0.1/tcp/{0},/ip4/127.0.0.1/udp/{0}/quic-v1", p2p.port());
    let settings = [TURN_ONLY, TURN_SECRET, ("RELAY_P2P_ENABLED", "true"), ("RELAY_P2P_LISTEN", &listen)];
    let node = TestNode::start(&ports.with(&settings)).await;
    TurnClient::new(ports.clients).await.allocate().await.unwrap();
    assert!(node.node().p2p.is_none());
    assert!(TcpListener::bind(p2p).is_ok() && UdpSocket::bind(p2p).is_ok());

    expect_refused_handshake(node.public, "/").await;
    assert_eq!(get(node.public, "/health").await.expect(200)["status"], "ok");
    assert_eq!(get(node.public, "/ready").await.expect(200)["ready"], true);
    metric_is(node.public, REFUSED, |value| value == 1.0).await;
    assert!(printed(node.node().admin, &["status"]).await.contains("in service"));
}

#[tokio::test]
async fn a_node_without_turn_has_no_port_for_it() {
    let ports = TurnPorts::new();
    let _node = TestNode::start(&ports.with(&[("RELAY_SERVICES", "vault,mailbox")])).await;
    assert!(TcpListener::bind(ports.clients).is_ok() && UdpSocket::bind(ports.clients).is_ok());
}

#[tokio::test]
async fn the_log_says_what_is_served_and_why_a_client_was_refused() {
    let mut process = Process::start_with_log(&[("RELAY_SERVICES", "Mailboxes"), ("RELAY_LOG_LEVEL", "info")]).await;
    while !process.log_line().await.expect("the services are logged").ends_with("services=mailbox") {}
    expect_refused_handshake(process.public, "/ws").await;
    while !process.log_line().await.expect("the refusal is logged").contains("RELAY_SERVICES=Mailboxes") {}
}

#[tokio::test]
async fn check_config_names_a_contradiction() {
    let mut command = waystation(&["check-config"]);
    command.envs([TURN_ONLY, ("RELAY_TURN_ENABLED", "false")]);
    let output = in_time("the command ends", command.output()).await.unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(64));
    assert!(said.contains("RELAY_SERVICES lists turn, but RELAY_TURN_ENABLED is false"), "{said}");
}

/// Five of six names have an owner node that serves only TURN.
#[tokio::test]
async fn nodes_own_names_of_services_that_they_do_not_serve() {
    let mut nodes = TestNode::cluster(2, &[("RELAY_SERVICES", "vault,mailbox")]).await;
    for _ in 0..2 {
        nodes.push(nodes[0].join(&[TURN_ONLY]).await);
    }
    all_meet(&nodes).await;
    let mut agent = TestAgent::connect(nodes[1].public).await;
    for number in 0..16 {
        let name = format!("vault_{number:06}");
        let request = format!("req_{number}");
        let mut vault = TestVault::registered(nodes[0].public, &name, number).await;
        agent.ask(&name, &request).await;
        vault.expect_request(&request).await;
        vault.respond(&request, "EjRW").await;
        assert_eq!(agent.expect_response(&request).await, "EjRW");

        let mut recipient = TestMailbox::proven(nodes[1].public, number).await;
        TestMailbox::plain(nodes[0].public, &format!("{number:064}")).await.store("m", &proven_id(number), b"x").await;
        recipient.expect_blob(b"x").await;
    }
}

#[tokio::test]
async fn an_evacuation_passes_over_nodes_without_mailboxes() {
    let leaving = TestNode::start(&[]).await;
    let turn = leaving.join(&[TURN_ONLY]).await;
    let mut nodes = vec![leaving, turn];
    all_meet(&nodes).await;
    fill(&nodes[0], 0, 3).await;
    assert_eq!(nodes[0].node().mailbox.evacuate(|_| {}).await.unwrap(), 3, "the blobs are counted as left");

    nodes.push(nodes[0].join(&[]).await);
    all_meet(&nodes).await;
    assert_eq!(nodes[0].node().mailbox.evacuate(|_| {}).await.unwrap(), 0);
    assert_eq!(nodes.iter().map(blobs).collect::<Vec<_>>(), [0, 0, 3]);
}

#[tokio::test]
async fn federated_clusters_offload_nothing_to_a_node_without_mailboxes() {
    let (full, turn) = two_clusters(&[], [&[], &[TURN_ONLY]]).await;
    let load = || turn.node().membership.load_of(&turn.node().cluster.me);
    until("the node has reported its storage", || load().is_some()).await;
    assert_eq!(load().unwrap().storage_max, 0);
    fill(&full, 0, 3).await;
    full.node().mailbox.offload(Goal::Fast(0.0), |_| {}).await.unwrap();
    assert_eq!((blobs(&full), blobs(&turn)), (3, 0));

    // A cluster with other nodes has room, so offers do arrive.
    let handler = turn.node().cluster.links.mailbox_handler().unwrap();
    assert_eq!(handler.store_offered(vec![MailMoving::default()]).await[0].outcome(), MailMoveOutcome::Closed);
}

#[tokio::test]
async fn a_node_that_no_longer_serves_mailboxes_still_has_its_blobs_delivered_by_others() {
    let directory = tempfile::tempdir().unwrap();
    let stored = on_disk(directory.path());
    let before = TestNode::named("narrowed", "narrowed-cluster", "", &stored).await;
    fill(&before, 0, 3).await;
    before.stop().await;

    let narrowed = TestNode::named("narrowed", "narrowed-cluster", "", &[&stored[..], &[TURN_ONLY]].concat()).await;
    let nodes = narrowed.joined_by(1, &[]).await;
    let mut recipient = TestMailbox::plain(nodes[1].public, &id('b')).await;
    let delivered = read(&mut recipient, 3).await;
    assert_eq!(numbers(&delivered), [0, 1, 2]);
    acknowledge(&mut recipient, &delivered).await;
    until("the blobs are deleted", || blobs(&nodes[0]) == 0).await;
}
