//! Reads requests and responses in the form that shipped clients write: known members in a fixed order, all of them
//! strings without escapes, and no white space between them.
//!
//! Nearly all frames have this form, and one pass over them is enough, where [`Frame`](super::frame::Frame) and the
//! parser of the payload take one each. A frame of any other form is left to those, with the same result.

use memchr::memchr;

use super::envelope::Unchecked;

/// An agent's `request` frame.
#[derive(Debug)]
pub struct Request<'a> {
    /// The JSON text of the envelope.
    pub payload: &'a str,
    /// Its members.
    pub envelope: Unchecked<'a>,
}

impl<'a> Request<'a> {
    /// Reads a frame; `None` if it is not a request of the usual form.
    #[must_use]
    pub fn parse(frame: &'a str) -> Option<Self> {
        const NAMES: [&str; 6] = [
            r#"{"version":""#,
            r#","vault_id":""#,
            r#","request_id":""#,
            r#","action_type":""#,
            r#","encrypted_payload":""#,
            r#","expires_at":""#,
        ];
        let (payload, values) = payload(frame.strip_prefix(r#"{"type":"request","payload":"#)?, NAMES)?;
        Some(Self { payload, envelope: Unchecked::of_strings(values) })
    }
}

/// A vault's `response` frame that has a request id and content.
#[derive(Debug)]
pub struct Response<'a> {
    /// The JSON text of the payload.
    pub payload: &'a str,
    /// The request that it answers.
    pub request_id: &'a str,
}

impl<'a> Response<'a> {
    /// Reads a frame; `None` if it is not a valid response of the usual form.
    #[must_use]
    pub fn parse(frame: &'a str) -> Option<Self> {
        const NAMES: [&str; 4] =
            [r#"{"version":""#, r#","request_id":""#, r#","encrypted_payload":""#, r#","timestamp":""#];
        let (payload, [_, request_id, content, _]) =
            payload(frame.strip_prefix(r#"{"type":"response","payload":"#)?, NAMES)?;
        (!request_id.is_empty() && !content.is_empty()).then_some(Self { payload, request_id })
    }
}

/// Reads a frame from its payload on. Returns the payload, and the string that follows each of `names` in it.
#[inline]
fn payload<'a, const N: usize>(text: &'a str, names: [&str; N]) -> Option<(&'a str, [&'a str; N])> {
    let mut values = [""; N];
    let mut rest = text;
    for (value, name) in values.iter_mut().zip(names) {
        (*value, rest) = string(rest.strip_prefix(name)?)?;
    }
    let rest = rest.strip_prefix('}')?;
    let (_, end) = string(rest.strip_prefix(r#","timestamp":""#)?)?;
    // Without branches, many bytes are checked at once.
    let has_special = text.bytes().fold(0, |any, byte| any | u8::from(byte < 0x20) | u8::from(byte == b'\\')) != 0;
    (end == "}" && !has_special).then_some((text.get(..text.len() - rest.len())?, values))
}

/// Splits a text that begins inside a string into the rest of that string, and the text after its quotation mark.
#[inline]
fn string(text: &str) -> Option<(&str, &str)> {
    let end = memchr(b'"', text.as_bytes())?;
    Some((text.get(..end)?, text.get(end + 1..)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::super::envelope::RecordId;
    use super::super::fields::Fields;
    use super::super::frame::Frame;
    use super::*;

    const REQUEST: &str = r#"{"type":"request","payload":{"version":"1","vault_id":"v","request_id":"r","action_type":"read","encrypted_payload":"q","expires_at":"2026-01-02T03:09:06.000Z"},"timestamp":"t"}"#;
    const RESPONSE: &str = r#"{"type":"response","payload":{"version":"1","request_id":"r","encrypted_payload":"E","timestamp":"t"},"timestamp":"t"}"#;

    /// Every text that differs from `frame` by one character that is removed, or inserted, or both.
    fn edits(frame: &str) -> impl Iterator<Item = String> {
        const INSERTED: [&str; 12] = ["", "\"", "\\", "\\\"", "\\u0041", " ", "\n", "\u{1f}", "é", ",", "}", "x"];
        let places = (0..=frame.len()).flat_map(|at| [(at, at), (at, (at + 1).min(frame.len()))]);
        places.flat_map(|(from, to)| INSERTED.map(|inserted| [&frame[..from], inserted, &frame[to..]].concat()))
    }

    /// Returns whether the text has the usual form.
    fn check_against_general_parsers(text: &str) -> bool {
        let general = |kind| Frame::parse(text.as_bytes()).filter(|frame| frame.kind == kind)?.payload;
        if let Some(Request { payload, envelope }) = Request::parse(text) {
            assert_eq!(general("request").map(|payload| payload.get()), Some(payload), "{text}");
            assert_eq!(Unchecked::parse(payload.as_bytes()), Some(envelope), "{text}");
            assert_eq!(RecordId::of_compact(payload), RecordId::of(payload), "{text}");
            return true;
        }
        let Some(Response { payload, request_id }) = Response::parse(text) else { return false };
        assert_eq!(general("response").map(|payload| payload.get()), Some(payload), "{text}");
        let fields = Fields::parse(payload.as_bytes()).unwrap();
        assert_eq!(fields.text("request_id").as_deref(), Some(request_id), "{text}");
        assert!(fields.text("encrypted_payload").is_some(), "{text}");
        true
    }

    #[test]
    fn a_frame_is_read_as_the_general_parsers_read_it_or_left_to_them() {
        for frame in [REQUEST, RESPONSE] {
            assert!(check_against_general_parsers(frame));
            let usual = edits(frame).filter(|text| check_against_general_parsers(text)).count();
            assert!(usual > 50, "other values keep the usual form: {usual}");
        }
    }

    proptest! {
        #[test]
        fn so_is_a_frame_with_any_text_in_it(is_request: bool, at: Index, inserted in r#"[\x00-\x7f"\\é]{0,8}"#) {
            let frame = if is_request { REQUEST } else { RESPONSE };
            let (before, after) = frame.split_at(at.index(frame.len()));
            check_against_general_parsers(&[before, &inserted, after].concat());
        }
    }
}
