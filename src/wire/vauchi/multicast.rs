//! The recipients of a [`MulticastUpdate`], and how its contents divide among them.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, SeqAccess, Visitor};

use super::payload::{Chain, MulticastUpdate};

/// Most recipients of one frame.
pub const MAX_RECIPIENTS: usize = 128;

/// One copy of a multicast.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Recipient<'a> {
    /// The routing id of its mailbox.
    #[serde(borrow)]
    pub recipient_id: Cow<'a, str>,
    /// The id by which it is answered, and by which a repeat is recognized.
    #[serde(borrow)]
    pub message_id: Cow<'a, str>,
    /// Its place in a chain.
    pub chain: Option<Chain>,
}

impl MulticastUpdate<'_> {
    /// Returns the prefix of each recipient and the body that they share, or `None` if the contents are too short.
    #[must_use]
    pub fn split(&self) -> Option<(Vec<Bytes>, Bytes)> {
        let each = usize::try_from(self.prefix_bytes.unwrap_or_default()).ok()?;
        let mut rest = self.ciphertext.clone();
        let prefixes = self.recipients.iter().map(|_| (each <= rest.len()).then(|| rest.split_to(each)));
        Some((prefixes.collect::<Option<_>>()?, rest))
    }
}

/// An array of recipients. It keeps at most one more than [`MAX_RECIPIENTS`], which suffices to refuse the frame.
pub(super) struct Recipients<'a>(pub(super) Vec<Recipient<'a>>);

impl<'de> Deserialize<'de> for Recipients<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Entries;

        impl<'de> Visitor<'de> for Entries {
            type Value = Recipients<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array of recipients")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
                let mut recipients = Vec::new();
                while recipients.len() <= MAX_RECIPIENTS {
                    let Some(recipient) = entries.next_element()? else { return Ok(Recipients(recipients)) };
                    recipients.push(recipient);
                }
                while entries.next_element::<IgnoredAny>()?.is_some() {}
                Ok(Recipients(recipients))
            }
        }

        deserializer.deserialize_seq(Entries)
    }
}
