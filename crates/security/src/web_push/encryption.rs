//! Encrypts a push message (RFC 8291), as one record of the content coding `aes128gcm` (RFC 8188).

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::agreement::{self, ECDH_P256, ParsedPublicKey, PrivateKey, UnparsedPublicKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Salt};

/// The length of an uncompressed point of P-256.
const POINT_BYTES: u8 = 65;

/// The record size that the header announces, which is the largest that every push service must accept.
const RECORD_BYTES: u32 = 4096;

/// The delimiter that ends the last record.
const LAST_RECORD: u8 = 2;

/// The keys of a subscription, which the Push API calls `p256dh` and `auth`.
pub struct DeviceKeys {
    public: [u8; POINT_BYTES as usize],
    auth: [u8; 16],
}

impl DeviceKeys {
    /// Returns `None` unless `public` is a point on the curve, and `auth` has 16 bytes.
    #[must_use]
    pub fn new(public: &[u8], auth: &[u8]) -> Option<Self> {
        let keys = Self { public: public.try_into().ok()?, auth: auth.try_into().ok()? };
        ParsedPublicKey::try_from(UnparsedPublicKey::new(&ECDH_P256, public)).ok().map(|_| keys)
    }

    /// Encrypts `message`, which must fit into one record, and returns the body of the push request.
    ///
    /// # Errors
    /// When the cryptographic library fails, which no input causes.
    pub fn encrypt(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        self.encrypt_with(&PrivateKey::generate(&ECDH_P256)?, &rand::random(), message)
    }

    /// The steps of RFC 8291, section 3.4.
    fn encrypt_with(&self, ephemeral: &PrivateKey, salt: &[u8; 16], message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let sender = ephemeral.compute_public_key()?;
        let device = UnparsedPublicKey::new(&ECDH_P256, &self.public);
        let secret: [u8; 32] = agreement::agree(ephemeral, device, Unspecified, |shared| {
            hkdf(&self.auth, shared, &[b"WebPush: info\0", &self.public, sender.as_ref()])
        })?;
        let key: [u8; 16] = hkdf(salt, &secret, &[b"Content-Encoding: aes128gcm\0"])?;
        let nonce = Nonce::assume_unique_for_key(hkdf(salt, &secret, &[b"Content-Encoding: nonce\0"])?);
        let mut record = [message, &[LAST_RECORD]].concat();
        LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key)?).seal_in_place_append_tag(
            nonce,
            Aad::empty(),
            &mut record,
        )?;
        Ok([salt.as_slice(), &RECORD_BYTES.to_be_bytes(), &[POINT_BYTES], sender.as_ref(), &record].concat())
    }
}

fn hkdf<const N: usize>(salt: &[u8], secret: &[u8], info: &[&[u8]]) -> Result<[u8; N], Unspecified> {
    struct Length(usize);

    impl KeyType for Length {
        fn len(&self) -> usize {
            self.0
        }
    }

    let mut derived = [0; N];
    Salt::new(HKDF_SHA256, salt).extract(secret).expand(info, Length(N))?.fill(&mut derived)?;
    Ok(derived)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of RFC 8291, section 5 and appendix A.
    const DEVICE: &str = "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
    const AUTH: &str = "BTBZMqHH6r4Tts7J_aSIgg";
    const SENDER: &str = "yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw";
    const SALT: &str = "DGv6ra1nlYgDCS1FRnbzlw";
    const BODY: &str = "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27ml\
                        mlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A_yl95bQpu6cVPT\
                        pK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN";

    fn bytes(text: &str) -> Vec<u8> {
        super::super::decode_key(text).unwrap()
    }

    #[test]
    fn the_example_of_rfc_8291_comes_out_byte_for_byte() {
        let keys = DeviceKeys::new(&bytes(DEVICE), &bytes(AUTH)).unwrap();
        let sender = PrivateKey::from_private_key(&ECDH_P256, &bytes(SENDER)).unwrap();
        let message = b"When I grow up, I want to be a watermelon";
        assert_eq!(keys.encrypt_with(&sender, &bytes(SALT).try_into().unwrap(), message).unwrap(), bytes(BODY));
        assert_ne!(keys.encrypt(message).unwrap(), keys.encrypt(message).unwrap());
    }

    #[test]
    fn a_point_off_the_curve_is_no_key() {
        let mut point = bytes(DEVICE);
        point[64] ^= 1;
        assert!(DeviceKeys::new(&point, &bytes(AUTH)).is_none());
    }
}
