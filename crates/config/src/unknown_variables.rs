//! Decides what becomes of environment variables that are no settings. One that was probably meant as a setting stops
//! the start, because a lock that is ignored admits everybody, and no client complains about that. The environment is
//! shared with other programs, so the rest cause at most a warning.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;

use strsim::{damerau_levenshtein, normalized_damerau_levenshtein};

use super::error::ConfigError;
use super::ignored_variables::is_service_link;
use super::parse;
use super::sources::FILE_VARIABLE;
use super::table::{self, MIN_SIMILARITY, SETTINGS};
use waystation_domain::spelling::unquoted;

type Environment = BTreeMap<String, OsString>;

/// The prefix of all settings.
const PREFIX: &str = "RELAY_";

/// The prefixes of the aliases that DCP and Dusk have. Their clients use these prefixes too.
const ALIAS_PREFIXES: [&str; 2] = ["DCP_", "DUSK_"];

/// The prefixes of variables that are about a relay.
const RELAY_PREFIXES: [&str; 4] = [PREFIX, "DCP_RELAY_", "DUSK_RELAY_", "DUSK_TURN_"];

/// The most typos by which a name differs from the alias that was meant.
const MAX_ALIAS_TYPOS: usize = 2;

/// The beginnings of words with which people name something that keeps strangers out.
const LOCK_WORDS: [&str; 20] = [
    "ALLOW", "AUDIENCE", "AUTH", "BIND", "CERT", "CONF", "DENIED", "DENY", "FILE", "ISSUER", "JWK", "JWT", "KEY",
    "LISTEN", "PASSWORD", "REQUIRE", "SECRET", "SSL", "TLS", "TOKEN",
];

/// The beginnings of variables with which the relays of Vauchi and DCP configure features that this one lacks.
const OF_OTHER_RELAYS: [&str; 8] = [
    "DCP_RELAY_OAUTH_",
    "RELAY_DELIVERY_JITTER_",
    "RELAY_EXCHANGE_",
    "RELAY_FEDERATION_GOSSIP_",
    "RELAY_FEDERATION_PEER_TTL",
    "RELAY_FEDERATION_RATE_LIMIT",
    "RELAY_HTTP_API_",
    "RELAY_OHTTP_",
];

/// Returns the variables that start with `RELAY_` but are not settings.
pub(super) fn names(environment: &Environment) -> Vec<String> {
    unknown(environment).map(|(name, _)| name.to_owned()).filter(|name| name.starts_with(PREFIX)).collect()
}

/// Returns an error for each variable that was probably meant as a setting.
pub(super) fn check(environment: &Environment) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    for (name, value) in unknown(environment) {
        let normal = normalised(name);
        if OF_OTHER_RELAYS.iter().any(|start| normal.starts_with(start)) {
            continue;
        }
        let meant = match written_otherwise(&normal) {
            // A script may pass its own variable on under the right name.
            Some(meant) if environment.get(meant).and_then(text_of).is_some() => continue,
            Some(meant) => Some(meant),
            None => similar(&normal),
        };
        if meant.is_some() || looks_like_lock(&normal, &value) {
            // A name may have white space or a byte-order mark, which would not show.
            let name = if name.bytes().all(|byte| byte.is_ascii_graphic()) { name.into() } else { format!("{name:?}") };
            errors.push(ConfigError::UnknownGuard { name, meant });
        }
    }
    errors
}

/// The variables that are no settings, with their values. Empty ones count as unset.
fn unknown(environment: &Environment) -> impl Iterator<Item = (&str, String)> {
    let set = environment.iter().filter_map(|(name, value)| Some((name.as_str(), text_of(value)?)));
    set.filter(|(name, value)| known().all(|known| known != *name) && !is_service_link(name, value))
}

fn text_of(value: &OsString) -> Option<String> {
    Some(unquoted(&value.to_string_lossy()).to_owned()).filter(|text| !text.is_empty())
}

/// All variables that a node reads as settings.
fn known() -> impl Iterator<Item = &'static str> {
    let aliases = SETTINGS.iter().flat_map(|setting| setting.aliases).map(|alias| alias.name);
    SETTINGS.iter().map(|setting| setting.name).chain(aliases).chain([FILE_VARIABLE])
}

fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the name in capitals, with one underscore between its words.
fn normalised(name: &str) -> String {
    let words = name.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Vec::from_iter(words).join("_").to_ascii_uppercase()
}

/// Returns the variable from which `name` differs only in its underscores, or in a prefix that is a typo of `RELAY` or
/// the name of this program.
fn written_otherwise(name: &str) -> Option<&'static str> {
    // `RELAY2_DATA_DIR` is how a script tells its nodes apart.
    let is_typo = |word: &str| damerau_levenshtein(word, "RELAY") == 1 && !word.ends_with(|c: char| c.is_ascii_digit());
    let name = match name.split_once('_') {
        Some((first, rest)) if first == "WAYSTATION" || is_typo(first) => format!("{PREFIX}{rest}"),
        _ => name.to_owned(),
    };
    let has_its_letters = |known: &str| known.split('_').flat_map(str::bytes).eq(name.split('_').flat_map(str::bytes));
    let mut own = known().filter(|known| known.starts_with(PREFIX) || has_prefix(known, &ALIAS_PREFIXES));
    own.find(|known| has_its_letters(known))
}

/// Returns the variable of which `name` is probably a misspelling.
fn similar(name: &str) -> Option<&'static str> {
    match name.strip_prefix(PREFIX) {
        Some(words) if words.contains('_') => table::nearest(name),
        // With the prefix, `RELAY_VERSION` would be similar to `RELAY_REGION`.
        Some(word) => {
            let is_similar = |rest| normalized_damerau_levenshtein(word, rest) >= MIN_SIMILARITY;
            known().find(|known| known.strip_prefix(PREFIX).is_some_and(is_similar))
        }
        None if has_prefix(name, &ALIAS_PREFIXES) => {
            let typos = |alias: &&str| damerau_levenshtein(name, alias);
            known().min_by_key(typos).filter(|alias| typos(alias) <= MAX_ALIAS_TYPOS)
        }
        None => None,
    }
}

/// Whether a variable about the relay has the name of a lock, or an address that keeps a port on this machine.
fn looks_like_lock(name: &str, value: &str) -> bool {
    let ip = parse::ip(value).or_else(|| parse::address(value).as_ref().map(SocketAddr::ip));
    let is_loopback = ip.is_some_and(|ip| ip.to_canonical().is_loopback());
    has_prefix(name, &RELAY_PREFIXES) && (is_loopback || name.split('_').any(|word| has_prefix(word, &LOCK_WORDS)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    fn refusal(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).err().map(|errors| errors.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_misspelt_setting_stops_the_start_and_the_error_has_the_right_name() {
        for (name, meant) in [
            ("RELAY_LISTEN_ADDRESS", "RELAY_LISTEN_ADDR"),
            ("RELAY_DATA_DIRECTORY", "RELAY_DATA_DIR"),
            ("RELAY_ADMIN_TOKEN", "RELAY_ADMIN_TOKEN_FILE"),
            ("RELAY_SERVICE", "RELAY_SERVICES"),
            ("RELAY_CONIFG", "RELAY_CONFIG"),
            ("relay_auth_secret", "RELAY_AUTH_SECRET"),
            ("relay-auth-secert", "RELAY_AUTH_SECRET"),
            ("RELAYAUTH__SECRET", "RELAY_AUTH_SECRET"),
            ("REALY_AUTH_SECRET", "RELAY_AUTH_SECRET"),
            ("RELY_LISTEN_ADDR", "RELAY_LISTEN_ADDR"),
            ("WAYSTATION_AUTH_ISSUER", "RELAY_AUTH_ISSUER"),
            ("DCP_RELAY_HSOT", "DCP_RELAY_HOST"),
            ("dusk_turn_secret", "DUSK_TURN_SECRET"),
        ] {
            let refusal = refusal(&[(name, "x")]);
            assert!(refusal.starts_with(name) && refusal.ends_with(&format!("did you mean {meant}?")), "{refusal}");
        }
        assert!(refusal(&[("\u{feff}RELAY_AUTH_SECRET", "x")]).starts_with(r#""\u{feff}RELAY_AUTH_SECRET" is not"#));
    }

    #[test]
    fn no_setting_can_lose_a_letter_unnoticed() {
        for setting in SETTINGS {
            for at in [0, 5, 7, setting.name.len() - 1] {
                let name = format!("{}{}", &setting.name[..at], &setting.name[at + 1..]);
                let environment = Environment::from([(name.clone(), "x".into())]);
                assert_eq!(check(&environment).len(), 1, "{name}");
            }
        }
    }

    #[test]
    fn a_lock_under_an_invented_name_stops_the_start() {
        for (name, value) in [
            ("RELAY_AUTH_KEY", "x"),
            ("RELAY_PASSWORD", "x"),
            ("RELAY_OIDC_ISSUER_URL", "https://id.example"),
            ("RELAY_SSL", "true"),
            ("RELAY_HOST", "localhost"),
            ("RELAY_ADDRESS", "[::1]:8080"),
            ("DCP_RELAY_HOSTNAME", "127.0.0.1"),
            ("DUSK_TURN_SECRET_FILE", "/run/secret"),
        ] {
            assert!(refusal(&[(name, value)]).starts_with(name), "{name}");
        }
    }

    #[test]
    fn variables_of_other_programs_do_not() {
        for pair in [
            ("RELAY_AUTH_SERVICE_HOST", "10.96.0.7"),
            ("RELAY_TLS_PORT", "tcp://10.96.0.7:443"),
            ("RELAY_TLS_PORT_443_TCP_ADDR", "10.96.0.7"),
            ("RELAY_ENV_RELAY_LISTEN_ADDR", "0.0.0.0:8080"),
            ("RELAY_VERSION", "0.7.0"),
            ("RELAY_IMAGE_TAG", "latest"),
            ("RELAY_PORT", "8080"),
            ("RELAY_URL", "ws://127.0.0.1:8080"),
            ("RELAY_HOST", "relay.example"),
            ("RELAY2_DATA_DIR", "two"),
            ("RELAY_FEDERATION_GOSSIP_ENABLED", "false"),
            ("RELAY_FEDERATION_PEER_TTL", "3600"),
            ("DCP_RELAY_URL", "ws://127.0.0.1:8080"),
            ("DCP_RELAY_PUBLIC_URL", "https://relay.example"),
            ("DCP_RELAY_OAUTH_PRIVATE_JWK", "{}"),
            ("DCP_SERVICE_PRIVATE_KEY", "x"),
            ("DUSK_RELAY_ADDR", "/ip4/127.0.0.1/tcp/4001"),
            ("WAYSTATION_TOKEN_FILE", "token"),
            ("AUTH_SECRET", "x"),
            ("REPLAY_API_KEY", "x"),
            ("FLY_REGION", "ams"),
            ("TCP_TIMEOUT", "5"),
            ("host", "localhost"),
        ] {
            assert_eq!(refusal(&[pair]), "", "{pair:?}");
        }
        assert_eq!(refusal(&[("WAYSTATION_REGION", "eu"), ("RELAY_REGION", "eu")]), "");
    }
}
