//! Writes and reads WebSocket frames (RFC 6455, section 5.2) in the caller's buffers.
//!
//! A library would allocate for each message and validate its UTF-8, which would take CPU time away from the servers.

use anyhow::ensure;

pub const TEXT: u8 = 1;
pub const BINARY: u8 = 2;
pub const CLOSE: u8 = 8;
pub const PING: u8 = 9;
pub const PONG: u8 = 10;

/// The FIN bit of a frame's first byte, and the MASK bit of its second byte.
const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;

/// These values of the length field mean that the real length follows, in two or eight bytes.
const LENGTH_16: u8 = 126;
const LENGTH_64: u8 = 127;

/// No load comes near this length.
const MAX_PAYLOAD_BYTES: usize = 1 << 20;

pub struct Frame<'a> {
    pub opcode: u8,
    pub payload: &'a [u8],
    /// The length of the whole frame, including its header.
    pub bytes: usize,
}

/// Appends one frame, whose payload consists of `parts`.
pub fn write(buffer: &mut Vec<u8>, opcode: u8, mask: Option<[u8; 4]>, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let masked = if mask.is_some() { MASKED } else { 0 };
    buffer.push(FINAL | opcode);
    if length < LENGTH_16.into() {
        buffer.push(masked | length as u8);
    } else if let Ok(length) = u16::try_from(length) {
        buffer.push(masked | LENGTH_16);
        buffer.extend(length.to_be_bytes());
    } else {
        buffer.push(masked | LENGTH_64);
        buffer.extend((length as u64).to_be_bytes());
    }
    buffer.extend(mask.iter().flatten());
    let start = buffer.len();
    for part in parts {
        buffer.extend_from_slice(part);
    }
    if let Some(mask) = mask {
        apply_mask(&mut buffer[start..], mask);
    }
}

/// Unmasks and returns the first frame, if it is complete.
pub fn read(buffer: &mut [u8]) -> anyhow::Result<Option<Frame<'_>>> {
    let [first, second, ..] = *buffer else { return Ok(None) };
    ensure!(first & FINAL != 0, "a message has come in fragments");
    let length_bytes = match second & !MASKED {
        LENGTH_16 => 2,
        LENGTH_64 => 8,
        _ => 0,
    };
    let mask_bytes = if second & MASKED == 0 { 0 } else { 4 };
    let Some((header, rest)) = buffer.split_at_mut_checked(2 + length_bytes + mask_bytes) else { return Ok(None) };
    let (length, mask) = header[2..].split_at(length_bytes);
    let length = match length {
        [] => usize::from(second & !MASKED),
        bytes => bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)),
    };
    ensure!(length <= MAX_PAYLOAD_BYTES, "a frame of {length} bytes is too long");
    let Some(payload) = rest.get_mut(..length) else { return Ok(None) };
    if let Ok(mask) = mask.try_into() {
        apply_mask(payload, mask);
    }
    Ok(Some(Frame { opcode: first & !FINAL, payload, bytes: header.len() + length }))
}

fn apply_mask(payload: &mut [u8], mask: [u8; 4]) {
    let (words, rest) = payload.as_chunks_mut();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
    }
    for (byte, mask) in rest.iter_mut().zip(mask) {
        *byte ^= mask;
    }
}
