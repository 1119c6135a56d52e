//! Refuses a lock that is set but empty, as `RELAY_AUTH_SECRET=$JWT_SECRET` is if that variable is unset. Any other
//! empty setting counts as unset. An unset lock admits everybody, and no client would complain about that.

use super::auth;
use super::error::ConfigError;
use super::setting::Setting;
use super::sources::{FILE_VARIABLE, Sources};
use super::table;
use super::values::Values;
use waystation_domain::spelling::unquoted;

/// Returns an error for each lock whose settings were all left empty or unset, and one of them empty.
pub(super) fn check(values: &Values, sources: &Sources) -> Vec<ConfigError> {
    let has_tokens = !auth::is_waived(values);
    let [has_p2p, has_turn, has_regions] =
        [&table::P2P_ENABLED, &table::TURN_ENABLED, &table::FEDERATION_ENABLED].map(|switch| values.is_on(switch));
    // Whether the door exists, the settings of which any one locks it, and what happens if none does.
    let locks: [(bool, &[&Setting], &str); 19] = [
        (has_tokens, &auth::KEYS, "everybody would be admitted without a token"),
        (
            has_tokens && auth::has_keys(values),
            &[&table::AUTH_ISSUER],
            "the tokens of every issuer with these keys would be admitted",
        ),
        (has_tokens, &[&table::AUTH_AUDIENCE], "tokens for other applications would be admitted"),
        (true, &[&table::METRICS_TOKEN, &table::METRICS_TOKEN_FILE], "metrics would need no token"),
        (
            has_p2p,
            &[&table::P2P_RESERVATION_PEERS, &table::P2P_RESERVATION_PEERS_FILE],
            "every peer could make a reservation",
        ),
        (
            has_turn,
            &[&table::TURN_SECRET, &table::TURN_SECRET_FILE, &table::TURN_USERS_FILE],
            "libp2p peers would get TURN credentials without any secret",
        ),
        (true, &[&table::CLUSTER_SECRET, &table::CLUSTER_SECRET_FILE], "no other node could join"),
        (
            has_regions,
            &[
                &table::FEDERATION_SECRET,
                &table::FEDERATION_SECRET_FILE,
                &table::FEDERATION_TLS_CERT,
                &table::FEDERATION_TLS_KEY,
                &table::FEDERATION_TLS_CA,
            ],
            "clusters would not authenticate each other",
        ),
        (has_regions, &[&table::FEDERATION_PINS], "no key of another cluster would be pinned"),
        (true, &[&table::ADMIN_TOKEN_FILE], "the admin port would not ask for this token"),
        (true, &[&table::ADMIN_ROLES_FILE], "the callers of the admin port would have no roles"),
        (true, &[&table::ADMIN_TLS_CA], "the admin port would not ask for a certificate"),
        (true, &[&table::ADMIN_TLS_CERT, &table::ADMIN_TLS_KEY], "the admin port would have no TLS"),
        (true, &[&table::TLS_DOMAINS, &table::TLS_CERT, &table::TLS_KEY], "clients would be served without TLS"),
        (has_turn, &[&table::TURN_TLS_CERT, &table::TURN_TLS_KEY], "TURN would be served without TLS"),
        (true, &[&table::LISTEN_ADDR], "the client port would listen on all addresses"),
        (true, &[&table::TLS_LISTEN_ADDR], "a TLS port would listen on all addresses"),
        (has_p2p, &[&table::P2P_LISTEN], "libp2p could listen on all addresses"),
        (has_turn, &[&table::TURN_LISTEN_IPS], "TURN could listen on all addresses"),
    ];
    let is_set = |setting: &&Setting| values.is_chosen(setting) || values.is_faulty(setting);
    let open = locks.into_iter().filter(|(exists, settings, _)| *exists && !settings.iter().any(is_set));
    let empty = open.filter_map(|(_, settings, harm)| {
        Some((settings.iter().find_map(|setting| values.left_empty_as(setting))?, harm))
    });
    let file = sources.environment.get(FILE_VARIABLE).filter(|_| sources.file.is_none());
    let file = file.filter(|path| unquoted(&path.to_string_lossy()).is_empty());
    let file = file.map(|_| (FILE_VARIABLE, "the settings of its file would be missing"));
    empty.chain(file).map(|(name, harm)| ConfigError::EmptyLock { name: name.to_owned(), harm }).collect()
}

#[cfg(test)]
mod tests {
    use crate::table::SETTINGS;
    use crate::{Config, Kind};

    const KEY: (&str, &str) = ("RELAY_AUTH_SECRET", "0123456789abcdef0123456789abcdef");
    const REGIONS: (&str, &str) = ("RELAY_FEDERATION_ENABLED", "true");

    fn refusal(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).err().map(|errors| errors.to_string()).unwrap_or_default()
    }

    /// A new secret or token must be listed as a lock, or here.
    #[test]
    fn every_secret_that_keeps_somebody_out_is_refused_if_it_or_its_file_is_left_empty() {
        let admits_fewer_if_unset =
            ["SECONDARY", "OPERATOR_SECRET", "ACME_EAB_KEY", "PUSH_ACCESS_TOKEN", "GIF_API_KEY"];
        let secrets = SETTINGS.iter().filter(|of| matches!(of.kind, Kind::Secret | Kind::SigningSecret | Kind::Token));
        for secret in secrets.filter(|of| !admits_fewer_if_unset.iter().any(|part| of.name.contains(part))) {
            for name in [secret.name.to_owned(), format!("{}_FILE", secret.name)] {
                let refusal = refusal(&[(&name, " \r\n"), REGIONS]);
                assert!(refusal.starts_with(&format!("{name} is set but empty")), "{name}: {refusal}");
            }
        }
    }

    #[test]
    fn so_are_lists_files_and_addresses_however_they_are_empty() {
        let names = "AUTH_ISSUER AUTH_AUDIENCE P2P_RESERVATION_PEERS P2P_RESERVATION_PEERS_FILE TURN_USERS_FILE \
                     FEDERATION_TLS_CA FEDERATION_PINS ADMIN_TOKEN_FILE ADMIN_ROLES_FILE ADMIN_TLS_CA ADMIN_TLS_CERT \
                     TLS_DOMAINS TLS_CERT LISTEN_ADDR P2P_LISTEN TURN_LISTEN_IPS CONFIG";
        for name in names.split(' ').map(|name| format!("RELAY_{name}")) {
            for empty in ["", "\"\"", "''"] {
                let refusal = refusal(&[(&name, empty), KEY, REGIONS]);
                assert!(refusal.starts_with(&format!("{name} is set but empty")), "{name}: {refusal}");
            }
        }
        assert!(refusal(&[("RELAY_AUTH_JWKS", "")]).contains("set but empty"));
    }

    #[test]
    fn a_list_of_separators_is_refused_or_admits_nobody() {
        for empty in [",", "[]", " ; ", "[\"\"]"] {
            if let Ok(config) = Config::from_pairs([("RELAY_P2P_RESERVATION_PEERS", empty)]) {
                assert!(!config.reservation_peers.allows_all(), "{empty}");
            }
            if let Ok(config) = Config::from_pairs([KEY, ("RELAY_AUTH_AUDIENCE", empty)]) {
                assert!(!config.auth.unwrap().audiences().is_empty(), "{empty}");
            }
            for name in ["RELAY_TLS_DOMAINS", "RELAY_AUTH_SERVICES"] {
                assert!(refusal(&[(name, empty), KEY]).contains(name), "{name}={empty}");
            }
        }
    }

    #[test]
    fn an_empty_setting_is_harmless_if_the_door_is_locked_otherwise_or_meant_to_be_open() {
        let cases: [&[(&str, &str)]; 6] = [
            &[KEY, ("RELAY_AUTH_SECRET_FILE", ""), ("RELAY_AUTH_JWKS", ""), ("RELAY_AUTH_SECONDARY_SECRET", "")],
            &[(KEY.0, ""), ("RELAY_AUTH_AUDIENCE", ""), ("RELAY_AUTH_SERVICES", "none")],
            &[("RELAY_METRICS_TOKEN", "s3cret"), ("RELAY_METRICS_TOKEN_FILE", "")],
            &[("RELAY_SERVICES", "vault"), ("RELAY_TURN_SECRET", ""), ("RELAY_P2P_RESERVATION_PEERS", "")],
            &[("RELAY_FEDERATION_SECRET", "")],
            &[("DUSK_TURN_SECRET", ""), ("DCP_RELAY_HOST", ""), ("HOST", ""), ("PORT", "")],
        ];
        for pairs in cases {
            assert_eq!(refusal(pairs), "", "{pairs:?}");
        }
    }
}
