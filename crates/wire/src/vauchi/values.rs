//! Values of members that have a type of their own.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, SeqAccess, Visitor};

use super::cursor::Text;
use waystation_domain::mailbox::BlobId;

/// Most blobs that a handshake can list as held. Further ones are delivered again.
pub const MAX_HELD: usize = 256;

/// The delivery status of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
pub enum Status {
    /// The relay has stored the message.
    Stored,
    /// The relay has written the message to the recipient's socket.
    Delivered,
    /// The recipient has acknowledged the message.
    ReceivedByRecipient,
    /// The relay rejected the message.
    Failed,
}

impl Status {
    /// All statuses.
    pub const ALL: [Self; 4] = [Self::Stored, Self::Delivered, Self::ReceivedByRecipient, Self::Failed];

    /// The name on the wire.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Stored => "Stored",
            Self::Delivered => "Delivered",
            Self::ReceivedByRecipient => "ReceivedByRecipient",
            Self::Failed => "Failed",
        }
    }
}

/// A blob's place in a chain: blobs for one mailbox, of which each is stored only if the one before it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Chain {
    /// It depends on no earlier blob.
    Start,
    /// It depends on the connection's previous chained blob for its mailbox.
    Continue,
}

impl Chain {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Continue => "continue",
        }
    }
}

/// The hash under which a recovery proof is stored.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RecoveryKeyHash(pub [u8; 32]);

impl RecoveryKeyHash {
    /// Reads 64 hex digits of either case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }
}

/// Writes 64 lower-case hex digits.
impl fmt::Display for RecoveryKeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for RecoveryKeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An id of 64 hex digits. Any other text is an error.
#[derive(Debug)]
pub(super) struct Id(pub(super) [u8; 32]);

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        hex::FromHex::from_hex(text).map(Self).map_err(serde::de::Error::custom)
    }
}

/// An array of hashes.
#[derive(Debug)]
pub(super) struct Hashes(pub(super) Vec<RecoveryKeyHash>);

/// Reads an array of strings and keeps only valid hashes, so that the result needs no more memory than the message.
impl<'de> Deserialize<'de> for Hashes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Texts { parse: RecoveryKeyHash::parse, most: usize::MAX }).map(Self)
    }
}

/// An array of the ids of held blobs.
#[derive(Debug, Default)]
pub(super) struct Held(pub(super) Vec<BlobId>);

impl<'de> Deserialize<'de> for Held {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Texts { parse: |text| text.parse().ok(), most: MAX_HELD }).map(Self)
    }
}

/// Reads an array of strings, and keeps the first ones that can be parsed.
struct Texts<T> {
    parse: fn(&str) -> Option<T>,
    most: usize,
}

impl<'de, T> Visitor<'de> for Texts<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of texts")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut texts: A) -> Result<Vec<T>, A::Error> {
        let mut values = Vec::new();
        while let Some(Text(text)) = texts.next_element()? {
            if values.len() < self.most {
                values.extend((self.parse)(&text));
            }
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_read_in_either_case_and_written_in_lower_case() {
        let hash = RecoveryKeyHash([0xcd; 32]);
        assert_eq!(RecoveryKeyHash::parse(&"cd".repeat(32)), Some(hash));
        assert_eq!(RecoveryKeyHash::parse(&"Cd".repeat(32)), Some(hash));
        assert_eq!(hash.to_string(), "cd".repeat(32));
        for bad in ["", "cd", &"cd".repeat(31), &"cd".repeat(33), &"cg".repeat(32), &"\u{fc}".repeat(32)] {
            assert_eq!(RecoveryKeyHash::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_list_keeps_only_valid_hashes() {
        let (a, b) = ("0a".repeat(32), "0B".repeat(32));
        let Hashes(hashes) =
            serde_json::from_str(&format!(r#"["{a}","","x","{b}","{a}","\u0030{}"]"#, &a[1..])).unwrap();
        let (a, b) = (RecoveryKeyHash([0x0a; 32]), RecoveryKeyHash([0x0b; 32]));
        assert_eq!(hashes, [a, b, a, a]);
        for bad in ["null", "{}", "\"\"", "[1]", "[null]", "[[]]"] {
            assert!(serde_json::from_str::<Hashes>(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_status_is_one_of_four_names() {
        for status in Status::ALL {
            assert_eq!(serde_json::from_value::<Status>(status.name().into()).unwrap(), status);
        }
        assert!(serde_json::from_str::<Status>("\"ReceivedByRelay\"").is_err());
    }
}
