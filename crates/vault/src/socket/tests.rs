//! Tests of a vault's socket, without a connection.

use std::net::Ipv4Addr;
use std::task::{Context, Poll, Waker};

use super::*;
use crate::state::Session;
use waystation_cluster::testing::FakeClient;
use waystation_crypto::ed25519::PublicKey;
use waystation_domain::clock::Epoch;
use waystation_domain::limits::HEARTBEAT_TIMEOUT;
use waystation_runtime::outbox::Next;

const VAULT: &str = "vault_demo01";

/// Longest message, in bytes.
const LIMIT: usize = 1000;

/// The socket of a vault that is registered at a node without others.
fn registered() -> VaultProtocol {
    let service = VaultService::alone();
    let protocol = VaultProtocol::new(service.clone(), Ipv4Addr::LOCALHOST.into(), None, Outbox::new(1 << 20), LIMIT);
    let (number, outbox) = (protocol.socket.number, Some(protocol.socket.outbox.clone()));
    let session = Session { number, epoch: Epoch(1), key: "its key".into(), outbox, deduplicates: false };
    service.parts.vaults.with(VAULT, |state, context| state.handle_session_opened(session, context));
    *protocol.socket.vault.lock() = Some(VAULT.into());
    protocol
}

#[tokio::test]
async fn a_vault_whose_key_cannot_be_checked_is_asked_to_try_again() {
    let (service, outbox) = (VaultService::alone(), Outbox::new(1 << 20));
    service.parts.context.cluster.federation.client.fill(Arc::new(FakeClient::busy()));
    let protocol = VaultProtocol::new(service, Ipv4Addr::LOCALHOST.into(), None, outbox.clone(), LIMIT);
    let verified = Verified {
        vault_id: VAULT.into(),
        signing_key: PublicKey([7; 32]),
        signed_at: time::now(),
        nonce: vec![7; 32],
        deduplicates: false,
    };
    protocol.socket.clone().complete_registration(verified).await;
    let next = outbox.poll_next(&mut Context::from_waker(Waker::noop()));
    assert_eq!(next, Poll::Ready(Next::Close(1013, "try again later")));
}

#[tokio::test]
async fn a_vault_that_a_limit_keeps_from_registering_is_asked_to_try_again() {
    // In this service, an address may send one request a minute.
    let register = Incoming::Text(r#"{"type":"register","payload":{}}"#);
    let mut new =
        VaultProtocol::new(VaultService::alone(), Ipv4Addr::LOCALHOST.into(), None, Outbox::new(1 << 20), LIMIT);
    assert!(matches!(new.on_message(register), Step::Continue));
    assert!(matches!(new.on_message(register), Step::Close(1013, _)));
    let mut known = registered();
    for _ in 0..2 {
        assert!(matches!(known.on_message(register), Step::Continue), "it stays registered");
    }
}

#[tokio::test]
async fn a_vault_whose_registration_was_refused_is_asked_to_try_again_after_a_pause() {
    let new =
        || VaultProtocol::new(VaultService::alone(), Ipv4Addr::LOCALHOST.into(), None, Outbox::new(1 << 20), LIMIT);
    let (mut refused, silent) = (new(), new());
    refused.on_message(Incoming::Text(r#"{"type":"register","payload":{}}"#));
    let now = time::monotonic();
    let later = now.plus(REFUSED_PAUSE + Duration::from_millis(1));
    assert!(matches!(refused.socket.tick_unregistered(now), Step::Continue));
    assert!(matches!(refused.socket.tick_unregistered(later), Step::Close(1013, _)));
    assert!(matches!(silent.socket.tick_unregistered(later), Step::Continue));
}

#[tokio::test]
async fn a_response_that_is_too_long_leaves_the_socket_open_and_other_messages_close_it() {
    let mut protocol = registered();
    let payload = "A".repeat(LIMIT);
    let response = format!(r#"{{"type":"response","payload":{{"request_id":"r1","encrypted_payload":"{payload}"}}}}"#);
    assert!(response.len() <= protocol.message_limit(LIMIT), "the connection reads it");
    assert!(matches!(protocol.on_message(Incoming::Text(&response)), Step::Continue));
    assert!(matches!(protocol.on_message(Incoming::Text(&payload)), Step::Continue), "it has exactly the limit");
    assert!(matches!(protocol.on_message(Incoming::Binary(&vec![b' '; LIMIT + 1].into())), Step::Close(1009, _)));
}

#[tokio::test]
async fn a_heartbeat_that_names_no_vault_is_a_sign_of_life() {
    let mut protocol = registered();
    let opened = time::monotonic();
    while time::monotonic() == opened {
        tokio::task::yield_now().await;
    }
    protocol.on_message(Incoming::Text(r#"{"type":"heartbeat"}"#));
    let end = opened.plus(HEARTBEAT_TIMEOUT + Duration::from_millis(1));
    let is_silent = protocol.socket.parts.vaults.with_known(VAULT, |state, _| state.is_silent(end));
    assert_eq!(is_silent, Some(false));
}

#[tokio::test]
async fn a_socket_whose_vault_has_lost_its_name_does_not_hold_up_a_drain() {
    let mut protocol = registered();
    let service = VaultService { parts: protocol.socket.parts.clone() };
    let vaults = &service.parts.vaults;
    vaults.with(VAULT, |state, context| state.handle_key_bound(b"another key", &"go away".into(), context));
    vaults.remove_idle(time::monotonic().plus(Duration::from_secs(60)));
    assert!(vaults.with_known(VAULT, |_, _| ()).is_none(), "nothing is kept for the vault");
    assert!(matches!(protocol.on_tick(), Step::Continue));
    service.drain();
    service.release_vaults();
    assert!(matches!(protocol.on_tick(), Step::Close(1012, _)));
}
