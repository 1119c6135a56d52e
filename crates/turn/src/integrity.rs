//! MESSAGE-INTEGRITY (RFC 8489, section 14.5): the signature of requests and of their responses.

use aws_lc_rs::hmac;
use stun_types::attribute::{Attribute as _, AttributeStaticType, MessageIntegrity};
use stun_types::message::{
    IntegrityAlgorithm, IntegrityKey, LongTermKeyCredentials, Message, MessageWrite, MessageWriteExt, MessageWriteVec,
};

use waystation_config::TurnPassword;

use super::socket_io::STUN_HEADER_BYTES;

const HMAC_BYTES: usize = 20;

/// The attribute with its type and length.
const ATTRIBUTE_BYTES: usize = 4 + HMAC_BYTES;

/// The key with which a client signs. It is computed for each request, because it takes 400 bytes more than a password.
#[derive(Clone)]
pub enum Key {
    OfPassword(IntegrityKey),
    /// `stun_types` makes keys of passwords only, so the HMAC with a stored key is computed here.
    Stored([u8; 16]),
}

impl Key {
    pub fn new(username: &str, password: &TurnPassword, realm: &str) -> Self {
        match password {
            TurnPassword::Text(text) => {
                let credentials = LongTermKeyCredentials::new(username.to_owned(), text.clone(), realm.to_owned());
                Self::OfPassword(credentials.make_key(IntegrityAlgorithm::Sha1))
            }
            TurnPassword::Key(key) => Self::Stored(*key),
        }
    }

    pub fn has_signed(&self, message: &Message<'_>) -> bool {
        match self {
            Self::OfPassword(key) => message.validate_integrity_with_key(key).is_ok(),
            Self::Stored(key) => message
                .iter_attributes()
                .find(|(_, attribute)| attribute.get_type() == MessageIntegrity::TYPE)
                .and_then(|(offset, attribute)| Some((signed_bytes(message.as_bytes().get(..offset)?)?, attribute)))
                .is_some_and(|(signed, attribute)| hmac::verify(&sha1(key), &signed, &attribute.value).is_ok()),
        }
    }

    pub fn sign(&self, response: &mut MessageWriteVec) -> Option<()> {
        match self {
            Self::OfPassword(key) => response.add_message_integrity_with_key(key, IntegrityAlgorithm::Sha1).ok(),
            Self::Stored(key) => {
                let tag = hmac::sign(&sha1(key), &signed_bytes(response.data())?);
                response.push_attribute_unchecked(&MessageIntegrity::new(tag.as_ref().try_into().ok()?));
                Some(())
            }
        }
    }
}

fn sha1(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key)
}

/// The input of the HMAC: the message before the attribute, with a length that includes the attribute.
fn signed_bytes(before: &[u8]) -> Option<Vec<u8>> {
    let length = u16::try_from(before.len().checked_sub(STUN_HEADER_BYTES)? + ATTRIBUTE_BYTES).ok()?;
    Some([&before[..2], &length.to_be_bytes(), &before[4..]].concat())
}
