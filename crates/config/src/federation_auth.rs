//! How federated clusters authenticate each other: by certificates (mutual TLS), by a shared secret, or not at all.

use super::check::{self, reloaded};
use super::error::ConfigError;
use super::parse::{self, Pins};
use super::peer_url::PeerUrl;
use super::secret::Secret;
use super::setting::Setting;
use super::table;
use super::values::Values;
use waystation_security::federation_tls::FederationTls;
use waystation_security::reload::Reloaded;

/// The settings that name the files of mutual TLS, in the order in which the files are read.
const FILES: [&Setting; 3] = [&table::FEDERATION_TLS_CERT, &table::FEDERATION_TLS_KEY, &table::FEDERATION_TLS_CA];

/// The only value of `RELAY_FEDERATION_INSECURE` that turns authentication off.
const INSECURE: &str = "true";

/// How federated clusters authenticate each other.
#[derive(Debug, Clone)]
pub enum FederationAuth {
    /// No authentication; links stay on loopback, without TLS.
    Nothing,
    /// No authentication anywhere, because the operator explicitly allows it.
    Insecure,
    /// A shared secret.
    Secret(Secret),
    /// Certificates (mutual TLS).
    Certificates {
        /// This node's certificate and key, and the authorities that must have issued those of others.
        tls: Reloaded<FederationTls>,
        /// Pinned keys of some relays.
        pins: Pins,
    },
}

/// The addresses to which links are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Loopback only, without TLS.
    Loopback,
    /// Any address, without TLS.
    WithoutTls,
    /// Any address, with or without TLS.
    Everywhere,
}

impl Reach {
    /// Whether a link to this federated cluster is allowed.
    #[must_use]
    pub fn allows(self, peer: &PeerUrl) -> bool {
        match self {
            // A client port accepts no cluster without authentication.
            Self::Loopback | Self::WithoutTls if peer.path.is_some() => false,
            Self::Loopback => !peer.tls && peer.is_loopback(),
            Self::WithoutTls => !peer.tls,
            Self::Everywhere => true,
        }
    }
}

impl FederationAuth {
    /// The addresses to which links with this authentication are allowed.
    #[must_use]
    pub fn reach(&self) -> Reach {
        match self {
            Self::Nothing => Reach::Loopback,
            Self::Insecure => Reach::WithoutTls,
            Self::Secret(_) | Self::Certificates { .. } => Reach::Everywhere,
        }
    }

    /// Reads and checks the settings of the authentication, and that no address lies beyond its [`Reach`].
    pub(super) fn read(values: &Values) -> Result<Self, Vec<ConfigError>> {
        let given = Given::of(values);
        let mut errors = given.contradictions();
        errors.extend(check_reach(values, given.reach()));
        match given.read(values) {
            Ok(auth) if errors.is_empty() => Ok(auth),
            read => {
                errors.extend(read.err());
                Err(errors)
            }
        }
    }
}

/// Which settings have a value. An invalid value counts as one: it is already reported, and reporting its setting as
/// missing would mislead.
struct Given {
    secret: Option<&'static Setting>,
    files: usize,
    pins: bool,
    insecure: bool,
}

impl Given {
    fn of(values: &Values) -> Self {
        let secrets = [&table::FEDERATION_SECRET, &table::FEDERATION_SECRET_FILE];
        Self {
            secret: secrets.into_iter().find(|setting| values.is_given(setting)),
            files: FILES.iter().filter(|setting| values.is_given(setting)).count(),
            pins: values.is_given(&table::FEDERATION_PINS),
            insecure: matches!(values.optional(&table::FEDERATION_INSECURE, is_insecure), Ok(Some(true))),
        }
    }

    fn reach(&self) -> Reach {
        match (self.secret, self.files, self.insecure) {
            (None, 0, false) => Reach::Loopback,
            (None, 0, true) => Reach::WithoutTls,
            _ => Reach::Everywhere,
        }
    }

    fn contradictions(&self) -> Vec<ConfigError> {
        let tls = (self.files > 0).then_some(&table::FEDERATION_TLS_CERT);
        let both = |one: Option<&Setting>, other: Option<&Setting>, reason| {
            let one = one?.name;
            let other = other?.name;
            Some(ConfigError::FederationContradiction { one, other, reason })
        };
        let insecure = self.insecure.then_some(&table::FEDERATION_INSECURE);
        let half = (self.files > 0 && self.files < FILES.len()).then_some(ConfigError::HalfFederationTls);
        let found = [
            half,
            both(self.secret, tls, "clusters prove themselves in one way"),
            both(insecure, self.secret.or(tls), "what is proven is not insecure"),
            (self.pins && self.files == 0).then_some(ConfigError::PinsWithoutTls),
        ];
        found.into_iter().flatten().collect()
    }

    fn read(&self, values: &Values) -> Result<FederationAuth, ConfigError> {
        let secret = check::secret(values, &table::FEDERATION_SECRET, &table::FEDERATION_SECRET_FILE)?;
        let pins = values.optional(&table::FEDERATION_PINS, parse::pins)?.unwrap_or_default();
        let mut files = Vec::new();
        for setting in FILES {
            files.extend(values.optional(setting, parse::path)?.map(|path| (setting, path)));
        }
        // The files are read only if the federation is enabled.
        if values.is_on(&table::FEDERATION_ENABLED) && files.len() == FILES.len() {
            let tls = reloaded("certificates of the federation", &files, FederationTls::from_files)?;
            return Ok(FederationAuth::Certificates { tls, pins });
        }
        Ok(match secret {
            Some(secret) => FederationAuth::Secret(secret),
            None if self.insecure => FederationAuth::Insecure,
            None => FederationAuth::Nothing,
        })
    }
}

fn is_insecure(text: &str) -> Option<bool> {
    Some(text == INSECURE)
}

/// One error for each setting with an address that lies beyond `reach`.
fn check_reach(values: &Values, reach: Reach) -> Vec<ConfigError> {
    let is_enabled = values.is_on(&table::FEDERATION_ENABLED);
    let listens_there = values.address(&table::FEDERATION_ADDR).is_ok_and(|address| !address.ip().is_loopback());
    let peers = values.optional(&table::FEDERATION_PEERS, PeerUrl::parse_list).ok().flatten().unwrap_or_default();
    let too_far = [
        (&table::FEDERATION_WEBSOCKET, values.is_on(&table::FEDERATION_WEBSOCKET) && reach != Reach::Everywhere),
        (&table::FEDERATION_ADDR, listens_there && reach == Reach::Loopback),
        (&table::FEDERATION_PEERS, peers.iter().any(|peer| !reach.allows(peer))),
    ];
    let too_far = too_far.into_iter().filter(|(_, is_too_far)| is_enabled && *is_too_far);
    too_far.map(|(setting, _)| ConfigError::FederationNeedsProof { setting: setting.name }).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use crate::Config;
    use waystation_domain::ids::NodeId;
    use waystation_security::relay_certificate::KeyDigest;

    const ON: (&str, &str) = ("RELAY_FEDERATION_ENABLED", "true");
    const SECRET: (&str, &str) = ("RELAY_FEDERATION_SECRET", "0123456789abcdef");
    const INSECURE: (&str, &str) = ("RELAY_FEDERATION_INSECURE", "true");
    const ELSEWHERE: (&str, &str) = ("RELAY_FEDERATION_ADDR", "0.0.0.0:7402");

    fn auth(pairs: &[(&str, &str)]) -> Result<FederationAuth, String> {
        let config = Config::from_pairs([ON].iter().chain(pairs).copied());
        config.map(|config| config.federation.proof).map_err(|errors| errors.to_string())
    }

    /// The three TLS settings with files of a self-signed certificate.
    fn files() -> (tempfile::TempDir, [(&'static str, String); 3]) {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec!["relay".to_owned()]).unwrap().self_signed(&key).unwrap();
        let texts = [certificate.pem(), key.serialize_pem(), certificate.pem()];
        let file = |index: usize| {
            let path = dir.path().join(format!("{index}.pem"));
            std::fs::write(&path, &texts[index]).unwrap();
            (FILES[index].name, path.to_str().unwrap().to_owned())
        };
        let files = [file(0), file(1), file(2)];
        (dir, files)
    }

    #[test]
    fn only_loopback_needs_no_authentication() {
        assert!(auth(&[("RELAY_FEDERATION_PEERS", "http://127.0.0.1:1,ws://localhost:2")]).is_ok());
        let (_dir, files) = files();
        let files = files.each_ref().map(|(name, path)| (*name, path.as_str()));
        for bad in [
            ("RELAY_FEDERATION_PEERS", "http://relay.example:1"),
            ("RELAY_FEDERATION_PEERS", "https://127.0.0.1:1"),
            ELSEWHERE,
        ] {
            let error = auth(&[bad]).unwrap_err();
            assert!(error.contains(bad.0) && error.contains("RELAY_FEDERATION_SECRET"), "{error}");
            assert!(matches!(auth(&[bad, SECRET]), Ok(FederationAuth::Secret(_))));
            let certified = auth(&[&files[..], &[bad]].concat());
            assert!(matches!(certified, Ok(FederationAuth::Certificates { .. })), "{certified:?}");
        }
    }

    #[test]
    fn authentication_is_turned_off_by_one_exact_value_only() {
        let peer = ("RELAY_FEDERATION_PEERS", "http://relay.example:1");
        assert!(matches!(auth(&[ELSEWHERE, peer, INSECURE]), Ok(FederationAuth::Insecure)));
        for other in ["false", "1", "yes", "TRUE"] {
            assert!(auth(&[ELSEWHERE, ("RELAY_FEDERATION_INSECURE", other)]).is_err(), "{other}");
        }
        // TLS is impossible without certificates.
        assert!(auth(&[("RELAY_FEDERATION_PEERS", "https://relay.example:1"), INSECURE]).is_err());
    }

    #[test]
    fn missing_files_and_contradictions_are_reported_together() {
        let (_dir, files) = files();
        let files = files.each_ref().map(|(name, path)| (*name, path.as_str()));
        let pins = ("RELAY_FEDERATION_PINS", "eu-1=00");
        let error = auth(&[files[0], SECRET, INSECURE]).unwrap_err();
        assert_eq!(error.lines().count(), 3, "{error}");
        assert!(auth(&[files[0], files[2]]).unwrap_err().contains("RELAY_FEDERATION_TLS_KEY"));
        assert!(auth(&[pins]).unwrap_err().contains("RELAY_FEDERATION_PINS must be"));
        let key = format!("eu-1={}", "0a".repeat(32));
        assert!(auth(&[("RELAY_FEDERATION_PINS", &key)]).unwrap_err().contains("RELAY_FEDERATION_TLS_CERT"));
        let pins = ("RELAY_FEDERATION_PINS", key.as_str());
        let Ok(FederationAuth::Certificates { pins, .. }) = auth(&[&files[..], &[pins]].concat()) else {
            panic!("there are certificates")
        };
        assert_eq!(pins[&"eu-1".parse::<NodeId>().unwrap()], [KeyDigest([10; 32])]);
        let swapped = [files[0], (files[1].0, files[0].1), files[2]];
        let error = auth(&swapped).unwrap_err();
        assert!(error.contains("RELAY_FEDERATION_TLS_KEY") && error.contains("no private key"), "{error}");
    }
}
