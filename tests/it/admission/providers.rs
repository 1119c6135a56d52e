//! OpenID providers: discovery, several issuers and audiences, outages, and fetching keys through redirects and
//! proxies.

use std::collections::HashMap;
use std::io::Write;
use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse, Redirect};
use flate2::write::GzEncoder;
use http::{StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use waystation::cluster::proto::SharedRecord;
use waystation::cluster::replicated_records::SharedKind;
use waystation::observe::problems::Kind;

use super::keys::{ANY_BLOBS, ANY_RATE, AUDIENCE, jwk_set, signed_by, token_of};
use super::{SECRET, check, signed_with, verdict};
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::https_server::HttpsServer;
use crate::support::mailbox::with;
use crate::support::tls::Authority;
use crate::support::{TestNode, free_address, http_proxy, on_disk, problems, until_async};

const CONFIGURATION: &str = "/realm/.well-known/openid-configuration";

/// A mock provider on loopback, without TLS. It answers 503 for unknown paths, and redirects `/to/PATH` to `/PATH`.
struct Provider {
    issuer: String,
    documents: Arc<Mutex<HashMap<&'static str, Vec<u8>>>>,
}

impl Provider {
    async fn start(key: u8) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let this =
            Self { issuer: format!("http://{}/realm/", listener.local_addr().unwrap()), documents: Arc::default() };
        let documents = this.documents.clone();
        let answer = move |uri: Uri| async move {
            match uri.path().strip_prefix("/to") {
                Some(path) => Redirect::temporary(path).into_response(),
                None => {
                    documents.lock().get(uri.path()).cloned().ok_or(StatusCode::SERVICE_UNAVAILABLE).into_response()
                }
            }
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
        this.publish("/keys", jwk_set(&[key]));
        this
    }

    fn publish(&self, jwks_uri: &str, keys: impl Into<Vec<u8>>) {
        let configuration = json!({"issuer": self.issuer, "jwks_uri": jwks_uri}).to_string();
        self.documents.lock().extend([(CONFIGURATION, configuration.into()), ("/keys", keys.into())]);
    }

    fn fail(&self) {
        self.documents.lock().clear();
    }

    fn settings(&self) -> Vec<(&str, &str)> {
        vec![("RELAY_AUTH_ISSUER", &self.issuer), AUDIENCE, ANY_RATE, ANY_BLOBS]
    }

    fn token(&self, key: u8, changes: Value) -> String {
        signed_by(key, Some(key.to_string()), with(json!({"iss": self.issuer}), changes))
    }
}

/// Waits until the node has saved a JWK Set whose version differs from `before`, and returns the new version.
async fn saved(node: &TestNode, before: u64) -> u64 {
    let mut version = before;
    until_async("the set is saved", async || {
        let read = |record: SharedRecord| {
            assert_eq!(record.expires_ms - record.version, 30 * 86_400_000);
            assert!(!String::from_utf8_lossy(&record.value).contains("\"keys\""), "the set is sealed");
            version = record.version;
        };
        node.node().cluster.records.for_each_here(SharedKind::JwkSet, read).await.unwrap();
        version != before
    })
    .await;
    version
}

#[tokio::test]
async fn each_issuer_has_its_own_keys_and_users() {
    let (first, second) = (Provider::start(1).await, Provider::start(2).await);
    let issuers = format!("{}, {}, backend", first.issuer, second.issuer);
    let node = TestNode::start(&[("RELAY_AUTH_ISSUER", &issuers), AUDIENCE, SECRET]).await;
    let blocked = format!("{}#rogue", second.issuer);
    printed(node.node().admin, &["block", &format!("subject:{blocked}")]).await;
    for (token, expected) in [
        (first.token(1, json!({"sub": "rogue"})), "Stored"),
        (first.token(1, json!({"sub": blocked})), "Stored"),
        (second.token(2, json!({})), "Stored"),
        (second.token(2, json!({"sub": "rogue"})), "blocked"),
        (first.token(2, json!({})), "token_unknown_key"),
        (signed_by(1, Some("2".into()), json!({"iss": second.issuer})), "token_signature"),
        (signed_with(SECRET.1, json!({"iss": issuers, "aud": "chat"})), "token_algorithm"),
        (second.token(2, json!({"iss": "stranger"})), "token_issuer"),
        (first.token(1, json!({"iss": "backend"})), "token_algorithm"),
        (signed_with(SECRET.1, json!({"iss": "backend", "aud": "chat"})), "Stored"),
        (signed_with(SECRET.1, json!({"iss": first.issuer, "aud": "chat"})), "token_algorithm"),
    ] {
        assert_eq!(verdict(node.public, &token).await, expected, "{token}");
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_last_set_outlives_a_restart_and_so_does_the_withdrawal_of_its_keys() {
    let (provider, data) = (Provider::start(1).await, tempfile::tempdir().unwrap());
    let settings = [&provider.settings()[..], &on_disk(data.path())].concat();
    let start = async || TestNode::named("node", "saving", "", &settings).await;
    let (token, mut version) = (provider.token(1, json!({})), 0);
    for (keys, while_up, while_down) in [(&[1][..], "Stored", "Stored"), (&[], "token_unknown_key", "keys_unavailable")]
    {
        provider.publish("/keys", jwk_set(keys));
        let node = start().await;
        assert_eq!(verdict(node.public, &token).await, while_up);
        version = saved(&node, version).await;
        node.stop().await;
        provider.fail();
        let node = start().await;
        assert_eq!(verdict(node.public, &token).await, while_down);
        assert_eq!(problems::listed(&node, Kind::AuthKeysUnavailable).await.subject, provider.issuer);
        node.stop().await;
    }
}

#[tokio::test]
async fn a_new_node_gets_the_set_from_the_others_and_is_not_ready_without_one() {
    let (provider, unknown) = (Provider::start(1).await, Provider::start(2).await);
    let first = TestNode::start(&provider.settings()).await;
    saved(&first, 0).await;
    provider.fail();
    unknown.fail();
    let second = first.join(&provider.settings()).await;
    until_async("the new node admits", async || {
        verdict(second.public, &provider.token(1, json!({}))).await == "Stored"
    })
    .await;
    until_async("a node can serve", async || second.node().membership.any_other_offers(|offer| !offer.is_empty()))
        .await;

    let keyless = first.join(&unknown.settings()).await;
    assert!(!problems::is_ready(&keyless).await);
    problems::listed(&keyless, Kind::AdmissionDiffers).await;
    assert!(!problems::is_ready(&keyless).await);
    drop((first, second));
    problems::becomes_ready(&keyless, true).await;
}

#[tokio::test]
async fn redirects_and_gzip_are_taken_within_their_limits() {
    let provider = Provider::start(1).await;
    let gzip = |padding| {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all((jwk_set(&[1]) + &" ".repeat(padding)).as_bytes()).unwrap();
        encoder.finish().unwrap()
    };
    let token = provider.token(1, json!({}));
    for (path, padding, expected) in [
        ("/to/to/to/keys", 0, "admitted"),
        ("/to/to/to/to/keys", 0, "more than 3 times"),
        ("/keys", 256 << 10, "decompressed"),
    ] {
        provider.publish(path, gzip(padding));
        check(&provider.settings(), &token, &[expected]).await;
    }
    let misspelt = [("RELAY_AUTH_ISSUER", provider.issuer.trim_end_matches('/')), AUDIENCE];
    check(&misspelt, &token, &[&format!("calls itself \"{}\"", provider.issuer), "token_issuer"]).await;
}

#[tokio::test]
async fn plain_http_reaches_only_loopback_and_the_listed_networks() {
    let provider = Provider::start(1).await;
    // Connections to 0.0.0.0 reach the provider on this machine, although it is not a loopback address.
    provider.publish(&provider.issuer.replace("127.0.0.1", "0.0.0.0").replace("realm/", "keys"), jwk_set(&[1]));
    for (networks, expected) in [("", "RELAY_AUTH_HTTP_NETWORKS"), ("0.0.0.0/8", "admitted")] {
        let settings = [provider.settings(), vec![("RELAY_AUTH_HTTP_NETWORKS", networks)]].concat();
        check(&settings, &provider.token(1, json!({})), &[expected]).await;
    }
}

#[tokio::test]
async fn keys_come_through_the_proxy_or_from_a_private_server_that_it_cannot_reach() {
    let authority = Authority::new();
    let mut server = HttpsServer::start(&authority, "127.0.0.1").await;
    let (proxy, mut heads) = http_proxy::start(server.address).await;
    let (url, roots, token) = (server.url("/keys"), authority.file(), token_of(1));
    let settings = [("RELAY_AUTH_JWKS", url.as_str()), AUDIENCE, ("RELAY_OUTBOUND_CA_FILE", &roots)];
    for (proxy, is_used) in [(proxy, true), (free_address().to_string(), false)] {
        let node = TestNode::start(&[&settings[..], &[("HTTPS_PROXY", &proxy)]].concat()).await;
        server.next().await.answer(200, &[], jwk_set(&[1]));
        assert_eq!(verdict(node.public, &token).await, "Stored");
        assert_eq!(heads.try_recv().is_ok(), is_used);
    }
    check(&settings[..2], &token, &["RELAY_OUTBOUND_CA_FILE"]).await;
    let downgrade = async { server.next().await.answer(302, &[("location", &url.replace("https", "http"))], "") };
    tokio::join!(check(&settings, &token, &["is no https:// URL"]), downgrade);
}

#[tokio::test]
async fn a_set_whose_keys_were_all_skipped_is_not_called_empty() {
    let provider = Provider::start(1).await;
    provider.publish("/keys", jwk_set(&[1]).replace(r#""kty""#, r#""use":"","kty""#));
    check(&provider.settings(), &provider.token(1, json!({})), &["only keys whose use"]).await;
}
