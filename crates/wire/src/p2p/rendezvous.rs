//! Messages of the rendezvous protocol (specs/rendezvous, "Protobuf"). They are framed by [`super::delimited`].

use bytes::Bytes;
use prost::Message;

/// Largest request: the largest peer record, a namespace, and the fields around them.
pub const MAX_REQUEST_BYTES: usize = 5 << 10;

/// Longest namespace, in bytes.
pub const MAX_NAMESPACE_BYTES: usize = 255;

/// Largest signed peer record, in bytes.
pub const MAX_RECORD_BYTES: usize = 4 << 10;

/// Statuses of responses, with their numbers on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Status {
    /// The request succeeded.
    Ok = 0,
    /// The namespace is missing or too long.
    InvalidNamespace = 100,
    /// The peer record is invalid, or not signed by its peer.
    InvalidSignedPeerRecord = 101,
    /// The time to live is too long or too short.
    InvalidTtl = 102,
    /// The cookie is invalid, or belongs to another namespace.
    InvalidCookie = 103,
    /// The record belongs to another peer, or the peer has no permission for this request.
    NotAuthorized = 200,
    /// The relay had an internal error.
    InternalError = 300,
    /// The relay accepts no more registrations.
    Unavailable = 400,
}

impl Status {
    /// The error text for the user.
    fn text(self) -> &'static str {
        match self {
            Self::Ok => "",
            Self::InvalidNamespace => "a namespace has 1 to 255 bytes",
            Self::InvalidSignedPeerRecord => "this is no peer record signed by its peer",
            Self::InvalidTtl => "a registration may last from 2 hours to 3 days",
            Self::InvalidCookie => "this cookie is of another namespace",
            Self::NotAuthorized => "not allowed",
            Self::InternalError => "the relay failed, try again",
            Self::Unavailable => "no more registrations are taken, try again later",
        }
    }
}

/// A request from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Registers the peer in a namespace.
    Register {
        /// The namespace.
        namespace: String,
        /// The peer's signed record.
        record: Bytes,
        /// The time to live in seconds.
        ttl: Option<u64>,
    },
    /// Removes the peer's registration. This request has no response.
    Unregister {
        /// The namespace.
        namespace: String,
    },
    /// Asks for the peers in a namespace.
    Discover {
        /// The namespace; `None` means all.
        namespace: Option<String>,
        /// Most registrations to return.
        limit: Option<u64>,
        /// The cookie of an earlier response, to continue after it.
        cookie: Option<Bytes>,
    },
}

/// A registration found by a discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The namespace.
    pub namespace: String,
    /// The peer's signed record, as registered.
    pub record: Bytes,
    /// The time to live in seconds, as registered.
    pub ttl: u64,
}

/// An invalid request, with the response to send. `None` if the request's type is unknown or has no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestError(pub Option<Vec<u8>>);

/// Reads a request from a peer.
///
/// # Errors
/// [`RequestError`] if the message is not a valid request.
pub fn read(message: &[u8]) -> Result<Request, RequestError> {
    let message = RendezvousMessage::decode(message).map_err(|_| RequestError(None))?;
    match message.kind.unwrap_or(REGISTER) {
        REGISTER => {
            let refused = |status| RequestError(Some(registered(status, 0)));
            let register = message.register.ok_or_else(|| refused(Status::InvalidNamespace))?;
            let namespace =
                register.ns.filter(|ns| is_namespace(ns)).ok_or_else(|| refused(Status::InvalidNamespace))?;
            let record = register.signed_peer_record.filter(|record| record.len() <= MAX_RECORD_BYTES);
            let record = record.ok_or_else(|| refused(Status::InvalidSignedPeerRecord))?;
            Ok(Request::Register { namespace, record, ttl: register.ttl })
        }
        UNREGISTER => {
            let namespace = message.unregister.and_then(|unregister| unregister.ns).filter(|ns| is_namespace(ns));
            namespace.map(|namespace| Request::Unregister { namespace }).ok_or(RequestError(None))
        }
        DISCOVER => {
            let discover = message.discover.unwrap_or_default();
            // A missing or empty namespace means all namespaces.
            let namespace = discover.ns.filter(|ns| !ns.is_empty());
            if namespace.as_ref().is_some_and(|ns| !is_namespace(ns)) {
                return Err(RequestError(Some(discover_error(Status::InvalidNamespace))));
            }
            Ok(Request::Discover {
                namespace,
                limit: discover.limit.filter(|limit| *limit > 0),
                cookie: discover.cookie.filter(|cookie| !cookie.is_empty()),
            })
        }
        _ => Err(RequestError(None)),
    }
}

fn is_namespace(text: &str) -> bool {
    !text.is_empty() && text.len() <= MAX_NAMESPACE_BYTES
}

/// Writes the response to a registration. `ttl` is its time to live in seconds, if it succeeded.
#[must_use]
pub fn registered(status: Status, ttl: u64) -> Vec<u8> {
    // Clients require the status even if it is 0, and the TTL if the registration succeeded.
    let ok = status == Status::Ok;
    let response = RegisterResponse {
        status: Some(status as i32),
        status_text: (!ok).then(|| status.text().to_owned()),
        ttl: ok.then_some(ttl),
    };
    let message = RendezvousMessage {
        kind: Some(REGISTER_RESPONSE),
        register_response: Some(response),
        ..RendezvousMessage::default()
    };
    super::delimited::framed(&message)
}

/// Writes the response to a discovery: the registrations found, and the cookie with which the peer can ask for more.
#[must_use]
pub fn discovered(found: Vec<Found>, cookie: Vec<u8>) -> Vec<u8> {
    let registration = |found: Found| Register {
        ns: Some(found.namespace),
        signed_peer_record: Some(found.record),
        ttl: Some(found.ttl),
    };
    discover_response(DiscoverResponse {
        registrations: found.into_iter().map(registration).collect(),
        cookie: Some(cookie.into()),
        status: Some(Status::Ok as i32),
        status_text: None,
    })
}

/// Writes the response that rejects a discovery.
#[must_use]
pub fn discover_error(status: Status) -> Vec<u8> {
    let status_text = Some(status.text().to_owned());
    discover_response(DiscoverResponse { status: Some(status as i32), status_text, ..DiscoverResponse::default() })
}

fn discover_response(response: DiscoverResponse) -> Vec<u8> {
    let message = RendezvousMessage {
        kind: Some(DISCOVER_RESPONSE),
        discover_response: Some(response),
        ..RendezvousMessage::default()
    };
    super::delimited::framed(&message)
}

const REGISTER: i32 = 0;
const REGISTER_RESPONSE: i32 = 1;
const UNREGISTER: i32 = 2;
const DISCOVER: i32 = 3;
const DISCOVER_RESPONSE: i32 = 4;

#[derive(Clone, PartialEq, Message)]
struct RendezvousMessage {
    #[prost(int32, optional, tag = "1")]
    kind: Option<i32>,
    #[prost(message, optional, tag = "2")]
    register: Option<Register>,
    #[prost(message, optional, tag = "3")]
    register_response: Option<RegisterResponse>,
    #[prost(message, optional, tag = "4")]
    unregister: Option<Unregister>,
    #[prost(message, optional, tag = "5")]
    discover: Option<Discover>,
    #[prost(message, optional, tag = "6")]
    discover_response: Option<DiscoverResponse>,
}

#[derive(Clone, PartialEq, Message)]
struct Register {
    #[prost(string, optional, tag = "1")]
    ns: Option<String>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    signed_peer_record: Option<Bytes>,
    #[prost(uint64, optional, tag = "3")]
    ttl: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct RegisterResponse {
    #[prost(int32, optional, tag = "1")]
    status: Option<i32>,
    #[prost(string, optional, tag = "2")]
    status_text: Option<String>,
    #[prost(uint64, optional, tag = "3")]
    ttl: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Unregister {
    #[prost(string, optional, tag = "1")]
    ns: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct Discover {
    #[prost(string, optional, tag = "1")]
    ns: Option<String>,
    #[prost(uint64, optional, tag = "2")]
    limit: Option<u64>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    cookie: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct DiscoverResponse {
    #[prost(message, repeated, tag = "1")]
    registrations: Vec<Register>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    cookie: Option<Bytes>,
    #[prost(int32, optional, tag = "3")]
    status: Option<i32>,
    #[prost(string, optional, tag = "4")]
    status_text: Option<String>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::p2p::bytes;

    #[test]
    fn requests_are_read_as_clients_write_them() {
        assert_eq!(read(&bytes("08 03 2a 00")), Ok(Request::Discover { namespace: None, limit: None, cookie: None }));
        let peers = Request::Discover { namespace: Some("dusk/peers".into()), limit: None, cookie: None };
        assert_eq!(read(&bytes("08 03 2a 0c 0a 0a 64 75 73 6b 2f 70 65 65 72 73")), Ok(peers));
        assert_eq!(read(&bytes("08 02 22 03 0a 01 78")), Ok(Request::Unregister { namespace: "x".into() }));
        let register = Request::Register { namespace: "x".into(), record: vec![9].into(), ttl: Some(7200) };
        assert_eq!(read(&bytes("08 00 12 09 0a 01 78 12 01 09 18 a0 38")), Ok(register));
    }

    #[test]
    fn responses_have_the_bytes_of_the_specification() {
        assert_eq!(registered(Status::Ok, 7200), bytes("09 08 01 1a 05 08 00 18 a0 38"));
        assert_eq!(discovered(Vec::new(), vec![1; 8]), bytes("10 08 04 32 0c 12 08 01 01 01 01 01 01 01 01 18 00"));
    }

    #[test]
    fn an_invalid_request_of_a_known_type_has_a_response() {
        let rejected = |status| Err(RequestError(Some(registered(status, 0))));
        assert_eq!(read(&bytes("08 00")), rejected(Status::InvalidNamespace));
        assert_eq!(read(&bytes("08 00 12 03 0a 01 78")), rejected(Status::InvalidSignedPeerRecord));
        let long = RendezvousMessage {
            kind: Some(DISCOVER),
            discover: Some(Discover { ns: Some("n".repeat(256)), ..Discover::default() }),
            ..RendezvousMessage::default()
        };
        assert_eq!(read(&long.encode_to_vec()), Err(RequestError(Some(discover_error(Status::InvalidNamespace)))));
        for unknown in ["08 01", "08 07", "08 02 22 00", "ff"] {
            assert_eq!(read(&bytes(unknown)), Err(RequestError(None)), "{unknown}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_messages_are_read_or_rejected(message: Vec<u8>) {
            let _any = read(&message);
        }
    }
}
