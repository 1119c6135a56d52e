//! Keys, formats, URLs and proxies agree with `clients/js/vectors.json`, which the JavaScript library checks too.

use std::sync::Arc;

use hex::FromHex;
use rustls::RootCertStore;
use serde_json::Value;
use waystation::client::mailbox_url::MailboxUrl;
use waystation::client::{Identity, Pointer};
use waystation::crypto::identity::BoxKey;
use waystation::outbound::{Outbound, Proxy};
use waystation::wire::attachment::ChunkSealer;
use waystation::wire::blob::{self, PREFIX_BYTES, Sealer, SharedBody, Unreadable};
use waystation::wire::vauchi::proof::Proof;

fn vectors() -> Value {
    serde_json::from_str(include_str!("../../../clients/js/vectors.json")).unwrap()
}

fn bytes(value: &Value) -> Vec<u8> {
    Vec::from_hex(value.as_str().unwrap()).unwrap()
}

fn array<const N: usize>(value: &Value) -> [u8; N] {
    bytes(value).try_into().unwrap()
}

fn identities(vectors: &Value) -> [Identity; 2] {
    ["alice", "bob"].map(|name| Identity::from_seed(array(&vectors[name]["seed"])).unwrap())
}

#[test]
fn identities_and_their_shared_key() {
    let vectors = vectors();
    let [alice, bob] = identities(&vectors);
    for (identity, other, vector) in [(&alice, &bob, &vectors["alice"]), (&bob, &alice, &vectors["bob"])] {
        assert_eq!(
            (identity.id().0, vector["secret"].as_str()),
            (array(&vector["id"]), Some(&*identity.export_secret()))
        );
        assert_eq!(identity.shared_key(other.id()).unwrap().0, array(&vectors["shared_key"]));
    }
}

#[test]
fn the_challenge() {
    let vectors = vectors();
    let ([alice, _], challenge) = (identities(&vectors), &vectors["challenge"]);
    let (key, request) = (alice.signing_key(), &challenge["request"]);
    let proof = Proof::ask_for_challenge(key, [1; 32], request["timestamp"].as_u64().unwrap());
    assert_eq!((proof.nonce, proof.signature), (array(&request["nonce"]), array(&request["signature"])));
    let signature = Proof::sign_response(key, &array(&challenge["answer"]["challenge"]));
    assert_eq!(signature, array(&challenge["response"]["signature"]));
}

#[test]
fn blobs_of_both_formats() {
    let vectors = vectors();
    let [alice, bob] = identities(&vectors);
    for vector in vectors["blobs"].as_array().unwrap() {
        let (from, chunk) = blob::open(&bob, &bytes(&vector["blob"])).unwrap();
        assert_eq!((from, &chunk.data[..]), (alice.id(), &bytes(&vector["data"])[..]));
        assert_eq!(vector["message_id"], chunk.id.to_string());
        assert!(
            vector["kind"] == chunk.kind as u8 && vector["total"] == chunk.total && vector["offset"] == chunk.offset
        );

        // A new blob has another nonce and body key, so its plaintext is compared up to that key.
        let sealer = Sealer::new(&alice, bob.id()).unwrap();
        let (sealed, random_bytes) = match vector["format"] == 1 {
            true => (sealer.seal(&chunk), 0),
            false => (sealer.seal_prefix(&chunk, &SharedBody::seal(&chunk.data)), 64),
        };
        let (start, expected) = (&bytes(&vector["blob"])[..33], bytes(&vector["plaintext"]));
        let (nonce, sealed_box) = sealed.strip_prefix(start).unwrap().split_first_chunk().unwrap();
        let plaintext = BoxKey(array(&vectors["shared_key"])).open(nonce, sealed_box).unwrap();
        assert_eq!(plaintext[..plaintext.len() - random_bytes], expected[..expected.len() - random_bytes]);
        assert!(random_bytes == 0 || sealed.len() == PREFIX_BYTES);
    }
}

#[test]
fn blobs_that_are_deleted_as_unreadable_and_blobs_that_wait_for_a_later_version() {
    let vectors = vectors();
    let [_, bob] = identities(&vectors);
    for (list, is_later) in [("invalid_blobs", false), ("later_blobs", true)] {
        for vector in vectors[list].as_array().unwrap() {
            let cause = blob::open(&bob, &bytes(&vector["blob"])).err();
            assert_eq!(cause.map(|cause| cause == Unreadable::LaterFormat), Some(is_later), "{}", vector["what"]);
        }
    }
}

#[test]
fn urls() {
    for vector in vectors()["urls"].as_array().unwrap() {
        let parsed = vector["url"].as_str().unwrap().parse::<MailboxUrl>();
        assert_eq!(parsed.ok().map(|url| url.relay.mailbox()).as_deref(), vector["websocket"].as_str(), "{vector}");
    }
}

#[test]
fn proxies() {
    for vector in vectors()["proxies"].as_array().unwrap() {
        let variables = vector["environment"].as_object().unwrap().iter();
        let environment = variables.map(|(name, value)| (name.clone(), value.as_str().unwrap().into())).collect();
        let relay = vector["url"].as_str().unwrap().parse::<MailboxUrl>().unwrap().relay;
        let scheme = if relay.is_tls() { "https" } else { "http" };
        let uri = format!("{scheme}://{}", relay.authority()).parse().unwrap();

        let outbound = Outbound::new(Arc::new(RootCertStore::empty()), &environment);
        let proxy = outbound.proxy.as_deref().filter(|_| outbound.has_proxy_for(&uri)).map(Proxy::values);
        let chosen = match proxy {
            Some((url, ..)) => url.to_string(),
            None if Proxy::is_unusable_for(&environment, &uri) => "unusable".to_owned(),
            None => "none".to_owned(),
        };
        assert_eq!(vector["proxy"], chosen, "{vector}");
        let authorization = proxy.and_then(|(_, authorization, _)| authorization);
        assert_eq!(authorization, vector["authorization"].as_str().map(str::as_bytes), "{vector}");
    }
}

#[test]
fn the_attachment() {
    let vector = &vectors()["attachment"];
    let sealer = ChunkSealer::new(&array(&vector["seed"]), array(&vector["key"])).unwrap();
    let [size, chunk_bytes] = ["size", "chunk_bytes"].map(|name| vector[name].as_u64().unwrap());
    let [name, media_type] = ["name", "media_type"].map(|name| vector[name].as_str().unwrap().to_owned());
    let mut pointer = sealer.pointer(size, chunk_bytes as u32, name, media_type);
    pointer.caption = bytes(&vector["caption"]).into();
    assert_eq!((pointer.id.0, pointer.encode().to_vec()), (array(&vector["id"]), bytes(&vector["pointer"])));
    assert_eq!(Pointer::decode(&bytes(&vector["pointer"])).as_ref(), Some(&pointer));
    for (index, chunk) in (0..).zip(vector["chunks"].as_array().unwrap()) {
        for stored in [bytes(&chunk["stored"]), sealer.seal(index, &bytes(&chunk["data"]))] {
            assert_eq!(pointer.open(index, &stored), Some(bytes(&chunk["data"])));
        }
    }
}
