//! Messages of `/dusk/turn-credentials/1.0.0`, which gives peers credentials for a TURN server. Each message is one
//! CBOR item.

use serde::{Deserialize, Serialize};

use super::cbor::{self, CborError};

/// Largest request: a peer id and the fields around it.
pub const MAX_REQUEST_BYTES: usize = 1 << 10;

/// A request for credentials.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Request {
    /// The peer id that the client claims. The relay ignores it and uses the id of the connection.
    pub peer_id: String,
}

impl Request {
    /// Reads a request. Unknown members are ignored.
    ///
    /// # Errors
    /// [`CborError`] if the message is not a request.
    pub fn read(message: &[u8]) -> Result<Self, CborError> {
        cbor::read(message)
    }
}

/// Credentials for a TURN server.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct Response {
    /// The expiry time in seconds since 1970, a colon, and the peer id.
    pub username: String,
    /// The password for this user name.
    pub password: String,
    /// Seconds until the credentials expire.
    pub ttl: u64,
    /// The URIs of the server.
    pub uris: Vec<String>,
}

impl Response {
    /// Encodes the response.
    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        cbor::write(self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::p2p::bytes;

    #[test]
    fn messages_have_the_bytes_of_the_specification() {
        let request = Ok(Request { peer_id: "x".into() });
        assert_eq!(Request::read(&bytes("a1 67 706565725f6964 61 78")), request);
        assert_eq!(Request::read(&bytes("bf 67 706565725f6964 61 78 ff")), request, "of indefinite length");
        for bad in ["", "a0", "a1 67 706565725f6964 01", "61 78", "81 61 78", "a1 67 706565725f6964 61 78 00"] {
            assert_eq!(Request::read(&bytes(bad)), Err(CborError), "{bad}");
        }
        let response =
            Response { username: "u".into(), password: "p".into(), ttl: 86_400, uris: vec!["turn:h:1".into()] };
        let expected = "a4 68 757365726e616d65 61 75 68 70617373776f7264 61 70 63 74746c 1a 00015180 \
                        64 75726973 81 68 7475726e3a683a31";
        assert_eq!(response.write(), bytes(expected));
    }

    proptest! {
        #[test]
        fn arbitrary_messages_are_read_or_rejected(message: Vec<u8>) {
            let _any = Request::read(&message);
        }
    }
}
