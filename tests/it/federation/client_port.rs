//! Clusters that federate through their client ports, directly or behind a proxy that terminates TLS.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use waystation::config::Config;

use crate::support::application::{Application, handshake};
use crate::support::federation::{FEDERATION_SECRET, FIRST_CALLER, federation_settings, is_federated, other_cluster};
use crate::support::metrics::{metric, metric_is};
use crate::support::nginx::Nginx;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{
    SEED, Socket, TestAgent, TestNode, TestVault, VAULT, as_settings, exchange, free_address, http_proxy, id, until,
};

const WEBSOCKET: (&str, &str) = ("RELAY_FEDERATION_WEBSOCKET", "true");

async fn node(region: &str, listen: SocketAddr, peers: &str, more: &[(&str, &str)]) -> TestNode {
    let listen = listen.to_string();
    let own = [("RELAY_LISTEN_ADDR", listen.as_str()), ("RELAY_MAX_SENDER_SHARE", "1")];
    TestNode::start(&[&federation_settings(region, "127.0.0.1:0", peers)[..], &own, more].concat()).await
}

/// Checks that a vault request crosses between the clusters, and that blobs do so in both directions. Together, the
/// blobs exceed a proxy's limit for a request body.
async fn work_together(one: &TestNode, other: &TestNode) {
    for (from, to, recipient) in [(one, other, id('b')), (other, one, id('c'))] {
        is_federated(to, 1).await;
        let blobs: Vec<_> = (0..3).map(|number| vec![number; 500_000]).collect();
        let mut sender = Application::idle(from.public, handshake(&id('a'))).await;
        for (number, blob) in blobs.iter().enumerate() {
            sender.store(&number.to_string(), &recipient, blob).await;
        }
        let (received, end) = Application::open(to.public, handshake(&recipient)).await.backlog().await;
        assert!(received == blobs && end == "complete", "{} blobs, {end}", received.len());
    }
    let mut vault = TestVault::registered(one.public, VAULT, SEED).await;
    exchange(&mut TestAgent::connect(other.public).await, &mut vault, "req_1").await;
}

#[tokio::test]
async fn two_relays_without_names_need_only_a_secret_and_the_client_ports() {
    let [a, b] = [free_address(), free_address()];
    let unnamed = [FEDERATION_SECRET, ("RELAY_CLUSTER_ID", "waystation")];
    let one = node("default", a, &format!("ws://{b}"), &unnamed).await;
    let other = node("default", b, &format!("ws://{a}"), &unnamed).await;
    work_together(&one, &other).await;
    let identities = [&one, &other].map(|node| {
        let client = node.node().cluster.federation.client.get().unwrap();
        let identity = client.identity(&client.linked_clusters()[0]).unwrap();
        assert_eq!(client.caller_identity(FIRST_CALLER).as_ref(), Some(&identity));
        identity
    });
    assert_ne!(identities[0], identities[1]);
}

#[tokio::test]
async fn clusters_that_list_federation_ports_keep_their_client_ports_closed_to_clusters() {
    let us = node("us", free_address(), "", &[FEDERATION_SECRET]).await;
    let eu = node("eu", free_address(), &format!("ws://{}", us.node().federated.unwrap()), &[FEDERATION_SECRET]).await;
    is_federated(&eu, 1).await;
    for node in [&eu, &us] {
        assert!(Socket::open(node.public, "/federation", None).await.is_err());
    }
    let ap = node("ap", free_address(), &format!("ws://{}", us.public), &[FEDERATION_SECRET]).await;
    let has_advice = || other_cluster(&ap).last_error.is_some_and(|error| error.contains(WEBSOCKET.0));
    until("the error has the setting", has_advice).await;
}

#[tokio::test]
async fn a_cluster_needs_the_secret_at_the_client_port_and_no_token() {
    let tokens = ("RELAY_AUTH_SECRET", "a secret that signs the tokens of clients");
    let us = node("us", free_address(), "", &[FEDERATION_SECRET, WEBSOCKET, tokens]).await;
    let url = format!("ws://{}/federation", us.public);
    let stranger = node("ap", free_address(), &url, &[(FEDERATION_SECRET.0, "another secret, much longer")]).await;
    metric_is(us.public, r#"waystation_federation_refused_total{reason="tls"}"#, |count| count > 0.0).await;
    let mut plain = Socket::open(us.public, "/federation", None).await.unwrap();
    plain.send_raw(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec()).await;
    assert_eq!(plain.next_binary().await[0], 21, "gRPC without TLS gets an alert");
    assert!(!other_cluster(&stranger).up && metric(us.public, "waystation_federation_callers").await == 0.0);

    let eu = node("eu", free_address(), &url, &[FEDERATION_SECRET, (WEBSOCKET.0, "false"), tokens]).await;
    is_federated(&eu, 1).await;
    assert!(Socket::open(eu.public, "/federation", None).await.is_err());
}

#[test]
fn the_client_port_is_not_used_without_authentication() {
    for setting in [WEBSOCKET, ("RELAY_FEDERATION_PEERS", "ws://127.0.0.1:1/federation")] {
        for insecure in ["true", "false"] {
            let settings = [("RELAY_FEDERATION_ENABLED", "true"), ("RELAY_FEDERATION_INSECURE", insecure), setting];
            let error = Config::from_pairs(settings).unwrap_err().to_string();
            assert!(error.contains(setting.0) && error.contains(FEDERATION_SECRET.0), "{error}");
        }
    }
}

#[tokio::test]
async fn a_cluster_is_reached_at_its_tls_port_if_the_certificate_is_trusted() {
    let authority = Authority::new();
    let files = TlsFiles::with(&authority.certify("127.0.0.1"), "");
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let tls = [("RELAY_TLS_CERT", &*certificate), ("RELAY_TLS_KEY", &*key), ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0")];
    let us = node("us", free_address(), "", &[&tls[..], &[FEDERATION_SECRET, WEBSOCKET]].concat()).await;
    let url = format!("https://{}", us.node().tls.unwrap());
    let eu =
        node("eu", free_address(), &url, &[FEDERATION_SECRET, ("RELAY_OUTBOUND_CA_FILE", &authority.file())]).await;
    is_federated(&eu, 1).await;
    let ap = node("ap", free_address(), &url, &[FEDERATION_SECRET]).await;
    let is_explained = |error: String| {
        error.split("as a client port: ").nth(1).is_some_and(|why| why.contains("invalid peer certificate"))
    };
    until("the error has the cause", || other_cluster(&ap).last_error.is_some_and(is_explained)).await;
}

/// Starts a proxy that takes connections with and without TLS at one port, as Traefik does.
async fn front(authority: &Authority, name: &str, node: SocketAddr) -> SocketAddr {
    let (listener, tls) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), authority.acceptor(name));
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                let (mut node, mut first) = (TcpStream::connect(node).await?, [0]);
                client.peek(&mut first).await?;
                match first {
                    [0x16] => copy_bidirectional(&mut tls.accept(client).await?, &mut node).await,
                    _ => copy_bidirectional(&mut client, &mut node).await,
                }
            });
        }
    });
    address
}

#[tokio::test]
async fn a_cluster_is_reached_behind_a_plain_port_that_also_answers_tls() {
    let us = node("us", free_address(), "", &[FEDERATION_SECRET, WEBSOCKET]).await;
    let url = format!("ws://{}", front(&Authority::new(), "traefik.default", us.public).await);
    is_federated(&node("eu", free_address(), &url, &[FEDERATION_SECRET]).await, 1).await;
}

#[tokio::test]
async fn both_kinds_of_port_are_reached_through_the_outgoing_proxy_or_past_it() {
    let (authority, closed) = (Authority::new(), free_address());
    let us = node("us", free_address(), "", &[FEDERATION_SECRET, WEBSOCKET]).await;
    let links = async |address: SocketAddr, proxy: &str, exceptions: &str| {
        let roots = authority.file();
        let more =
            [FEDERATION_SECRET, ("RELAY_OUTBOUND_CA_FILE", &roots), ("HTTPS_PROXY", proxy), ("NO_PROXY", exceptions)];
        is_federated(&node("eu", free_address(), &format!("wss://{address}"), &more).await, 1).await;
    };
    for port in [front(&authority, "127.0.0.1", us.public).await, us.node().federated.unwrap()] {
        let (proxy, mut requests) = http_proxy::start(port).await;
        links(port, &proxy, "127.0.0.0/8").await;
        assert!(requests.is_empty());
        links(closed, &proxy, "").await;
        assert!(requests.recv().await.unwrap().starts_with(&format!("CONNECT {closed} ")));
        // This proxy answers in the region's place, as one does that inspects TLS.
        let (proxy, _requests) = http_proxy::start(front(&Authority::new(), "proxy", us.public).await).await;
        links(port, &proxy, "").await;
    }
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn two_regions_federate_through_nginx_that_ends_tls() {
    let authority = Authority::new();
    let files = ["eu.example", "us.example"].map(|name| TlsFiles::new(&authority, &[name]));
    let certificates = files.each_ref().map(|files| files.settings("RELAY_FEDERATION_TLS"));
    let certificates = certificates.each_ref().map(|settings| as_settings(settings));
    let roots = authority.file();
    let proxied = [("RELAY_OUTBOUND_CA_FILE", roots.as_str()), ("RELAY_TRUSTED_PROXIES", "127.0.0.1")];
    for [of_eu, of_us] in [[vec![FEDERATION_SECRET], vec![FEDERATION_SECRET]], certificates] {
        let [a, b] = [free_address(), free_address()];
        let (to_eu, to_us) = (Nginx::start(&authority, a).await, Nginx::start(&authority, b).await);
        let eu = node("eu", a, &to_us.url, &[&proxied[..], &of_eu].concat()).await;
        let us = node("us", b, &format!("{}/relay/federation", to_eu.url), &[&proxied[..], &of_us].concat()).await;
        work_together(&eu, &us).await;
    }
}
