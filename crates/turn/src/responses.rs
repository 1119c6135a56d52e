//! Success and error responses, and their signatures.

use stun_types::attribute::{
    Attribute as _, AttributeStaticType, AttributeType, AttributeWrite, ErrorCode, MessageIntegrity,
    MessageIntegritySha256, Nonce, Realm, UnknownAttributes, Username, XorMappedAddress,
};
use stun_types::message::{Message, MessageWrite, MessageWriteExt, MessageWriteVec};
use turn_types::attribute::{
    AdditionalAddressFamily, ChannelNumber, Data, EvenPort, Lifetime, RequestedAddressFamily, RequestedTransport,
    ReservationToken, XorPeerAddress,
};

use super::integrity::Key;

/// CHANGE-REQUEST (RFC 5780, section 7.2).
const CHANGE_REQUEST: AttributeType = AttributeType::new(0x0003);

/// Attributes that requests may have. Any other one below 0x8000 must be refused (RFC 8489, section 6.3.1).
const KNOWN: [AttributeType; 16] = [
    Username::TYPE,
    MessageIntegrity::TYPE,
    MessageIntegritySha256::TYPE,
    Realm::TYPE,
    Nonce::TYPE,
    ChannelNumber::TYPE,
    Lifetime::TYPE,
    XorPeerAddress::TYPE,
    Data::TYPE,
    RequestedAddressFamily::TYPE,
    AdditionalAddressFamily::TYPE,
    EvenPort::TYPE,
    RequestedTransport::TYPE,
    ReservationToken::TYPE,
    ErrorCode::TYPE,
    XorMappedAddress::TYPE,
];

/// An error code (RFC 8489, section 14.8, and RFC 8656, section 19).
pub type Code = u16;

pub type Response = Vec<u8>;

pub type Attributes = Vec<Box<dyn AttributeWrite>>;

/// Whether an attribute is unknown and comprehension-required. Many STUN clients send a CHANGE-REQUEST that asks for no
/// change, which any server fulfils.
pub fn is_unsupported(found: AttributeType, value: &[u8]) -> bool {
    let is_no_change = found == CHANGE_REQUEST && value == [0; 4];
    found.comprehension_required() && !KNOWN.contains(&found) && !is_no_change
}

/// Refuses a request with unknown comprehension-required attributes.
pub fn refuse_unknown(message: &Message<'_>, key: Option<&Key>) -> Option<Response> {
    let unknown =
        message.iter_attributes().filter(|(_, attribute)| is_unsupported(attribute.get_type(), &attribute.value));
    let unknown: Vec<_> = unknown.map(|(_, attribute)| attribute.get_type()).collect();
    if unknown.is_empty() {
        return None;
    }
    refuse(message, ErrorCode::UNKNOWN_ATTRIBUTE, &[&UnknownAttributes::new(&unknown)], key)
}

pub fn refuse(
    message: &Message<'_>,
    code: Code,
    attributes: &[&dyn AttributeWrite],
    key: Option<&Key>,
) -> Option<Response> {
    let mut response = Message::builder_error(message, MessageWriteVec::with_capacity(160));
    response.add_attribute(&ErrorCode::builder(code).build().ok()?).ok()?;
    for attribute in attributes {
        response.add_attribute(*attribute).ok()?;
    }
    sign(response, key)
}

pub fn succeed(message: &Message<'_>, attributes: &Attributes, key: &Key) -> Option<Response> {
    let mut response = Message::builder_success(message, MessageWriteVec::with_capacity(160));
    for attribute in attributes {
        response.add_attribute(&**attribute).ok()?;
    }
    sign(response, Some(key))
}

pub fn sign(mut response: MessageWriteVec, key: Option<&Key>) -> Option<Response> {
    if let Some(key) = key {
        key.sign(&mut response)?;
    }
    response.add_fingerprint().ok()?;
    Some(response.finish())
}
