//! One port serves all clients.

use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Certified, NAME, listed, shared_certificate, tls_port};
use crate::support::application::{Application, handshake};
use crate::support::mailbox::with;
use crate::support::metrics::{count, counter_is};
use crate::support::turn::{TURN_SECRET, TurnPorts, allocate_on, allocate_over_tcp};
use crate::support::{
    SEED, TestAgent, TestMailbox, TestNode, TestVault, VAULT, exchange, get, id, in_time, post, registration, until,
};

#[tokio::test]
async fn requests_and_blobs_cross_two_nodes_over_tls_beside_the_plain_port() {
    let certified = Certified::new();
    let nodes = TestNode::cluster(2, &certified.with(&[])).await;
    let browser = certified.client.clone().naming(&["h2", "http/1.1"]);
    let one = browser.tunnel(tls_port(&nodes[0])).await;
    let other = certified.client.tunnel(tls_port(&nodes[1])).await;
    assert_eq!(get(one.address, "/health").await.status, 200);

    let mut vault = TestVault::registered(one.address, VAULT, SEED).await;
    exchange(&mut TestAgent::connect(other.address).await, &mut vault, "over_tls").await;
    exchange(&mut TestAgent::connect(nodes[1].public).await, &mut vault, "plain").await;

    let mut recipient = TestMailbox::plain(one.address, &id('a')).await;
    TestMailbox::plain(other.address, &id('b')).await.store("m", &id('a'), b"blob").await;
    recipient.expect_blob(b"blob").await;

    let mut application = Application::idle(other.address, handshake(&id('c'))).await;
    post(one.address, &format!("/v1/mailboxes/{}", id('c')), &json!(7)).await.expect(201);
    application.expect_blob(b"7").await;
    application.is_refused(&json!({"type": "Later"}), b"", "unsupported").await;
    application.store("m", &id('a'), b"raw").await;
    recipient.expect_blob(b"raw").await;
}

#[tokio::test]
async fn a_blob_of_the_largest_size_reaches_a_slow_reader_whole() {
    let certified = Certified::new();
    let nodes = TestNode::cluster(2, &certified.with(&[])).await;
    let fast = certified.client.tunnel(tls_port(&nodes[0])).await;
    let slow = certified.client.clone().slow().tunnel(tls_port(&nodes[1])).await;
    let mut recipient = TestMailbox::plain(slow.address, &id('a')).await;
    let mut sender = TestMailbox::plain(fast.address, &id('b')).await;
    // Each byte takes four in JSON, and the frame may have a mebibyte.
    let blob: Vec<u8> = (100..=255).cycle().take(((1 << 20) - 256) / 4).collect();
    sender.store("m", &id('a'), &blob).await;
    // Nothing follows the blob that would push its last bytes out.
    recipient.expect_blob(&blob).await;
}

#[tokio::test]
async fn turn_shares_the_port_with_and_without_tls() {
    let certified = Certified::new();
    let ports = TurnPorts::new();
    let port = ports.tls.port().to_string();
    let address = ports.tls.to_string();
    let shared = [TURN_SECRET, ("RELAY_TLS_LISTEN_ADDR", &address), ("RELAY_TURN_TCP_PORT", &port)];
    let node = TestNode::start(&ports.with(&certified.with(&shared))).await;
    let mut allocations = vec![allocate_over_tcp(ports.tls).await];
    let mut tunnels = Vec::new();
    for protocols in [&[][..], &["http/1.1", "stun.turn"], &["stun.turn"]] {
        let tunnel = certified.client.clone().naming(protocols).tunnel(ports.tls).await;
        allocations.push(allocate_over_tcp(tunnel.address).await);
        tunnels.push(tunnel);
    }
    assert!(certified.client.get(ports.tls, "/health").await.unwrap().starts_with("HTTP/1.1 200"));
    let connections = &node.node().metrics.edge.connections;
    until("TURN's clients do not count as those of HTTP", || connections.get() == 0).await;
}

#[tokio::test]
async fn new_files_are_presented_without_a_restart_and_a_key_that_does_not_fit_changes_nothing() {
    let certified = Certified::new();
    let nodes = [TestNode::start(&certified.with(&[])).await];
    let tunnel = certified.client.tunnel(tls_port(&nodes[0])).await;
    let mut vault = TestVault::registered(tunnel.address, VAULT, SEED).await;
    let first = shared_certificate(&certified.client, &nodes, None).await;

    let (certificate, key) = certified.authority.certify_until(&[NAME], 2198);
    certified.files.write("key.pem", &key);
    let problems = &nodes[0].node().metrics.problems;
    let names_cause = || problems.list().iter().any(|problem| problem.detail.contains("is not the key of"));
    until("the key is a problem", names_cause).await;
    assert_eq!(certified.client.certificate(tls_port(&nodes[0])).await.as_ref(), Some(&first));

    certified.files.write("cert.pem", &certificate);
    shared_certificate(&certified.client, &nodes, Some(&first)).await;
    vault.expect_nothing().await;
    assert_eq!(listed(&nodes[0], |listed| listed.source == "files").await.names, [NAME]);
}

#[tokio::test]
async fn a_balancer_names_the_client_before_the_handshake() {
    let certified = Certified::new();
    let settings = [
        ("RELAY_TRUSTED_PROXIES", "127.0.0.1"),
        ("RELAY_PROXY_PROTOCOL", "clients"),
        ("RELAY_ADDRESS_MAX_CONNECTIONS", "1"),
    ];
    let node = TestNode::start(&certified.with(&settings)).await;
    let connect = async |client: &str| {
        let mut tcp = TcpStream::connect(tls_port(&node)).await.unwrap();
        tcp.write_all(format!("PROXY TCP4 {client} 127.0.0.1 4711 443\r\n").as_bytes()).await.unwrap();
        certified.client.shake_hands(tcp).await
    };
    assert!(certified.client.connect(tls_port(&node)).await.is_err(), "the header is required");
    counter_is(|| count(&node.node().metrics.edge.refused, "proxy_policy"), 1).await;
    let _first = connect("198.51.100.7").await.unwrap();
    assert!(connect("198.51.100.7").await.is_err(), "the address has its one connection");
    let mut other = connect("198.51.100.8").await.unwrap();
    other.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut status = [0; 12];
    in_time("a response", other.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test]
async fn turn_believes_a_header_only_where_one_is_required() {
    let certified = Certified::new();
    for (listed, believed) in [("clients", "198.51.100.7"), ("", "127.0.0.1")] {
        let ports = TurnPorts::new();
        let settings = [TURN_SECRET, ("RELAY_TRUSTED_PROXIES", "127.0.0.1"), ("RELAY_PROXY_PROTOCOL", listed)];
        let node = TestNode::start(&ports.with(&certified.with(&settings))).await;
        let mut tcp = TcpStream::connect(tls_port(&node)).await.unwrap();
        tcp.write_all(b"PROXY TCP4 198.51.100.7 127.0.0.1 4711 443\r\n").await.unwrap();
        let told = allocate_on(&mut certified.client.shake_hands(tcp).await.unwrap()).await;
        assert_eq!(told.ip().to_string(), believed);
    }
}

/// Sends a request, closes the sending side, and reads the response.
async fn send_and_close(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut response = String::new();
    in_time("a response", stream.read_to_string(&mut response)).await.unwrap();
    response
}

#[tokio::test]
async fn a_client_that_closes_its_sending_side_gets_its_response_and_its_poll_does_not_wait() {
    let certified = Certified::new();
    let node = TestNode::start(&certified.with(&[])).await;
    let online = post(node.public, &format!("/v1/mobile/vaults/{VAULT}/online"), &registration(VAULT, SEED)).await;
    online.expect(200);
    let health = || "GET /health HTTP/1.1\r\nHost: x\r\n\r\n".to_owned();
    // The poll would wait for longer than this test does.
    let poll = || {
        let body = with(registration(VAULT, SEED), json!({"timeout_ms": 60_000})).to_string();
        let headers = format!("Host: x\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        format!("POST /relay/poll HTTP/1.1\r\n{headers}\r\n\r\n{body}")
    };
    for _ in 0..10 {
        for request in [health, poll] {
            let plain = send_and_close(TcpStream::connect(node.public).await.unwrap(), &request()).await;
            let tls = send_and_close(certified.client.connect(tls_port(&node)).await.unwrap(), &request()).await;
            assert!(plain.starts_with("HTTP/1.1 200") && tls.starts_with("HTTP/1.1 200"), "{plain} {tls}");
        }
    }
}
