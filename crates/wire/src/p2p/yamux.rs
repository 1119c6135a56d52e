//! Headers of yamux frames (hashicorp/yamux, "spec.md"), as far as needed to split a large frame into small ones.

/// Length of a header.
pub const HEADER_BYTES: usize = 12;

/// The type of frames with a body.
const DATA: u8 = 0;

/// Flags of the first frame that each side sends on a stream: SYN and ACK.
const FIRST: u16 = 1 | 2;

/// Flags of the last frame of a stream: FIN and RST.
const LAST: u16 = 4 | 8;

/// The header of a frame: version, type, flags, stream, length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header([u8; HEADER_BYTES]);

impl Header {
    /// Wraps a header as received.
    #[must_use]
    pub fn new(bytes: [u8; HEADER_BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the header's bytes, to be sent.
    #[must_use]
    pub fn bytes(&self) -> &[u8; HEADER_BYTES] {
        &self.0
    }

    /// Length of the body that follows the header. In frames without a body, the length field has another meaning.
    #[must_use]
    pub fn body(&self) -> u32 {
        let [_, kind, _, _, _, _, _, _, length @ ..] = self.0;
        if kind == DATA { u32::from_be_bytes(length) } else { 0 }
    }

    /// Splits a frame: returns the header for the first `most` bytes of the body, and one for the rest, if any. Flags
    /// that open a stream stay with the first frame, flags that close it go to the second.
    #[must_use]
    pub fn split(self, most: u32) -> (Self, Option<Self>) {
        match self.body().checked_sub(most) {
            None | Some(0) => (self, None),
            Some(rest) => (self.part(most, !LAST), Some(self.part(rest, !FIRST))),
        }
    }

    /// Returns this header with the length `body`, and only those of its flags that are in `flags`.
    fn part(self, body: u32, flags: u16) -> Self {
        let [version, kind, high, low, a, b, c, d, ..] = self.0;
        let [high, low] = (u16::from_be_bytes([high, low]) & flags).to_be_bytes();
        let [e, f, g, h] = body.to_be_bytes();
        Self([version, kind, high, low, a, b, c, d, e, f, g, h])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(kind: u8, flags: u8, length: u32) -> Header {
        let [a, b, c, d] = length.to_be_bytes();
        Header::new([0, kind, 0, flags, 0, 0, 0, 7, a, b, c, d])
    }

    #[test]
    fn a_short_frame_is_not_split() {
        for frame in [header(DATA, 15, 0), header(DATA, 15, 100), header(1, 15, u32::MAX), header(2, 1, 101)] {
            assert_eq!(frame.split(100), (frame, None));
        }
    }

    #[test]
    fn the_parts_have_the_flags_and_length_of_the_whole() {
        let (first, rest) = header(DATA, 1 | 4, 250).split(100);
        assert_eq!((first, rest), (header(DATA, 1, 100), Some(header(DATA, 4, 150))));
        let (second, rest) = rest.unwrap().split(100);
        assert_eq!((second, rest), (header(DATA, 0, 100), Some(header(DATA, 4, 50))));
        assert_eq!(rest.unwrap().split(100), (header(DATA, 4, 50), None));
    }
}
