//! Logs warnings about the configuration at start: settings without effect, and those that mean something else than in
//! another relay.

use waystation_config::{Config, JwksSource, table};
use waystation_domain::text::shown_url;
use waystation_p2p::directory::relay_at;

/// Required by the Vauchi relay.
const TLS_VERIFIED: &str = "RELAY_TLS_VERIFIED";

/// The Dusk relay joined other relays with this variable. Here it is an alias of the next setting, which does not.
const PEER_RELAYS: &str = "DUSK_PEER_RELAYS";
const DIRECTORY_RELAYS: &str = "RELAY_P2P_DIRECTORY_RELAYS";

/// Logs all warnings.
pub fn log(config: &Config) {
    for name in &config.unknown_variables {
        let meant = table::nearest(name).unwrap_or("none");
        tracing::warn!(%name, nearest = meant, "unknown environment variable: it has no effect");
    }
    for note in &config.notes {
        tracing::warn!("{note}");
    }
    if config.origins.contains_key(TLS_VERIFIED) {
        tracing::info!(
            "{TLS_VERIFIED} has no effect: this relay also starts without it behind a proxy that terminates TLS"
        );
    }
    if let Some(warning) = directory_relays(config) {
        tracing::warn!("{warning}");
    }
}

/// Says whether clients need tokens, and which keys sign them.
pub fn log_admission(config: &Config) {
    let Some(auth) = &config.auth else {
        return tracing::info!("admission is off, so no client needs a token: see docs/admission.md");
    };
    let sources = auth.issuers().into_iter().filter_map(|issuer| match issuer.public_keys? {
        JwksSource::Discovery(_) => Some(format!("discovery at {}", shown_url(&issuer.name?))),
        _ => Some("RELAY_AUTH_JWKS".to_owned()),
    });
    let keys = Vec::from_iter(sources.chain(auth.secret.as_ref().map(|_| "the secret".to_owned()))).join(", ");
    tracing::info!(keys, "admission is {}", config.admission());
}

/// Describes which of the given relays have an effect, if the name of the setting suggests something else.
fn directory_relays(config: &Config) -> Option<String> {
    let name = &config.origins.get(DIRECTORY_RELAYS)?.name;
    let (with_id, without_id): (Vec<_>, Vec<_>) =
        config.p2p.directory_relays.iter().partition(|address| relay_at(address).is_some());
    let list = |addresses: &[&multiaddr::Multiaddr]| match addresses {
        [] => "none".to_owned(),
        some => some.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
    };
    let effect = format!(
        "profiles in the directory may name these relays: {}; without effect, because they do not end in /p2p/ and \
         an id: {}",
        list(&with_id),
        list(&without_id)
    );
    if name == PEER_RELAYS {
        return Some(format!(
            "{PEER_RELAYS} joins no relays, clusters are joined with RELAY_FEDERATION_PEERS; {effect}"
        ));
    }
    (!without_id.is_empty()).then(|| format!("{name}: {effect}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(name: &str, value: &str) -> Option<String> {
        directory_relays(&Config::from_pairs([(name, value)]).unwrap())
    }

    #[test]
    fn operators_learn_the_effect_of_each_relay_that_they_set() {
        let id = multiaddr::PeerId::random();
        let (good, bad) = (format!("/dns4/b.example/tcp/4001/p2p/{id}"), "/dns4/c.example/tcp/4001");
        let both = format!("{good}, {bad}");
        let text = warning(PEER_RELAYS, &both).unwrap();
        let parts = ["joined with RELAY_FEDERATION_PEERS", &format!("these relays: {good};"), &format!("an id: {bad}")];
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        assert!(warning(PEER_RELAYS, &good).unwrap().ends_with("an id: none"));
        assert_eq!(warning(DIRECTORY_RELAYS, &good), None);
        assert!(warning(DIRECTORY_RELAYS, &both).unwrap().contains(bad));
        assert_eq!(warning(PEER_RELAYS, " "), None);
        let refused = Config::from_pairs([(PEER_RELAYS, "b.example:4001")]).unwrap_err().to_string();
        assert!(refused.contains(PEER_RELAYS) && refused.contains("b.example:4001"), "{refused}");
    }
}
