//! Every protected route refuses a client without a token, and accepts a client with one.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::json;

use super::{SECRET, call, expect_close, mailbox, socket, token};
use crate::support::application::{Application, handshake};
use crate::support::tls::{Authority, TlsFiles};
use crate::support::tls_client::TlsClient;
use crate::support::turn::{TurnClient, TurnPorts};
use crate::support::{
    SEED, Socket, TestAgent, TestNode, TestVault, VAULT, envelope, exchange, get, http, id, registration,
};

/// The paths that are meant to answer everybody. The metrics have a token of their own.
const OPEN: [&str; 4] = ["/health", "/up", "/ready", "/metrics"];

const CREDENTIALS: &str = "/v1/turn-credentials";

/// Collects the paths from the source files of the routes, so that a new route is tested without a change to this file.
fn all_paths() -> BTreeSet<String> {
    let mut paths = BTreeSet::from(["/any/other".to_owned(), "//relay//poll/".to_owned()]);
    for file in std::fs::read_dir("crates/edge/src/routes").unwrap() {
        for rest in std::fs::read_to_string(file.unwrap().path()).unwrap().split("\"/").skip(1) {
            let segments = rest.split('"').next().unwrap().split('/');
            let filled = segments.map(|segment| if segment.starts_with('{') { id('b') } else { segment.to_owned() });
            paths.insert(format!("/{}", filled.collect::<Vec<_>>().join("/")));
        }
    }
    paths.retain(|path| path.parse::<::http::Uri>().is_ok() && !OPEN.contains(&path.as_str()));
    paths
}

/// Requests every path without a token, and checks that none is served. Returns the methods and paths that answered
/// 401.
async fn walk(address: SocketAddr) -> Vec<(&'static str, String)> {
    let mut guarded = Vec::new();
    for path in all_paths() {
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE"] {
            let reply = http(address, method, &path).send().await;
            match reply.status.as_u16() {
                401 => guarded.push((method, path.clone())),
                404 => assert!(method == "HEAD" || reply.text.contains("Route "), "{method} {path}: {reply:?}"),
                status => assert_eq!(status, 426, "{method} {path}: {reply:?}"),
            }
        }
        if let Ok(socket) = Socket::open(address, &path, None).await {
            let mut stranger = Application::attempt_on(socket, handshake(&id('a'))).await;
            expect_close(&mut stranger.socket, 4401, "token_missing").await;
        }
    }
    guarded
}

#[tokio::test]
async fn no_route_of_either_port_serves_without_a_token() {
    let authority = Authority::new();
    let files = TlsFiles::new(&authority, &["relay.test"]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let listen = ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0");
    let node = TestNode::start(&[SECRET, listen, ("RELAY_TLS_CERT", &certificate), ("RELAY_TLS_KEY", &key)]).await;
    let tunnel = TlsClient::new(&authority.pem(), "relay.test").tunnel(node.node().tls.unwrap()).await;
    let guarded = walk(node.public).await;
    assert!(guarded.len() > 20, "{guarded:?}");
    assert_eq!(walk(tunnel.address).await, guarded);
    assert_eq!(node.node().metrics.mailbox.sessions_opened.get(), 0);

    for (method, path) in guarded {
        let disguised = http(node.public, method, &path).header("upgrade", "websocket").send().await;
        assert!(path.starts_with("//") || disguised.header("www-authenticate") == "Bearer", "{method} {path}");
        assert_ne!(call(node.public, method, &path, &token("first")).await.status, 401, "{method} {path}");
    }
    for path in OPEN {
        assert_eq!(get(tunnel.address, path).await.status, 200, "{path}");
    }
    mailbox(tunnel.address, &token("first"), 1).await.store("m", &id('b'), b"x").await;
}

#[tokio::test]
async fn agents_reach_vaults_with_tokens_and_are_told_in_their_own_form_without() {
    let node = TestNode::start(&[SECRET]).await;
    let mut vault = socket(node.public, "/ws", &token("vault")).await;
    vault.send_frame("register", registration(VAULT, SEED)).await;
    vault.expect("ack").await;
    let mut agent = socket(node.public, "/ws-client", &token("agent")).await;
    agent.send_raw(format!("Bearer {}", token("agent"))).await;
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    agent.expect("ack").await;
    vault.expect("request").await;

    assert!(TestAgent::connect(node.public).await.next_text().await.contains("RELAY_UNAUTHORIZED"));
    assert_eq!(http(node.public, "POST", "/relay/request").send().await.error().1, "RELAY_UNAUTHORIZED");
}

#[tokio::test]
async fn one_service_may_stay_open_also_on_the_path_that_both_share() {
    let node = TestNode::start(&[SECRET, ("RELAY_AUTH_SERVICES", "mailbox")]).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    exchange(&mut TestAgent::connect(node.public).await, &mut vault, "req_1").await;
    let mut agent = socket(node.public, "/", "").await;
    agent.send_frame("request", envelope(VAULT, "req_2")).await;
    agent.expect("ack").await;
    expect_close(&mut Application::attempt(node.public, handshake(&id('a'))).await.socket, 4401, "token_missing").await;
    mailbox(node.public, &token("first"), 1).await;

    let node = TestNode::start(&[SECRET, ("RELAY_AUTH_SERVICES", "vault")]).await;
    Application::idle(node.public, handshake(&id('a'))).await.store("m", &id('b'), b"x").await;
    let mut agent = socket(node.public, "/", "").await;
    agent.send_frame("request", envelope(VAULT, "req_3")).await;
    expect_close(&mut agent, 4401, "token_missing").await;
}

#[tokio::test]
async fn a_token_buys_turn_credentials_whose_quota_is_that_of_its_subject() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[SECRET, ("RELAY_TURN_USER_MAX_ALLOCATIONS", "1")])).await;
    let mut outcomes = Vec::new();
    let mut clients = Vec::new();
    for subject in ["first", "first", "second"] {
        let server = call(node.public, "GET", CREDENTIALS, &token(subject)).await.expect(200)["iceServers"][0].take();
        assert_eq!(server["urls"][0], json!(format!("turn:{}", ports.clients)));
        let [username, password] = ["username", "credential"].map(|name| server[name].as_str().unwrap());
        assert!(!username.contains(subject));
        let mut client = TurnClient::with(ports.clients, username, password).await;
        outcomes.push(client.allocate().await.err());
        clients.push(client);
    }
    assert_eq!(outcomes, [None, Some(486), None]);

    for (method, status) in [("OPTIONS", 204), ("GET", 401)] {
        let request = http(node.public, method, CREDENTIALS).header("origin", "https://app.example");
        let reply = request.header("access-control-request-method", "GET").send().await;
        assert_eq!(
            (reply.status.as_u16(), reply.header("access-control-allow-origin")),
            (status, "https://app.example")
        );
    }
}

#[tokio::test]
async fn an_open_relay_gives_turn_credentials_to_nobody() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[])).await;
    assert_eq!(call(node.public, "GET", CREDENTIALS, &token("first")).await.expect(403)["reason"], "unsupported");
}
