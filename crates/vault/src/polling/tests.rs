//! Tests of vaults without a socket, on a node without others.

use std::net::Ipv4Addr;

use futures::poll;
use serde_json::json;

use super::*;
use crate::{Submitter, VaultService};
use waystation_crypto::ed25519::SigningKey;
use waystation_wire::dcp::registration::Registration;
use waystation_wire::dcp::time::format;

const VAULT: &str = "vault_demo01";

/// The body of a poll. Each one needs a nonce of its own.
fn body(nonce: u8, timeout_ms: u32) -> Vec<u8> {
    let key = SigningKey::from_seed(&[7; 32]).unwrap();
    let mut body = Registration::sign(VAULT, "its HPKE key", &key, &format(time::now()), &[nonce; 32]);
    body["timeout_ms"] = json!(timeout_ms);
    body.to_string().into_bytes()
}

/// A node at which the vault is online.
async fn online() -> VaultService {
    let service = VaultService::alone();
    assert_eq!(service.post_online(VAULT, &body(0, 0)).await.status, 200);
    service
}

/// An agent sends the request `req_1`.
async fn ask(service: &VaultService) {
    let request = json!({
        "version": "1", "vault_id": VAULT, "request_id": "req_1", "action_type": "read", "encrypted_payload": "q83v",
        "expires_at": format(time::now().plus(Duration::from_secs(60))),
    });
    let agent = Submitter { address: Ipv4Addr::LOCALHOST.into(), token: None };
    assert_eq!(service.post_request(&request.to_string(), agent, false).await.status, 202);
}

#[tokio::test]
async fn a_poll_takes_no_request_from_a_newer_one() {
    let service = online().await;
    let bodies = [body(1, 60_000), body(2, 60_000)];
    let [mut older, mut newer] = bodies.each_ref().map(|body| Box::pin(service.post_poll(body, || false)));
    assert!(poll!(&mut older).is_pending() && poll!(&mut newer).is_pending());
    ask(&service).await;
    let polled = tokio::select! {
        // The older poll looks for requests first.
        biased;
        _ = older => panic!("its client may be gone"),
        polled = newer => polled,
    };
    assert!(polled.body.contains("req_1"), "{}", polled.body);
}

#[tokio::test]
async fn a_poll_at_another_node_fetches_each_request_once_or_again_if_its_response_was_lost() {
    let service = online().await;
    let fetch = |poll: u64, last_seen: &str| {
        let fetch = FetchRequests {
            vault_id: VAULT.to_owned(),
            poll,
            last_seen: Some(last_seen.to_owned()),
            deduplicates: false,
        };
        match service.parts.polling.handle_fetch(&fetch) {
            reply::Body::FetchedRequests(fetched) => Some((fetched.poll, fetched.response.contains("req_1"))),
            _ => None,
        }
    };
    assert_eq!(fetch(0, ""), None, "nothing was fetched here, so the session may move");
    service.post_poll(&body(1, 1), || false).await;
    let [older, newer] = [(); 2].map(|()| fetch(0, "").unwrap().0);
    assert_eq!(fetch(newer, ""), Some((newer, false)));
    ask(&service).await;
    for (poll, last_seen, has_request) in
        [(older, "", false), (newer, "", true), (newer, "req_1", false), (newer, "req_0", true)]
    {
        assert_eq!(fetch(poll, last_seen), Some((poll, has_request)), "{poll} {last_seen:?}");
    }
}

#[tokio::test]
async fn only_a_new_poll_at_another_node_extends_the_session() {
    let service = online().await;
    service.post_poll(&body(1, 1), || false).await;
    let (polling, vault) = (&service.parts.polling, VaultId::from(VAULT));
    for (poll, is_extended) in [(u64::MAX, false), (0, true)] {
        polling.pollers.lock().get_mut(&vault).unwrap().until = Millis(0);
        let fetch = FetchRequests { vault_id: VAULT.to_owned(), poll, last_seen: None, deduplicates: false };
        assert!(matches!(polling.handle_fetch(&fetch), reply::Body::FetchedRequests(_)));
        assert_eq!(polling.pollers.lock().get(&vault).unwrap().until > Millis(0), is_extended, "{poll}");
    }
}
