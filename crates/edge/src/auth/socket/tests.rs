//! Tests of how long a token keeps a connection open. Tokens expire by the wall clock, so these tests move the expiry.

use std::net::{IpAddr, Ipv4Addr};

use jsonwebtoken::{EncodingKey, Header};
use serde_json::json;

use super::*;
use crate::auth::policy::Policy;
use crate::auth::signers::Signers;
use waystation_config::Config;
use waystation_security::limiter::KeyedLimiter;
use waystation_security::quota::Quota;

const SECRET: &str = "a secret that only these tests sign their tokens with";

fn token(expires: Millis) -> String {
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    jsonwebtoken::encode(&Header::default(), &json!({"sub": "ann", "exp": expires.0 / 1000}), &key).unwrap()
}

fn in_hours(hours: u64) -> Millis {
    time::now().plus(Duration::from_hours(hours))
}

/// A connection whose token has just expired, which it has not noticed yet.
async fn expired() -> Guarded {
    let config = Config::from_pairs([("RELAY_AUTH_SECRET", SECRET)]).unwrap().auth.unwrap();
    let auth = Arc::new(Auth {
        services: config.services,
        policy: Policy::new(&config),
        key_servers: vec![None],
        signers: Signers::new(&Policy::new(&config), &[None]),
        requests: KeyedLimiter::per_minute(config.subject_rate, 10),
        messages: Arc::new(KeyedLimiter::per_minute(config.subject_message_rate, 10)),
        extra_messages: KeyedLimiter::per_minute(NonZeroU32::MIN, 10),
        connections: Quota::default(),
        max_connections: 1.into(),
        peers: None,
        edge: crate::tests::quick_edge(),
    });
    let address = IpAddr::from(Ipv4Addr::LOCALHOST).into();
    let Ok(grant) = auth.admit_socket(Some(token(in_hours(1))), Vec::new(), address).await else {
        panic!("not admitted")
    };
    let mut guarded = Guarded { inner: Box::new(Closing), grant: Arc::new(grant), outbox: Outbox::new(1024) };
    assert!(!is_closed_by_a_tick(&mut guarded));
    guarded.grant.expires.store(time::now().0, Ordering::Relaxed);
    guarded
}

fn is_closed_by_a_tick(guarded: &mut Guarded) -> bool {
    let _ = guarded.on_tick();
    guarded.outbox.is_closed()
}

#[tokio::test]
async fn a_silent_connection_is_closed_once_its_token_has_expired() {
    assert!(is_closed_by_a_tick(&mut expired().await));
}

#[tokio::test]
async fn a_new_token_keeps_a_connection_open_until_its_own_expiry() {
    let (mut guarded, expires) = (expired().await, in_hours(2));
    let Step::Wait(renewal) = guarded.on_message(Incoming::Text(&format!("Bearer {}", token(expires)))) else {
        panic!("the token is not checked");
    };
    renewal.await;
    assert!(!is_closed_by_a_tick(&mut guarded));
    assert_eq!(guarded.grant.expires.load(Ordering::Relaxed) / 1000, expires.0 / 1000);
}
