//! The ports at which clients reach the TURN server: taken by other programs, shared, or behind a proxy.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::support::metrics::{count, counter_is, metric_is};
use crate::support::p2p::{connected, relay_id, with};
use crate::support::tls::{Authority, TlsFiles};
use crate::support::tls_client::trusting;
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts, allocate_on, allocate_over_tcp};
use crate::support::{Process, TestNode, in_time};

const NAME: &str = "turn.example";

async fn secured(tcp: TcpStream, authority: &Authority) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let config = trusting(roots);
    let handshake = TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(NAME).unwrap(), tcp);
    in_time("the handshake ends", handshake).await.unwrap()
}

async fn allocate_over_tls(server: SocketAddr, authority: &Authority) {
    allocate_on(&mut secured(TcpStream::connect(server).await.unwrap(), authority).await).await;
}

/// The log of a node that does not start.
async fn failure(settings: &[(&str, &str)]) -> String {
    let (mut process, mut log) = (Process::launch_with_log(settings), String::new());
    while let Some(line) = process.log_line().await {
        log += &line;
    }
    assert!(!process.ended().await.success(), "{log}");
    log
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_was_set_up_and_cannot_listen_stops_the_start_with_the_cause() {
    let files = TlsFiles::new(&Authority::new(), &[NAME]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let tls = [("RELAY_TURN_TLS_CERT", certificate.as_str()), ("RELAY_TURN_TLS_KEY", key.as_str())];
    let [udp, tcp, secure, free] = [(); 4].map(|()| TurnPorts::new());
    let _other_programs = (
        UdpSocket::bind(udp.clients).await.unwrap(),
        [tcp.clients, secure.tls].map(|address| TcpListener::bind(address).unwrap()),
    );
    for (ports, address, setting) in [
        (&udp, udp.clients, "RELAY_TURN_UDP_PORT"),
        (&tcp, tcp.clients, "RELAY_TURN_TCP_PORT"),
        (&secure, secure.tls, "RELAY_TURN_TLS_PORT"),
    ] {
        let log = failure(&ports.with(&tls)).await;
        assert!(log.contains(&format!("{address} ({setting})")) && log.contains("another program"), "{log}");
    }
    let log = failure(&free.with(&[("RELAY_TURN_LISTEN_IPS", "192.0.2.1")])).await;
    assert!(log.contains("(RELAY_TURN_LISTEN_IPS)") && log.contains("not one of this machine"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_beside_another_turn_server_gives_credentials_for_that_one() {
    let ports = TurnPorts::new();
    let _other_server = TestNode::start(&ports.with(&[TURN_SECRET])).await;
    let port = ports.clients.port().to_string();
    let node = TestNode::start(&with(&[
        TURN_SECRET,
        ("RELAY_TURN_EXTERNAL", "false"),
        ("RELAY_TURN_PUBLIC_HOST", "127.0.0.1"),
        ("RELAY_TURN_UDP_PORT", &port),
        ("RELAY_TURN_TCP_PORT", &port),
    ]))
    .await;
    assert!(node.node().turn.is_none());
    let given = connected(&node).await.turn_credentials(relay_id(&node), "anybody").await.unwrap();
    assert_eq!(given.uris[0], format!("turn:{}", ports.clients));
    TurnClient::with(ports.clients, &given.username, &given.password).await.allocate().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_udp_tcp_and_tls() {
    let (ports, authority) = (TurnPorts::new(), Authority::new());
    let files = TlsFiles::new(&authority, &[NAME]);
    let (certificate, key, port) = (files.path("cert.pem"), files.path("key.pem"), ports.clients.port().to_string());
    let tls = [
        ("RELAY_TURN_TLS_CERT", &*certificate),
        ("RELAY_TURN_TLS_KEY", &key),
        ("RELAY_TURN_TLS_PORT", &port),
        TURN_SECRET,
    ];
    let _node = TestNode::start(&ports.with(&tls)).await;
    TurnClient::new(ports.clients).await.allocate().await.unwrap();
    allocate_over_tcp(ports.clients).await;
    allocate_over_tls(ports.clients, &authority).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_ports_serve_clients_with_and_without_tls() {
    let (ports, authority) = (TurnPorts::new(), Authority::new());
    let files = TlsFiles::new(&authority, &[NAME]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let tls = [("RELAY_TURN_TLS_CERT", &*certificate), ("RELAY_TURN_TLS_KEY", &key), TURN_SECRET];
    let _node = TestNode::start(&ports.with(&tls)).await;
    for port in [ports.clients, ports.tls] {
        allocate_over_tcp(port).await;
        allocate_over_tls(port, &authority).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_for_tcp_takes_tls_with_the_certificate_of_the_node() {
    let (ports, authority) = (TurnPorts::new(), Authority::new());
    let files = TlsFiles::new(&authority, &[NAME]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let tls = [("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0"), ("RELAY_TLS_CERT", &certificate), ("RELAY_TLS_KEY", &key)];
    let _node = TestNode::start(&ports.with(&[&tls[..], &[TURN_SECRET]].concat())).await;
    allocate_over_tls(ports.clients, &authority).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_at_a_node_without_a_certificate_is_logged_with_the_setting() {
    let ports = TurnPorts::new();
    let mut node = Process::start_with_log(&ports.with(&[("RELAY_LOG_LEVEL", "warn")])).await;
    let config = trusting(RootCertStore::empty());
    let tcp = TcpStream::connect(ports.clients).await.unwrap();
    let handshake = TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(NAME).unwrap(), tcp);
    assert!(in_time("the handshake ends", handshake).await.is_err());
    while !node.log_line().await.unwrap().contains("RELAY_TURN_TLS_CERT") {}
}

/// The manual converts coturn's `listening-port=443` with `no-tcp` in this way.
#[tokio::test(flavor = "multi_thread")]
async fn udp_shares_its_number_with_the_port_of_a_web_server() {
    let ports = TurnPorts::new();
    let _web_server = TcpListener::bind(ports.clients).unwrap();
    let tcp_port = ports.tls.port().to_string();
    let _node = TestNode::start(&ports.with(&[TURN_SECRET, ("RELAY_TURN_TCP_PORT", &tcp_port)])).await;
    TurnClient::new(ports.clients).await.allocate().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tls_port_of_the_node_serves_turn_and_credentials_name_it() {
    let (ports, authority) = (TurnPorts::new(), Authority::new());
    let files = TlsFiles::new(&authority, &[NAME]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let (address, port) = (ports.tls.to_string(), ports.tls.port().to_string());
    let node = TestNode::start(&ports.with(&with(&[
        TURN_SECRET,
        ("RELAY_TLS_LISTEN_ADDR", &address),
        ("RELAY_TLS_CERT", &certificate),
        ("RELAY_TLS_KEY", &key),
        ("RELAY_TURN_TCP_PORT", &port),
    ])))
    .await;
    allocate_over_tcp(ports.tls).await;
    allocate_over_tls(ports.tls, &authority).await;
    let given = connected(&node).await.turn_credentials(relay_id(&node), "anybody").await.unwrap();
    let expected = [format!("turn:{address}?transport=tcp"), format!("turns:{NAME}:{port}?transport=tcp")];
    assert_eq!(given.uris[1..], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_request_of_rfc_3489_is_answered() {
    let ports = TurnPorts::new();
    let _node = TestNode::start(&ports.with(&[])).await;
    let phone = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    phone.send_to(&[&b"\0\x01\0\0"[..], &[7; 16]].concat(), ports.clients).await.unwrap();
    let mut response = [0; 100];
    let length = in_time("the server answers", phone.recv(&mut response)).await.unwrap();
    let port = phone.local_addr().unwrap().port().to_be_bytes();
    let mapped = [&b"\x01\x01\0\x0c"[..], &[7; 16], b"\0\x01\0\x08\0\x01", &port, &[127, 0, 0, 1]].concat();
    assert_eq!(response[..length], mapped);
}

/// A connection of a proxy for the client at 198.51.100.`host`.
async fn proxied(server: SocketAddr, host: u8) -> TcpStream {
    let mut tcp = TcpStream::connect(server).await.unwrap();
    tcp.write_all(format!("PROXY TCP4 198.51.100.{host} 192.0.2.1 40000 443\r\n").as_bytes()).await.unwrap();
    tcp
}

async fn is_closed(mut tcp: TcpStream) {
    assert_eq!(in_time("the server closes the connection", tcp.read(&mut [0])).await.unwrap_or(0), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_trusted_proxy_have_their_own_addresses_and_limits() {
    let (ports, authority) = (TurnPorts::new(), Authority::new());
    let files = TlsFiles::new(&authority, &[NAME]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let node = TestNode::start(&ports.with(&[
        TURN_SECRET,
        ("RELAY_TURN_TLS_CERT", &certificate),
        ("RELAY_TURN_TLS_KEY", &key),
        ("RELAY_TURN_ADDRESS_MAX_ALLOCATIONS", "1"),
        ("RELAY_TRUSTED_PROXIES", "127.0.0.1-127.0.0.5"),
        ("RELAY_PROXY_PROTOCOL", "turn"),
    ]))
    .await;
    let mut plain = proxied(ports.clients, 1).await;
    assert_eq!(allocate_on(&mut plain).await, ([198, 51, 100, 1], 40_000).into());
    let mut secure = secured(proxied(ports.tls, 2).await, &authority).await;
    assert_eq!(allocate_on(&mut secure).await, ([198, 51, 100, 2], 40_000).into());
    is_closed(proxied(ports.clients, 1).await).await;

    let mut without_header = TcpStream::connect(ports.clients).await.unwrap();
    without_header.write_all(b"\0\x01\0\0").await.unwrap();
    is_closed(without_header).await;
    metric_is(node.public, r#"waystation_turn_refused_total{reason="proxy_policy"}"#, |count| count == 1.0).await;

    node.node().turn.as_ref().unwrap().drain(true);
    allocate_on(&mut proxied(ports.clients, 3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_is_believed_only_from_a_trusted_proxy_at_a_listed_port() {
    for (proxies, listed, reason) in [("127.0.0.9", "turn", "malformed"), ("127.0.0.1", "clients", "proxy_policy")] {
        let ports = TurnPorts::new();
        let settings = [("RELAY_TRUSTED_PROXIES", proxies), ("RELAY_PROXY_PROTOCOL", listed)];
        let node = TestNode::start(&ports.with(&settings)).await;
        is_closed(proxied(ports.clients, 1).await).await;
        counter_is(|| count(&node.node().metrics.turn.refused, reason), 1).await;
    }
}
