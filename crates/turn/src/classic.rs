//! Binding requests of RFC 3489, which have no magic cookie. SIP phones and Debian's `stun` still send them. They are
//! answered as RFC 5389, section 12.2 says.

use std::net::{IpAddr, SocketAddr};

use super::responses::is_unsupported;
use super::socket_io::{MAGIC_COOKIE, STUN_HEADER_BYTES};

const BINDING_REQUEST: [u8; 2] = [0x00, 0x01];
const BINDING_SUCCESS: [u8; 2] = [0x01, 0x01];
const BINDING_ERROR: [u8; 2] = [0x01, 0x11];

const MAPPED_ADDRESS: u16 = 0x0001;
const ERROR_CODE: u16 = 0x0009;
const UNKNOWN_ATTRIBUTES: u16 = 0x000a;

/// Error 420. RFC 3489 has no padding, so the phrase is filled to a multiple of four bytes.
const UNKNOWN_ATTRIBUTE: &[u8] = b"\0\0\x04\x14Unknown Attribute   ";

/// A Binding request of RFC 3489.
#[derive(Debug, PartialEq, Eq)]
pub struct ClassicRequest<'a> {
    transaction: &'a [u8],
    /// The first attribute that cannot be served, such as a wish for a response from another address.
    pub unsupported: Option<u16>,
}

impl<'a> ClassicRequest<'a> {
    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let (header, mut rest) = datagram.split_first_chunk::<STUN_HEADER_BYTES>()?;
        let [t0, t1, l0, l1, transaction @ ..] = header;
        let is_whole = usize::from(u16::from_be_bytes([*l0, *l1])) == rest.len();
        if [*t0, *t1] != BINDING_REQUEST || !is_whole || transaction.starts_with(&MAGIC_COOKIE) {
            return None;
        }
        let mut unsupported = None;
        while !rest.is_empty() {
            let (&[t0, t1, l0, l1], after) = rest.split_first_chunk::<4>()?;
            let (kind, length) = (u16::from_be_bytes([t0, t1]), usize::from(u16::from_be_bytes([l0, l1])));
            unsupported = unsupported.or(is_unsupported(kind.into(), after.get(..length)?).then_some(kind));
            rest = after.get(length.next_multiple_of(4)..)?;
        }
        Some(Self { transaction, unsupported })
    }

    /// The response to a client at `address`.
    pub fn response(&self, address: SocketAddr) -> Vec<u8> {
        let (kind, attributes) = match self.unsupported {
            None => (BINDING_SUCCESS, attribute(MAPPED_ADDRESS, &mapped(address))),
            Some(kind) => {
                // A list of odd length repeats an entry (RFC 3489, section 11.2.10).
                let list = attribute(UNKNOWN_ATTRIBUTES, &kind.to_be_bytes().repeat(2));
                (BINDING_ERROR, [attribute(ERROR_CODE, UNKNOWN_ATTRIBUTE), list].concat())
            }
        };
        [&kind[..], &length(&attributes), self.transaction, &attributes].concat()
    }
}

fn mapped(address: SocketAddr) -> Vec<u8> {
    let port = address.port().to_be_bytes();
    match address.ip() {
        IpAddr::V4(ip) => [&[0, 1][..], &port, &ip.octets()].concat(),
        IpAddr::V6(ip) => [&[0, 2][..], &port, &ip.octets()].concat(),
    }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    [&kind.to_be_bytes()[..], &length(value), value].concat()
}

fn length(bytes: &[u8]) -> [u8; 2] {
    u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TRANSACTION: [u8; 16] = [7; 16];

    fn request(attributes: &[u8]) -> Vec<u8> {
        [&BINDING_REQUEST[..], &length(attributes), &TRANSACTION, attributes].concat()
    }

    fn response(request: &[u8]) -> Option<Vec<u8>> {
        ClassicRequest::parse(request).map(|request| request.response(([192, 0, 2, 1], 0x1234).into()))
    }

    #[test]
    fn a_request_that_asks_for_no_change_gets_the_clients_address() {
        let expected = [b"\x01\x01\0\x0c", &TRANSACTION[..], b"\0\x01\0\x08\0\x01\x12\x34\xc0\0\x02\x01"].concat();
        for attributes in [&b""[..], b"\0\x03\0\x04\0\0\0\0", b"\x80\x22\0\x03sip\0"] {
            assert_eq!(response(&request(attributes)).as_ref(), Some(&expected), "{attributes:?}");
        }
    }

    #[test]
    fn a_response_from_or_to_another_address_is_refused() {
        for attributes in [&b"\0\x03\0\x04\0\0\0\x06"[..], b"\0\x02\0\x08\0\x01\0\x09\xc0\0\x02\x02"] {
            let refusal = response(&request(attributes)).unwrap();
            assert!(refusal.starts_with(&BINDING_ERROR) && refusal.ends_with(&attributes[..2].repeat(2)));
        }
    }

    proptest! {
        #[test]
        fn any_attributes_get_a_short_response_or_none(attributes in prop::collection::vec(0..5_u8, 0..24)) {
            let request = request(&attributes);
            prop_assert!(response(&request).is_none_or(|response| response.len() <= 56 && response.len() % 4 == 0));
            prop_assert_eq!(response(&request[..request.len() - 1]), None);
        }
    }
}
