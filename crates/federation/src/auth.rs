//! Authentication between clusters, and which relay ids the other side may use.
//!
//! With a shared secret, every node that knows it may use any relay id. With certificates, each is valid for certain
//! relays:
//!
//! 1. If the operator lists keys for a relay, only these are valid for it.
//! 2. Otherwise the relay's certificate must name it.
//! 3. A certificate that names no relay is valid for the one that it was first seen with: see
//!    [`trust_on_first_use`](super::trust_on_first_use).

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use tokio::sync::watch;

use super::trust_on_first_use::FirstKeys;
pub use super::trust_on_first_use::Rejected;
use waystation_cluster::quota::Tenant;
use waystation_config::Pins;
use waystation_domain::ids::NodeId;
use waystation_security::federation_tls::{FederationTls, PresentedCertificates};
use waystation_security::relay_certificate::{RelayCertificate, RelayMatch};
use waystation_security::reload::Reloaded;
use waystation_security::tls::ClusterTls;

/// How often the certificate of the other side of a link is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The TLS server name for a URL whose host cannot be one.
const FALLBACK_NAME: &str = "peer.waystation.internal";

/// How clusters authenticate to each other.
#[derive(Clone)]
pub enum ClusterAuth {
    /// No authentication and no TLS.
    Nothing,
    /// A shared secret.
    Secret(ClusterTls),
    /// Certificates, and the pinned keys of relays.
    Certificates(Reloaded<FederationTls>, Pins),
}

/// Which side of a link this node is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Called,
    Calling,
}

impl ClusterAuth {
    /// The current TLS settings for inbound connections.
    pub fn server(&self) -> Option<Arc<ServerConfig>> {
        match self {
            Self::Nothing => None,
            Self::Secret(tls) => Some(tls.server.clone()),
            Self::Certificates(tls, _) => Some(tls.current().server.clone()),
        }
    }

    /// The current TLS settings for calling `host`, and the server name to expect.
    pub fn client(&self, host: &str) -> Option<(Arc<ClientConfig>, ServerName<'static>)> {
        match self {
            Self::Nothing => None,
            // Any node of the other cluster may answer.
            Self::Secret(tls) => ClusterTls::any_node().ok().map(|name| (tls.client.clone(), name)),
            Self::Certificates(tls, _) => {
                let name =
                    ServerName::try_from(host.to_owned()).or_else(|_| ServerName::try_from(FALLBACK_NAME)).ok()?;
                Some((tls.current().client.clone(), name))
            }
        }
    }

    /// The tenant whose quotas a connection uses: its certificate's key, or else its address.
    pub fn tenant(&self, address: Option<IpAddr>, shown: &PresentedCertificates) -> Tenant {
        match shown.leaf().filter(|_| matches!(self, Self::Certificates(..))).and_then(RelayCertificate::read) {
            Some(certificate) => Tenant::Key(certificate.key),
            // A connection that is closed already has no address; all of these share one quota.
            None => Tenant::at(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())),
        }
    }

    /// Whether the other side was accepted because of a secondary secret.
    pub fn is_by_secondary(&self, shown: &PresentedCertificates) -> bool {
        matches!(self, Self::Secret(tls) if tls.is_by_secondary(shown))
    }

    /// Checks whether the other side may use this relay id now. On a link, all nodes of this cluster are asked for the
    /// relay's first key; on a connection beside a link it is enough that this node knows it.
    pub async fn check(
        &self,
        side: Side,
        relay: &NodeId,
        shown: &PresentedCertificates,
        first_keys: &FirstKeys,
        beside_link: bool,
    ) -> Result<(), Rejected> {
        let Self::Certificates(tls, pins) = self else { return Ok(()) };
        let certificate = certificate(tls, side, shown)?;
        let key = certificate.key;
        if let Some(listed) = pins.get(relay) {
            let other = || format!("relay {relay} has the key {key}, which RELAY_FEDERATION_PINS does not list for it");
            return if listed.contains(&key) { Ok(()) } else { Err(Rejected::new("other_key", other())) };
        }
        match certificate.match_relay(relay.as_str()) {
            RelayMatch::Named => Ok(()),
            RelayMatch::OtherRelays => {
                Err(Rejected::new("not_named", format!("it says that it is {relay}, its certificate does not")))
            }
            RelayMatch::Unnamed if beside_link && first_keys.is_trusted(relay, key).await? => Ok(()),
            RelayMatch::Unnamed => first_keys.trust_first(relay, key).await,
        }
    }

    /// Checks whether the called node may speak for any relay: for connections beside a link, on which it sends no
    /// relay id.
    pub async fn check_any(&self, shown: &PresentedCertificates, first_keys: &FirstKeys) -> Result<(), Rejected> {
        let Self::Certificates(tls, pins) = self else { return Ok(()) };
        let certificate = certificate(tls, Side::Calling, shown)?;
        let known_relay = match certificate.relays().next() {
            Some(_) => None,
            None => first_keys.relay_of(certificate.key).await?,
        };
        match speaks_for_any(&certificate, pins, known_relay.as_deref()) {
            true => Ok(()),
            false => Err(Rejected::new("other_key", format!("no relay is known to have the key {}", certificate.key))),
        }
    }

    /// Returns once the other side's certificate is no longer valid, because it has expired or files have changed.
    pub async fn invalidated(&self, side: Side, shown: &PresentedCertificates) -> Rejected {
        let Self::Certificates(tls, _) = self else { return std::future::pending().await };
        let mut changes = self.changes();
        loop {
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                () = changes.next() => {}
            }
            if let Err(invalidated) = check_certificate(tls, side, shown) {
                return invalidated;
            }
        }
    }

    /// Watches the certificate files, from now on.
    pub fn changes(&self) -> Changes {
        Changes(match self {
            Self::Certificates(tls, _) => Some(tls.changes()),
            Self::Nothing | Self::Secret(_) => None,
        })
    }
}

/// Watches the certificate files.
pub struct Changes(Option<watch::Receiver<()>>);

impl Changes {
    /// Ignores all changes until now.
    pub fn mark_seen(&mut self) {
        if let Some(changes) = &mut self.0 {
            changes.mark_unchanged();
        }
    }

    /// Returns after the next change that is in force.
    pub async fn next(&mut self) {
        if let Some(changes) = &mut self.0
            && changes.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

fn check_certificate(tls: &Reloaded<FederationTls>, side: Side, shown: &PresentedCertificates) -> Result<(), Rejected> {
    let tls = tls.current();
    let checked = match side {
        Side::Called => tls.check_client(shown),
        Side::Calling => tls.check_server(shown),
    };
    checked.map_err(|error| Rejected::new("lapsed", format!("its certificate is no longer good: {error}")))
}

/// Returns the other side's certificate, if it is valid now.
fn certificate(
    tls: &Reloaded<FederationTls>,
    side: Side,
    shown: &PresentedCertificates,
) -> Result<RelayCertificate, Rejected> {
    check_certificate(tls, side, shown)?;
    let none = || Rejected::new("no_certificate", "it shows no certificate that can be read");
    shown.leaf().and_then(RelayCertificate::read).ok_or_else(none)
}

/// Whether a certificate is valid for any relay: its key is listed for one, or it names, or was first seen with, a
/// relay for which no keys are listed.
fn speaks_for_any(certificate: &RelayCertificate, pins: &Pins, known_relay: Option<&str>) -> bool {
    let is_listed = |relay: &str| pins.keys().any(|listed| listed.as_str() == relay);
    pins.values().any(|keys| keys.contains(&certificate.key))
        || certificate.relays().chain(known_relay).any(|relay| !is_listed(relay))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use waystation_security::relay_certificate::KeyDigest;

    fn of(names: &[&str]) -> RelayCertificate {
        let params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
        RelayCertificate::read(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der()).unwrap()
    }

    #[test]
    fn a_certificate_without_a_relay_id_must_be_valid_for_some_relay() {
        let (named, nameless) = (of(&["eu-1"]), of(&[]));
        let pins = |relay: &str, key| Pins::from([(relay.parse().unwrap(), vec![key])]);
        let other = KeyDigest([7; 32]);
        assert!(speaks_for_any(&named, &Pins::new(), None));
        assert!(!speaks_for_any(&named, &pins("eu-1", other), None));
        assert!(speaks_for_any(&named, &pins("eu-1", named.key), None));
        assert!(!speaks_for_any(&nameless, &Pins::new(), None));
        assert!(speaks_for_any(&nameless, &Pins::new(), Some("eu-1")));
        assert!(!speaks_for_any(&nameless, &pins("eu-1", other), Some("eu-1")));
        assert!(speaks_for_any(&nameless, &pins("us-1", nameless.key), None));
    }
}
