//! Messages of the user directory, `/dusk/directory/1.0.0`: one CBOR item in each direction, encoded like serde's
//! enums.

use serde::{Deserialize, Serialize};

use super::cbor::{self, CborError};

/// Largest request: a name with generous white space around it, and an address.
pub const MAX_REQUEST_BYTES: usize = 8 << 10;

/// Longest name, in characters.
pub const MAX_NAME_CHARS: usize = 64;

/// A request from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Registers the peer under a name, by which others can find it.
    Register {
        /// The name, as sent.
        display_name: String,
        /// The address at which the peer can be reached; empty if it sends none.
        relay_addr: String,
    },
    /// Searches for peers by name.
    Search {
        /// The search text, as sent.
        query: String,
    },
    /// Removes the peer's registration.
    Remove,
}

impl Request {
    /// Reads a request. Unknown members are ignored.
    ///
    /// # Errors
    /// [`CborError`] if the message is not one of these requests.
    pub fn read(message: &[u8]) -> Result<Self, CborError> {
        match cbor::read(message)? {
            EncodedRequest::Unit(UnitVariant::Remove) => Ok(Self::Remove),
            EncodedRequest::Map(MapVariants { register: Some(register), search: None }) => {
                Ok(Self::Register { display_name: register.display_name, relay_addr: register.relay_addr })
            }
            EncodedRequest::Map(MapVariants { register: None, search: Some(search) }) => {
                Ok(Self::Search { query: search.query })
            }
            EncodedRequest::Map(_) => Err(CborError),
        }
    }
}

/// Stands in for an enum derived by serde, which could not read CBOR maps of indefinite length.
#[derive(Deserialize)]
#[serde(untagged)]
enum EncodedRequest {
    Unit(UnitVariant),
    Map(MapVariants),
}

#[derive(Deserialize)]
enum UnitVariant {
    Remove,
}

#[derive(Deserialize)]
struct MapVariants {
    #[serde(rename = "Register")]
    register: Option<Register>,
    #[serde(rename = "Search")]
    search: Option<Search>,
}

#[derive(Deserialize)]
struct Register {
    display_name: String,
    #[serde(default)]
    relay_addr: String,
}

#[derive(Deserialize)]
struct Search {
    query: String,
}

/// A response to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Response {
    /// The registration or removal succeeded.
    Ok,
    /// The peers found.
    Results(Vec<Found>),
    /// The reason for a failure, as text for the user.
    Error(String),
}

impl Response {
    /// Encodes the response.
    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        cbor::write(self)
    }
}

/// A peer found by a search.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Found {
    /// The peer id in base 58.
    pub peer_id: String,
    /// The peer's name.
    pub display_name: String,
    /// Time of its last registration, in seconds since 1970.
    pub last_seen: u64,
    /// The address of a circuit to the peer; empty if none is known.
    pub relay_addr: String,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::p2p::bytes;

    #[test]
    fn requests_have_the_bytes_of_the_specification() {
        let ann = "a1 68 5265676973746572 a2 6c 646973706c61795f6e616d65 63 416e6e 6a 72656c61795f61646472 62 2f78";
        let register =
            |relay_addr: &str| Request::Register { display_name: "Ann".into(), relay_addr: relay_addr.into() };
        assert_eq!(Request::read(&bytes(ann)), Ok(register("/x")));
        let older = "a1 68 5265676973746572 a1 6c 646973706c61795f6e616d65 63 416e6e";
        assert_eq!(Request::read(&bytes(older)), Ok(register("")));
        let search = Request::Search { query: "an".into() };
        assert_eq!(Request::read(&bytes("a1 66 536561726368 a1 65 7175657279 62 616e")), Ok(search.clone()));
        assert_eq!(Request::read(&bytes("66 52656d6f7665")), Ok(Request::Remove));
        let indefinite = "bf 66 536561726368 bf 65 7175657279 7f 61 61 61 6e ff ff ff";
        assert_eq!(Request::read(&bytes(indefinite)), Ok(search.clone()), "of indefinite lengths");
        let more = "a2 66 536561726368 a2 65 7175657279 62 616e 61 78 01 61 79 80";
        assert_eq!(Request::read(&bytes(more)), Ok(search), "with more than is known");
    }

    #[test]
    fn responses_have_the_bytes_of_the_specification() {
        assert_eq!(Response::Ok.write(), bytes("62 4f6b"));
        assert_eq!(Response::Results(Vec::new()).write(), bytes("a1 67 526573756c7473 80"));
        assert_eq!(Response::Error("no".into()).write(), bytes("a1 65 4572726f72 62 6e6f"));
        let found = Found {
            peer_id: "12D3".into(),
            display_name: "Ann".into(),
            last_seen: 1_800_000_000,
            relay_addr: String::new(),
        };
        let entry = "a4 67 706565725f6964 64 31324433 6c 646973706c61795f6e616d65 63 416e6e \
                     69 6c6173745f7365656e 1a 6b49d200 6a 72656c61795f61646472 60";
        assert_eq!(Response::Results(vec![found]).write(), bytes(&format!("a1 67 526573756c7473 81 {entry}")));
    }

    #[test]
    fn an_invalid_request_is_rejected() {
        for bad in [
            "",
            "62 4f6b",
            "66 52656d6f7665 00",
            "a0",
            "a1 66 536561726368 a0",
            "a1 66 536561726368 a1 65 7175657279 01",
            "a1 68 5265676973746572 a1 6a 72656c61795f61646472 62 2f78",
            "a2 66 536561726368 a1 65 7175657279 60 68 5265676973746572 a1 6c 646973706c61795f6e616d65 60",
            "a2 66 536561726368 a1 65 7175657279 60 66 536561726368 a1 65 7175657279 60",
            "a1 66 536561726368 a1 65 7175657279 62 ffff",
        ] {
            assert_eq!(Request::read(&bytes(bad)), Err(CborError), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_messages_are_read_or_rejected(message: Vec<u8>) {
            let _any = Request::read(&message);
        }
    }
}
