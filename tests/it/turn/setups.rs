//! What operators set up around the TURN server: a media server beside it, fixed users, and who gets credentials.

use std::net::{Ipv4Addr, SocketAddr};

use libp2p::multiaddr::Protocol;
use serde_json::Value;
use tokio::net::UdpSocket;
use waystation::security::turn_password::turn_password;

use crate::support::admin::printed;
use crate::support::dusk::TURN_CREDENTIALS;
use crate::support::metrics::metric_is;
use crate::support::p2p::{connected, relay_id, with};
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts};
use crate::support::{Process, TestNode, free_address, in_time, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_media_server_on_the_machine_is_reached_and_no_port_of_the_node() {
    let ports = TurnPorts::new();
    let lists = [TURN_SECRET, ("RELAY_TURN_DENIED_PEERS", "0.0.0.0/0"), ("RELAY_TURN_ALLOWED_PEERS", "127.0.0.1")];
    let node = TestNode::start(&ports.with(&with(&lists))).await;
    let media_server = UdpSocket::bind((Ipv4Addr::LOCALHOST, ports.peer.port())).await.unwrap();
    let mut client = TurnClient::new(ports.clients).await;
    let relayed = client.allocate().await.unwrap();
    client.permit(media_server.local_addr().unwrap()).await.unwrap();
    assert_eq!(client.reaches(&media_server).await, relayed);
    assert_eq!(client.permit(ports.peer).await, Err(403));

    let node_itself = node.node();
    let libp2p =
        node_itself.p2p.iter().flat_map(|host| host.listening.iter()).flatten().filter_map(|part| match part {
            Protocol::Tcp(port) | Protocol::Udp(port) => Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
            _ => None,
        });
    let link = node_itself.turn.as_ref().unwrap().link.unwrap();
    let closed: Vec<_> = libp2p.chain([node.public, node_itself.admin, node.gossip(), link, ports.clients]).collect();
    for address in &closed {
        client.send(*address, b"there").await;
    }
    let dropped = r#"waystation_turn_dropped_total{reason="own_address"}"#;
    metric_is(node.public, dropped, |count| count == closed.len() as f64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_nat_a_media_server_on_the_machine_is_reached_by_the_public_address() {
    let ports = TurnPorts::new();
    let nat = [TURN_SECRET, ("RELAY_TURN_PUBLIC_IP", "192.0.2.1/127.0.0.1"), ("RELAY_TURN_ALLOWED_PEERS", "127.0.0.1")];
    let _node = TestNode::start(&ports.with(&nat)).await;
    let media_server = UdpSocket::bind((Ipv4Addr::LOCALHOST, ports.peer.port())).await.unwrap();
    let outside = SocketAddr::from(([192, 0, 2, 1], ports.peer.port()));
    let mut client = TurnClient::new(ports.clients).await;
    client.allocate().await.unwrap();
    client.permit(outside).await.unwrap();
    client.send(outside, b"there").await;
    let (_, relay) = in_time("data reaches the media server", media_server.recv_from(&mut [0; 8])).await.unwrap();
    media_server.send_to(b"back", relay).await.unwrap();
    assert_eq!(client.receive().await, (outside, b"back".to_vec()));
}

/// The number of allocations that 70 clients of one user get, as the fixed user `all` or with credentials of the secret.
async fn allocations_of_a_crowd(user: &str, limits: &[(&str, &str)]) -> usize {
    let (ports, file) = (TurnPorts::new(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "user=all:rabbit\n").unwrap();
    let users = [TURN_SECRET, ("RELAY_TURN_USERS_FILE", file.path().to_str().unwrap())];
    let _node = TestNode::start(&ports.with(&[&users, limits].concat())).await;
    let (mut served, name) = (Vec::new(), format!("{}:{user}", u32::MAX));
    for _ in 0..70 {
        let mut client = match user {
            "all" => TurnClient::with(ports.clients, "all", "rabbit").await,
            _ => TurnClient::with(ports.clients, &name, &turn_password(TURN_SECRET.1.as_bytes(), &name)).await,
        };
        match client.allocate().await {
            Ok(_) => served.push(client),
            Err(code) => assert_eq!(code, 486),
        }
    }
    served.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_the_relay_has_not_issued_has_a_quota_only_if_one_is_set() {
    for shared in ["all", "galene", ""] {
        assert_eq!(allocations_of_a_crowd(shared, &[]).await, 70);
        assert_eq!(allocations_of_a_crowd(shared, &[("RELAY_TURN_USER_MAX_ALLOCATIONS", "64")]).await, 64);
    }
    for issued in [libp2p::PeerId::random().to_base58(), "ab".repeat(16)] {
        assert_eq!(allocations_of_a_crowd(&issued, &[]).await, 64);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_zero_refuses_nobody() {
    let limits = [
        "RELAY_TURN_MAX_ALLOCATIONS",
        "RELAY_TURN_USER_MAX_ALLOCATIONS",
        "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS",
        "RELAY_TURN_ADDRESS_RATE_LIMIT",
        "RELAY_TURN_USER_RATE",
    ];
    assert_eq!(allocations_of_a_crowd(&"ab".repeat(16), &limits.map(|name| (name, "0"))).await, 70);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_limit_of_allocations_leaves_other_limits_their_files() {
    let (ports, admin) = (TurnPorts::new(), free_address());
    let address = admin.to_string();
    let limits =
        [("RELAY_TURN_MAX_ALLOCATIONS", "0"), ("RELAY_MAX_CONNECTIONS", "212"), ("RELAY_ADMIN_ADDR", &address)];
    let _node = Process::start_with_files(1024, &ports.with(&limits)).await;
    let settings = printed(admin, &["config", "--json"]).await;
    let settings: Vec<Value> = settings.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for (name, value) in [("RELAY_MAX_CONNECTIONS", "212"), ("RELAY_TURN_MAX_ALLOCATIONS", "100")] {
        assert_eq!(settings.iter().find(|setting| setting["name"] == name).unwrap()["value"], value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_is_added_to_the_file_needs_no_restart() {
    let (ports, file) = (TurnPorts::new(), tempfile::NamedTempFile::new().unwrap());
    let node = TestNode::start(&ports.with(&[("RELAY_TURN_USERS_FILE", file.path().to_str().unwrap())])).await;
    let allocate = async || TurnClient::with(ports.clients, "alice", "rabbit").await.allocate().await;
    assert_eq!(allocate().await, Err(401));
    std::fs::write(&file, "user=alice:rabbit\n").unwrap();
    let metrics = &node.node().metrics;
    until("the file is reloaded", || metrics.prometheus().contains(r#"files="RELAY_TURN_USERS_FILE",outcome="taken""#))
        .await;
    allocate().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn allocations_end_with_their_user_or_secret_and_no_others() {
    const SECRETS: [&str; 2] = ["the secret that has leaked", "the secret that replaces it"];
    let (ports, folder) = (TurnPorts::new(), tempfile::tempdir().unwrap());
    let names = ["RELAY_TURN_SECRET_FILE", "RELAY_TURN_SECONDARY_SECRET_FILE", "RELAY_TURN_USERS_FILE"];
    let paths = names.map(|name| folder.path().join(name).display().to_string());
    let write = |index: usize, text: &str| std::fs::write(&paths[index], text).unwrap();
    [SECRETS[0], SECRETS[1], "alice:a\nbob:b"].into_iter().enumerate().for_each(|(index, text)| write(index, text));
    let files = Vec::from_iter(names.into_iter().zip(paths.iter().map(String::as_str)));
    let node = TestNode::start(&ports.with(&files)).await;
    let name = "99999999999:carol";
    let [old, new] = SECRETS.map(|secret| turn_password(secret.as_bytes(), name));
    let mut clients = Vec::new();
    for (name, password) in [(name, &*old), ("alice", "a"), (name, &new), ("bob", "b")] {
        let mut client = TurnClient::with(ports.clients, name, password).await;
        client.allocate().await.unwrap();
        clients.push(client);
    }
    write(0, SECRETS[1]);
    std::fs::remove_file(&paths[1]).unwrap();
    write(2, "a line with a typo\nbob:b");
    until("two allocations end", || node.node().metrics.turn.allocations.get() == 2).await;
    for (client, has_ended) in clients.iter_mut().zip([true, true, false, false]) {
        assert_eq!(client.end().await.is_err(), has_ended);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_keeps_credentials_from_peers_that_need_no_token() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&with(&[TURN_SECRET, ("RELAY_TURN_P2P_CREDENTIALS", "")]))).await;
    assert!(!connected(&node).await.supports(relay_id(&node), TURN_CREDENTIALS).await);
    TurnClient::new(ports.clients).await.allocate().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_learn_a_new_public_address() {
    let [first, second] = [(); 2].map(|()| TurnPorts::new());
    let [here, there] = ["192.0.2.1", "192.0.2.2"].map(|ip| [TURN_SECRET, ("RELAY_TURN_PUBLIC_IP", ip)]);
    let node = TestNode::start(&first.with(&here)).await;
    let other = node.join(&second.with(&there)).await;
    let moved = Ipv4Addr::new(192, 0, 2, 3).into();
    other.node().turn.as_ref().unwrap().move_to([Some(moved), None]);
    let (mut alice, mut bob) = (TurnClient::new(first.clients).await, TurnClient::new(second.clients).await);
    let (to_alice, to_bob) = (alice.allocate().await.unwrap(), bob.allocate().await.unwrap());
    assert_eq!(to_bob.ip(), moved);
    alice.permit_once_known(to_bob).await;
    bob.permit_once_known(to_alice).await;
    alice.send(to_bob, b"hello").await;
    assert_eq!(bob.receive().await, (to_alice, b"hello".to_vec()));
}
