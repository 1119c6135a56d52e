//! The keys and formats agree with `clients/js/vectors.json`, which the JavaScript library checks too.

use hex::FromHex;
use serde_json::Value;
use waystation::client::{Identity, Pointer};
use waystation::crypto::identity::BoxKey;
use waystation::wire::attachment::ChunkSealer;
use waystation::wire::blob::{self, PREFIX_BYTES, Sealer, SharedBody};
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
    for vector in vectors["invalid_blobs"].as_array().unwrap() {
        assert!(blob::open(&bob, &bytes(&vector["blob"])).is_err(), "{}", vector["what"]);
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
