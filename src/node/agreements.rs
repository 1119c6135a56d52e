//! Fingerprints of the settings and keys that must be equal on all nodes of a cluster, and in all clusters (*regions*)
//! that serve the same clients. Nodes exchange the fingerprints and report a difference as a problem. They keep
//! serving.

use sha2::{Digest, Sha256};

use waystation_config::{AuthConfig, Config, JwksSource, Secret, Service};
use waystation_federation::{Agreement, Tokens};

/// The name that a region reports if its operator has chosen which services need no token.
pub const OPEN_ON_PURPOSE: &str = "RELAY_AUTH_SERVICES";

/// Length of a fingerprint. Other clusters see it, so it is kept so short that many wrong guesses of a secret match it
/// too. It is still long enough to show a difference.
const FINGERPRINT_BYTES: usize = 3;

/// The keys that clients get from this node, and whether they need a token.
pub struct ClientKeys {
    /// The public Noise key.
    pub noise: String,
    /// The secret that signs TURN credentials, if the node issues any.
    pub turn: Option<Secret>,
    /// Whether the node has a key for tokens.
    pub tokens: Tokens,
}

/// Returns the values that federated clusters compare, for the services that this node offers. `identity` is any text
/// that differs between clusters.
pub fn current(config: &Config, keys: &ClientKeys, identity: &str) -> Vec<Agreement> {
    let mut all = on_admission(config, "region");
    if config.is_chosen(OPEN_ON_PURPOSE) {
        all.push(Agreement { name: OPEN_ON_PURPOSE, value: "set".to_owned(), warning: String::new() });
    }
    if config.services.has(Service::Mailbox) {
        let harm = "clients that know one region's Noise key are refused in the other";
        all.push(must_match("RELAY_NOISE_STATIC_KEY", keys.noise.as_bytes(), harm));
        // A cluster without a configured Web Push key generates its own. `identity` stands in for the generated key,
        // and so never matches that of another cluster.
        let key = config.web_push.key.as_ref().map_or(identity, |key| key.public());
        let key = if config.web_push.contact.is_some() { key } else { "" };
        all.push(must_match("RELAY_WEB_PUSH_KEY", key.as_bytes(), "one region cannot wake the devices of the other"));
    }
    if let Some(secret) = &keys.turn {
        let harm = "TURN credentials of one region are refused in the other";
        all.push(must_match("RELAY_TURN_SECRET", secret.current().expose(), harm));
    }
    all
}

/// Returns the values that the nodes of one cluster compare. The secondary secret for tokens is listed as a second
/// value of `RELAY_AUTH_SECRET`. Two nodes agree if they share either value, as they do halfway through a rotation.
pub fn between_nodes(config: &Config) -> Vec<Agreement> {
    let secondary = config.auth.as_ref().and_then(|auth| auth.secondary_secret.as_ref()).map(Secret::current);
    let secondary = secondary.as_ref().map(Secret::expose).filter(|secret| !secret.is_empty());
    let mut all = on_admission(config, "node");
    all.extend(secondary.map(|secret| must_match("RELAY_AUTH_SECRET", secret, &refused_tokens("node"))));
    all
}

/// Returns the values that concern admission, which is the check of clients' tokens. `party` is "node" or "region", for
/// the text of the warnings.
fn on_admission(config: &Config, party: &str) -> Vec<Agreement> {
    let mut all = Vec::new();
    let names = ["vault-admission", "mailbox-admission", "p2p-admission"];
    for (name, service) in names.into_iter().zip([Service::Vault, Service::Mailbox, Service::P2p]) {
        all.extend(config.services.has(service).then(|| admission(config, name, service, party)));
    }
    all.extend(config.auth.iter().flat_map(|auth| tokens(auth, &refused_tokens(party))));
    all
}

fn refused_tokens(party: &str) -> String {
    format!("admission tokens for one {party} may be refused in the other")
}

/// Returns whether the clients of `service` need a token, as a value to compare.
fn admission(config: &Config, name: &'static str, service: Service, party: &str) -> Agreement {
    let needs_token = config.needs_token(service);
    let (closed, open) = if needs_token { ("here", "there") } else { ("there", "here") };
    let warning = format!(
        "admission differs: {} clients need a token {closed} but not {open}, so strangers reach both {party}s",
        service.name()
    );
    Agreement { name, value: needs_token.to_string(), warning }
}

/// Returns the fingerprints of the settings that decide which tokens are valid.
fn tokens(auth: &AuthConfig, harm: &str) -> Vec<Agreement> {
    let unordered = |mut list: Vec<String>| {
        list.sort();
        list.join(",").into_bytes()
    };
    let issuers = auth.issuers();
    let discovers = issuers.iter().any(|issuer| matches!(issuer.public_keys, Some(JwksSource::Discovery(_))));
    // The issuers are not sorted, because their order matters: the users of the first are known by their `sub` alone,
    // and those of the others as `ISSUER#SUB`.
    let names = Vec::from_iter(issuers.into_iter().filter_map(|issuer| issuer.name)).join(",");
    let secret = auth.secret.as_ref().map(Secret::current);
    let mut all = vec![
        must_match("RELAY_AUTH_SECRET", secret.as_ref().map(Secret::expose).unwrap_or_default(), harm),
        must_match("RELAY_AUTH_AUDIENCE", &unordered(auth.audiences()), harm),
        must_match("RELAY_AUTH_AUDIENCE_CLAIM", &unordered(auth.audience_claims.clone()), harm),
        must_match("RELAY_AUTH_ISSUER", names.as_bytes(), harm),
    ];
    match &auth.jwks {
        None => all.extend([
            must_match("RELAY_AUTH_JWKS", b"", harm),
            must_match("RELAY_AUTH_DISCOVERY", &[discovers.into()], harm),
        ]),
        Some(JwksSource::Url(url) | JwksSource::Discovery(url)) => {
            all.push(must_match("RELAY_AUTH_JWKS", url.to_string().as_bytes(), harm))
        }
        // A JWK Set in a file is not compared, because it may hold the same keys that the other side fetches from a
        // URL.
        Some(_) => {}
    }
    all
}

/// Returns the fingerprint of a setting that must be the same everywhere. `harm` is the consequence of a difference.
fn must_match(setting: &'static str, value: &[u8], harm: &str) -> Agreement {
    let hash = Sha256::new().chain_update(setting).chain_update(value).finalize();
    let warning = format!("{setting} differs, so {harm}");
    Agreement { name: setting, value: hex::encode(&hash[..FINGERPRINT_BYTES]), warning }
}
