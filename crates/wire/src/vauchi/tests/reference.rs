//! Compares the parser with a plain serde program, which the shipped relay is: both must read every message alike.

use proptest::prelude::*;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::framed;
use crate::vauchi::incoming::Incoming;
use crate::vauchi::payload::reference::{EXAMPLES, Payload};
use crate::vauchi::payload::{ClientPayload, RecoveryKeyHash};

#[derive(Debug, PartialEq, Deserialize)]
struct Envelope {
    version: u8,
    message_id: String,
    timestamp: u64,
    payload: Payload,
}

/// Returns a valid hash in the form that the relay writes, and an empty string for an invalid one.
fn hash(text: &str) -> String {
    RecoveryKeyHash::parse(text).map(|hash| hash.to_string()).unwrap_or_default()
}

/// Reads `json` with serde, and converts the hashes as the relay does.
fn reference(json: &str) -> Option<Envelope> {
    let mut envelope: Envelope = serde_json::from_str(json).ok()?;
    match &mut envelope.payload {
        Payload::RecoveryProofStore { key_hash, .. } => *key_hash = hash(key_hash),
        Payload::RecoveryProofQuery { key_hashes } => {
            *key_hashes = key_hashes.iter().map(|text| hash(text)).filter(|text| !text.is_empty()).collect();
        }
        Payload::PurgeRequest { recovery_key_hash, .. } => {
            *recovery_key_hash = recovery_key_hash.take().map(|text| hash(&text)).filter(|text| !text.is_empty());
        }
        _ => {}
    }
    Some(envelope)
}

/// Reads `json` with the relay's parser. The result is written again, and read by the reference.
fn ours(json: &str) -> Option<Envelope> {
    let frame = framed(json);
    let message = Incoming::decode(&frame).ok()?;
    let written = message.encode();
    assert_eq!(Incoming::decode(&written).as_ref(), Ok(&message));
    Some(reference(std::str::from_utf8(&written[4..]).unwrap()).expect("a written message is valid"))
}

/// The names and JSON texts of an object's members.
type Members = Vec<(String, String)>;

fn hex_text() -> impl Strategy<Value = String> {
    prop_oneof![5 => "\"[0-9a-fA-F]{64}\"", 1 => "\"[0-9a-g]{0,3}\""]
}

fn byte_array() -> impl Strategy<Value = String> {
    proptest::collection::vec(any::<u8>(), 0..20).prop_map(|bytes| serde_json::to_string(&bytes).unwrap())
}

/// Generates a member of a payload, with a value of the type that its example has.
fn member(name: &str, example: &Value) -> BoxedStrategy<(String, String)> {
    let value = match (name, example) {
        ("type", kind) => Just(kind.to_string()).boxed(),
        ("signature", _) => prop_oneof![byte_array(), hex_text()].boxed(),
        ("status", _) => "\"(Stored|Delivered|ReceivedByRecipient|Failed|ReceivedByRelay)\"".boxed(),
        (_, Value::Bool(_)) => "true|false".boxed(),
        (_, Value::Number(_)) => any::<u64>().prop_map(|number| number.to_string()).boxed(),
        (_, Value::Array(items)) if items.iter().all(Value::is_number) => byte_array().boxed(),
        (_, Value::Array(_)) => {
            proptest::collection::vec(hex_text(), 0..4).prop_map(|texts| format!("[{}]", texts.join(","))).boxed()
        }
        _ => hex_text().boxed(),
    };
    (Just(name.to_owned()), value).boxed()
}

/// Payloads that the relay ignores.
const IGNORED: [&str; 3] = [
    r#"{"type":"PurgeResponse","blobs_deleted":"","device_sync_deleted":""}"#,
    r#"{"type":"HandshakeAck"}"#,
    r#"{"type":"Later","ciphertext":[],"version":1}"#,
];

fn examples() -> Vec<Map<String, Value>> {
    EXAMPLES.iter().chain(&IGNORED).map(|json| serde_json::from_str(json).unwrap()).collect()
}

/// Generates a name, often that of a known member.
fn any_name() -> impl Strategy<Value = String> {
    let known: Vec<_> = examples().iter().flat_map(Map::keys).filter(|name| *name != "type").cloned().collect();
    prop_oneof![4 => proptest::sample::select(known), 1 => "[a-z]{0,3}", 1 => Just("type".into())]
}

/// Generates a JSON value, often one that is nearly of some member's type.
fn any_value() -> impl Strategy<Value = String> {
    prop_oneof![
        Just("null".to_owned()),
        any::<bool>().prop_map(|flag| flag.to_string()),
        "-?(0|[1-9][0-9]{0,20})(\\.[0-9]{1,3})?(e[0-9])?",
        "\"[a-z\u{e9} ]{0,4}(\\\\n|\\\\u00e9|\\\\ud83d\\\\ude00)?\"",
        byte_array(),
        "\\[(1|256|-1|\"x\"|null|\\[\\])(, ?(1|0|255|1\\.0|\\{\\}))*\\]",
        "\\{(\"a\":(1|null|\\[1\\]|\\{\\}))?\\}",
    ]
}

/// A change to an object that may make it invalid.
#[derive(Debug, Clone)]
enum Mutation {
    Remove(prop::sample::Index),
    Replace(prop::sample::Index, String),
    Repeat(prop::sample::Index),
    Insert(prop::sample::Index, String, String),
}

impl Mutation {
    fn apply(self, members: &mut Members) {
        let count = members.len();
        match self {
            Self::Insert(at, name, value) => members.insert(at.index(count + 1), (name, value)),
            _ if count == 0 => {}
            Self::Remove(at) => drop(members.remove(at.index(count))),
            Self::Replace(at, value) => members[at.index(count)].1 = value,
            Self::Repeat(at) => members.push(members[at.index(count)].clone()),
        }
    }
}

fn mutation() -> impl Strategy<Value = Mutation> {
    let at = any::<prop::sample::Index>;
    prop_oneof![
        2 => at().prop_map(Mutation::Remove),
        2 => (at(), any_value()).prop_map(|(at, value)| Mutation::Replace(at, value)),
        1 => at().prop_map(Mutation::Repeat),
        4 => (at(), any_name(), any_value()).prop_map(|(at, name, value)| Mutation::Insert(at, name, value)),
    ]
}

/// Generates an object of `members` in any order, after up to `most` changes, with or without white space.
fn object(members: impl Strategy<Value = Members>, most: usize) -> impl Strategy<Value = String> {
    let mutations = proptest::collection::vec(mutation(), 0..=most);
    let space = proptest::sample::select(vec!["", " ", "\n\t"]);
    (members.prop_shuffle(), mutations, space).prop_map(|(mut members, mutations, space)| {
        mutations.into_iter().for_each(|mutation| mutation.apply(&mut members));
        let members: Vec<String> =
            members.iter().map(|(name, value)| format!("{space}\"{name}\"{space}:{space}{value}{space}")).collect();
        format!("{{{space}{}}}{space}", members.join(","))
    })
}

fn payload() -> impl Strategy<Value = String> {
    let members = proptest::sample::select(examples())
        .prop_flat_map(|example| example.iter().map(|(name, value)| member(name, value)).collect::<Vec<_>>());
    object(members, 2)
}

fn envelope() -> impl Strategy<Value = String> {
    let members = (any::<u8>(), hex_text(), any::<u64>(), payload()).prop_map(|(version, id, timestamp, payload)| {
        let members = [
            ("version", version.to_string()),
            ("message_id", id),
            ("timestamp", timestamp.to_string()),
            ("payload", payload),
        ];
        members.map(|(name, value)| (name.to_owned(), value)).to_vec()
    });
    object(members, 1)
}

#[test]
fn an_example_is_read_and_written_unchanged() {
    for payload in EXAMPLES {
        let json = format!(r#"{{"version":1,"message_id":"m","timestamp":1,"payload":{payload}}}"#);
        let frame = framed(&json);
        let message = Incoming::decode(&frame).unwrap();
        assert_ne!(message.payload, ClientPayload::Ignored, "{payload}");
        assert_eq!(std::str::from_utf8(&message.encode()[4..]).unwrap(), json);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    #[ignore = "slow"]
    fn a_message_is_read_as_the_reference_reads_it(json in envelope()) {
        // serde accepts an array for a type and its members. No client writes that, and the relay rejects it.
        let list = serde_json::from_str::<serde_json::Value>(&json).is_ok_and(|value| value["payload"].is_array());
        prop_assume!(!list);
        prop_assert_eq!(ours(&json), reference(&json));
    }
}
