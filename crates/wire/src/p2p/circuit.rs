//! Messages of circuit relay version 2: HOP between a peer and its relay, STOP between a relay and the target peer
//! (specs/relay/circuit-v2.md, "Protobuf"). They are framed by [`super::delimited`].

use bytes::Bytes;
use prost::{Enumeration, Message};

/// Largest message of either protocol, without its length prefix. Stock clients read no longer ones.
pub const MAX_MESSAGE_BYTES: usize = 4096;

/// Longest peer id: a hash of 64 bytes and the prefix that names the hash function.
pub const MAX_PEER_BYTES: usize = 70;

/// Statuses, with their numbers on the wire (specification, "Status codes").
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
pub enum Status {
    /// The request succeeded.
    Ok = 100,
    /// The relay grants no reservation: it has too many, or the node is draining.
    ReservationRefused = 200,
    /// The relay opens no circuit: it has too many, or gets too many requests.
    ResourceLimitExceeded = 201,
    /// The peer has no permission. Retries are useless.
    PermissionDenied = 202,
    /// The target could not be reached, or rejected the circuit.
    ConnectionFailed = 203,
    /// The target has no reservation.
    NoReservation = 204,
    /// The message could not be parsed.
    MalformedMessage = 400,
    /// Another message was expected.
    UnexpectedMessage = 401,
}

/// The limits of a circuit. `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Limit {
    /// Longest duration in seconds.
    #[prost(uint32, optional, tag = "1")]
    pub seconds: Option<u32>,
    /// Most bytes in each direction.
    #[prost(uint64, optional, tag = "2")]
    pub bytes: Option<u64>,
}

impl Limit {
    /// Returns the message to send; `None` if there is no limit.
    fn message(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }
}

/// A request from a peer to its relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HopRequest {
    /// A request for a reservation.
    Reserve,
    /// A request for a circuit to the peer `target`.
    Connect {
        /// The peer id in binary form.
        target: Bytes,
    },
}

/// A granted reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reservation {
    /// Expiry time, in seconds since 1970.
    pub expire: u64,
    /// The relay's addresses, each of which ends in its peer id. There is at least one.
    pub addresses: Vec<Vec<u8>>,
    /// The signed reservation voucher.
    pub voucher: Vec<u8>,
    /// The limits of circuits to the peer.
    pub limit: Limit,
}

/// Reads a request from a peer.
///
/// # Errors
/// The status to answer with if the message is not a valid request.
pub fn read_hop(message: &[u8]) -> Result<HopRequest, Status> {
    let message = HopMessage::decode(message).map_err(|_| Status::MalformedMessage)?;
    // An unknown type must be an error. Decoders with defaults would read it as RESERVE, the first type.
    match message.kind {
        Some(HOP_RESERVE) | None => Ok(HopRequest::Reserve),
        Some(HOP_CONNECT) => {
            let target = message.peer.and_then(|peer| peer.id).ok_or(Status::MalformedMessage)?;
            let fits = !target.is_empty() && target.len() <= MAX_PEER_BYTES;
            if fits { Ok(HopRequest::Connect { target }) } else { Err(Status::MalformedMessage) }
        }
        Some(HOP_STATUS) => Err(Status::UnexpectedMessage),
        _ => Err(Status::MalformedMessage),
    }
}

/// Writes a response with a status only. `limit` belongs to the response for an open circuit.
#[must_use]
pub fn hop_status(status: Status, limit: Limit) -> Vec<u8> {
    let message = HopMessage {
        kind: Some(HOP_STATUS),
        limit: limit.message(),
        status: Some(status as i32),
        ..HopMessage::default()
    };
    super::delimited::framed(&message)
}

/// Writes the response that grants a reservation. If it is too long for clients, addresses are removed from the end;
/// the first always fits.
#[must_use]
pub fn hop_reservation(reservation: &Reservation) -> Vec<u8> {
    let mut message = ReservationMessage {
        expire: Some(reservation.expire),
        addrs: reservation.addresses.iter().map(|address| Bytes::copy_from_slice(address)).collect(),
        voucher: Some(Bytes::copy_from_slice(&reservation.voucher)),
    };
    loop {
        let response = HopMessage {
            kind: Some(HOP_STATUS),
            reservation: Some(message.clone()),
            limit: reservation.limit.message(),
            status: Some(Status::Ok as i32),
            ..HopMessage::default()
        };
        if response.encoded_len() < MAX_MESSAGE_BYTES || message.addrs.len() <= 1 {
            return super::delimited::framed(&response);
        }
        message.addrs.pop();
    }
}

/// Writes the relay's message to the target peer: the peer `source` wants to open a circuit to it.
#[must_use]
pub fn stop_connect(source: &[u8], limit: Limit) -> Vec<u8> {
    let peer = PeerMessage { id: Some(Bytes::copy_from_slice(source)), addrs: Vec::new() };
    let message =
        StopMessage { kind: Some(STOP_CONNECT), peer: Some(peer), limit: limit.message(), ..StopMessage::default() };
    super::delimited::framed(&message)
}

/// Whether the target peer accepts the circuit. Its reason for a rejection is not forwarded: the initiator always gets
/// `CONNECTION_FAILED`, because any other status would refer to the initiator's own request.
#[must_use]
pub fn accepts_circuit(answer: &[u8]) -> bool {
    let message = StopMessage::decode(answer).unwrap_or_default();
    message.kind == Some(STOP_STATUS) && message.status == Some(Status::Ok as i32)
}

/// Writes a peer's request to its relay.
#[must_use]
pub fn hop_request(request: HopRequest) -> Vec<u8> {
    let (kind, peer) = match request {
        HopRequest::Reserve => (HOP_RESERVE, None),
        HopRequest::Connect { target } => (HOP_CONNECT, Some(PeerMessage { id: Some(target), addrs: Vec::new() })),
    };
    super::delimited::framed(&HopMessage { kind: Some(kind), peer, ..HopMessage::default() })
}

/// Whether the relay's response grants a peer's request.
#[must_use]
pub fn grants_request(response: &[u8]) -> bool {
    let message = HopMessage::decode(response).unwrap_or_default();
    message.kind == Some(HOP_STATUS) && message.status == Some(Status::Ok as i32)
}

/// Writes the answer of a target peer that accepts a circuit.
#[must_use]
pub fn stop_accept() -> Vec<u8> {
    let message = StopMessage { kind: Some(STOP_STATUS), status: Some(Status::Ok as i32), ..StopMessage::default() };
    super::delimited::framed(&message)
}

const HOP_RESERVE: i32 = 0;
const HOP_CONNECT: i32 = 1;
const HOP_STATUS: i32 = 2;
const STOP_CONNECT: i32 = 0;
const STOP_STATUS: i32 = 1;

#[derive(Clone, PartialEq, Message)]
struct HopMessage {
    #[prost(int32, optional, tag = "1")]
    kind: Option<i32>,
    #[prost(message, optional, tag = "2")]
    peer: Option<PeerMessage>,
    #[prost(message, optional, tag = "3")]
    reservation: Option<ReservationMessage>,
    #[prost(message, optional, tag = "4")]
    limit: Option<Limit>,
    #[prost(int32, optional, tag = "5")]
    status: Option<i32>,
}

#[derive(Clone, PartialEq, Message)]
struct StopMessage {
    #[prost(int32, optional, tag = "1")]
    kind: Option<i32>,
    #[prost(message, optional, tag = "2")]
    peer: Option<PeerMessage>,
    #[prost(message, optional, tag = "3")]
    limit: Option<Limit>,
    #[prost(int32, optional, tag = "4")]
    status: Option<i32>,
}

#[derive(Clone, PartialEq, Message)]
struct PeerMessage {
    #[prost(bytes = "bytes", optional, tag = "1")]
    id: Option<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    addrs: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct ReservationMessage {
    #[prost(uint64, optional, tag = "1")]
    expire: Option<u64>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    addrs: Vec<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    voucher: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::p2p::bytes;

    /// Removes the length prefix.
    fn unframed(framed: &[u8]) -> &[u8] {
        let length = prost::decode_length_delimiter(framed).unwrap();
        &framed[framed.len() - length..]
    }

    #[test]
    fn requests_are_read_as_clients_write_them() {
        assert_eq!(read_hop(&bytes("08 00")), Ok(HopRequest::Reserve));
        let id = [7; 38];
        let connect = [&bytes("08 01 12 28 0a 26")[..], &id].concat();
        assert_eq!(read_hop(&connect), Ok(HopRequest::Connect { target: Bytes::copy_from_slice(&id) }));
    }

    #[test]
    fn an_invalid_request_has_its_status() {
        for (message, status) in [
            ("08 03", Status::MalformedMessage),
            ("08 02", Status::UnexpectedMessage),
            ("08 01", Status::MalformedMessage),
            ("08 01 12 00", Status::MalformedMessage),
            ("08 01 12 02 0a 00", Status::MalformedMessage),
            ("ff ff", Status::MalformedMessage),
        ] {
            assert_eq!(read_hop(&bytes(message)), Err(status), "{message}");
        }
        let long = [&bytes("08 01 12 49 0a 47")[..], &[7; 71]].concat();
        assert_eq!(read_hop(&long), Err(Status::MalformedMessage));
    }

    #[test]
    fn responses_have_the_bytes_of_the_specification() {
        assert_eq!(hop_status(Status::NoReservation, Limit::default()), bytes("05 08 02 28 cc 01"));
        let limit = Limit { seconds: Some(120), bytes: Some(131_072) };
        assert_eq!(hop_status(Status::Ok, limit), bytes("0c 08 02 22 06 08 78 10 80 80 08 28 64"));
        let stop = [&bytes("34 08 00 12 28 0a 26")[..], &[9; 38], &bytes("1a 06 08 78 10 80 80 08")].concat();
        assert_eq!(stop_connect(&[9; 38], limit), stop);
    }

    #[test]
    fn a_reservation_has_the_bytes_of_the_specification() {
        let address = [&bytes("04 7f 00 00 01 06 36 b1 a5 03 26")[..], &[5; 38]].concat();
        let reservation = Reservation {
            expire: 1_795_271_152,
            addresses: vec![address.clone()],
            voucher: vec![1, 2, 3],
            limit: Limit { seconds: Some(120), bytes: Some(131_072) },
        };
        let head = bytes("4c 08 02 1a 3e 08 f0 d3 86 d8 06 12 31");
        let tail = bytes("1a 03 01 02 03 22 06 08 78 10 80 80 08 28 64");
        assert_eq!(hop_reservation(&reservation), [head, address, tail].concat());
    }

    #[test]
    fn addresses_that_clients_could_not_read_are_left_out() {
        let reservation = Reservation {
            expire: 1,
            addresses: vec![vec![0; 100]; 200],
            voucher: vec![0; 200],
            limit: Limit::default(),
        };
        let framed = hop_reservation(&reservation);
        let message = HopMessage::decode(unframed(&framed)).unwrap();
        assert!(framed.len() <= MAX_MESSAGE_BYTES + 2);
        let kept = message.reservation.unwrap().addrs.len();
        assert!((30..200).contains(&kept), "{kept}");
    }

    #[test]
    fn only_status_ok_accepts_a_circuit() {
        assert!(accepts_circuit(&bytes("08 01 20 64")));
        for other in ["08 01 20 c9 01", "08 01 20 ca 01", "08 01 20 c8 01", "08 01 20 01", "08 01", "08 00 20 64", "07"]
        {
            assert!(!accepts_circuit(&bytes(other)), "{other}");
        }
    }

    #[test]
    fn only_numbers_of_the_specification_are_statuses() {
        let statuses = [0, 204, 402].map(|code| Status::try_from(code).ok());
        assert_eq!(statuses, [None, Some(Status::NoReservation), None]);
    }

    proptest! {
        #[test]
        fn arbitrary_messages_are_read_or_rejected(message: Vec<u8>) {
            if let Ok(HopRequest::Connect { target }) = read_hop(&message) {
                prop_assert!(!target.is_empty() && target.len() <= MAX_PEER_BYTES);
            }
            let _any = accepts_circuit(&message);
        }
    }
}
