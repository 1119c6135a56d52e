//! Answers the checks of the authority, which a load balancer may pass to any node.
//!
//! The node that orders sends the answer to all others before the authority asks. A node that has missed it asks them
//! when the check comes, at a limited rate, because anybody can send what looks like one.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::ServerConfig;
use rustls_pki_types::PrivateKeyDer;
use sha2::{Digest, Sha256};

use super::failure::Failure;
use super::records::{Answer, Records};
use waystation_config::AcmeChallenge;
use waystation_security::limiter::ConnectionLimiter;
use waystation_security::server_certificate;

/// The protocol that the authority names when it checks by TLS (RFC 8737, section 6.2).
pub const ALPN: &str = "acme-tls/1";

/// Most checks in a minute for which a node asks the others. An authority sends about five for each challenge.
const LOOK_UPS_PER_MINUTE: NonZeroU32 = NonZeroU32::MIN.saturating_add(119);

/// Longest token, in bytes. Authorities use 43.
const MAX_TOKEN_BYTES: usize = 256;

/// The open challenges of the cluster. Clones share them.
#[derive(Clone)]
pub struct Challenges {
    /// The records that all authorities share.
    records: Records,
    look_ups: Arc<ConnectionLimiter>,
}

impl Challenges {
    pub(super) fn new(records: Records) -> Self {
        Self { records: records.common(), look_ups: Arc::new(ConnectionLimiter::new(LOOK_UPS_PER_MINUTE)) }
    }

    /// Has all nodes answer a challenge, also those that still have another authority.
    pub(super) async fn publish(&self, kind: AcmeChallenge, token: &str, answer: &Answer) -> Result<(), Failure> {
        let subject = match kind {
            AcmeChallenge::Http => subject(kind, token),
            AcmeChallenge::TlsAlpn => subject(kind, &server_name(&answer.name)),
        };
        let (last, _) = self.records.newest::<Answer>(&subject).await?;
        self.records.store(&subject, answer, last.version).await.map(drop)
    }

    /// Returns the content of `/.well-known/acme-challenge/TOKEN`, if the cluster has that challenge.
    pub async fn http(&self, token: &str) -> Option<String> {
        let is_base64url = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
        if !is_base64url || token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        self.find(&subject(AcmeChallenge::Http, token)).await.map(|answer| answer.key_authorization)
    }

    /// Returns the server that proves the name of a handshake for [`ALPN`], if the cluster has a challenge for it.
    pub async fn tls(&self, server_name: &str) -> Option<ServerConfig> {
        let answer = self.find(&subject(AcmeChallenge::TlsAlpn, server_name)).await?;
        let mut params = CertificateParams::new([answer.name]).ok()?;
        params.custom_extensions =
            vec![CustomExtension::new_acme_identifier(&Sha256::digest(answer.key_authorization))];
        let key = KeyPair::generate().ok()?;
        let certificate = params.self_signed(&key).ok()?;
        server_certificate::unchecked(certificate.into(), PrivateKeyDer::Pkcs8(key.serialize_der().into()), ALPN).ok()
    }

    async fn find(&self, subject: &str) -> Option<Answer> {
        let found = match self.look_ups.check() {
            true => self.records.newest::<Answer>(subject).await.map(|(stored, _)| stored),
            false => self.records.here(subject).await,
        };
        found.ok()?.value
    }
}

fn subject(kind: AcmeChallenge, key: &str) -> String {
    format!("{}/{key}", kind.name())
}

/// Returns the name that the authority sends in its handshake. For an IP address, that is the name of its reverse
/// look-up (RFC 8738, section 6).
fn server_name(name: &str) -> String {
    match name.parse() {
        Ok(IpAddr::V4(ip)) => {
            ip.octets().iter().rev().map(|byte| format!("{byte}.")).collect::<String>() + "in-addr.arpa"
        }
        Ok(IpAddr::V6(ip)) => {
            hex::encode(ip.octets()).chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa"
        }
        Err(_) => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_checked_under_its_reverse_name() {
        assert_eq!(server_name("relay.example"), "relay.example");
        assert_eq!(server_name("192.0.2.1"), "1.2.0.192.in-addr.arpa");
        assert_eq!(server_name("2001:db8::1"), format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23)));
    }
}
