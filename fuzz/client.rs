//! The input of `waystation receive`: the frames of a relay, the blobs and files of strangers, and a key file.

use std::panic::AssertUnwindSafe;

use bolero::check;
use bytes::Bytes;
use waystation::crypto::identity::{Identity, NONCE_BYTES};
use waystation::domain::clock::Millis;
use waystation::wire::attachment::{ChunkSealer, Pointer};
use waystation::wire::blob::{self, Chunk, Kind, MAX_MESSAGE_BYTES, MessageId, Sealer};
use waystation::wire::vauchi::reply::Reply;

use super::ITERATIONS;

#[test]
fn reply() {
    check!().with_iterations(ITERATIONS).for_each(|json: &[u8]| {
        let framed = [&u32::try_from(json.len()).unwrap().to_be_bytes()[..], json].concat();
        for frame in [json.to_vec(), framed] {
            match Reply::decode(&Bytes::from(frame)) {
                Ok(Reply::Answer { refusal: Some(refusal), .. }) => assert!(!refusal.reason.contains(char::is_control)),
                Ok(Reply::CaughtUp { gap: Some(reason) }) => assert!(!reason.contains(char::is_control)),
                Ok(Reply::Delivery(delivery)) => assert!(delivery.data.len() < json.len()),
                Ok(Reply::AttachmentChunk { data, .. }) => assert!(data.len() < json.len()),
                _ => {}
            }
        }
    });
}

/// Anybody can make a box that opens, so the input is also tried as the plaintext of one, in both formats.
#[test]
fn blob() {
    let [alice, bob] = [1, 2].map(|seed| AssertUnwindSafe(Identity::from_seed([seed; 32]).unwrap()));
    let key = alice.shared_key(bob.id()).unwrap();
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        assert!(blob::open(&bob, input).is_err());
        for (version, kind) in [(1, &[][..]), (2, &[0][..])] {
            let mut sealed = [&[version][..], &alice.id().0, &[0; NONCE_BYTES]].concat();
            let (boxed, body) = input.split_at(if version == 1 { input.len() } else { input.len().min(96) });
            key.seal_into(&mut sealed, &[0; NONCE_BYTES], &[kind, &alice.id().0, &bob.id().0, boxed]);
            if let Ok((from, chunk)) = blob::open(&bob, &[&sealed, body].concat()) {
                assert_eq!(from, alice.id());
                assert!(chunk.offset + chunk.data.len() <= chunk.total && chunk.total <= MAX_MESSAGE_BYTES);
            }
        }
    });
}

#[test]
fn pointer() {
    let bob = AssertUnwindSafe(Identity::from_seed([2; 32]).unwrap());
    let sealer = Sealer::new(&bob, bob.id()).unwrap();
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let (id, data) = (MessageId::first(Millis(0)), Bytes::copy_from_slice(input));
        let sealed = sealer.seal(&Chunk { kind: Kind::Pointer, id, total: data.len(), offset: 0, data });
        assert_eq!(blob::open(&bob, &sealed).is_ok(), Pointer::decode(input).is_some());
        let Some(pointer) = Pointer::decode(input) else { return };
        assert_eq!(pointer.offset(pointer.chunks()), pointer.size);
        assert_eq!(pointer.open(u32::MAX, input), None);
        let is_lossy = [&pointer.name, &pointer.media_type].iter().any(|text| text.contains('\u{fffd}'));
        assert!(is_lossy || pointer.encode() == input);
    });
}

/// The input is tried as a chunk, as the data of one, and as a pattern of changes to that one.
#[test]
fn attachment_chunk() {
    let sealer = AssertUnwindSafe(ChunkSealer::new(&[1; 32], [2; 32]).unwrap());
    check!().with_iterations(ITERATIONS / 10).for_each(|input: &[u8]| {
        let pointer = sealer.pointer(input.len() as u64, 1 << 20, String::new(), String::new());
        assert_eq!(pointer.open(0, input), None);
        let mut chunk = sealer.seal(0, input);
        assert_eq!(pointer.open(0, &chunk).as_deref(), Some(input));
        chunk.iter_mut().zip(input).for_each(|(byte, change)| *byte ^= change);
        assert_eq!(pointer.open(0, &chunk).is_some(), input.iter().all(|change| *change == 0));
    });
}

#[test]
fn secret() {
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let text = format!("waystation-secret-{}", String::from_utf8_lossy(input));
        if let Ok(identity) = Identity::import_secret(&text) {
            assert_eq!(Identity::import_secret(&identity.export_secret()).unwrap().id(), identity.id());
        }
    });
}
