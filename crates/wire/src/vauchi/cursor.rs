//! Walks over the members of JSON objects without copying their values.
//!
//! serde_json parses the values, one at a time. This module parses only commas, colons, braces, and strings without
//! escapes, so that an array of bytes can be decoded in place. If serde_json located it as a [`RawValue`] first, it
//! would be read twice, and that first pass costs several times the second.
//! Nothing recurses, however deeply a value is nested.
//!
//! [`RawValue`]: serde_json::value::RawValue

use std::borrow::Cow;

use bytes::Bytes;
use memchr::memchr2;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::array;
use super::frame::DecodeError;

/// JSON text, and the position up to which it has been read.
#[derive(Debug)]
pub(super) struct Cursor<'a> {
    json: &'a [u8],
    at: usize,
}

#[derive(Deserialize)]
pub(super) struct Text<'a>(#[serde(borrow)] pub(super) Cow<'a, str>);

impl<'a> Cursor<'a> {
    pub(super) fn new(json: &'a [u8]) -> Self {
        Self { json, at: 0 }
    }

    /// Reads an object. Calls `each` with every member's name and the cursor before its value, which `each` must read.
    pub(super) fn members(
        &mut self,
        mut each: impl FnMut(&str, &mut Self) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if self.next() != Some(b'{') {
            return Err(DecodeError::Malformed);
        }
        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(());
        }
        loop {
            let name = self.text()?;
            if self.next() != Some(b':') {
                return Err(DecodeError::Malformed);
            }
            each(&name, self)?;
            match self.next() {
                Some(b',') => {}
                Some(b'}') => return Ok(()),
                _ => return Err(DecodeError::Malformed),
            }
        }
    }

    /// Reads the next value, which must be a string.
    pub(super) fn text(&mut self) -> Result<Cow<'a, str>, DecodeError> {
        match self.plain_text() {
            Some(text) => Ok(Cow::Borrowed(text)),
            None => self.value().map(|Text(text)| text),
        }
    }

    /// Reads a string without escapes, which only needs a search for its end; nearly all strings are such. Does not
    /// move if the next value is anything else.
    pub(super) fn plain_text(&mut self) -> Option<&'a str> {
        if self.peek()? != b'"' {
            return None;
        }
        let rest = self.json.get(self.at + 1..)?;
        let len = memchr2(b'"', b'\\', rest)?;
        let text = rest.get(..len)?;
        // Without branches, control characters are looked for in many bytes at once.
        let has_control = text.iter().fold(false, |any, byte| any | (*byte < 0x20));
        if has_control || rest.get(len) != Some(&b'"') {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        self.at += len + 2;
        Some(text)
    }

    /// Reads the next value.
    pub(super) fn value<T: Deserialize<'a>>(&mut self) -> Result<T, DecodeError> {
        let rest = self.json.get(self.at..).unwrap_or_default();
        let mut values = serde_json::Deserializer::from_slice(rest).into_iter();
        let Some(Ok(value)) = values.next() else { return Err(DecodeError::Malformed) };
        self.at += values.byte_offset();
        Ok(value)
    }

    /// Skips the next value, whatever its type.
    pub(super) fn skip(&mut self) -> Result<(), DecodeError> {
        self.value::<IgnoredAny>().map(drop)
    }

    /// Reads an array of bytes. Does not move if the next value is anything else.
    pub(super) fn bytes(&mut self) -> Option<Bytes> {
        self.peek();
        let (bytes, consumed) = array::decode(self.json.get(self.at..)?)?;
        self.at += consumed;
        Some(bytes)
    }

    /// Checks that nothing but white space follows.
    pub(super) fn end(&mut self) -> Result<(), DecodeError> {
        if self.peek().is_none() { Ok(()) } else { Err(DecodeError::Malformed) }
    }

    /// Skips white space and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        self.at = array::skip_space(self.json, self.at);
        self.json.get(self.at).copied()
    }

    fn next(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.at += 1;
        Some(byte)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the names of an object's members. An array of bytes is listed by its length instead.
    fn names(json: &str) -> Option<Vec<String>> {
        let mut cursor = Cursor::new(json.as_bytes());
        let mut names = Vec::new();
        let walked = cursor.members(|name, cursor| {
            match cursor.bytes() {
                Some(bytes) => names.push(bytes.len().to_string()),
                None => {
                    names.push(name.to_owned());
                    cursor.skip()?;
                }
            }
            Ok(())
        });
        walked.and_then(|()| cursor.end()).ok().map(|()| names)
    }

    #[test]
    fn members_of_all_types_are_read() {
        let json = r#" { "a" : 1 , "\u0062":[ 1, 2 ],"c":{"d":[1,"}"]},"":"\"},", "e" : null,"f":[1,300],"g":[ ] } "#;
        assert_eq!(names(json).unwrap(), ["a", "2", "c", "", "e", "f", "0"]);
        assert_eq!(names("{}").unwrap(), [""; 0]);
        assert_eq!(names("\n{\t}\r").unwrap(), [""; 0]);
    }

    #[test]
    fn invalid_objects_are_rejected() {
        for bad in [
            "",
            " ",
            "{",
            "}",
            "[]",
            "null",
            "1",
            "{}{}",
            "{} x",
            "{,}",
            r#"{"a"}"#,
            r#"{"a":}"#,
            r#"{"a":1,}"#,
            r#"{"a":1 "b":2}"#,
            r#"{"a":1x}"#,
            r#"{"a":01}"#,
            r#"{a:1}"#,
            r#"{1:1}"#,
            r#"{"a":[1,2}"#,
            r#"{"a":[1]"#,
            r#"{"a" "b"}"#,
            r#"{"a":1;"b":2}"#,
            r#"{"a":tru}"#,
            "{\"a\":\"\n\"}",
        ] {
            assert_eq!(names(bad), None, "{bad}");
        }
    }

    #[test]
    fn deep_nesting_is_skipped_without_recursion() {
        let (open, close) = ("[".repeat(1_000_000), "]".repeat(1_000_000));
        assert_eq!(names(&format!(r#"{{"a":{open}{close}}}"#)).unwrap(), ["a"]);
        assert_eq!(names(&format!(r#"{{"a":{open}}}"#)), None);
    }
}
