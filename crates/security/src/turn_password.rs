//! Passwords for TURN, derived from a shared secret. The relay sends them to its clients, and a TURN server with the
//! same secret derives them again, so the two need no connection ("A REST API For Access To TURN Services", section
//! 2.2).

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Returns the password of a user name: its HMAC-SHA-1 with `secret`, in Base64 with padding. TURN servers require
/// SHA-1, for which no weakness is known in HMAC.
#[must_use]
pub fn turn_password(secret: &[u8], username: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    STANDARD.encode(hmac::sign(&key, username.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_of_the_test_vector_is_made() {
        assert_eq!(turn_password(b"north", "1800000000:12D3KooWExamplePeer"), "i6Lz4Hzbfn8pAM9u4e/+Rfkwmhc=");
    }
}
