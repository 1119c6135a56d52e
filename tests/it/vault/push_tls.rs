//! Push calls over TLS: only to a service that has a certificate for its name, from an authority that the operator
//! trusts.

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use waystation::observe::metrics::{Dropped, Reloads};

use crate::support::metrics::counter_is;
use crate::support::tls::Authority;
use crate::support::{SEED, TestAgent, TestNode, VAULT, in_time, post, registration};

/// Accepts one connection as the push service. Returns the call, or the error that ended the connection.
async fn call(service: &TcpListener, tls: TlsAcceptor) -> std::io::Result<String> {
    let (connection, _) = service.accept().await?;
    let mut connection = tls.accept(connection).await?;
    let mut text = String::new();
    // The body ends with this bracket, and nothing before it holds one.
    while !text.contains("}]") {
        let mut bytes = [0; 4096];
        let read = connection.read(&mut bytes).await?;
        assert!(read > 0, "the call ends early: {text}");
        text.push_str(&String::from_utf8_lossy(&bytes[..read]));
    }
    connection.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await?;
    Ok(text)
}

/// Starts a node that trusts the authorities in the file `trusted`, and sends a request to [`VAULT`]. Returns the node
/// and its push call.
async fn called(tls: TlsAcceptor, trusted: Option<&str>) -> (TestNode, std::io::Result<String>) {
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/push", service.local_addr().unwrap());
    // Empty is unset.
    let trusted = ("RELAY_OUTBOUND_CA_FILE", trusted.unwrap_or_default());
    let node = TestNode::start(&[("RELAY_VAULT_PUSH_URL", &url), trusted]).await;
    let call = pushed(&node, &service, tls).await;
    (node, call)
}

/// Sends a request to [`VAULT`], and returns the push call.
async fn pushed(node: &TestNode, service: &TcpListener, tls: TlsAcceptor) -> std::io::Result<String> {
    let mut body = registration(VAULT, SEED);
    body["token"] = json!("ExpoPushToken[x]");
    post(node.public, "/v1/devices/push-token", &body).await.expect(200);
    post(node.public, "/v1/mobile/vaults/vault_demo01/online", &registration(VAULT, SEED)).await.expect(200);
    let mut agent = TestAgent::connect(node.public).await;
    agent.ask(VAULT, "req_1").await;
    in_time("a call to the push service", call(service, tls)).await
}

#[tokio::test]
async fn a_push_service_with_a_certificate_of_a_configured_authority_is_called() {
    let authority = Authority::new();
    let (_node, call) = called(authority.acceptor("127.0.0.1"), Some(&authority.file())).await;
    let text = call.unwrap();
    assert!(text.starts_with("POST /push ") && text.contains("ExpoPushToken[x]") && text.contains("req_1"), "{text}");
}

#[tokio::test]
async fn the_access_token_follows_its_file() {
    const SETTING: &str = "RELAY_VAULT_PUSH_ACCESS_TOKEN_FILE";
    let (authority, file) = (Authority::new(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "before").unwrap();
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, trusted) = (format!("https://{}/push", service.local_addr().unwrap()), authority.file());
    let token = (SETTING, file.path().to_str().unwrap());
    let node = TestNode::start(&[("RELAY_VAULT_PUSH_URL", &url), ("RELAY_OUTBOUND_CA_FILE", &trusted), token]).await;
    std::fs::write(&file, "after").unwrap();
    let taken = Reloads { files: SETTING, outcome: "taken" };
    counter_is(|| node.node().metrics.reloads.get_or_create(&taken).get(), 1).await;
    let text = pushed(&node, &service, authority.acceptor("127.0.0.1")).await.unwrap();
    assert!(text.contains("Bearer after\r\n"), "{text}");
}

#[tokio::test]
async fn a_push_service_with_an_untrusted_certificate_gets_no_call() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let (ours, others) = (authority.file(), stranger.file());
    let cases = [
        ("the public authorities only", "127.0.0.1", None),
        ("another authority", "127.0.0.1", Some(others.as_str())),
        ("another name", "push.example", Some(ours.as_str())),
    ];
    for (case, name, trusted) in cases {
        let (node, call) = called(authority.acceptor(name), trusted).await;
        assert!(call.is_err(), "{case}: {call:?}");
        let failed = Dropped { queue: "push", reason: "failed" };
        let failed = node.node().metrics.dropped.get_or_create_owned(&failed);
        counter_is(|| failed.get(), 1).await;
    }
}
