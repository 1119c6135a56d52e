//! Tests of vaults without a socket, on a node without others.

use std::future::pending;
use std::net::Ipv4Addr;

use futures::{FutureExt, poll};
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
    let [mut older, mut newer] = bodies.each_ref().map(|body| Box::pin(service.post_poll(body, pending())));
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
            ..FetchRequests::default()
        };
        match service.parts.polling.handle_fetch(&fetch) {
            reply::Body::FetchedRequests(fetched) => Some((fetched.poll, fetched.response.contains("req_1"))),
            _ => None,
        }
    };
    assert_eq!(fetch(0, ""), None, "nothing was fetched here, so the session may move");
    service.post_poll(&body(1, 1), pending()).await;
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
    service.post_poll(&body(1, 1), pending()).await;
    let (polling, vault) = (&service.parts.polling, VaultId::from(VAULT));
    for (poll, is_extended) in [(u64::MAX, false), (0, true)] {
        polling.pollers.lock().get_mut(&vault).unwrap().until = Millis(0);
        let fetch = FetchRequests { vault_id: VAULT.to_owned(), poll, ..FetchRequests::default() };
        assert!(matches!(polling.handle_fetch(&fetch), reply::Body::FetchedRequests(_)));
        assert_eq!(polling.pollers.lock().get(&vault).unwrap().until > Millis(0), is_extended, "{poll}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_poll_gets_a_request_without_any_time_passing() {
    let service = online().await;
    let body = body(1, 60_000);
    let mut waiting = Box::pin(service.post_poll(&body, pending()));
    assert!(poll!(&mut waiting).is_pending());
    ask(&service).await;
    assert!(waiting.now_or_never().is_some_and(|polled| polled.body.contains("req_1")));
}

#[tokio::test]
async fn a_poll_whose_client_has_left_takes_no_request() {
    let service = online().await;
    let (leave, has_left) = tokio::sync::oneshot::channel::<()>();
    let bodies = [body(1, 60_000), body(2, 60_000)];
    let mut waiting = Box::pin(service.post_poll(&bodies[0], has_left.map(drop)));
    assert!(poll!(&mut waiting).is_pending());
    drop(leave);
    ask(&service).await;
    assert!(!waiting.await.body.contains("req_1"));
    assert!(service.post_poll(&bodies[1], pending()).await.body.contains("req_1"));
}

#[tokio::test]
async fn a_waiting_poll_ends_with_its_session() {
    let service = online().await;
    let body = body(1, 60_000);
    let mut waiting = Box::pin(service.post_poll(&body, pending()));
    assert!(poll!(&mut waiting).is_pending());
    service.parts.polling.pollers.lock().values_mut().for_each(|poller| poller.until = Millis(0));
    service.parts.polling.end_idle();
    assert_eq!(waiting.now_or_never().map(|polled| polled.status), Some(200));
}

#[tokio::test]
async fn the_wait_of_a_poll_at_another_node_ends_with_a_request_or_a_newer_poll() {
    let service = online().await;
    service.post_poll(&body(1, 1), pending()).await;
    let wait_after = |poll: u64| {
        let fetch = FetchRequests { vault_id: VAULT.to_owned(), poll, ..FetchRequests::default() };
        let reply::Body::FetchedRequests(fetched) = service.parts.polling.handle_fetch(&fetch) else { panic!() };
        Box::pin(changed_here(&service.parts.vaults, VAULT, fetched.changes))
    };
    let mut older = wait_after(1_000);
    assert!(poll!(&mut older).is_pending());
    let mut newer = wait_after(2_000);
    assert!(poll!(&mut older).is_ready());
    assert!(poll!(wait_after(1_000)).is_pending() && poll!(&mut newer).is_pending(), "two polls wake each other");
    ask(&service).await;
    assert!(poll!(&mut newer).is_ready());
}
