//! The envelope of a request. The relay checks it in the order of the original relay and forwards it unchanged.

use std::borrow::Cow;
use std::fmt;

use aws_lc_rs::digest;
use memchr::memchr2;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::time;
use waystation_domain::clock::Millis;
use waystation_domain::limits::{MAX_ID_BYTES, REQUEST_TTL, REQUEST_TTL_MARGIN};

/// The members of a request that the relay uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The vault that the request is for.
    pub vault_id: Cow<'a, str>,
    /// The request id, which the agent chose.
    pub request_id: Cow<'a, str>,
    /// The expiry time. A repeatable request ends at most [`REQUEST_TTL`] after its arrival. Another is remembered for
    /// as long as a retry of it would be accepted.
    pub expires: Millis,
    /// Whether the request only asks for information, so that it does no harm if the vault gets it twice.
    pub is_repeatable: bool,
}

/// Reasons to reject an envelope. `Display` gives the message of the error frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// A member is missing, or has a value that is falsy in JavaScript.
    #[error("Missing {0}")]
    Missing(&'static str),
    /// A member is not a string.
    #[error("Invalid {0}")]
    NotText(&'static str),
    /// An id is longer than [`MAX_ID_BYTES`].
    #[error("{0} too long (max {MAX_ID_BYTES} bytes)")]
    TooLong(&'static str),
    /// `action_type` is not one of the four actions.
    #[error("Invalid action_type: {0}")]
    Action(String),
    /// `expires_at` is not a date.
    #[error("Invalid expires_at format")]
    ExpiresFormat,
    /// `expires_at` has passed.
    #[error("Message has expired")]
    Expired,
    /// `expires_at` is too far ahead. The value is the time to live in milliseconds.
    #[error("TTL too long (max 5 minutes)")]
    TtlTooLong(u64),
}

impl EnvelopeError {
    /// The protocol's error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Expired => "RELAY_MESSAGE_EXPIRED",
            _ => "RELAY_INVALID_ENVELOPE",
        }
    }
}

/// An envelope before its checks. An error frame needs its request id.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Unchecked<'a> {
    version: Member<'a>,
    #[serde(borrow)]
    vault_id: Member<'a>,
    #[serde(borrow)]
    request_id: Member<'a>,
    #[serde(borrow)]
    action_type: Member<'a>,
    encrypted_payload: Member<'a>,
    #[serde(borrow)]
    expires_at: Member<'a>,
}

impl<'a> Unchecked<'a> {
    /// Reads an envelope; `None` if `json` is not a JSON object.
    #[must_use]
    pub fn parse(json: &'a [u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    /// An envelope whose members are these strings, in the order of the checks.
    pub(super) fn of_strings(strings: [&'a str; 6]) -> Self {
        let [version, vault_id, request_id, action_type, encrypted_payload, expires_at] = strings.map(Member::from);
        Self { version, vault_id, request_id, action_type, encrypted_payload, expires_at }
    }

    /// The request id, if it is a non-empty string and can be sent back.
    #[must_use]
    pub fn request_id(&self) -> Option<Cow<'a, str>> {
        match &self.request_id {
            Member::Text(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Checks version, ids, action, payload and expiry in order. Ids have a maximum length, and agents' clocks may be
    /// [`REQUEST_TTL_MARGIN`] ahead.
    ///
    /// # Errors
    /// [`EnvelopeError`] for the first check that fails.
    pub fn check(self, now: Millis) -> Result<Envelope<'a>, EnvelopeError> {
        if matches!(self.version, Member::Falsy) {
            return Err(EnvelopeError::Missing("version"));
        }
        let vault_id = id("vault_id", self.vault_id)?;
        let request_id = id("request_id", self.request_id)?;
        let is_repeatable = match self.action_type {
            Member::Falsy => return Err(EnvelopeError::Missing("action_type")),
            Member::Text(action) if matches!(&*action, "read" | "budget") => true,
            Member::Text(action) if matches!(&*action, "sign" | "write") => false,
            Member::Text(action) => return Err(EnvelopeError::Action(shorten(&action))),
            Member::Other => return Err(EnvelopeError::NotText("action_type")),
        };
        match self.encrypted_payload {
            Member::Falsy => return Err(EnvelopeError::Missing("encrypted_payload")),
            Member::Other => return Err(EnvelopeError::NotText("encrypted_payload")),
            Member::Text(_) => {}
        }
        let expires = match self.expires_at {
            Member::Falsy => return Err(EnvelopeError::Missing("expires_at")),
            Member::Other => return Err(EnvelopeError::ExpiresFormat),
            Member::Text(text) => time::parse(&text).ok_or(EnvelopeError::ExpiresFormat)?,
        };
        if expires <= now {
            return Err(EnvelopeError::Expired);
        }
        if expires > now.plus(REQUEST_TTL + REQUEST_TTL_MARGIN) {
            return Err(EnvelopeError::TtlTooLong(expires.0 - now.0));
        }
        let expires = if is_repeatable { expires.min(now.plus(REQUEST_TTL)) } else { expires };
        Ok(Envelope { vault_id, request_id, expires, is_repeatable })
    }
}

fn id<'a>(name: &'static str, member: Member<'a>) -> Result<Cow<'a, str>, EnvelopeError> {
    match member {
        Member::Falsy => Err(EnvelopeError::Missing(name)),
        Member::Other => Err(EnvelopeError::NotText(name)),
        Member::Text(text) if text.len() > MAX_ID_BYTES => Err(EnvelopeError::TooLong(name)),
        Member::Text(text) => Ok(text),
    }
}

/// Cuts a text to 64 characters, to be sent back in an error frame.
fn shorten(text: &str) -> String {
    text.chars().take(64).collect()
}

/// A member of the envelope, classified by JavaScript's rules of truth.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
enum Member<'a> {
    /// Missing, null, false, zero or the empty string.
    #[default]
    Falsy,
    /// A string that is not empty.
    Text(Cow<'a, str>),
    /// Anything else.
    Other,
}

impl<'a> From<&'a str> for Member<'a> {
    fn from(text: &'a str) -> Self {
        if text.is_empty() { Self::Falsy } else { Self::Text(Cow::Borrowed(text)) }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Member<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AnyMember;

        impl<'de> Visitor<'de> for AnyMember {
            type Value = Member<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("any JSON value")
            }

            fn visit_unit<E>(self) -> Result<Member<'de>, E> {
                Ok(Member::Falsy)
            }

            fn visit_bool<E>(self, value: bool) -> Result<Member<'de>, E> {
                Ok(if value { Member::Other } else { Member::Falsy })
            }

            fn visit_u64<E>(self, value: u64) -> Result<Member<'de>, E> {
                Ok(if value == 0 { Member::Falsy } else { Member::Other })
            }

            fn visit_i64<E>(self, _: i64) -> Result<Member<'de>, E> {
                Ok(Member::Other)
            }

            fn visit_f64<E>(self, value: f64) -> Result<Member<'de>, E> {
                Ok(if value == 0.0 { Member::Falsy } else { Member::Other })
            }

            fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Member<'de>, E> {
                Ok(text.into())
            }

            fn visit_str<E>(self, text: &str) -> Result<Member<'de>, E> {
                Ok(if text.is_empty() { Member::Falsy } else { Member::Text(Cow::Owned(text.to_owned())) })
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Member<'de>, A::Error> {
                while seq.next_element::<IgnoredAny>()?.is_some() {}
                Ok(Member::Other)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Member<'de>, A::Error> {
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(Member::Other)
            }
        }

        deserializer.deserialize_any(AnyMember)
    }
}

/// Identifies a request and its repeats: 16 bytes of the SHA-256 of the request's JSON text without white space between
/// its tokens. The sender's address is left out, because it often changes just when an agent has to retry.
///
/// Every node and every federated cluster must compute the same id, because they use it to name a request to one
/// another, and a repeat may arrive at any of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RecordId(pub [u8; 16]);

impl RecordId {
    /// Returns the id of the request `json`.
    #[must_use]
    pub fn of(json: &str) -> Self {
        Self::hash(|hash| compact(json.as_bytes(), |part| hash.update(part)))
    }

    /// The same for a request that is known to have no white space between its tokens.
    #[must_use]
    pub fn of_compact(json: &str) -> Self {
        Self::hash(|hash| hash.update(json.as_bytes()))
    }

    fn hash(add_request: impl FnOnce(&mut digest::Context)) -> Self {
        let mut hash = digest::Context::new(&digest::SHA256);
        add_request(&mut hash);
        let mut id = [0; 16];
        id.copy_from_slice(&hash.finish().as_ref()[..16]);
        Self(id)
    }
}

/// Passes JSON text to `sink` without the white space between its tokens.
fn compact(json: &[u8], mut sink: impl FnMut(&[u8])) {
    let mut start = 0;
    let mut at = 0;
    while let Some(found) = json[at..].iter().position(|byte| matches!(byte, b' ' | b'\n' | b'\r' | b'\t' | b'"')) {
        at += found + 1;
        if json[at - 1] == b'"' {
            at += string(&json[at..]);
        } else {
            sink(&json[start..at - 1]);
            start = at;
        }
    }
    sink(&json[start..]);
}

/// Returns the length of the rest of the string in which `json` starts, including the closing quotation mark. A fast
/// search pays off, because nearly all of a request is one string.
fn string(json: &[u8]) -> usize {
    let mut at = 0;
    while let Some(found) = memchr2(b'"', b'\\', json.get(at..).unwrap_or_default()) {
        at += found + 1;
        if json[at - 1] == b'"' {
            return at;
        }
        // Skips the escaped character, which does not end the string.
        at += 1;
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sha2::{Digest, Sha256};

    use super::*;

    const NOW: Millis = Millis(1_767_323_046_000);

    fn envelope(edit: impl FnOnce(&mut serde_json::Map<String, serde_json::Value>)) -> String {
        let mut value = serde_json::json!({
            "version": "1", "vault_id": "vault_demo01", "request_id": "req_b1", "action_type": "sign",
            "encrypted_payload": "q83v", "expires_at": time::format(NOW.plus(REQUEST_TTL)),
        });
        edit(value.as_object_mut().unwrap());
        value.to_string()
    }

    fn check(json: &str) -> Result<(String, String), (&'static str, String)> {
        let checked = Unchecked::parse(json.as_bytes()).unwrap().check(NOW);
        checked.map(|e| (e.vault_id.into(), e.request_id.into())).map_err(|e| (e.code(), e.to_string()))
    }

    #[test]
    fn an_envelope_of_a_shipped_agent_passes_although_its_clock_is_ahead() {
        assert_eq!(check(&envelope(|_| {})), Ok(("vault_demo01".into(), "req_b1".into())));
        let ahead = NOW.plus(REQUEST_TTL + REQUEST_TTL_MARGIN);
        for (action, is_repeatable) in [("sign", false), ("write", false), ("read", true), ("budget", true)] {
            let json = envelope(|e| {
                e.insert("expires_at".into(), time::format(ahead).into());
                e.insert("action_type".into(), action.into());
            });
            let checked = Unchecked::parse(json.as_bytes()).unwrap().check(NOW).unwrap();
            let expires = if is_repeatable { NOW.plus(REQUEST_TTL) } else { ahead };
            assert_eq!((checked.expires, checked.is_repeatable), (expires, is_repeatable), "{action}");
        }
    }

    #[test]
    fn each_check_has_its_own_error() {
        for name in ["version", "vault_id", "request_id", "action_type", "encrypted_payload", "expires_at"] {
            for falsy in [serde_json::json!(null), "".into(), 0.into(), false.into()] {
                let json = envelope(|e| drop(e.insert(name.into(), falsy)));
                assert_eq!(check(&json), Err(("RELAY_INVALID_ENVELOPE", format!("Missing {name}"))));
            }
        }
        let with = |name: &str, value: serde_json::Value| check(&envelope(|e| drop(e.insert(name.into(), value))));
        assert!(with("version", 1.into()).is_ok());
        let invalid = |message: &str| Err(("RELAY_INVALID_ENVELOPE", message.to_owned()));
        assert_eq!(with("action_type", "delete".into()), invalid("Invalid action_type: delete"));
        assert_eq!(with("vault_id", 7.into()), invalid("Invalid vault_id"));
        assert_eq!(with("request_id", "x".repeat(257).into()), invalid("request_id too long (max 256 bytes)"));
        assert_eq!(with("expires_at", "tomorrow".into()), invalid("Invalid expires_at format"));
        assert_eq!(
            with("expires_at", time::format(Millis(NOW.0 + 360_001)).into()),
            invalid("TTL too long (max 5 minutes)")
        );
        let late = with("expires_at", time::format(NOW).into());
        assert_eq!(late, Err(("RELAY_MESSAGE_EXPIRED", "Message has expired".to_owned())));
    }

    #[test]
    fn a_repeat_has_the_same_envelope() {
        let plain = RecordId::of(r#"{"a":"x y","b":[1,2]}"#);
        assert_eq!(plain, RecordId::of("{ \"a\" : \"x y\",\n\t\"b\":[1, 2] }\r\n"));
        assert_ne!(plain, RecordId::of(r#"{"a":"xy","b":[1,2]}"#));
        assert_ne!(plain, RecordId::of(r#"{"a":"x y","b":[1,3]}"#));
    }

    /// Computes the id as all nodes must.
    fn reference_id(json: &str) -> [u8; 16] {
        let (mut kept, mut in_string, mut escaped) = (Vec::new(), false, false);
        for byte in json.bytes() {
            if in_string || !matches!(byte, b' ' | b'\n' | b'\r' | b'\t') {
                kept.push(byte);
            }
            (in_string, escaped) = match byte {
                b'"' if !escaped => (!in_string, false),
                b'\\' => (in_string, in_string && !escaped),
                _ => (in_string, false),
            };
        }
        Sha256::digest(kept)[..16].try_into().unwrap()
    }

    proptest! {
        #[test]
        fn the_id_of_a_request_is_the_hash_of_its_compact_text(json in r#"[ \n\t{"\\:,a]{0,60}"#) {
            prop_assert_eq!(RecordId::of(&json).0, reference_id(&json));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Some(unchecked) = Unchecked::parse(&bytes) {
                drop(unchecked.check(NOW));
            }
        }
    }
}
