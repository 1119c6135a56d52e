//! By default, every TLS connection agrees on its keys by a hybrid with ML-KEM, so a quantum computer cannot read a
//! recording of it.

use std::net::SocketAddr;

use rustls::NamedGroup;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use waystation::security::cluster_secret::ClusterSecret;
use waystation::security::tls::ClusterTls;

use super::{Certified, tls_port};
use crate::support::federation::federation_settings;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{TestNode, as_settings, free_address, in_time};

const HYBRID: NamedGroup = NamedGroup::X25519MLKEM768;

#[tokio::test]
async fn clients_get_a_hybrid_key_exchange() {
    let certified = Certified::new();
    let node = TestNode::start(&certified.with(&[])).await;
    assert_eq!(group_of(&certified.client.connect(tls_port(&node)).await.unwrap()), HYBRID);
}

#[tokio::test]
async fn links_between_nodes_have_a_hybrid_key_exchange() {
    const SECRET: &str = "a secret that only these nodes know";
    let address = free_address().to_string();
    let settings = [("RELAY_CLUSTER_SECRET", SECRET), ("RELAY_CLUSTER_ID", "hybrid"), ("RELAY_GRPC_ADDR", &address)];
    let _node = TestNode::start(&settings).await;
    let secret = ClusterSecret::from_text(SECRET.as_bytes()).unwrap();
    let other = ClusterTls::new(&secret, &"hybrid".parse().unwrap(), &"other".parse().unwrap()).unwrap();
    let tcp = TcpStream::connect(&address).await.unwrap();
    let handshake = TlsConnector::from(other.client).connect(ClusterTls::any_node().unwrap(), tcp);
    assert_eq!(group_of(&in_time("a handshake", handshake).await.unwrap()), HYBRID);
}

#[tokio::test]
async fn links_between_regions_have_a_hybrid_key_exchange() {
    let authority = Authority::new();
    let start = async |region: &str, peer: SocketAddr| {
        let files = TlsFiles::new(&authority, &["called", &format!("urn:waystation:relay:{region}")]);
        let certificate = files.settings("RELAY_FEDERATION_TLS");
        let peer = format!("https://{peer}");
        let settings = [&as_settings(&certificate)[..], &federation_settings(region, "127.0.0.1:0", &peer)].concat();
        (TestNode::start(&settings).await, files)
    };
    let tap = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (eu, _files) = start("eu", free_address()).await;
    let _us = start("us", tap.local_addr().unwrap()).await;

    let hello = in_time("the answer to a call", server_hello(&tap, eu.node().federated.unwrap())).await;
    // The extension `key_share` has the group, and a share of 1,120 bytes (RFC 8446, section 4.2.8).
    let key_share = [51, 1124, u16::from(HYBRID), 1120].map(u16::to_be_bytes).concat();
    assert!(memchr::memmem::find(&hello, &key_share).is_some(), "{}", hex::encode(hello));
}

fn group_of(stream: &TlsStream<TcpStream>) -> NamedGroup {
    stream.get_ref().1.negotiated_key_exchange_group().unwrap().name()
}

/// Passes the next connection at `tap` on to `server`, and returns the first record of the server's answer.
async fn server_hello(tap: &TcpListener, server: SocketAddr) -> Vec<u8> {
    let (mut caller, _) = tap.accept().await.unwrap();
    let (mut from_server, mut to_server) = TcpStream::connect(server).await.unwrap().into_split();
    tokio::spawn(async move {
        copy(&mut caller, &mut to_server).await?;
        to_server.shutdown().await
    });
    let mut header = [0; 5];
    from_server.read_exact(&mut header).await.unwrap();
    let mut record = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
    from_server.read_exact(&mut record).await.unwrap();
    record
}
