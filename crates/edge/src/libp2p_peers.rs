//! Finds the libp2p peers among the WebSockets of the TLS port. They connect to `/` and name no subprotocol, like vaults
//! and mailbox clients, so only their first message tells.

use std::io::Cursor;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use waystation_p2p::Host;
use waystation_runtime::listener::Socket;

/// The length of `/multistream/1.0.0\n`, with which a peer begins. A mailbox client begins with 0.
const FIRST_BYTE: u8 = 0x13;

/// Timeout for the first bytes. A peer sends them at once; other clients that are silent are served from then on.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Buffer space for each read: a frame's header has 14 bytes at most.
const READ_BYTES: usize = 64;

/// The host that takes a connection if it is a peer's, and the address of that peer; an extension of each request at the
/// TLS port. No header of a request changes the address, because a balancer that forwards TLS cannot remove forged ones.
#[derive(Clone)]
pub(super) struct Handover {
    pub host: Arc<Host>,
    pub peer: SocketAddr,
}

/// Reads the start of the first frame into `read`, which has the bytes that came with the request.
pub(super) async fn is_peer(socket: &mut Socket, read: &mut BytesMut) -> bool {
    let reading = async {
        loop {
            if let Some(is_peer) = begins_as_peer(read) {
                return is_peer;
            }
            read.reserve(READ_BYTES);
            if !matches!(socket.read_buf(read).await, Ok(1..)) {
                return false;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.unwrap_or_default()
}

/// Returns `None` if the bytes are too few to tell.
fn begins_as_peer(bytes: &[u8]) -> Option<bool> {
    let mut cursor = Cursor::new(bytes);
    let Ok(parsed) = FrameHeader::parse(&mut cursor) else { return Some(false) };
    match parsed? {
        (FrameHeader { opcode: OpCode::Data(Data::Binary), mask: Some([mask, ..]), .. }, 1..) => {
            Some(bytes.get(usize::try_from(cursor.position()).ok()?)? ^ mask == FIRST_BYTE)
        }
        _ => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_first_byte_of_a_binary_message_decides_once_it_has_arrived() {
        let frame = |opcode: u8, first: u8| [opcode, 0x80 | 20, 0xaa, 1, 2, 3, first ^ 0xaa];
        assert_eq!(begins_as_peer(&frame(0x82, FIRST_BYTE)), Some(true));
        assert_eq!(begins_as_peer(&frame(0x82, 0)), Some(false), "a mailbox client");
        assert_eq!(begins_as_peer(&frame(0x81, FIRST_BYTE)), Some(false), "text");
        assert!((0..7).all(|length| begins_as_peer(&frame(0x82, FIRST_BYTE)[..length]).is_none()));
    }

    proptest! {
        #[test]
        fn fifteen_bytes_are_always_enough(bytes: [u8; 15]) {
            prop_assert!(begins_as_peer(&bytes).is_some());
        }
    }
}
