//! The frame around a message's JSON, and the start of a Noise connection.

/// Length of the prefix, which holds the number of JSON bytes after it, big-endian.
pub const PREFIX_BYTES: usize = 4;

/// First bytes of the message that starts a Noise connection, and of the response.
pub const NOISE_MAGIC: [u8; 3] = [0, b'V', b'2'];

/// Length of both Noise handshake messages: the magic, an ephemeral key of 32 bytes and a tag of 16.
pub const NOISE_START_BYTES: usize = NOISE_MAGIC.len() + 48;

/// Reasons to ignore a message. If it is the first one, the connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The frame is shorter than [`PREFIX_BYTES`].
    #[error("the frame is too short: begin it with four bytes for the length of its JSON")]
    TooShort,
    /// The frame is not JSON, or a required member is missing, has another type, or occurs twice.
    #[error("the frame holds no message: send version, message_id, timestamp and a payload with its members")]
    Malformed,
}

/// Returns the JSON of a frame. Ignores the length in the prefix, as the shipped relay does.
///
/// # Errors
/// [`DecodeError::TooShort`] if there is no prefix.
pub fn json_of(frame: &[u8]) -> Result<&[u8], DecodeError> {
    frame.get(PREFIX_BYTES..).ok_or(DecodeError::TooShort)
}

/// Returns the JSON of a frame with the extension `raw`, and the contents that follow it.
///
/// # Errors
/// [`DecodeError`] if there is no prefix, or it announces more JSON than the frame has.
pub(super) fn split_raw(frame: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let (prefix, rest) = frame.split_first_chunk().ok_or(DecodeError::TooShort)?;
    rest.split_at_checked(u32::from_be_bytes(*prefix) as usize).ok_or(DecodeError::Malformed)
}

/// Returns the prefix for `json_bytes` bytes of JSON.
#[must_use]
pub(super) fn prefix(json_bytes: usize) -> [u8; PREFIX_BYTES] {
    u32::try_from(json_bytes).unwrap_or(u32::MAX).to_be_bytes()
}

/// Whether the first message of a connection starts a Noise handshake. Read as a length prefix, the magic would
/// announce a frame of 5.6 MB.
#[must_use]
pub fn starts_noise(message: &[u8]) -> bool {
    message.starts_with(&NOISE_MAGIC) && message.len() >= NOISE_START_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_of_the_prefix_is_ignored() {
        assert_eq!(json_of(b"\xff\xff\xff\xff{}"), Ok(&b"{}"[..]));
        assert_eq!(json_of(b"\0\0\0\0"), Ok(&b""[..]));
        for short in [&b""[..], b"\0", b"\0\0\0"] {
            assert_eq!(json_of(short), Err(DecodeError::TooShort));
        }
        assert_eq!(prefix(0x0102_0304), [1, 2, 3, 4]);
    }

    #[test]
    fn noise_is_recognized_by_its_magic_and_its_length() {
        let start = |magic: &[u8], len: usize| [magic, &vec![7; len - magic.len()]].concat();
        assert!(starts_noise(&start(b"\x00V2", 51)));
        assert!(starts_noise(&start(b"\x00V2", 200)));
        assert!(!starts_noise(&start(b"\x00V2", 50)));
        assert!(!starts_noise(&start(b"\x00V3", 51)));
        assert!(!starts_noise(b""));
    }
}
