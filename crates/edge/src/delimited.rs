//! Reads the messages of a libp2p stream, each of which has its length in front as a varint. They and the errors are
//! reported as tungstenite would, so that one [`Socket`](super::socket::Socket) serves both transports.

use std::io::{self, ErrorKind, Read};

use tokio::io::AsyncRead;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::wire::Wire;
use waystation_domain::spelling::bearer;
use waystation_wire::p2p::delimited::{Length, LengthError};

/// The part of a message that comes next.
pub(super) enum Delimited {
    Prefix(Length),
    /// The permit for a body of this length.
    Permit(usize),
    /// The body, and how many of its bytes have arrived.
    Body(Vec<u8>, usize),
}

impl Delimited {
    pub(super) fn new(wire: &mut Wire<impl AsyncRead + Unpin>) -> Self {
        wire.ignore_frames();
        Self::Prefix(Length::at_most(wire.limits.read))
    }

    /// Fails with `WouldBlock` until a message is complete.
    pub(super) fn read(&mut self, wire: &mut Wire<impl AsyncRead + Unpin>) -> Result<Message, Error> {
        loop {
            match self {
                Self::Prefix(length) => {
                    let mut byte = [0];
                    read_some(wire, &mut byte)?;
                    match length.push(byte[0]) {
                        Ok(None) => {}
                        Ok(Some(length)) => *self = Self::Permit(length),
                        Err(LengthError::TooLong) => return Err(io::Error::from(ErrorKind::FileTooLarge).into()),
                        Err(LengthError::NotShortest) => return Err(io::Error::from(ErrorKind::InvalidInput).into()),
                    }
                }
                Self::Permit(length) => {
                    wire.reserve(*length, *length)?;
                    *self = Self::Body(vec![0; *length], 0);
                }
                Self::Body(body, arrived) if *arrived < body.len() => {
                    *arrived += read_some(wire, &mut body[*arrived..])?
                }
                Self::Body(body, _) => {
                    let body = std::mem::take(body);
                    *self = Self::new(wire);
                    // A renewal is the only text. A frame that began like one would be longer than a gigabyte.
                    let renewal = str::from_utf8(&body).ok().filter(|text| bearer(text).is_some());
                    return Ok(renewal.map(Message::from).unwrap_or_else(|| body.into()));
                }
            }
        }
    }
}

fn read_some(wire: &mut impl Read, buffer: &mut [u8]) -> Result<usize, Error> {
    Some(wire.read(buffer)?).filter(|count| *count > 0).ok_or(Error::ConnectionClosed)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::frames::FrameQueue;
    use crate::wire::MessageLimits;
    use waystation_runtime::budget::{Budget, SMALL_BYTES};
    use waystation_runtime::outbox::Outgoing;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn written_messages_are_read_whole_and_large_ones_have_a_permit(
            lengths in prop::collection::vec(prop_oneof![0..200_usize, 0..60_000_usize], 1..5),
            packet in prop_oneof![1..20_usize, 20..70_000_usize],
        ) {
            let messages: Vec<Bytes> = lengths.iter().map(|length| (0..*length).map(|n| n as u8).collect()).collect();
            let (mut queue, mut sent) = (FrameQueue::new(true), Vec::new());
            messages.iter().for_each(|message| queue.push_message(Outgoing::Binary(message.clone())));
            while !queue.is_empty() {
                std::future::poll_fn(|context| queue.poll_write(&mut sent, context)).now_or_never().unwrap().unwrap();
            }
            let (mut peer, stream) = tokio::io::duplex(packet);
            let limits = MessageLimits { accepted: 30_000, read: 60_000 };
            let mut wire = Wire::new(stream, Bytes::new(), limits, Budget::unlimited().account(()));
            let (mut decoder, mut received) = (Delimited::new(&mut wire), Vec::new());
            for packet in sent.chunks(packet) {
                peer.write_all(packet).now_or_never().unwrap().unwrap();
                while let Ok(message) = decoder.read(&mut wire) {
                    prop_assert_eq!(wire.end_upload(), message.len() > SMALL_BYTES);
                    received.push(message.into_data());
                }
            }
            prop_assert_eq!(received, messages);
        }
    }
}
