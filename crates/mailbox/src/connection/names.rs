//! Decides which mailbox a recipient's id names, and which messages are retries of each other.

use std::borrow::Cow;

use super::Connections;
use crate::session::random_id;
use waystation_domain::mailbox::MessageKey;
use waystation_domain::previous_release;

/// The hex digits of a stream, with which the id of a chunk begins.
const STREAM_DIGITS: usize = 32;

/// Returns an id as its mailbox is named. Many languages write hex digits in upper case, but a key can prove only an id
/// in lower case.
pub fn lower_case(id: &str) -> Cow<'_, str> {
    if id.bytes().any(|byte| byte.is_ascii_uppercase()) { id.to_ascii_lowercase().into() } else { id.into() }
}

/// Returns the key of a message by its names alone. A message without an id is never a retry.
pub fn message_key(sender: &str, recipient: &str, id: &str) -> MessageKey {
    if id.is_empty() { MessageKey::of(sender, recipient, &random_id()) } else { MessageKey::of(sender, recipient, id) }
}

/// Whether a message id is `STREAM-SEQUENCE-OFFSET-LENGTH`, as Waystation's clients write it. Such an id stands for one
/// piece of plaintext, which those clients encrypt anew for each retry.
fn is_id_of_chunk(id: &str) -> bool {
    let is_stream = |part: &str| part.len() == STREAM_DIGITS && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let mut parts = id.split('-');
    parts.next().is_some_and(is_stream) && (0..3).all(|_| parts.next().is_some_and(is_number)) && parts.next().is_none()
}

impl Connections {
    /// Adds its contents to the key of the message `id`, so that a new message under a used id is not taken for a retry.
    pub(super) fn key_with_contents(&self, key: MessageKey, id: &str, contents: &[u8]) -> MessageKey {
        if is_id_of_chunk(id) || self.has_node_that_ignores_contents() { key } else { key.of_contents(contents) }
    }

    fn has_node_that_ignores_contents(&self) -> bool {
        let view = self.context.cluster.view.borrow();
        view.members.values().any(|node| previous_release::ignores_contents_of_retries(&node.info.version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_form_is_the_id_of_a_chunk() {
        let stream = "0123456789abcdef".repeat(2);
        assert!(is_id_of_chunk(&format!("{stream}-1771000000000-0-25")));
        for rest in ["", "-1", "-1-0", "-1-0-", "-1-0-x", "-1-0-25-1", "0-1-0-25"] {
            assert!(!is_id_of_chunk(&format!("{stream}{rest}")), "{rest}");
        }
        for id in ["", "m2", "order-1-0-25", "12345678-1234-4123-8123-123456789012"] {
            assert!(!is_id_of_chunk(id), "{id}");
        }
    }
}
