//! Tokens are accepted with the signature algorithms and key encodings that other JWT libraries use.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair};
use aws_lc_rs::{hmac, rsa};
use serde_json::json;

use super::keys::{AUDIENCE, key};
use super::{SECRET, base64url, jwt, verdict};
use crate::support::TestNode;

#[tokio::test]
async fn the_algorithms_and_number_formats_of_other_libraries_are_admitted() {
    let rsa = RsaKeyPair::generate(rsa::KeySize::Rsa2048).unwrap();
    let modulus = rsa.public_key().modulus().big_endian_without_leading_zero();
    let mut pairs =
        std::iter::repeat_with(|| EcdsaKeyPair::generate(&signature::ECDSA_P521_SHA512_FIXED_SIGNING).unwrap());
    let ec = pairs.find(|pair| pair.public_key().as_ref()[1] == 0).unwrap();
    let (short_x, y) = ec.public_key().as_ref()[2..].split_at(65);
    let keys = json!({"keys": [
        {"kty": "RSA", "kid": "java", "n": base64url([&[0], modulus].concat()), "e": "AQAB"},
        {"kty": "RSA", "kid": "weak", "n": base64url(&modulus[..128]), "e": "AQAB"},
        {"kty": "EC", "kid": "ec", "crv": "P-521", "x": base64url(short_x), "y": base64url(y)},
        {"kty": "OKP", "kid": "ed", "crv": "Ed25519", "alg": "EdDSA", "x": base64url(key(1).public_key().0)},
    ]});
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, keys.to_string()).unwrap();
    let node = TestNode::start(&[("RELAY_AUTH_JWKS", file.path().to_str().unwrap()), AUDIENCE, SECRET]).await;

    let sign = |algorithm: &str, message: &[u8]| {
        let with_secret = |hash| hmac::sign(&hmac::Key::new(hash, SECRET.1.as_bytes()), message).as_ref().to_vec();
        let with_rsa = |padding| {
            let mut signed = vec![0; modulus.len()];
            rsa.sign(padding, &SystemRandom::new(), message, &mut signed).map(|()| signed).unwrap()
        };
        match algorithm {
            "HS384" => with_secret(hmac::HMAC_SHA384),
            "HS512" => with_secret(hmac::HMAC_SHA512),
            "RS256" => with_rsa(&signature::RSA_PKCS1_SHA256),
            "PS512" => with_rsa(&signature::RSA_PSS_SHA512),
            "ES512" => ec.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec(),
            "Ed25519" => key(1).sign(message).to_vec(),
            _ => Vec::new(),
        }
    };
    for (header, expected) in [
        (json!({"alg": "HS384"}), "Stored"),
        (json!({"alg": "HS512"}), "Stored"),
        (json!({"alg": "RS256", "kid": "java"}), "Stored"),
        (json!({"alg": "PS512"}), "Stored"),
        (json!({"alg": "ES512"}), "Stored"),
        (json!({"alg": "Ed25519"}), "Stored"),
        (json!({"alg": "RS256", "kid": "weak"}), "token_algorithm"),
        (json!({"alg": "ES512", "kid": "ed"}), "token_algorithm"),
        (json!({"alg": "none"}), "token_algorithm"),
        (json!({"alg": "HS512", "crit": ["exp"]}), "token_malformed"),
    ] {
        let (algorithm, claims) = (header["alg"].as_str().unwrap(), json!({"aud": AUDIENCE.1}));
        let token = jwt(&header, claims.clone(), |message| sign(algorithm, message));
        assert_eq!(verdict(node.public, &token).await, expected, "{header}");
        assert_ne!(verdict(node.public, &jwt(&header, claims, |_| sign(algorithm, b"other"))).await, "Stored");
    }
}
