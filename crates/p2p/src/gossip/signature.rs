//! Verifies the signatures of messages.

use libp2p::PeerId;
use libp2p::identity::PublicKey;

use waystation_wire::p2p::pubsub::Published;

/// The peer that signed the message. `None` if it is not the one that the message names as its source (specs/pubsub,
/// "Message Signing").
#[must_use]
pub fn signer(message: &Published) -> Option<PeerId> {
    let source = PeerId::from_bytes(&message.source).ok()?;
    let key = match &message.key {
        Some(key) => PublicKey::try_decode_protobuf(key).ok()?,
        None => inline_key(&source)?,
    };
    let is_valid = key.to_peer_id() == source && key.verify(&message.signed_bytes(), &message.signature);
    is_valid.then_some(source)
}

/// The public key that a peer id contains. The id of a long key is only its hash (specs/peer-ids, "Peer Ids"), so
/// the messages of peers with RSA and ECDSA keys carry the key.
fn inline_key(id: &PeerId) -> Option<PublicKey> {
    const IDENTITY: u64 = 0;

    let hash = id.as_ref();
    (hash.code() == IDENTITY).then(|| PublicKey::try_decode_protobuf(hash.digest()).ok()).flatten()
}

#[cfg(test)]
pub mod tests {
    use libp2p::identity::Keypair;
    use prost::Message;

    use super::*;
    use waystation_wire::p2p::pubsub::read_message;

    #[derive(Clone, PartialEq, Message)]
    struct RawMessage {
        #[prost(bytes = "vec", tag = "1")]
        from: Vec<u8>,
        #[prost(bytes = "vec", tag = "2")]
        data: Vec<u8>,
        #[prost(bytes = "vec", tag = "3")]
        seqno: Vec<u8>,
        #[prost(string, tag = "4")]
        topic: String,
        #[prost(bytes = "vec", tag = "5")]
        signature: Vec<u8>,
        #[prost(bytes = "vec", tag = "6")]
        key: Vec<u8>,
    }

    fn unsigned(source: &PeerId, number: u64, topic: &str) -> RawMessage {
        let (from, seqno) = (source.to_bytes(), number.to_be_bytes().to_vec());
        RawMessage { from, data: b"hello".to_vec(), seqno, topic: topic.to_owned(), ..RawMessage::default() }
    }

    fn signed(key: &Keypair, raw: RawMessage) -> RawMessage {
        let signature = key.sign(&[b"libp2p-pubsub:", &raw.encode_to_vec()[..]].concat()).unwrap();
        RawMessage { signature, ..raw }
    }

    fn read(raw: &RawMessage) -> Published {
        read_message(raw.encode_to_vec().into()).unwrap()
    }

    /// A message with a fixed source and an invalid signature.
    pub fn message(number: u64, topic: &str) -> Published {
        let source = PeerId::from_bytes(&[0, 1, 9]).unwrap();
        read(&RawMessage { signature: vec![1], ..unsigned(&source, number, topic) })
    }

    #[test]
    fn a_message_must_be_signed_by_its_source() {
        let (key, other) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let (id, another) = (key.public().to_peer_id(), other.public().to_peer_id());
        let good = signed(&key, unsigned(&id, 1, "x"));
        assert_eq!(signer(&read(&good)), Some(id));
        let with_key = RawMessage { key: key.public().encode_protobuf(), ..good.clone() };
        assert_eq!(signer(&read(&with_key)), Some(id), "the key is given twice");
        for bad in [
            RawMessage { key: other.public().encode_protobuf(), ..good.clone() },
            RawMessage { key: b"no key".to_vec(), ..good.clone() },
            RawMessage { data: b"hellp".to_vec(), ..good.clone() },
            RawMessage { seqno: vec![0; 8], ..good.clone() },
            RawMessage { topic: "y".to_owned(), ..good.clone() },
            RawMessage { from: another.to_bytes(), ..good },
            signed(&other, unsigned(&id, 1, "x")),
            signed(&key, RawMessage { from: b"nobody".to_vec(), ..unsigned(&id, 1, "x") }),
        ] {
            assert_eq!(signer(&read(&bad)), None, "{bad:?}");
        }
    }
}
