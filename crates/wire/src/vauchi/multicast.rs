//! Parses the recipients of a [`MulticastUpdate`], the message that sends one blob to a whole group, and splits its
//! contents.
//!
//! The contents begin with one *prefix* for each recipient, all of the same length, followed by a *body* that all
//! recipients share. Each recipient gets its own prefix and the body. A client can thus encrypt the body once, and put
//! the body's key, encrypted for each recipient, into the prefixes.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, SeqAccess, Visitor};

use super::payload::{Chain, MulticastUpdate};

/// Maximum number of recipients in one frame.
pub const MAX_RECIPIENTS: usize = 128;

/// One recipient of a multicast.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Recipient<'a> {
    /// The routing id of the recipient's mailbox.
    #[serde(borrow)]
    pub recipient_id: Cow<'a, str>,
    /// The message id of this recipient's copy. Answers and receipts refer to it, and it identifies a retry as a
    /// duplicate.
    #[serde(borrow)]
    pub message_id: Cow<'a, str>,
    /// Whether the copy starts or continues a chain of blobs to this recipient, if it is chained.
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

/// The parsed array of recipients. To bound its memory, it keeps at most one more than [`MAX_RECIPIENTS`], which is
/// enough to tell that the frame must be refused.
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
