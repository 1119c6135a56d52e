//! Keys are replaced while a node runs, and the key server may fail.

use std::fs;
use std::time::Instant;

use futures::future::join_all;
use serde_json::{Value, json};
use waystation::crypto::ed25519::SigningKey;
use waystation::observe::problems::Kind;

use super::{SECRET, base64url, expect_close, jwt, signed_with, socket, token, verdict};
use crate::support::https_server::HttpsServer;
use crate::support::mailbox::with;
use crate::support::metrics::{count, counter_is};
use crate::support::tls::Authority;
use crate::support::{TestNode, problems, until_async};

pub const AUDIENCE: (&str, &str) = ("RELAY_AUTH_AUDIENCE", "chat");
pub const ANY_RATE: (&str, &str) = ("RELAY_SUBJECT_RATE_LIMIT", "1000000");
pub const ANY_BLOBS: (&str, &str) = ("RELAY_MAX_BLOBS_PER_USER", "0");

pub fn key(number: u8) -> SigningKey {
    SigningKey::from_seed(&[number; 32]).unwrap()
}

pub fn jwk_set(numbers: &[u8]) -> String {
    let jwk = |number: &u8| {
        let x = base64url(key(*number).public_key().0);
        json!({"kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x})
    };
    json!({"keys": numbers.iter().map(jwk).collect::<Value>()}).to_string()
}

pub fn signed_by(number: u8, id: Option<String>, changes: Value) -> String {
    let changes = with(json!({"aud": AUDIENCE.1}), changes);
    jwt(&json!({"alg": "EdDSA", "kid": id}), changes, |message| key(number).sign(message).to_vec())
}

pub fn token_of(number: u8) -> String {
    signed_by(number, Some(number.to_string()), json!({}))
}

/// Waits until the token `changing` gets the verdict `wanted`, and checks that the token `lasting` is admitted
/// throughout.
async fn await_verdict(node: &TestNode, changing: &str, wanted: &str, lasting: &str) {
    until_async("the node reloads its keys", async || {
        assert_eq!(verdict(node.public, lasting).await, "Stored");
        verdict(node.public, changing).await == wanted
    })
    .await;
}

pub async fn node_with_key_server() -> (TestNode, HttpsServer) {
    let authority = Authority::new();
    let server = HttpsServer::start(&authority, "127.0.0.1").await;
    let (url, roots) = (server.url("/keys"), authority.file());
    (TestNode::start(&[("RELAY_AUTH_JWKS", &url), ("RELAY_OUTBOUND_CA_FILE", &roots), AUDIENCE]).await, server)
}

async fn fetches_are(node: &TestNode, outcome: &'static str, number: u64) {
    counter_is(|| count(&node.node().metrics.edge.key_fetches, outcome), number).await;
}

#[tokio::test]
async fn the_secret_is_replaced_without_a_restart_or_a_refusal() {
    const NEW: &str = "the next secret of the application, as long";
    let folder = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| folder.path().join(name).display().to_string());
    fs::write(&first, format!("\u{feff}{}\r\n", SECRET.1)).unwrap();
    fs::write(&second, "").unwrap();
    let files = [("RELAY_AUTH_SECRET_FILE", first.as_str()), ("RELAY_AUTH_SECONDARY_SECRET_FILE", &second)];
    let node = TestNode::start(&[files[0], files[1], ANY_RATE, ANY_BLOBS]).await;
    let (old, new) = (token("first"), signed_with(NEW, json!({})));
    // HMAC pads its key with zeros, so this token is signed with the empty secret, which the empty file must not
    // enable.
    assert_eq!(verdict(node.public, &signed_with("\0", json!({}))).await, "token_signature");
    fs::write(&second, NEW).unwrap();
    await_verdict(&node, &new, "Stored", &old).await;
    fs::write(&first, NEW).unwrap();
    await_verdict(&node, &old, "token_signature", &new).await;
}

#[tokio::test]
async fn a_file_of_keys_is_reloaded_and_a_token_without_a_key_id_is_tried_with_the_first_four() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, jwk_set(&[1, 2])).unwrap();
    let node =
        TestNode::start(&[("RELAY_AUTH_JWKS", file.path().to_str().unwrap()), AUDIENCE, ANY_RATE, ANY_BLOBS]).await;
    fs::write(&file, jwk_set(&[2, 3, 4, 5, 6])).unwrap();
    await_verdict(&node, &token_of(6), "Stored", &token_of(2)).await;
    assert_eq!(verdict(node.public, &token_of(1)).await, "token_unknown_key");
    assert_eq!(verdict(node.public, &signed_by(5, None, json!({}))).await, "Stored");
    assert_eq!(verdict(node.public, &signed_by(6, None, json!({}))).await, "token_signature");
    fs::write(&file, jwk_set(&[])).unwrap();
    until_async("all keys are withdrawn", async || verdict(node.public, &token_of(2)).await == "token_unknown_key")
        .await;
}

#[tokio::test]
async fn a_new_key_is_fetched_for_its_first_tokens_and_made_up_ids_do_not_hammer_the_server() {
    let (node, mut server) = node_with_key_server().await;
    server.next().await.answer(200, &[], jwk_set(&[1]));
    assert_eq!(verdict(node.public, &token_of(1)).await, "Stored");
    tokio::spawn(async move {
        loop {
            server.next().await.answer(200, &[], jwk_set(&[1, 2]));
        }
    });
    let (begun, new) = (Instant::now(), token_of(2));
    assert_eq!(join_all((0..20).map(|_| verdict(node.public, &new))).await, ["Stored"; 20]);
    let mut refused = 0;
    for number in 3..=100 {
        let old = signed_by(
            number,
            Some(number.to_string()),
            json!({"iat": waystation::platform::time::now().0 / 1000 - 120}),
        );
        assert_eq!(verdict(node.public, &old).await, "token_unknown_key");
        refused += u64::from(verdict(node.public, &token_of(number)).await != "keys_unavailable");
    }
    assert!(refused <= begun.elapsed().as_secs() / 10, "a recent token is refused only after a fetch");
    assert!(count(&node.node().metrics.edge.key_fetches, "ok") <= 2 + begun.elapsed().as_secs() / 10);
}

#[tokio::test]
async fn a_key_server_that_fails_is_a_problem_and_the_last_good_set_stays() {
    let (node, mut server) = node_with_key_server().await;
    server.next().await.answer(200, &[], jwk_set(&[1]));
    assert_eq!(verdict(node.public, &token_of(1)).await, "Stored");
    let new = token_of(2);
    let too_long = async { server.next().await.answer(200, &[], jwk_set(&[2]) + &" ".repeat(256 << 10)) };
    assert_eq!(tokio::join!(verdict(node.public, &new), too_long).0, "keys_unavailable");
    expect_close(&mut socket(node.public, "/", &new).await, 1013, "keys_unavailable").await;
    assert_eq!(verdict(node.public, &token_of(1)).await, "Stored");
    problems::listed(&node, Kind::AuthKeysUnavailable).await;

    server.next().await.answer(200, &[], jwk_set(&[2]));
    fetches_are(&node, "ok", 2).await;
    problems::ends(&node, Kind::AuthKeysUnavailable).await;
    assert_eq!(verdict(node.public, &new).await, "Stored");
}

#[tokio::test]
async fn a_node_whose_key_server_never_answers_admits_nobody() {
    let (node, _silent) = node_with_key_server().await;
    assert_eq!(verdict(node.public, &token_of(1)).await, "keys_unavailable");
}

#[tokio::test]
async fn the_authorities_of_the_machine_count_even_among_unusable_ones() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
    let mut server = HttpsServer::start(&authority, "127.0.0.1").await;
    let (url, folder) = (server.url("/keys"), folder.path().display());
    let (file, folders) = (format!("{folder}/1a2b3c4d.0"), format!("{folder}/absent:{folder}"));
    fs::write(&file, format!("-----BEGIN CERTIFICATE-----\n?\n-----END CERTIFICATE-----\n{}", authority.pem()))
        .unwrap();
    for variable in [("SSL_CERT_FILE", &*file), ("SSL_CERT_DIR", &folders)] {
        let node = TestNode::start(&[("RELAY_AUTH_JWKS", &url), variable, AUDIENCE]).await;
        server.next().await.answer(200, &[], jwk_set(&[1]));
        assert_eq!(verdict(node.public, &token_of(1)).await, "Stored");
    }
}
