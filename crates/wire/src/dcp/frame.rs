//! Reads and writes the WebSocket frame: `{"type":…,"payload":…,"timestamp":…}`.
//!
//! A frame is parsed once. Its payload stays the original text and is forwarded as such. The relay's own frames are
//! written into one buffer of the right size.

use std::borrow::Cow;
use std::cell::RefCell;

use serde::Deserialize;
use serde_json::value::RawValue;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::time;
use waystation_domain::clock::Millis;

/// A frame from a client. Its payload is not parsed.
#[derive(Debug, Deserialize)]
pub struct Frame<'a> {
    /// The member `type`.
    #[serde(rename = "type", borrow)]
    pub kind: Cow<'a, str>,
    /// The payload; `None` if it is missing or `null`.
    #[serde(borrow, default)]
    pub payload: Option<&'a RawValue>,
    /// The vault that the frame is about. Only in session mode, whose members stand beside `type`.
    #[serde(borrow, default)]
    pub vault_id: Option<&'a RawValue>,
    /// The session that the frame belongs to. Only in session mode.
    #[serde(borrow, default)]
    pub session_id: Option<&'a RawValue>,
}

impl<'a> Frame<'a> {
    /// Reads a frame; `None` if `message` is not a JSON object with a string `type`.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let mut frame: Self = serde_json::from_slice(message).ok()?;
        frame.payload = frame.payload.filter(|payload| payload.get() != "null");
        Some(frame)
    }
}

/// Writes a frame. `payload` must be JSON text.
#[must_use]
pub fn write(kind: &str, payload: &str, now: Millis) -> Utf8Bytes {
    write_with(kind, payload.len(), |text| text.push_str(payload), now)
}

/// Writes a frame whose payload `push_payload` appends. The buffer has room for a payload of `bytes`.
fn write_with(kind: &str, bytes: usize, push_payload: impl FnOnce(&mut String), now: Millis) -> Utf8Bytes {
    const FIXED: usize = r#"{"type":"","payload":,"timestamp":"2026-01-02T03:04:05.678Z"}"#.len();
    let mut text = String::with_capacity(FIXED + kind.len() + bytes);
    text.push_str(r#"{"type":""#);
    text.push_str(kind);
    text.push_str(r#"","payload":"#);
    push_payload(&mut text);
    text.push_str(r#","timestamp":""#);
    push_time(&mut text, now);
    text.push_str("\"}");
    text.into()
}

/// Appends a timestamp. A busy thread writes a hundred frames in a millisecond, so it keeps the last one.
fn push_time(out: &mut String, now: Millis) {
    thread_local! {
        static LAST: RefCell<(Millis, String)> = RefCell::new((Millis(0), time::format(Millis(0))));
    }
    LAST.with_borrow_mut(|(at, text)| {
        if *at != now {
            (*at, *text) = (now, time::format(now));
        }
        out.push_str(text);
    });
}

/// Returns the payload of a frame made by [`write()`]. Clients that use HTTP get only this part.
#[must_use]
pub fn payload_of(frame: &str) -> &str {
    const TAIL: usize = r#","timestamp":"2026-01-02T03:04:05.678Z"}"#.len();
    let start = frame.find(r#""payload":"#).map_or(0, |at| at + r#""payload":"#.len());
    frame.get(start..frame.len().saturating_sub(TAIL)).unwrap_or_default()
}

/// Appends `text` as a JSON string.
pub fn push_string(out: &mut String, text: &str) {
    let mut rest = text;
    out.push('"');
    while let Some(at) = rest.bytes().position(|b| b < 0x20 || b == b'"' || b == b'\\') {
        out.push_str(&rest[..at]);
        match rest.as_bytes()[at] {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            byte => out.push_str(&format!("\\u{byte:04x}")),
        }
        rest = &rest[at + 1..];
    }
    out.push_str(rest);
    out.push('"');
}

/// Returns the JSON text of an object with string members.
#[must_use]
pub fn object(members: &[(&str, &str)]) -> String {
    let mut out = String::with_capacity(2 + members.iter().map(|(k, v)| k.len() + v.len() + 8).sum::<usize>());
    out.push('{');
    for (i, (name, value)) in members.iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        push_string(&mut out, name);
        out.push(':');
        push_string(&mut out, value);
    }
    out.push('}');
    out
}

/// The acknowledgment of a request: `{"request_id":…,"accepted":true}`.
#[must_use]
pub fn accepted(request_id: &str, now: Millis) -> Utf8Bytes {
    acknowledgment("request_id", request_id, r#","accepted":true}"#, now)
}

/// The acknowledgment of an answer: `{"request_id":…,"stored":true}`.
#[must_use]
pub fn stored(request_id: &str, now: Millis) -> Utf8Bytes {
    acknowledgment("request_id", request_id, r#","stored":true}"#, now)
}

/// The acknowledgment of a registration: `{"vault_id":…,"registered":true}`.
#[must_use]
pub fn registered(vault_id: &str, now: Millis) -> Utf8Bytes {
    acknowledgment("vault_id", vault_id, r#","registered":true}"#, now)
}

fn acknowledgment(name: &str, value: &str, rest: &str, now: Millis) -> Utf8Bytes {
    let push_payload = |text: &mut String| {
        text.extend(["{\"", name, "\":"]);
        push_string(text, value);
        text.push_str(rest);
    };
    write_with("ack", r#"{"":"""#.len() + name.len() + value.len() + rest.len(), push_payload, now)
}

/// The response to a heartbeat.
#[must_use]
pub fn heartbeat(now: Millis) -> Utf8Bytes {
    write("heartbeat", &object(&[("timestamp", &time::format(now))]), now)
}

/// An error frame, with `request_id` if the error is about an agent's request.
#[must_use]
pub fn error(code: &str, message: &str, request_id: Option<&str>, now: Millis) -> Utf8Bytes {
    let mut members = vec![("code", code), ("message", message)];
    members.extend(request_id.map(|id| ("request_id", id)));
    write("error", &object(&members), now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// 2026-01-02T03:04:06.010Z
    const NOW: Millis = Millis(1_767_323_046_010);

    #[test]
    fn frames_are_those_of_the_worked_example() {
        assert_eq!(
            accepted("req_00112233445566778899aabbccddeeff", NOW),
            r#"{"type":"ack","payload":{"request_id":"req_00112233445566778899aabbccddeeff","accepted":true},"timestamp":"2026-01-02T03:04:06.010Z"}"#
        );
        assert_eq!(
            error("RELAY_VAULT_NOT_CONNECTED", "Vault v is not connected", Some("r"), NOW),
            r#"{"type":"error","payload":{"code":"RELAY_VAULT_NOT_CONNECTED","message":"Vault v is not connected","request_id":"r"},"timestamp":"2026-01-02T03:04:06.010Z"}"#
        );
    }

    #[test]
    fn a_frame_keeps_its_payload_unchanged() {
        let frame = Frame::parse(br#" {"timestamp":1,"payload": {"a" : 1.0} ,"type":"request"} "#).unwrap();
        assert_eq!((&*frame.kind, frame.payload.unwrap().get()), ("request", r#"{"a" : 1.0}"#));
        assert!(Frame::parse(br#"{"type":"heartbeat","payload":null}"#).unwrap().payload.is_none());
        for bad in [&b"[]"[..], b"null", b"", b"{}", br#"{"type":1}"#, b"\xff"] {
            assert!(Frame::parse(bad).is_none(), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn strings_survive(text in any::<String>()) {
            let mut json = String::new();
            push_string(&mut json, &text);
            prop_assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
        }

        #[test]
        fn a_payload_can_be_extracted_again(text in any::<String>()) {
            let payload = object(&[("payload", &text)]);
            let frame = write("response", &payload, NOW);
            prop_assert_eq!(payload_of(&frame), payload);
        }
    }
}
