//! The defaults that follow from other settings. An operator who closes one door means to close the others too, so each
//! lock also closes the ways around it. A setting that is given always wins.

use std::net::IpAddr;

use super::origin::LayerKind;
use super::service_set::Service;
use super::setting::Setting;
use super::table::{self, SETTINGS};
use super::values::Values;
use super::{auth, p2p, parse};

/// The defaults for mailbox clients with a token. The rate is enough for a shared drawing at 30 updates a second, and
/// only bytes limit a backlog, because a lively group writes more short lines than any fixed number.
const ADMITTED_LIMITS: [(&Setting, &str); 2] = [(&table::RATE_LIMIT, "3000"), (&table::MAX_BLOBS_PER_USER, "0")];

/// The start of the names that Dusk's relay has for its settings. Whoever uses them expects that relay's open ports.
const DUSK: &str = "DUSK_";

/// Replaces the defaults of the table by those that follow from the operator's settings.
pub(super) fn apply(values: &mut Values) {
    limits(values);
    metrics(values);
    turn_credentials(values);
    loopback(values);
}

/// Whether the client port without TLS serves only this machine, apart from probes: a client with an old `ws://` URL
/// would otherwise go on sending its token in clear text, and nobody would notice.
pub(super) fn is_plain_port_local(values: &Values) -> bool {
    // Dusk's port can move the client port, which the operator has not chosen for that.
    has_tls(values) && values.chosen_origins(&table::LISTEN_ADDR).iter().all(|origin| origin.name.starts_with(DUSK))
}

fn has_tls(values: &Values) -> bool {
    values.is_given(&table::TLS_DOMAINS) || values.is_given(&table::TLS_CERT)
}

fn limits(values: &mut Values) {
    if auth::needs_token(values, Service::Mailbox) {
        ADMITTED_LIMITS.into_iter().for_each(|(setting, default)| values.set_default(setting, default));
    }
    if !values.is_chosen(&table::SUBJECT_MESSAGE_RATE_LIMIT)
        && let Some(origin) = values.origin(&table::SUBJECT_RATE_LIMIT).filter(|of| of.layer != LayerKind::Default)
        && let Ok(rate) = values.non_zero(&table::SUBJECT_RATE_LIMIT)
    {
        values.replace(&table::SUBJECT_MESSAGE_RATE_LIMIT, origin.clone(), &rate.to_string());
    }
}

/// Metrics tell when users are online, and name other regions. A private relay, or one with a port for them, shows them
/// on the client port only if they have a token of their own.
fn metrics(values: &mut Values) {
    let has_token = values.is_given(&table::METRICS_TOKEN) || values.is_given(&table::METRICS_TOKEN_FILE);
    if !has_token && (auth::has_keys(values) || values.is_chosen(&table::METRICS_ADDR)) {
        values.set_default(&table::PUBLIC_METRICS, "false");
    }
}

/// Whoever sets a secret or fixed users has said who may call, so a libp2p peer gets credentials only with a token.
fn turn_credentials(values: &mut Values) {
    let locks = [&table::TURN_SECRET, &table::TURN_SECRET_FILE, &table::TURN_USERS_FILE];
    let is_locked = locks.into_iter().filter_map(|lock| values.origin(lock)).any(|of| !of.name.starts_with(DUSK));
    if is_locked && !auth::needs_token(values, Service::P2p) {
        values.set_default(&table::TURN_P2P_CREDENTIALS, "false");
    }
}

/// Whoever keeps clients on loopback has a proxy or a login in front, and takes that for the only way in. So libp2p,
/// which serves mailboxes too, and TURN listen at the same address, unless the operator has asked for them.
fn loopback(values: &mut Values) {
    let Some(ip) = only_way_in(values) else { return };
    if values.origins().values().any(|origin| origin.name.starts_with(DUSK)) {
        return;
    }
    let has_peers = expects_peers(values);
    let has_callers = expects_callers(values);
    // Each serves the other: peers get their TURN credentials over libp2p, and then call through TURN.
    let gives_credentials = values.is_on(&table::TURN_P2P_CREDENTIALS);
    let has_secret = values.is_given(&table::TURN_SECRET) || values.is_given(&table::TURN_SECRET_FILE);
    let is_for_credentials = has_callers && gives_credentials && (has_secret || !values.is_on(&table::TURN_EXTERNAL));
    if !has_peers
        && !is_for_credentials
        && let Ok(port) = values.integer(&table::P2P_PORT)
    {
        let [tcp, quic] = p2p::addresses(ip, port);
        values.set_default(&table::P2P_LISTEN, &format!("{tcp},{quic}"));
    }
    if !(has_callers || has_peers && gives_credentials) {
        values.set_default(&table::TURN_LISTEN_IPS, &ip.to_string());
    }
}

/// Whether libp2p may serve mailboxes. They would bypass the proxy in front of a client port on loopback, so it is not
/// enough that libp2p has left loopback for TURN's credentials, for Dusk, or because one of its limits is set.
pub(super) fn has_mailboxes_for_peers(values: &Values) -> bool {
    let openers = [&table::P2P_ENABLED, &table::P2P_LISTEN, &table::P2P_PORT, &table::P2P_EXTERNAL_ADDRS];
    let mut origins = openers.into_iter().flat_map(|setting| values.chosen_origins(setting));
    only_way_in(values).is_none() || p2p::listens_on_loopback(values) || origins.any(|of| !of.name.starts_with(DUSK))
}

/// Returns the address of the client port, if it is on loopback and the operator has asked for no other way in.
fn only_way_in(values: &Values) -> Option<IpAddr> {
    let has_public_tls = has_tls(values) && loopback_of(values, &table::TLS_LISTEN_ADDR).is_none();
    loopback_of(values, &table::LISTEN_ADDR).filter(|_| !has_public_tls && !values.is_chosen(&table::SERVICES))
}

fn loopback_of(values: &Values, address: &Setting) -> Option<IpAddr> {
    values.optional_address(address).map(|address| address.ip().to_canonical()).filter(IpAddr::is_loopback)
}

/// Whether the settings show that libp2p peers of other machines are expected.
fn expects_peers(values: &Values) -> bool {
    let is_local = values.is_chosen(&table::P2P_LISTEN) && p2p::listens_on_loopback(values);
    values.is_on(&table::P2P_ENABLED) && !is_local && asks_for(values, "RELAY_P2P_")
}

/// Whether the settings show that TURN clients of other machines are expected.
fn expects_callers(values: &Values) -> bool {
    let listen = values.optional(&table::TURN_LISTEN_IPS, parse::ips).ok().flatten();
    let is_local = listen.is_some_and(|ips| ips.iter().flatten().all(IpAddr::is_loopback));
    values.is_on(&table::TURN_ENABLED) && !is_local && asks_for(values, "RELAY_TURN_")
}

/// Whether the operator has given a setting of the service whose settings begin with `prefix`. One that switches
/// something off asks for nothing, and TURN's link is for other nodes.
fn asks_for(values: &Values, prefix: &str) -> bool {
    let is_off = |setting: &Setting| values.required(setting, |text| Some(["false", parse::NO_TOPICS].contains(&text)));
    let mut own = SETTINGS.iter().filter(|of| of.name.starts_with(prefix) && of.name != table::TURN_LINK_ADDR.name);
    own.any(|setting| values.is_chosen(setting) && is_off(setting) != Ok(true))
}

#[cfg(test)]
mod tests {
    use crate::{Config, Service};

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    const KEY: (&str, &str) = ("RELAY_AUTH_SECRET", "0123456789abcdef0123456789abcdef");
    const TURN_SECRET: (&str, &str) = ("RELAY_TURN_SECRET", "0123456789abcdef");
    const TLS: (&str, &str) = ("RELAY_TLS_DOMAINS", "relay.example");

    fn config(pairs: Pairs<'_>) -> Config {
        Config::from_pairs(pairs.iter().copied()).unwrap()
    }

    #[test]
    fn a_client_port_on_loopback_keeps_each_service_there_that_nobody_has_asked_for() {
        let cases: [(Pairs<'_>, &str); 17] = [
            (&[], ""),
            (&[KEY], ""),
            (&[("RELAY_TURN_ENABLED", "false")], ""),
            (&[("RELAY_P2P_ENABLED", "no"), ("RELAY_P2P_PORT", "4002")], ""),
            (&[("RELAY_TURN_EXTERNAL", "true")], ""),
            (&[("RELAY_TURN_P2P_CREDENTIALS", "off"), ("RELAY_P2P_GOSSIP_TOPICS", "none")], ""),
            (&[("RELAY_TURN_LINK_ADDR", "127.0.0.1:7403")], ""),
            (&[("RELAY_P2P_LISTEN", "/ip4/127.0.0.1/tcp/1")], ""),
            (&[("RELAY_TURN_LISTEN_IPS", "127.0.0.1")], ""),
            (&[TLS, ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:8443")], ""),
            (&[TURN_SECRET], "turn"),
            (&[("RELAY_P2P_PORT", "4002"), ("RELAY_TURN_P2P_CREDENTIALS", "false")], "p2p"),
            (&[("RELAY_P2P_ENABLED", "true")], "p2p turn"),
            (&[("RELAY_TURN_PUBLIC_IP", "192.0.2.1")], "p2p turn"),
            (&[("RELAY_SERVICES", "all")], "p2p turn"),
            (&[("DUSK_MAX_CONNECTIONS", "100")], "p2p turn"),
            (&[TLS], "p2p turn"),
        ];
        for host in ["127.0.0.1", "localhost", "127.0.0.2", "::1", "::ffff:127.0.0.1"] {
            for (pairs, expected) in cases {
                let Config { p2p, turn, .. } = config(&[&[("HOST", host)], pairs].concat());
                let has_peers = p2p.enabled && p2p.listen.iter().any(|at| at.to_string().contains("0.0.0.0"));
                let has_callers = turn.server.is_some_and(|server| server.listen.is_none());
                let public = [has_peers.then_some("p2p"), has_callers.then_some("turn")];
                assert_eq!(Vec::from_iter(public.into_iter().flatten()).join(" "), expected, "{host} {pairs:?}");
            }
        }
        let local = config(&[("RELAY_LISTEN_ADDR", "[::1]:8080")]);
        assert_eq!(local.shown["RELAY_P2P_LISTEN"].text, "/ip6/::1/tcp/4001,/ip6/::1/udp/4001/quic-v1");
        assert_eq!(local.turn.server.unwrap().listen, Some([None, "::1".parse().ok()]));
    }

    #[test]
    fn beside_a_client_port_on_loopback_other_machines_get_mailboxes_only_on_request() {
        let public_ip = ("RELAY_TURN_PUBLIC_IP", "192.0.2.1");
        let cases: [(Pairs<'_>, bool); 10] = [
            (&[], true),
            (&[public_ip], false),
            (&[("RELAY_TURN_USER_RATE", "1000000")], false),
            (&[("DUSK_TURN_PUBLIC_IP", public_ip.1)], false),
            (&[("DUSK_RELAY_PORT", "4002")], false),
            (&[("RELAY_P2P_MAX_CIRCUITS", "5")], false),
            (&[public_ip, ("RELAY_SERVICES", "all")], true),
            (&[public_ip, ("RELAY_P2P_ENABLED", "true")], true),
            (&[public_ip, ("RELAY_P2P_PORT", "4002")], true),
            (&[public_ip, TLS], true),
        ];
        for (pairs, expected) in cases {
            assert_eq!(config(&[&[("HOST", "127.0.0.1")], pairs].concat()).p2p_mailboxes, expected, "{pairs:?}");
            assert!(config(pairs).p2p_mailboxes, "{pairs:?}");
        }
    }

    #[test]
    fn a_key_closes_every_service_that_is_not_left_out() {
        let closed = |pairs| config(pairs).auth.unwrap().services;
        assert_eq!(closed(&[KEY]).to_string(), "vault,mailbox,p2p");
        assert!(!closed(&[KEY, ("RELAY_AUTH_SERVICES", "vault,mailbox")]).has(Service::P2p));
        assert_eq!(closed(&[KEY, ("RELAY_AUTH_SERVICES", "None")]).to_string(), "");
    }

    #[test]
    fn a_lock_on_turn_leaves_credentials_only_to_peers_with_a_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "alice:a-password-that-is-long\n").unwrap();
        let path = file.path().to_str().unwrap();
        let dusk = ("DUSK_TURN_SECRET", TURN_SECRET.1);
        let cases: [(Pairs<'_>, bool); 9] = [
            (&[], true),
            (&[dusk], true),
            (&[TURN_SECRET], false),
            (&[("RELAY_TURN_SECRET_FILE", path)], false),
            (&[("RELAY_TURN_USERS_FILE", path)], false),
            (&[dusk, ("RELAY_TURN_USERS_FILE", path)], false),
            (&[TURN_SECRET, KEY], true),
            (&[TURN_SECRET, KEY, ("RELAY_AUTH_SERVICES", "mailbox")], false),
            (&[TURN_SECRET, ("RELAY_TURN_P2P_CREDENTIALS", "true")], true),
        ];
        for (pairs, expected) in cases {
            assert_eq!(config(pairs).turn.p2p_credentials, expected, "{pairs:?}");
        }
    }

    #[test]
    fn a_key_or_a_port_for_metrics_takes_them_off_the_client_port() {
        let port = ("RELAY_METRICS_ADDR", "127.0.0.1:9090");
        let cases: [(Pairs<'_>, bool); 5] = [
            (&[], true),
            (&[KEY], false),
            (&[port], false),
            (&[KEY, port, ("RELAY_METRICS_TOKEN", "s3cret")], true),
            (&[KEY, port, ("RELAY_PUBLIC_METRICS", "true")], true),
        ];
        for (pairs, expected) in cases {
            assert_eq!(config(pairs).metrics.public, expected, "{pairs:?}");
        }
    }

    #[test]
    fn tls_closes_the_plain_port_unless_that_is_chosen() {
        let cases: [(Pairs<'_>, bool); 5] = [
            (&[], false),
            (&[TLS], true),
            (&[TLS, ("DUSK_RELAY_PORT", "8080")], true),
            (&[TLS, ("RELAY_LISTEN_ADDR", "0.0.0.0:8080")], false),
            (&[TLS, ("PORT", "8080")], false),
        ];
        for (pairs, expected) in cases {
            assert_eq!(config(pairs).is_plain_port_local, expected, "{pairs:?}");
        }
    }
}
