//! Parses a private VAPID key in the formats in which other tools save it, so that an application can move to this
//! relay without invalidating its push subscriptions.

use aws_lc_rs::encoding::AsBigEndian;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::Value;

use super::{VapidKey, decode_key};

impl VapidKey {
    /// Parses a private key in any of these formats: its 32 bytes in base64 or hex; SEC 1 or PKCS #8 as PEM, DER or
    /// base64; a JWK; or a key pair with labels, as JSON or text.
    #[must_use]
    pub fn parse(saved: &[u8]) -> Option<Self> {
        str::from_utf8(saved).ok().and_then(from_text).or_else(|| from_der(saved))
    }
}

fn from_text(text: &str) -> Option<VapidKey> {
    if let Ok(json @ Value::Object(_)) = serde_json::from_str(text) {
        return from_json(&json);
    }
    // Settings and secret stores turn the line breaks of PEM into spaces or escapes.
    if let Some((_, body)) = text.split_once("PRIVATE KEY-----") {
        return from_encoded(&body.split_once("-----END")?.0.replace("\\n", "").replace("\\r", ""));
    }
    from_encoded(text).or_else(|| {
        // Look for a label, such as `Private Key:` in the output of web-push or `VAPID_PRIVATE_KEY=` in an env file.
        let (_, value) = text[text.to_ascii_lowercase().find("private")?..].split_once([':', '='])?;
        from_encoded(value.split_whitespace().next()?)
    })
}

fn from_json(json: &Value) -> Option<VapidKey> {
    if json["crv"] == "P-256" {
        return from_encoded(json["d"].as_str()?);
    }
    let (_, key) = json.as_object()?.iter().find(|(name, _)| name.to_ascii_lowercase().contains("private"))?;
    key.as_str().map_or_else(|| from_json(key), from_text)
}

fn from_encoded(text: &str) -> Option<VapidKey> {
    let text: String = text.trim().trim_matches(['"', '\'', ',']).split_whitespace().collect();
    let bytes = hex::decode(&text).ok().or_else(|| decode_key(&text))?;
    // Java writes a zero byte as the sign.
    let number = bytes.strip_prefix(&[0]).filter(|rest| rest.len() == 32).unwrap_or(&bytes);
    VapidKey::from_private(number).or_else(|| from_der(&bytes))
}

fn from_der(der: &[u8]) -> Option<VapidKey> {
    let pair = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, der).ok()?;
    VapidKey::from_private(pair.private_key().as_be_bytes().ok()?.as_ref())
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::AsDer;
    use base64::Engine;
    use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_form_gives_the_same_key() {
        let generated = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let (pem, der) = (generated.serialize_pem(), generated.serialize_der());
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &der).unwrap();
        let number = pair.private_key().as_be_bytes().unwrap().as_ref().to_vec();
        let (private, public) = (URL_SAFE_NO_PAD.encode(&number), URL_SAFE_NO_PAD.encode(generated.public_key_raw()));
        let sec1 = STANDARD.encode(pair.private_key().as_der().unwrap().as_ref());
        let section = |label, body: &str| format!("-----BEGIN EC {label}-----\n{body}\n-----END EC {label}-----\n");
        let forms = [
            format!("\"{private}\"\r\n"),
            hex::encode(&number),
            STANDARD.encode([&[0], &*number].concat()),
            STANDARD.encode(&der),
            section("PARAMETERS", "BggqhkjOPQMBBw==") + &section("PRIVATE KEY", &sec1),
            pem.replace('\n', "\\n"),
            pem,
            json!({"publicKey": public, "privateKey": private}).to_string(),
            json!({"privateKey": {"kty": "EC", "crv": "P-256", "d": private}}).to_string(),
            format!("=====\n\nPublic Key:\n{public}\n\nPrivate Key:\n{private}\n\n=====\n"),
            format!("VAPID_PRIVATE_KEY='{private}'\nVAPID_PUBLIC_KEY='{public}'\n"),
        ];
        for (index, form) in forms.map(String::into_bytes).iter().chain([&der]).enumerate() {
            assert_eq!(VapidKey::parse(form).as_ref().map(VapidKey::public), Some(&*public), "form {index}");
        }
        let other_curves = [&rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519]
            .map(|algorithm| rcgen::KeyPair::generate_for(algorithm).unwrap().serialize_pem());
        let wrong = [
            public,
            generated.public_key_pem(),
            private[..40].into(),
            json!({"crv": "Ed25519", "d": private}).to_string(),
        ];
        assert!(wrong.iter().chain(&other_curves).all(|text| VapidKey::parse(text.as_bytes()).is_none()));
    }

    proptest! {
        #[test]
        fn labels_without_a_key_are_refused(text in r#"(PRIVATE KEY-----|-----END|private|[{}":= İé]){0,5}"#) {
            prop_assert!(VapidKey::parse((text + "!").as_bytes()).is_none());
        }
    }
}
