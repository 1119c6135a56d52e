//! Messages of AutoNAT, versions 1 and 2 (specs/autonat, "RPC messages"). They are framed by [`super::delimited`].

use bytes::Bytes;
use prost::Message;

/// Largest request that is read. Stock clients write no longer ones.
pub const MAX_REQUEST_BYTES: usize = 8 << 10;

/// A request of version 1: whether the peer can be reached at any of its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dial {
    /// The peer id in binary form; empty if the peer has left it out.
    pub peer: Bytes,
    /// The addresses in binary form.
    pub addresses: Vec<Bytes>,
}

/// Why a peer is not told that it can be reached, with the number on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialError {
    /// The peer was dialled, and could not be reached.
    Unreachable = 100,
    /// The peer was not dialled. This says nothing about its addresses.
    Refused = 101,
    /// The request is invalid.
    BadRequest = 200,
}

/// A request of version 2: whether the peer can be reached at the first of its addresses that the relay dials.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DialRequest {
    /// The addresses in binary form.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub addresses: Vec<Bytes>,
    /// The number that the relay sends to the address.
    #[prost(fixed64, tag = "2")]
    pub nonce: u64,
}

/// The response to a request of version 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The address with this index was dialled.
    Dialled(u32, DialStatus),
    /// The relay dials none of the addresses.
    Refused,
    /// The relay has too many dials now.
    Rejected,
}

/// The result of a dial, with its number on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialStatus {
    /// The peer was reached, and has confirmed that.
    Ok = 200,
    /// The peer could not be reached.
    DialError = 100,
    /// The peer was reached, and has not confirmed that.
    DialBackError = 101,
}

/// Reads a request of version 1.
#[must_use]
pub fn read_dial(message: &[u8]) -> Option<Dial> {
    let message = MessageV1::decode(message).ok().filter(|message| message.kind.unwrap_or(DIAL) == DIAL)?;
    let peer = message.dial?.peer?;
    Some(Dial { peer: peer.id.unwrap_or_default(), addresses: peer.addrs })
}

/// Writes the response to a request of version 1: the address at which the peer was reached, or the error.
#[must_use]
pub fn dial_response(result: Result<Vec<u8>, DialError>) -> Vec<u8> {
    let status = match result {
        Ok(_) => 0,
        Err(error) => error as i32,
    };
    let response = ResponseV1 { status: Some(status), addr: result.ok().map(Bytes::from) };
    super::delimited::framed(&MessageV1 { kind: Some(DIAL_RESPONSE), dial: None, response: Some(response) })
}

/// Reads a request of version 2.
#[must_use]
pub fn read_dial_request(message: &[u8]) -> Option<DialRequest> {
    MessageV2::decode(message).ok()?.request
}

/// Writes the response to a request of version 2.
#[must_use]
pub fn outcome(outcome: Outcome) -> Vec<u8> {
    let response = match outcome {
        Outcome::Dialled(address, status) => ResponseV2 { status: 200, address, dial_status: status as i32 },
        Outcome::Refused => ResponseV2 { status: 101, ..ResponseV2::default() },
        Outcome::Rejected => ResponseV2 { status: 100, ..ResponseV2::default() },
    };
    super::delimited::framed(&MessageV2 { request: None, response: Some(response) })
}

/// Writes the message that version 2 sends to the address that was dialled.
#[must_use]
pub fn dial_back(nonce: u64) -> Vec<u8> {
    super::delimited::framed(&DialBack { nonce })
}

const DIAL: i32 = 0;
const DIAL_RESPONSE: i32 = 1;

#[derive(Clone, PartialEq, Message)]
struct MessageV1 {
    #[prost(int32, optional, tag = "1")]
    kind: Option<i32>,
    #[prost(message, optional, tag = "2")]
    dial: Option<DialV1>,
    #[prost(message, optional, tag = "3")]
    response: Option<ResponseV1>,
}

#[derive(Clone, PartialEq, Message)]
struct DialV1 {
    #[prost(message, optional, tag = "1")]
    peer: Option<PeerInfo>,
}

#[derive(Clone, PartialEq, Message)]
struct PeerInfo {
    #[prost(bytes = "bytes", optional, tag = "1")]
    id: Option<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    addrs: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseV1 {
    #[prost(int32, optional, tag = "1")]
    status: Option<i32>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    addr: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct MessageV2 {
    #[prost(message, optional, tag = "1")]
    request: Option<DialRequest>,
    #[prost(message, optional, tag = "2")]
    response: Option<ResponseV2>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct ResponseV2 {
    #[prost(int32, tag = "1")]
    status: i32,
    #[prost(uint32, tag = "2")]
    address: u32,
    #[prost(int32, tag = "3")]
    dial_status: i32,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct DialBack {
    #[prost(fixed64, tag = "1")]
    nonce: u64,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::p2p::bytes;

    #[test]
    fn requests_are_read_as_clients_write_them() {
        let addresses = vec![Bytes::from_static(&[1, 2])];
        let dial = Dial { peer: vec![7].into(), addresses: addresses.clone() };
        assert_eq!(read_dial(&bytes("08 00 12 09 0a 07 0a 01 07 12 02 01 02")), Some(dial));
        for bad in ["", "08 01", "08 00", "08 00 12 00", "ff"] {
            assert_eq!(read_dial(&bytes(bad)), None, "{bad}");
        }
        let request = DialRequest { addresses, nonce: 5 };
        assert_eq!(read_dial_request(&bytes("0a 0d 0a 02 01 02 11 05 00 00 00 00 00 00 00")), Some(request));
        for bad in ["", "12 00", "ff"] {
            assert_eq!(read_dial_request(&bytes(bad)), None, "{bad}");
        }
    }

    #[test]
    fn responses_have_the_bytes_of_the_specification() {
        assert_eq!(dial_response(Ok(vec![1, 2])), bytes("0a 08 01 1a 06 08 00 1a 02 01 02"));
        for (error, response) in [
            (DialError::Unreachable, "06 08 01 1a 02 08 64"),
            (DialError::Refused, "06 08 01 1a 02 08 65"),
            (DialError::BadRequest, "07 08 01 1a 03 08 c8 01"),
        ] {
            assert_eq!(dial_response(Err(error)), bytes(response), "{error:?}");
        }
        for (result, response) in [
            (Outcome::Dialled(1, DialStatus::Ok), "0a 12 08 08 c8 01 10 01 18 c8 01"),
            (Outcome::Dialled(0, DialStatus::DialError), "07 12 05 08 c8 01 18 64"),
            (Outcome::Dialled(0, DialStatus::DialBackError), "07 12 05 08 c8 01 18 65"),
            (Outcome::Refused, "04 12 02 08 65"),
            (Outcome::Rejected, "04 12 02 08 64"),
        ] {
            assert_eq!(outcome(result), bytes(response), "{result:?}");
        }
        assert_eq!(dial_back(5), bytes("09 09 05 00 00 00 00 00 00 00"));
    }

    proptest! {
        #[test]
        fn arbitrary_messages_are_read_or_rejected(message: Vec<u8>) {
            let _any = (read_dial(&message), read_dial_request(&message));
        }
    }
}
