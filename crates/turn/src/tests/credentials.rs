//! Tests of authentication: challenges, nonces, expired and wrong credentials, and the limit for unauthenticated
//! requests.

use std::num::NonZeroU32;

use stun_types::attribute::{
    AttributeStaticType as _, AttributeWrite, Fingerprint, MessageIntegrity, Nonce, Realm, UnknownAttributes, Username,
};
use stun_types::message::{BINDING, IntegrityAlgorithm, MessageWrite, MessageWriteExt};
use turn_types::attribute::DontFragment;
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CONNECT, CREATE_PERMISSION, REFRESH};

use super::messages::{REALM, Response, SECRET, START, UDP, User, With, request};
use super::support::{Node, peer};
use crate::Transport;
use waystation_config::Secret;
use waystation_observe::metrics::SecretName;

const HOUR: u64 = 3600;

#[test]
fn a_new_client_gets_a_challenge_and_takes_no_memory() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let challenge = node.response(&alice, &request(ALLOCATE, &[UDP]).finish()).unwrap();
    assert_eq!((challenge.error(), challenge.realm().as_deref()), (Some(401), Some(REALM)));
    assert!(challenge.0.len() <= 200 && challenge.message().has_attribute(Fingerprint::TYPE));
    assert!(!node.workers[0].has_allocation(alice.client));
    node.assert_idle();
    let signed = alice.sign(request(ALLOCATE, &[UDP]), &challenge.nonce().unwrap());
    assert_eq!(node.response(&alice, &signed).unwrap().error(), None);
}

#[test]
fn a_binding_response_has_the_address_of_the_client_and_is_short() {
    let (mut node, mut alice) = (Node::new(), User::new("alice", 1));
    for address in ["198.51.100.1:9", "[2001:db8::7]:9"] {
        alice.client.address = address.parse().unwrap();
        let response = node.response(&alice, &request(BINDING, &[]).finish()).unwrap();
        assert_eq!((response.error(), response.mapped()), (None, Some(alice.client.address)));
        assert!(response.0.len() <= 100);
    }
}

#[test]
fn a_signed_request_without_name_realm_or_nonce_is_malformed() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let nonce = node.shared.nonces.make(alice.client.address, node.now.wall);
    let parts: [Box<dyn AttributeWrite>; 3] = [
        Box::new(Username::new(&alice.name).unwrap()),
        Box::new(Realm::new(REALM).unwrap()),
        Box::new(Nonce::new(&nonce).unwrap()),
    ];
    for missing in 0..=parts.len() {
        let mut message = request(ALLOCATE, &[UDP]);
        for (_, part) in parts.iter().enumerate().filter(|(index, _)| *index != missing) {
            message.add_attribute(&**part).unwrap();
        }
        message.add_message_integrity_with_key(&alice.key, IntegrityAlgorithm::Sha1).unwrap();
        let is_whole = missing == parts.len();
        assert_eq!(node.response(&alice, &message.finish()).unwrap().error(), (!is_whole).then_some(400));
    }
}

/// A challenge without a list of algorithms requires SHA-1, and attributes after a FINGERPRINT do not count.
#[test]
fn requests_without_a_sha1_signature_are_refused() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let nonce = node.shared.nonces.make(alice.client.address, node.now.wall);
    let message = || {
        let mut message = request(ALLOCATE, &[UDP]);
        message.add_attribute(&Username::new(&alice.name).unwrap()).unwrap();
        message.add_attribute(&Realm::new(REALM).unwrap()).unwrap();
        message.add_attribute(&Nonce::new(&nonce).unwrap()).unwrap();
        message
    };
    let mut sha256 = message();
    sha256.add_message_integrity_with_key(&alice.key, IntegrityAlgorithm::Sha256).unwrap();
    let mut behind = message();
    behind.add_fingerprint().unwrap();
    let mut behind = behind.finish();
    // The signature covers the length of the header, which counts the signature: 24 bytes.
    let length = u16::try_from(behind.len() - 20 + 24).unwrap();
    behind[2..4].copy_from_slice(&length.to_be_bytes());
    let signature = MessageIntegrity::compute(&[behind.as_slice()], &alice.key).unwrap();
    behind.extend([0, 8, 0, 20]);
    behind.extend(signature);
    for bytes in [sha256.finish(), behind] {
        let response = node.response(&alice, &bytes).unwrap();
        assert_eq!((response.error(), response.nonce().is_some()), (Some(401), true));
    }
}

#[test]
fn a_nonce_is_valid_for_an_hour_and_then_replaced() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let old = node.signed(&alice, ALLOCATE, &[UDP]);
    node.pass(HOUR + 1);
    let stale = node.response(&alice, &old).unwrap();
    assert_eq!((stale.error(), stale.realm().as_deref()), (Some(438), Some(REALM)));
    let signed = alice.sign(request(ALLOCATE, &[UDP]), &stale.nonce().unwrap());
    assert_eq!(node.response(&alice, &signed).unwrap().error(), None);
}

/// Otherwise a recorded request that ends one allocation could end the user's others at that address.
#[test]
fn a_nonce_for_all_ports_changes_no_allocation_of_another_port() {
    let (mut node, users) = (Node::new(), [1, 2].map(|port| User::new("alice", port)));
    for user in &users {
        node.allocate(user);
    }
    let nonce = node.shared.nonces.make_for_all_ports(users[0].client.address, node.now.wall);
    let recorded = users[0].sign(request(REFRESH, &[With::Lifetime(0)]), &nonce);
    let errors = [1, 0].map(|user| node.response(&users[user], &recorded).unwrap().error());
    assert_eq!(errors, [Some(438), None]);
}

#[test]
fn expired_credentials_remain_valid_for_their_allocation_only() {
    let mut node = Node::new();
    let [calls, comes_late] = [1, 2].map(|port| User::until("alice", port, START + 60));
    node.allocate(&calls);
    node.pass(60);
    let refused = node.ask(&comes_late, ALLOCATE, &[UDP]);
    assert_eq!((refused.error(), refused.realm().as_deref()), (Some(401), Some(REALM)));
    assert!(refused.nonce().is_some());
    for _ in 0..3 {
        node.pass(500);
        assert_eq!(node.ask(&calls, REFRESH, &[]).error(), None);
        node.permit(&calls, peer(1));
    }
    assert_eq!(node.ask(&calls, REFRESH, &[With::Lifetime(0)]).error(), None);
    assert_eq!(node.ask(&calls, ALLOCATE, &[UDP]).error(), Some(401));
}

#[test]
fn credentials_signed_with_the_secondary_secret_are_accepted() {
    let mut node = Node::with(|settings| settings.secret = Secret::new(b"the next secret of the nodes"));
    let alice = User::new("alice", 1);
    let request = node.signed(&alice, ALLOCATE, &[UDP]);
    assert_eq!(node.response(&alice, &request).unwrap().error(), Some(401));
    assert!(node.shared.secondary_secret.set(Secret::new(SECRET)).is_ok());
    node.allocate(&alice);
    assert_eq!(node.ask(&alice, REFRESH, &[]).error(), None);
    let uses = node.shared.metrics.secondary_secret_uses.get_or_create(&SecretName { secret: "cluster" }).get();
    assert_eq!(uses, 1, "the allocation has its password");
}

#[test]
fn an_allocation_accepts_requests_of_its_user_only() {
    let (mut node, alice, bob) = (Node::new(), User::new("alice", 1), User::new("bob", 1));
    node.allocate(&alice);
    let (end, channel) = ([With::Lifetime(0)], [With::Channel(0x4000), With::Peer(peer(1))]);
    for (method, attributes) in [(REFRESH, &end[..]), (CREATE_PERMISSION, &channel[1..]), (CHANNEL_BIND, &channel[..])]
    {
        assert_eq!(node.ask(&bob, method, attributes).error(), Some(441));
    }
    assert_eq!(node.ask(&bob, ALLOCATE, &[UDP]).error(), Some(437));
    let forged = User { name: alice.name.clone(), ..bob };
    let request = node.signed(&forged, REFRESH, &[With::Lifetime(0)]);
    assert_eq!(node.response(&forged, &request).unwrap().error(), Some(401));
    assert_eq!(node.ask(&alice, REFRESH, &[]).error(), None);
}

#[test]
fn unknown_required_attributes_are_listed() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let (change, unread) = (With::Raw(0x0003, &[0, 0, 0, 6]), With::Raw(0x8fff, b"whatever"));
    let response = node.response(&alice, &request(BINDING, &[change, unread]).finish()).unwrap();
    let unknown = |response: &Response| response.message().attribute::<UnknownAttributes>().unwrap();
    assert_eq!(response.error(), Some(420));
    assert!(unknown(&response).has_attribute(0x0003.into()) && !unknown(&response).has_attribute(0x8fff.into()));
    let response = node.ask(&alice, ALLOCATE, &[UDP, With::Raw(DontFragment::TYPE.value(), &[])]);
    assert_eq!(response.error(), Some(420));
    assert!(unknown(&response).has_attribute(DontFragment::TYPE));
    assert_eq!(node.ask(&alice, ALLOCATE, &[UDP, unread]).error(), None);
}

#[test]
fn above_the_rate_unauthenticated_requests_get_no_response() {
    let mut node = Node::with(|settings| settings.config.address_rate = NonZeroU32::new(3).unwrap());
    let [alice, neighbour] = [1, 2].map(|port| User::new("alice", port));
    for method in [BINDING, ALLOCATE, CONNECT] {
        assert!(node.response(&alice, &request(method, &[]).finish()).is_some());
    }
    for method in [BINDING, ALLOCATE, CONNECT] {
        assert_eq!(node.response(&neighbour, &request(method, &[]).finish()), None);
    }
    assert_eq!(node.shared.metrics.refusal_log.since_last_line("RELAY_TURN_ADDRESS_RATE_LIMIT"), 3);
    let elsewhere = User::new("bob", 1).at([198, 51, 100, 2]);
    assert!(node.response(&elsewhere, &request(BINDING, &[]).finish()).is_some());
    // The address of a connection cannot be forged, and requests with valid credentials are not limited.
    let mut over_tcp = alice.clone();
    over_tcp.client.transport = Transport::Tcp;
    assert!(node.response(&over_tcp, &request(BINDING, &[]).finish()).is_some());
    node.allocate(&alice);
}

/// Others at its address, or whoever forges that, can use up the budget.
#[test]
fn above_the_rate_a_client_gets_a_new_nonce_for_its_allocation() {
    let mut node = Node::with(|settings| settings.config.address_rate = NonZeroU32::MIN);
    let alice = User::new("alice", 1);
    node.ask(&alice, ALLOCATE, &[UDP, With::Lifetime(3600)]);
    let [refresh, forged] = [alice.clone(), User::new("bob", 1)].map(|user| node.signed(&user, REFRESH, &[]));
    node.pass(HOUR / 2);
    node.ask(&alice, REFRESH, &[With::Lifetime(3600)]);
    node.pass(HOUR / 2 + 1);
    assert!(node.response(&alice, &request(BINDING, &[]).finish()).is_some());
    for refused in [request(BINDING, &[]).finish(), request(REFRESH, &[]).finish(), forged] {
        assert_eq!(node.response(&alice, &refused), None);
    }
    let stale = node.response(&alice, &refresh).unwrap();
    assert_eq!((stale.error(), stale.nonce().is_some()), (Some(438), true));
}

/// Source addresses can be forged.
#[test]
fn a_flood_from_forged_addresses_does_not_keep_others_from_a_response() {
    let mut node = Node::with(|settings| {
        settings.config.address_rate = NonZeroU32::new(100).unwrap();
        settings.tracked_addresses = 100;
    });
    let (alice, forged) = (User::new("alice", 1), User::new("mallory", 1));
    let binding = request(BINDING, &[]).finish();
    for [high, low] in (0..1000_u16).map(u16::to_be_bytes) {
        node.response(&forged.clone().at([192, 0, high, low]), &binding);
    }
    assert!(node.response(&alice, &binding).is_some());
}

#[test]
fn other_messages_than_requests_get_no_response() {
    let (mut node, alice) = (Node::new(), User::new("alice", 1));
    let binding = request(BINDING, &[]).finish();
    let mut long = request(BINDING, &[]).finish();
    long[2..4].copy_from_slice(&u16::MAX.to_be_bytes());
    long.resize(20 + usize::from(u16::MAX), 0);
    let response = node.response(&alice, &binding).unwrap().0;
    let others: [&[u8]; 8] =
        [&[], &[0], &[0x40], &[0x80; 40], b"GET / HTTP/1.1\r\n\r\n", &binding[..19], &long, &response];
    for bytes in others {
        assert!(node.receive(&alice, bytes).is_empty());
    }
}
