//! Admission by tokens. `tests/examples/` tries the tokens of other libraries.

mod algorithms; // signatures and keys of other libraries
mod diagnosis; // the status, the log and `token check`
mod keys; // secrets and JWK Sets that change
mod limits; // rates and quotas of subjects
mod lost_devices; // the margin beyond a quota, and keys that are blocked for good
mod lost_keys; // nodes without a key, in a store or a cluster that has required tokens
mod peers; // libp2p
mod plans; // the limits that a token sets
mod posts; // retries and rates by HTTP
mod providers; // discovery, several issuers, outages and proxies
mod regions; // regions without a key, beside one that requires tokens
mod reloads; // secrets that change before a reload
mod revocation; // sessions that end with their key
mod routes; // every way in, and TURN credentials
mod services; // tokens for some services only
mod tokens; // claims, expiry, renewal and secrecy
mod upgrade; // admitted peers beside the last release

use std::io::{Seek, Write};
use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};
use waystation::platform::time::now;

use crate::support::application::Application;
use crate::support::mailbox::{proof, with};
use crate::support::process::waystation;
use crate::support::{Reply, Socket, http, id};

pub const SECRET: (&str, &str) = ("RELAY_AUTH_SECRET", "the secret of the application, long enough");

/// The claims of a token that is valid for an hour, with these changes.
fn claims(changes: Value) -> Value {
    with(json!({"sub": "first", "exp": now().0 / 1000 + 3600}), changes)
}

pub fn signed_with(secret: &str, changes: Value) -> String {
    let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
    jsonwebtoken::encode(&Header::default(), &claims(changes), &key).unwrap()
}

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn jwt(header: &Value, changes: Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let message = [header, &claims(changes)].map(|part| base64url(part.to_string())).join(".");
    format!("{message}.{}", base64url(sign(message.as_bytes())))
}

/// Runs `waystation token check` on `input`, and checks that it prints all `expected` texts. The command must succeed
/// if the first text is `admitted`, and fail otherwise.
async fn check(settings: &[(&str, &str)], input: &str, expected: &[&str]) {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input.as_bytes()).and_then(|()| file.rewind()).unwrap();
    let output = waystation(&["token", "check"]).envs(settings.iter().copied()).stdin(file).output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(expected.iter().all(|part| text.contains(part)), "{text}");
    assert_eq!(output.status.code(), Some(i32::from(expected[0] != "admitted")), "{text}");
}

pub fn token(subject: &str) -> String {
    signed_with(SECRET.1, json!({"sub": subject}))
}

async fn call(address: SocketAddr, method: &str, path: &str, token: &str) -> Reply {
    http(address, method, path).header("authorization", &format!("Bearer {token}")).send().await
}

/// Posts a blob. Returns `Stored`, or the reason of the refusal.
async fn verdict(address: SocketAddr, token: &str) -> String {
    let answer = call(address, "POST", &format!("/v1/mailboxes/{}", id('b')), token).await.json();
    answer.get("reason").unwrap_or(&answer["status"]).as_str().unwrap().to_owned()
}

async fn socket(address: SocketAddr, path: &str, token: &str) -> Socket {
    Socket::open(address, &format!("{path}?access_token={token}"), None).await.unwrap()
}

/// Connects with a token and a proof of the key with this seed. The key's mailbox must be empty.
async fn mailbox(address: SocketAddr, token: &str, seed: u8) -> Application {
    let mut client = Application::attempt_on(socket(address, "/", token).await, proof(seed)).await;
    assert!(client.expect("HandshakeAck").await.payload["features"].as_array().unwrap().contains(&json!("token")));
    client.expect("CaughtUp").await;
    client
}

async fn expect_close(socket: &mut Socket, code: u16, reason: &str) {
    assert_eq!(socket.closed_eventually().await, (code, reason.to_owned()));
}
