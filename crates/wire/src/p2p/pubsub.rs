//! Messages of gossipsub and floodsub (specs/pubsub, "The RPC" and "The Message"), framed by [`super::delimited`].
//!
//! Published messages are forwarded unchanged, including unknown fields. The signature covers all fields but the
//! signature itself and the key, and the key must belong to the message's source. Unknown fields are covered too,
//! because go-libp2p-pubsub signs and verifies them. Of the control messages only announcements (IHAVE) are read: a
//! relay that forwards every message at once has no mesh.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, encode_varint, encoded_len_varint, skip_field};

/// Largest RPC that is written (specs/pubsub, "The Message"). go-libp2p reads no larger one.
pub const MAX_RPC_BYTES: usize = 1 << 20;

/// Largest RPC that all stock peers read, with its length prefix. It is the default of rust-libp2p.
pub const MAX_SMALL_FRAME_BYTES: usize = 3 + 65_536;

/// Largest RPC that is read. It is larger than [`MAX_RPC_BYTES`], because stock peers limit only the data that they
/// write, not the fields around it.
pub const MAX_READ_BYTES: usize = MAX_RPC_BYTES + 1024;

/// Prefix of a message's signed bytes (specs/pubsub, "Message Signing").
const SIGNATURE_PREFIX: &[u8] = b"libp2p-pubsub:";

/// Key of a published message in an RPC: field 2, length-delimited.
const PUBLISH_KEY: u8 = 2 << 3 | 2;

/// The fields of a message that its signature does not cover: the signature and the key.
const UNSIGNED_FIELDS: [u32; 2] = [5, 6];

/// The bytes are not a gossipsub RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is no RPC of gossipsub")]
pub struct RpcError;

/// An RPC from a peer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rpc {
    /// The topics that the peer subscribes to and unsubscribes from, in the order sent.
    pub subscriptions: Vec<Subscription>,
    /// The published messages, unparsed; see [`read_message`].
    pub messages: Vec<Bytes>,
    /// The messages that the peer has, and sends on request.
    pub announced: Vec<Announced>,
}

/// An announcement of messages (IHAVE).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Announced {
    /// Their topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Their ids. By default an id is the source, followed by the sequence number.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub ids: Vec<Bytes>,
}

/// A subscription to a topic, or its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// True to subscribe, false to unsubscribe.
    pub subscribe: bool,
    /// The topic.
    pub topic: String,
}

/// A message with all fields that a signed one needs. The caller verifies the signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The id of the peer that published the message.
    pub source: Bytes,
    /// The sequence number that the source gave the message. It has eight bytes, except that js-libp2p's floodsub
    /// leaves out leading zeros.
    pub number: Bytes,
    /// The topic.
    pub topic: String,
    /// The signature over [`Published::signed_bytes`].
    pub signature: Bytes,
    /// The source's key, a `PublicKey` message of libp2p. Missing if the source's id contains the key.
    pub key: Option<Bytes>,
    /// The message as received.
    bytes: Bytes,
    /// The parts of `bytes` that the signature covers.
    signed: [Range<usize>; UNSIGNED_FIELDS.len() + 1],
}

/// Reads an RPC. Memory use is at most some tens of times the length of `rpc`, and the time grows only with that
/// length.
///
/// # Errors
/// [`RpcError`] if the bytes cannot be parsed.
pub fn read(rpc: Bytes) -> Result<Rpc, RpcError> {
    let rpc = RpcMessage::decode(rpc).map_err(|_| RpcError)?;
    let subscription =
        |option: SubOpts| Some(Subscription { subscribe: option.subscribe.unwrap_or_default(), topic: option.topic? });
    Ok(Rpc {
        subscriptions: rpc.subscriptions.into_iter().filter_map(subscription).collect(),
        messages: rpc.publish,
        announced: rpc.control.map(|control| control.ihave).unwrap_or_default(),
    })
}

/// Why a published message cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageError {
    /// It cannot be decoded.
    Malformed,
    /// Its source is missing.
    Source,
    /// Its sequence number is missing, or has more than eight bytes.
    Number,
    /// It has no topic, or several.
    Topic,
    /// It has no signature.
    Unsigned,
    /// It does not fit into an RPC.
    TooLarge,
}

/// Reads a published message.
///
/// # Errors
/// The first check that fails.
pub fn read_message(bytes: Bytes) -> Result<Published, MessageError> {
    let message = PubsubMessage::decode(bytes.clone()).map_err(|_| MessageError::Malformed)?;
    let signed = signed_parts(&bytes).ok_or(MessageError::Malformed)?;
    let source = message.from.filter(|source| !source.is_empty()).ok_or(MessageError::Source)?;
    let number = message.seqno.filter(|number| (1..=8).contains(&number.len())).ok_or(MessageError::Number)?;
    let [topic] = <[String; 1]>::try_from(message.topic).map_err(|_| MessageError::Topic)?;
    let signature = message.signature.filter(|signature| !signature.is_empty()).ok_or(MessageError::Unsigned)?;
    let key = message.key.filter(|key| !key.is_empty());
    let message = Published { source, number, topic, signature, key, bytes, signed };
    if message.rpc_bytes() > MAX_RPC_BYTES { Err(MessageError::TooLarge) } else { Ok(message) }
}

/// Returns the parts of a message that its signature covers, in order. `None` if the signature or the key occurs twice:
/// only the last one counts, so the first could carry arbitrary unsigned data.
fn signed_parts(message: &[u8]) -> Option<[Range<usize>; UNSIGNED_FIELDS.len() + 1]> {
    let mut parts = [const { 0..0 }; UNSIGNED_FIELDS.len() + 1];
    let mut rest = message;
    let mut start = 0;
    let mut found = [false; UNSIGNED_FIELDS.len()];
    let mut count = 0;
    while rest.has_remaining() {
        let at = message.len() - rest.len();
        let (field, wire_type) = decode_key(&mut rest).ok()?;
        skip_field(wire_type, field, &mut rest, DecodeContext::default()).ok()?;
        let Some(nth) = UNSIGNED_FIELDS.iter().position(|unsigned| *unsigned == field) else { continue };
        if std::mem::replace(&mut found[nth], true) {
            return None;
        }
        parts[count] = start..at;
        count += 1;
        start = message.len() - rest.len();
    }
    parts[count] = start..message.len();
    Some(parts)
}

impl Published {
    /// Returns the bytes that the signature covers.
    #[must_use]
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut signed = Vec::with_capacity(SIGNATURE_PREFIX.len() + self.bytes.len());
        signed.extend_from_slice(SIGNATURE_PREFIX);
        self.signed.iter().for_each(|part| signed.extend_from_slice(&self.bytes[part.clone()]));
        signed
    }

    /// Copies the message into a buffer of its own. The buffer of the received RPC may be much larger, and would
    /// otherwise stay in memory.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(&self.bytes)
    }

    /// Returns an RPC that publishes the message, with its length prefix.
    #[must_use]
    pub fn framed(&self) -> Bytes {
        let rpc = self.rpc_bytes();
        let mut framed = BytesMut::with_capacity(encoded_len_varint(rpc as u64) + rpc);
        encode_varint(rpc as u64, &mut framed);
        framed.put_u8(PUBLISH_KEY);
        encode_varint(self.bytes.len() as u64, &mut framed);
        framed.put_slice(&self.bytes);
        framed.freeze()
    }

    fn rpc_bytes(&self) -> usize {
        1 + encoded_len_varint(self.bytes.len() as u64) + self.bytes.len()
    }
}

/// Returns an RPC that subscribes to each topic (true) or unsubscribes from it (false), with its length prefix.
#[must_use]
pub fn subscribe_rpc<'a>(topics: impl IntoIterator<Item = (&'a str, bool)>) -> Vec<u8> {
    let option = |(topic, subscribe): (&str, _)| SubOpts { subscribe: Some(subscribe), topic: Some(topic.to_owned()) };
    let rpc = RpcMessage { subscriptions: topics.into_iter().map(option).collect(), ..RpcMessage::default() };
    super::delimited::framed(&rpc)
}

/// Returns an RPC that requests the messages with these ids (IWANT), with its length prefix.
#[must_use]
pub fn request_rpc(ids: Vec<Bytes>) -> Vec<u8> {
    let control = RequestControl { iwant: vec![IWant { ids }] };
    super::delimited::framed(&RequestRpc { control: Some(control) })
}

#[derive(Clone, PartialEq, Message)]
struct RpcMessage {
    #[prost(message, repeated, tag = "1")]
    subscriptions: Vec<SubOpts>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    publish: Vec<Bytes>,
    #[prost(message, optional, tag = "3")]
    control: Option<Control>,
}

#[derive(Clone, PartialEq, Message)]
struct Control {
    #[prost(message, repeated, tag = "1")]
    ihave: Vec<Announced>,
}

/// An RPC that is only written. The requests of peers are skipped without taking memory.
#[derive(Clone, PartialEq, Message)]
struct RequestRpc {
    #[prost(message, optional, tag = "3")]
    control: Option<RequestControl>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestControl {
    #[prost(message, repeated, tag = "2")]
    iwant: Vec<IWant>,
}

#[derive(Clone, PartialEq, Message)]
struct IWant {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    ids: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct SubOpts {
    #[prost(bool, optional, tag = "1")]
    subscribe: Option<bool>,
    #[prost(string, optional, tag = "2")]
    topic: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct PubsubMessage {
    #[prost(bytes = "bytes", optional, tag = "1")]
    from: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    data: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    seqno: Option<Bytes>,
    #[prost(string, repeated, tag = "4")]
    topic: Vec<String>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    signature: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    key: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message() -> PubsubMessage {
        PubsubMessage {
            from: Some(vec![0, 1, 9].into()),
            data: Some(b"hello".to_vec().into()),
            seqno: Some(vec![7; 8].into()),
            topic: vec!["dusk/sync".to_owned()],
            signature: Some(vec![3; 64].into()),
            key: None,
        }
    }

    fn read_back(message: &PubsubMessage) -> Result<Published, MessageError> {
        read_message(message.encode_to_vec().into())
    }

    #[test]
    fn subscriptions_are_read_and_a_graft_is_ignored() {
        let control = [0x1a, 0x05, 0x1a, 0x03, 0x0a, 0x01, b'a'];
        let bytes = [&[0x0a, 0x05, 0x08, 0x01, 0x12, 0x01, b'a', 0x0a, 0x03, 0x12, 0x01, b'b'][..], &control].concat();
        let subscription = |subscribe, topic: &str| Subscription { subscribe, topic: topic.to_owned() };
        let rpc = Rpc { subscriptions: vec![subscription(true, "a"), subscription(false, "b")], ..Rpc::default() };
        assert_eq!(read(bytes.clone().into()), Ok(rpc));
        assert_eq!(read(bytes[..bytes.len() - 1].to_vec().into()), Err(RpcError), "cut off");
        let written = subscribe_rpc([("a", true), ("bc", false)]);
        assert_eq!(written[..], [15, 0x0a, 5, 8, 1, 0x12, 1, b'a', 0x0a, 6, 8, 0, 0x12, 2, b'b', b'c']);
    }

    #[test]
    fn announcements_are_read_and_requests_are_written() {
        // The id is not UTF-8, although go-libp2p-pubsub declares it as a string.
        let ihave = [0x1a, 9, 0x0a, 7, 0x0a, 1, b'a', 0x12, 2, 0xff, 7];
        let announced = Announced { topic: "a".to_owned(), ids: vec![vec![0xff, 7].into()] };
        assert_eq!(request_rpc(announced.ids.clone()), [8, 0x1a, 6, 0x12, 4, 0x0a, 2, 0xff, 7]);
        assert_eq!(read(ihave.to_vec().into()).unwrap().announced, [announced]);
    }

    #[test]
    fn a_message_is_forwarded_unchanged() {
        let bytes = Bytes::from(message().encode_to_vec());
        let published = read_message(bytes.clone()).unwrap();
        assert_eq!(published.to_bytes(), bytes);
        let framed = published.framed();
        let rpc = read(framed.slice(1..)).unwrap();
        assert_eq!((framed[0] as usize, rpc.messages), (framed.len() - 1, vec![bytes]));
        let unsigned = PubsubMessage { signature: None, ..message() }.encode_to_vec();
        assert_eq!(published.signed_bytes(), [b"libp2p-pubsub:", &unsigned[..]].concat());
    }

    #[test]
    fn an_incomplete_message_has_its_own_error() {
        let bad = [
            (PubsubMessage { from: None, ..message() }, MessageError::Source),
            (PubsubMessage { from: Some(Bytes::new()), ..message() }, MessageError::Source),
            (PubsubMessage { seqno: None, ..message() }, MessageError::Number),
            (PubsubMessage { seqno: Some(vec![7; 9].into()), ..message() }, MessageError::Number),
            (PubsubMessage { seqno: Some(Bytes::new()), ..message() }, MessageError::Number),
            (PubsubMessage { topic: Vec::new(), ..message() }, MessageError::Topic),
            (PubsubMessage { topic: vec!["a".into(), "b".into()], ..message() }, MessageError::Topic),
            (PubsubMessage { signature: None, ..message() }, MessageError::Unsigned),
            (PubsubMessage { signature: Some(Bytes::new()), ..message() }, MessageError::Unsigned),
            (PubsubMessage { data: Some(vec![0; MAX_RPC_BYTES - 50].into()), ..message() }, MessageError::TooLarge),
        ];
        for (message, why) in bad {
            assert_eq!(read_back(&message), Err(why));
        }
        assert_eq!(read_message(vec![0x0a, 9].into()), Err(MessageError::Malformed));
    }

    #[test]
    fn the_largest_message_makes_the_largest_rpc_that_peers_read() {
        let with = |bytes: usize| read_back(&PubsubMessage { data: Some(vec![1; bytes].into()), ..message() });
        let longest = (0..=MAX_RPC_BYTES).rev().find(|bytes| with(*bytes).is_ok()).unwrap();
        assert!(longest > 1_048_000, "{longest}");
        let framed = with(longest).unwrap().framed();
        assert_eq!(framed.len(), 3 + MAX_RPC_BYTES);
        assert_eq!(with(longest + 1), Err(MessageError::TooLarge));
    }

    /// An unknown field: number 100, length-delimited.
    fn unknown(content: &[u8]) -> Vec<u8> {
        [&[0xa2, 0x06, u8::try_from(content.len()).unwrap()][..], content].concat()
    }

    /// go-libp2p-pubsub signs the known fields, then the unknown ones, and writes signature and key between them.
    #[test]
    fn unknown_fields_are_signed_and_forwarded() {
        let content = PubsubMessage { signature: None, ..message() }.encode_to_vec();
        let proof =
            PubsubMessage { signature: message().signature, key: Some(vec![8; 9].into()), ..PubsubMessage::default() };
        let bytes = [&content[..], &proof.encode_to_vec(), &unknown(b"later")].concat();
        let published = read_message(bytes.clone().into()).unwrap();
        assert_eq!(published.signed_bytes(), [SIGNATURE_PREFIX, &content, &unknown(b"later")].concat());
        assert_eq!(published.to_bytes(), bytes);
        assert_eq!((published.signature, published.key), (proof.signature.unwrap(), proof.key));
    }

    #[test]
    fn unsigned_data_is_not_forwarded() {
        let signature = PubsubMessage { signature: Some(b"anything".to_vec().into()), ..PubsubMessage::default() };
        let twice = [signature.encode_to_vec(), message().encode_to_vec()].concat();
        assert_eq!(read_message(twice.into()), Err(MessageError::Malformed));
    }

    proptest! {
        #[test]
        fn a_message_is_forwarded_unchanged_in_any_field_order(
            source in prop::collection::vec(any::<u8>(), 1..40),
            number: [u8; 8],
            data: Option<Vec<u8>>,
            topic: String,
            signature in prop::collection::vec(any::<u8>(), 1..80),
            key in prop::option::of(prop::collection::vec(any::<u8>(), 1..80)),
            junk in prop::collection::vec(any::<u8>(), 0..20),
            order in Just([0, 1, 2, 3]).prop_shuffle(),
        ) {
            let content = PubsubMessage {
                from: Some(source.into()),
                data: data.map(Bytes::from),
                seqno: Some(number.to_vec().into()),
                topic: vec![topic],
                signature: None,
                key: None,
            };
            let signature = PubsubMessage { signature: Some(signature.into()), ..PubsubMessage::default() };
            let key = PubsubMessage { key: key.map(Bytes::from), ..PubsubMessage::default() };
            let parts = [content.encode_to_vec(), unknown(&junk), signature.encode_to_vec(), key.encode_to_vec()];
            let written = |chosen: &[usize]| -> Vec<u8> {
                order.iter().filter(|part| chosen.contains(part)).flat_map(|part| parts[*part].clone()).collect()
            };
            let whole = written(&[0, 1, 2, 3]);
            let published = read_message(whole.clone().into()).unwrap();
            prop_assert_eq!(published.signed_bytes(), [SIGNATURE_PREFIX, &written(&[0, 1])].concat());
            prop_assert_eq!(&published.to_bytes()[..], &whole[..]);
            let framed = published.framed();
            let rpc = read(framed.slice(framed.len() - published.rpc_bytes()..)).unwrap();
            prop_assert_eq!(rpc.messages, vec![Bytes::from(whole)]);
        }

        #[test]
        fn arbitrary_bytes_are_read_or_rejected(bytes: Vec<u8>) {
            let _any = (read(bytes.clone().into()), read_message(bytes.into()));
        }
    }
}
