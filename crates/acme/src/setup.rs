//! The settings of this node that decide whether an order can succeed.

use std::fmt::Write;

use waystation_config::{AcmeChallenge, AcmeConfig, Config};
use waystation_domain::digest;
use waystation_outbound::Proxy;

/// A fingerprint of those settings, and the ports to mention in advice.
pub(super) struct Setup {
    /// The fingerprint changes with any of the settings. A change may be a fix, so it earns an immediate attempt.
    pub fingerprint: String,
    tls_port: u16,
    client_port: u16,
}

impl Setup {
    pub(super) fn of(config: &Config, acme: &AcmeConfig, proxy: Option<&Proxy>) -> Self {
        let tls = config.tls.as_ref().and_then(|tls| tls.listen);
        let external = acme.external_account.as_ref().map(|(id, key)| (id, key.expose()));
        let incoming = (tls, config.listen, &config.trusted_proxies, config.proxy_protocol);
        let settings = format!(
            "{:?}",
            (incoming, &acme.directory, &acme.challenges, &acme.email, external, proxy.map(Proxy::values))
        );
        let roots = config.outbound_roots.roots.iter().map(|root| &*root.subject_public_key_info);
        let parts: Vec<_> = roots.chain([settings.as_bytes()]).collect();
        Self {
            // Nodes gossip the fingerprint. Four bytes are too few to reveal the secrets among the settings.
            fingerprint: hex::encode(&digest(&parts)[..4]),
            tls_port: tls.map_or(443, |address| address.port()),
            client_port: config.listen.port(),
        }
    }

    /// Describes a failed validation. If the node does not listen on the port to which the authority connects, adds
    /// which port must be forwarded.
    pub(super) fn explain(&self, challenge: AcmeChallenge, why: &str) -> String {
        let (called, port, setting) = match challenge {
            AcmeChallenge::TlsAlpn => (443, self.tls_port, "RELAY_TLS_LISTEN_ADDR"),
            AcmeChallenge::Http => (80, self.client_port, "RELAY_LISTEN_ADDR"),
        };
        let mut text = format!("{}: {why}", challenge.name());
        if port != called {
            // Writing to a string does not fail.
            let _ = write!(text, " (port {called} must be forwarded to port {port} of {setting})");
        }
        text
    }
}
