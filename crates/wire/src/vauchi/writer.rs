//! Writes frames. A first pass counts the bytes, and a second one writes them into one buffer of exactly that length.
//!
//! This stands in for serde_json, which checks each byte of each name and string for escapes, one at a time. Even with
//! our arrays in its `Formatter` and a single pass, it takes a fifth longer for an acknowledgment.

use std::num::NonZeroU64;

use bytes::Bytes;

use super::extensions::Extensions;
use super::multicast::Recipient;
use super::values::{Chain, RecoveryKeyHash, Status};
use super::{array, frame};
use waystation_domain::mailbox::BlobId;

/// Counts the bytes of JSON text, and writes it if there is a buffer.
#[derive(Debug, Default)]
pub(super) struct Writer {
    len: usize,
    out: Option<Vec<u8>>,
    /// Whether the contents follow the JSON, so that their member is left out.
    omits_contents: bool,
}

/// The envelope that all messages have.
#[derive(Debug, Clone, Copy)]
pub(super) struct Head<'a> {
    pub(super) version: u8,
    pub(super) message_id: &'a str,
    pub(super) timestamp: u64,
}

impl Head<'_> {
    /// Returns the length of the JSON. `payload` writes its type and members.
    pub(super) fn json_len(&self, omits_contents: bool, payload: impl Fn(&mut Writer)) -> usize {
        let mut counter = Writer { omits_contents, ..Writer::default() };
        self.write(&mut counter, payload);
        counter.len
    }

    /// Writes the frame. If there are `raw` contents, they follow the JSON.
    pub(super) fn frame(&self, raw: Option<&[u8]>, payload: impl Fn(&mut Writer)) -> Bytes {
        let (omits_contents, contents) = (raw.is_some(), raw.unwrap_or_default());
        let json_len = self.json_len(omits_contents, &payload);
        let out = Vec::with_capacity(frame::PREFIX_BYTES + json_len + contents.len());
        let mut writer = Writer { len: 0, out: Some(out), omits_contents };
        writer.raw(&frame::prefix(json_len));
        self.write(&mut writer, payload);
        writer.raw(contents);
        writer.out.unwrap_or_default().into()
    }

    fn write(&self, writer: &mut Writer, payload: impl Fn(&mut Writer)) {
        writer.raw(b"{\"version\":");
        writer.digits(self.version.into());
        writer.raw(b",\"message_id\":");
        writer.string(self.message_id);
        writer.raw(b",\"timestamp\":");
        writer.digits(self.timestamp);
        writer.raw(b",\"payload\":{");
        payload(writer);
        writer.raw(b"}}");
    }
}

/// Writes each kind of members. Each starts with a comma, because the type precedes it. All values are references, so
/// that the table of payloads can pass any member alike.
impl Writer {
    /// Writes the type of a payload, which is its first member.
    pub(super) fn start(&mut self, kind: &str) {
        self.raw(b"\"type\":");
        self.string(kind);
    }

    pub(super) fn text(&mut self, name: &str, text: &str) {
        self.name(name);
        self.string(text);
    }

    /// Writes nothing for `None`.
    pub(super) fn optional_text(&mut self, name: &str, text: &Option<impl AsRef<str>>) {
        if let Some(text) = text {
            self.text(name, text.as_ref());
        }
    }

    pub(super) fn ignored_text(&mut self, name: &str, text: &Option<impl AsRef<str>>) {
        self.optional_text(name, text);
    }

    pub(super) fn id(&mut self, name: &str, id: &[u8; 32]) {
        self.text(name, &hex::encode(id));
    }

    /// Writes nothing for `None`.
    pub(super) fn optional_id(&mut self, name: &str, id: &Option<[u8; 32]>) {
        self.optional_text(name, &id.map(hex::encode));
    }

    pub(super) fn ids(&mut self, name: &str, ids: &[[u8; 32]]) {
        self.list(name, ids, |writer, id| writer.string(&hex::encode(id)));
    }

    pub(super) fn bytes(&mut self, name: &str, bytes: &[u8]) {
        self.name(name);
        match &mut self.out {
            None => self.len += array::encoded_len(bytes),
            Some(out) => array::write(bytes, out),
        }
    }

    pub(super) fn contents(&mut self, name: &str, bytes: &[u8]) {
        if !self.omits_contents {
            self.bytes(name, bytes);
        }
    }

    /// Writes nothing if there are none.
    pub(super) fn extensions(&mut self, name: &str, extensions: &Extensions) {
        if *extensions != Extensions::default() {
            self.list(name, extensions.names(), Self::string);
        }
    }

    /// Writes nothing if there are none.
    pub(super) fn held(&mut self, name: &str, ids: &[BlobId]) {
        if !ids.is_empty() {
            self.list(name, ids, |writer, id| writer.string(&id.to_string()));
        }
    }

    /// Writes an object whose members are numbers.
    pub(super) fn numbers<'n>(&mut self, name: &str, members: impl Iterator<Item = (&'n str, u64)>) {
        self.name(name);
        self.raw(b"{");
        for (index, (name, number)) in members.enumerate() {
            if index > 0 {
                self.raw(b",");
            }
            self.string(name);
            self.raw(b":");
            self.digits(number);
        }
        self.raw(b"}");
    }

    pub(super) fn number(&mut self, name: &str, number: &u64) {
        self.name(name);
        self.digits(*number);
    }

    /// Writes nothing for `None`.
    pub(super) fn optional_number(&mut self, name: &str, number: &Option<u64>) {
        if let Some(number) = number {
            self.number(name, number);
        }
    }

    /// Writes nothing for `None`.
    pub(super) fn optional_positive(&mut self, name: &str, number: &Option<NonZeroU64>) {
        self.optional_number(name, &number.map(NonZeroU64::get));
    }

    /// Writes nothing for `None`.
    pub(super) fn optional_bool(&mut self, name: &str, flag: &Option<bool>) {
        if let Some(flag) = flag {
            self.flag(name, flag);
        }
    }

    pub(super) fn flag(&mut self, name: &str, flag: &bool) {
        self.name(name);
        self.raw(if *flag { b"true" } else { b"false" });
    }

    /// Writes nothing for `false`.
    pub(super) fn optional_flag(&mut self, name: &str, flag: &bool) {
        if *flag {
            self.flag(name, flag);
        }
    }

    /// Writes nothing for `None`.
    pub(super) fn chain(&mut self, name: &str, chain: &Option<Chain>) {
        self.optional_text(name, &chain.map(Chain::name));
    }

    pub(super) fn recipients(&mut self, name: &str, recipients: &[Recipient<'_>]) {
        self.list(name, recipients, |writer, recipient| {
            writer.object("recipient_id", &recipient.recipient_id, |writer| {
                writer.text("message_id", &recipient.message_id);
                writer.chain("chain", &recipient.chain);
            });
        });
    }

    pub(super) fn status(&mut self, name: &str, status: &Status) {
        self.text(name, status.name());
    }

    /// Writes an empty string for `None`.
    pub(super) fn hash(&mut self, name: &str, hash: &Option<RecoveryKeyHash>) {
        self.text(name, &hash.map(|hash| hash.to_string()).unwrap_or_default());
    }

    /// Writes nothing for `None`.
    pub(super) fn optional_hash(&mut self, name: &str, hash: &Option<RecoveryKeyHash>) {
        self.optional_text(name, &hash.map(|hash| hash.to_string()));
    }

    pub(super) fn hashes(&mut self, name: &str, hashes: &[RecoveryKeyHash]) {
        self.list(name, hashes, |writer, hash| writer.string(&hash.to_string()));
    }

    /// Writes an array; `each` writes one element.
    pub(super) fn list<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut each: impl FnMut(&mut Self, T),
    ) {
        self.name(name);
        self.raw(b"[");
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.raw(b",");
            }
            each(self, item);
        }
        self.raw(b"]");
    }

    fn name(&mut self, name: &str) {
        self.raw(b",");
        self.string(name);
        self.raw(b":");
    }
}

/// Writes values.
impl Writer {
    /// Writes an object. Its first member is a string; `others` writes the rest.
    pub(super) fn object(&mut self, first: &str, text: &str, others: impl FnOnce(&mut Self)) {
        self.raw(b"{");
        self.string(first);
        self.raw(b":");
        self.string(text);
        others(self);
        self.raw(b"}");
    }

    fn raw(&mut self, json: &[u8]) {
        match &mut self.out {
            None => self.len += json.len(),
            Some(out) => out.extend_from_slice(json),
        }
    }

    /// Writes a string, escaped as by serde_json.
    pub(super) fn string(&mut self, text: &str) {
        let mut rest = text.as_bytes();
        self.raw(b"\"");
        // A check of the whole string without branches is fast, and nearly always finds nothing to escape.
        if !rest.iter().fold(false, |any, byte| any | is_escaped(*byte)) {
            self.raw(rest);
            return self.raw(b"\"");
        }
        while let Some(at) = rest.iter().position(|byte| is_escaped(*byte)) {
            let (plain, escaped) = rest.split_at(at);
            self.raw(plain);
            match escaped.first() {
                Some(b'\n') => self.raw(b"\\n"),
                Some(b'\r') => self.raw(b"\\r"),
                Some(b'\t') => self.raw(b"\\t"),
                Some(8) => self.raw(b"\\b"),
                Some(12) => self.raw(b"\\f"),
                Some(byte @ (b'"' | b'\\')) => self.raw(&[b'\\', *byte]),
                Some(byte) => self.raw(format!("\\u{byte:04x}").as_bytes()),
                None => {}
            }
            rest = escaped.get(1..).unwrap_or_default();
        }
        self.raw(rest);
        self.raw(b"\"");
    }

    pub(super) fn digits(&mut self, mut number: u64) {
        let mut digits = [0; 20];
        let mut start = digits.len();
        for digit in digits.iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
            start -= 1;
            if number == 0 {
                break;
            }
        }
        self.raw(digits.get(start..).unwrap_or_default());
    }
}

fn is_escaped(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'"') | (byte == b'\\')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    proptest! {
        #[test]
        fn a_frame_is_what_serde_json_writes(
            version: u8,
            message_id in any::<String>(),
            text in "[\u{0}-\u{7f}\u{e9}]*",
            numbers in proptest::collection::vec(any::<u64>(), 0..4),
            flag: bool,
            bytes in proptest::collection::vec(any::<u8>(), 0..10),
        ) {
            let number = numbers.first().copied().unwrap_or_default();
            let head = Head { version, message_id: &message_id, timestamp: number };
            let members = |writer: &mut Writer| {
                writer.start("K");
                writer.text("text", &text);
                writer.optional_text("some", &Some(&text));
                writer.optional_text("none", &None::<String>);
                writer.flag("flag", &flag);
                writer.bytes("bytes", &bytes);
                writer.list("numbers", &numbers, |writer, number| writer.digits(*number));
                writer.number("number", &number);
            };
            let expected = json!({
                "version": version, "message_id": message_id, "timestamp": number, "payload": {
                    "type": "K", "text": text, "some": text, "flag": flag, "bytes": bytes, "numbers": numbers,
                    "number": number,
                },
            }).to_string();
            let frame = head.frame(None, members);
            prop_assert_eq!(&frame[4..], expected.as_bytes());
            prop_assert_eq!(&frame[..4], &u32::try_from(expected.len()).unwrap().to_be_bytes()[..]);
            prop_assert_eq!(head.json_len(false, members), frame.len() - 4);
        }
    }
}
