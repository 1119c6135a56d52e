//! Settings of TURN. Reads the files with the secrets, the users and the certificate.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::time::Duration;

use rustls::ServerConfig;

use super::error::ConfigError;
use super::public_ips::PublicIps;
use super::secret::Secret;
use super::setting::Setting;
use super::turn_users::TurnUsers;
use super::typed::Typed;
use super::values::Values;
use super::{check, networks, parse, secondary, table};
use waystation_security::address_range::AddressRange;
use waystation_security::pem;
use waystation_security::reload::Reloaded;

/// The least value of a node's limit of allocations that is set to 0. It limits connections too, which need no port.
const MIN_UNLIMITED: usize = 10_000;

/// Settings of TURN: credentials, and the server of this node.
#[derive(Debug, Clone)]
pub struct TurnConfig {
    /// Whether TURN is on.
    pub enabled: bool,
    /// The secret that signs credentials; `None`: the node makes one.
    pub secret: Option<Secret>,
    /// The host in credentials; `None`: the server's public address.
    pub host: Option<String>,
    /// Whether credentials always name `host`, also while this node drains.
    pub is_host_fixed: bool,
    /// The server's port for UDP.
    pub udp_port: u16,
    /// The server's port for TCP.
    pub tcp_port: u16,
    /// Time for which new allocations can be made with credentials.
    pub credentials_life: Duration,
    /// Whether every libp2p peer that is served gets credentials.
    pub p2p_credentials: bool,
    /// The server of this node; `None`: another program is the server, or there is none.
    pub server: Option<table::TurnServerConfig>,
}

impl TurnConfig {
    pub(super) fn read(values: &Values) -> Result<Self, ConfigError> {
        let enabled = values.required(&table::TURN_ENABLED, parse::boolean)?;
        let is_external = values.required(&table::TURN_EXTERNAL, parse::boolean)?;
        let secret = check::live_secret(values, &table::TURN_SECRET, &table::TURN_SECRET_FILE, parse::secret)?;
        let fixed_host = values.optional(&table::TURN_PUBLIC_HOST, parse::host)?;
        let is_host_fixed = fixed_host.is_some();
        let host = match fixed_host {
            Some(host) => Some(host),
            None => public_ips(values)?.host(),
        };
        // The error of an invalid host has been reported already.
        let hosts = [&table::TURN_PUBLIC_HOST, &table::TURN_PUBLIC_IP];
        let needs_host = enabled && is_external && secret.is_some();
        if needs_host && host.is_none() && !hosts.iter().any(|setting| values.is_faulty(setting)) {
            return Err(ConfigError::NeedsTurnHost);
        }
        let turn = Self {
            enabled,
            secret,
            host,
            is_host_fixed,
            udp_port: values.integer(&table::TURN_UDP_PORT)?,
            tcp_port: values.integer(&table::TURN_TCP_PORT)?,
            credentials_life: values.duration(&table::TURN_CREDENTIALS_TTL_SECS)?,
            p2p_credentials: values.required(&table::TURN_P2P_CREDENTIALS, parse::boolean)?,
            server: if enabled && !is_external { Some(table::TurnServerConfig::read(values)?) } else { None },
        };
        turn.check_ports(values)?;
        Ok(turn)
    }

    /// Checks that no port that the operator has chosen for the server is another port of this node.
    fn check_ports(&self, values: &Values) -> Result<(), ConfigError> {
        let Some(server) = &self.server else { return Ok(()) };
        let tcp = [&table::LISTEN_ADDR, &table::METRICS_ADDR, &table::GRPC_ADDR, &table::ADMIN_ADDR];
        let udp = [&table::GOSSIP_ADDR, &table::TURN_LINK_ADDR];
        let ports = [
            (&table::TURN_UDP_PORT, Some(self.udp_port), &udp[..]),
            (&table::TURN_TCP_PORT, Some(self.tcp_port), &tcp[..]),
            (&table::TURN_TLS_PORT, server.tls.as_ref().map(|(port, _)| *port), &tcp[..]),
        ];
        let is_shared = |ip: IpAddr| match server.listen {
            Some(ips) => ips[usize::from(ip.is_ipv6())]
                .is_some_and(|own| own == ip || own.is_unspecified() || ip.is_unspecified()),
            None => true,
        };
        for (setting, port, others) in ports {
            let has_port = |other: &&&Setting| {
                values
                    .optional_address(other)
                    .is_some_and(|address| Some(address.port()) == port && is_shared(address.ip()))
            };
            if let Some(other) = others.iter().find(has_port).filter(|_| values.is_chosen(setting)) {
                return Err(ConfigError::SameAddress { one: setting.name, other: other.name });
            }
        }
        Ok(())
    }
}

impl table::TurnServerConfig {
    /// Whether `user_allocations` equals the default of its setting.
    #[doc(hidden)]
    #[must_use]
    pub fn has_default_user_allocations(&self) -> bool {
        table::TURN_USER_MAX_ALLOCATIONS.default.map(str::parse) == Some(Ok(self.user_allocations))
    }

    /// The value of `allocations` that stands for no limit.
    #[doc(hidden)]
    pub fn unlimited_allocations(&self) -> usize {
        unlimited_allocations(&self.ports)
    }
}

/// As many allocations as these ports allow in both families. Open files are held back for them, so it is no more.
fn unlimited_allocations(ports: &RangeInclusive<u16>) -> usize {
    (2 * ports.len()).max(MIN_UNLIMITED)
}

/// Reads a limit for which 0 means that there is none, as in coturn.
fn limit<T: Typed>(values: &Values, setting: &Setting, unlimited: T) -> Result<T, ConfigError> {
    Ok(Option::read(values, setting)?.unwrap_or(unlimited))
}

/// Reads the limit of this node's allocations.
pub(super) fn allocations(values: &Values) -> Result<usize, ConfigError> {
    limit(values, &table::TURN_MAX_ALLOCATIONS, unlimited_allocations(&ports(values)?))
}

/// Reads the limit of allocations of a user or an address.
pub(super) fn quota(values: &Values, setting: &Setting) -> Result<usize, ConfigError> {
    limit(values, setting, usize::MAX)
}

/// Reads the limit of a fixed user. All clients of a site often share one, so the default does not apply to it.
pub(super) fn fixed_user_quota(values: &Values) -> Result<usize, ConfigError> {
    let setting = &table::TURN_USER_MAX_ALLOCATIONS;
    if values.is_chosen(setting) { quota(values, setting) } else { Ok(usize::MAX) }
}

/// Reads the rate of requests from one address.
pub(super) fn address_rate(values: &Values) -> Result<NonZeroU32, ConfigError> {
    limit(values, &table::TURN_ADDRESS_RATE_LIMIT, NonZeroU32::MAX)
}

/// Reads the ports to which peers send.
pub(super) fn ports(values: &Values) -> Result<RangeInclusive<u16>, ConfigError> {
    let first = values.integer(&table::TURN_PORT_RANGE_START)?;
    let last = values.integer(&table::TURN_PORT_RANGE_END)?;
    if first > last { Err(ConfigError::TurnPortRange) } else { Ok(first..=last) }
}

/// Reads the addresses at which peers reach the server, or their name, and the addresses behind NAT.
pub(super) fn public_ips(values: &Values) -> Result<PublicIps, ConfigError> {
    let listen = values.optional(&table::TURN_LISTEN_IPS, parse::ips)?.unwrap_or_default();
    Ok(values.optional(&table::TURN_PUBLIC_IP, |text| PublicIps::parse(text, listen))?.unwrap_or_default())
}

/// Reads the public addresses of this node's own server, if they are given. It has to listen in the family of each.
pub(super) fn own_public_ips(values: &Values) -> Result<Option<[Option<IpAddr>; 2]>, ConfigError> {
    let outside = public_ips(values)?.outside;
    let listen = values.optional(&table::TURN_LISTEN_IPS, parse::ips)?.unwrap_or(outside);
    match outside.into_iter().zip(listen).find_map(|(public, listen)| public.filter(|_| listen.is_none())) {
        Some(public) => Err(ConfigError::TurnFamily { public }),
        None => Ok(Some(outside).filter(|ips| *ips != [None; 2])),
    }
}

/// Reads a list of peers.
pub(super) fn peers(values: &Values, list: &Setting) -> Result<Vec<AddressRange>, ConfigError> {
    Ok(values.optional(list, networks::peers)?.unwrap_or_default())
}

/// Reads the secondary secret.
pub(super) fn secondary_secret(values: &Values) -> Result<Option<Secret>, ConfigError> {
    let (direct, file) = (&table::TURN_SECONDARY_SECRET, &table::TURN_SECONDARY_SECRET_FILE);
    let secret = check::live_secret(values, direct, file, parse::secondary_secret)?;
    if secret.as_ref().is_some_and(|secret| !secret.expose().is_empty()) {
        let given = if values.is_given(direct) { direct } else { file };
        secondary::needs(values, &[&table::TURN_SECRET, &table::TURN_SECRET_FILE], given)?;
    }
    Ok(secret)
}

/// Reads the fixed users.
pub(super) fn users(values: &Values) -> Result<Option<Reloaded<TurnUsers>>, ConfigError> {
    let file = &table::TURN_USERS_FILE;
    let read = |path| check::revocable(file.name, file, path, false, TurnUsers::from_file);
    values.optional(file, parse::path)?.map(read).transpose()
}

/// Reads the port for TLS and its certificate.
pub(super) fn tls(values: &Values) -> Result<Option<(u16, Reloaded<ServerConfig>)>, ConfigError> {
    let path = |setting| values.optional(setting, parse::path);
    let files = match (path(&table::TURN_TLS_CERT)?, path(&table::TURN_TLS_KEY)?) {
        (None, None) => return Ok(None),
        (Some(certificate), Some(key)) => [(&table::TURN_TLS_CERT, certificate), (&table::TURN_TLS_KEY, key)],
        _ => return Err(ConfigError::HalfTurnTls),
    };
    let tls = check::reloaded("certificates of the TURN server", &files, pem::turn_server)?;
    Ok(Some((values.integer(&table::TURN_TLS_PORT)?, tls)))
}

#[cfg(test)]
mod tests {
    use crate::{Config, TurnConfig};

    const SECRET: &str = "0123456789abcdef";

    fn turn(pairs: &[(&str, &str)]) -> TurnConfig {
        Config::from_pairs(pairs.iter().copied()).unwrap().turn
    }

    fn error(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).unwrap_err().to_string()
    }

    #[test]
    fn empty_is_unset() {
        let none = turn(&[("DUSK_TURN_SECRET", ""), ("DUSK_TURN_PUBLIC_HOST", ""), ("DUSK_TURN_PUBLIC_IP", " ")]);
        assert!(none.secret.is_none() && none.host.is_none());
    }

    #[test]
    fn the_server_can_be_switched_off_whatever_else_is_set() {
        let secret = ("DUSK_TURN_SECRET", SECRET);
        for off in ["false", "0"] {
            assert!(!turn(&[("DUSK_TURN_ENABLED", off), secret]).enabled, "{off}");
        }
        assert!(turn(&[secret, ("DUSK_TURN_PUBLIC_IP", "192.0.2.1")]).enabled);
        assert!(error(&[("RELAY_TURN_ENABLED", "perhaps")]).contains("RELAY_TURN_ENABLED"));
    }

    #[test]
    fn the_address_stands_in_for_the_host() {
        let both = [("DUSK_TURN_PUBLIC_IP", "192.0.2.1"), ("DUSK_TURN_PUBLIC_HOST", "turn.example")];
        let host = |pairs| {
            let turn = turn(pairs);
            (turn.host, turn.is_host_fixed)
        };
        assert_eq!(host(&both), (Some("turn.example".into()), true));
        assert_eq!(host(&both[..1]), (Some("192.0.2.1".into()), false));
    }

    #[test]
    fn the_secret_of_another_server_needs_a_host_and_any_comes_from_one_place() {
        let host = ("RELAY_TURN_PUBLIC_HOST", "turn.example");
        let external = [("RELAY_TURN_SECRET", SECRET), ("RELAY_TURN_EXTERNAL", "true")];
        assert!(error(&external).contains("RELAY_TURN_PUBLIC_HOST"));
        assert!(turn(&external[..1]).host.is_none(), "this node's own server finds its address");
        let short = error(&[("RELAY_TURN_SECRET", "north"), host]);
        assert!(short.contains("at least 16 bytes") && !short.contains("north"), "{short}");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        std::fs::write(&path, format!("{SECRET}\n")).unwrap();
        let file = ("RELAY_TURN_SECRET_FILE", path.to_str().unwrap());
        assert_eq!(turn(&[file, host]).secret.unwrap().expose(), SECRET.as_bytes());
        assert!(error(&[file, host, ("RELAY_TURN_SECRET", SECRET)]).contains("not both"));
        std::fs::write(&path, "short").unwrap();
        assert!(error(&[file, host]).contains(file.1));
    }
    #[test]
    fn another_program_may_be_the_server() {
        assert!(turn(&[]).server.is_some());
        assert!(turn(&[("RELAY_TURN_EXTERNAL", "true")]).server.is_none());
        assert!(turn(&[("RELAY_TURN_ENABLED", "false")]).server.is_none());
    }

    #[test]
    fn the_server_has_one_address_of_each_family() {
        let public = |text| turn(&[("RELAY_TURN_PUBLIC_IP", text)]);
        let both = public("2001:db8::1, 192.0.2.1");
        assert_eq!(both.server.unwrap().public, Some(["192.0.2.1", "2001:db8::1"].map(|ip| Some(ip.parse().unwrap()))));
        assert_eq!(both.host.as_deref(), Some("192.0.2.1"));
        let original = public("0.0.0.0");
        assert!(original.host.is_none() && original.server.unwrap().public.is_none());
        let named = public("turn.example");
        assert_eq!(named.host.as_deref(), Some("turn.example"));
        assert_eq!(named.server.unwrap().public_name, named.host);
        for spelled in ["192.0.2.1/10.0.0.5", "::ffff:192.0.2.1"] {
            let server = public(spelled).server.unwrap();
            assert_eq!((server.public, server.public_name), (Some(["192.0.2.1".parse().ok(), None]), None));
        }
        assert!(error(&[("RELAY_TURN_LISTEN_IPS", "192.0.2.1,192.0.2.2")]).contains("RELAY_TURN_LISTEN_IPS"));
    }

    #[test]
    fn the_server_listens_in_the_family_of_each_public_address() {
        let set = |listen, public| [("RELAY_TURN_LISTEN_IPS", listen), ("RELAY_TURN_PUBLIC_IP", public)];
        for (listen, public, advice) in [
            ("::", "192.0.2.1", "such as 0.0.0.0"),
            ("fd00::1", "192.0.2.1,2001:db8::1", "such as 0.0.0.0"),
            ("0.0.0.0", "192.0.2.1,2001:db8::1", "such as ::"),
        ] {
            let text = error(&set(listen, public));
            assert!(text.contains("RELAY_TURN_LISTEN_IPS") && text.contains(advice), "{text}");
        }
        assert!(turn(&set("0.0.0.0,::", "192.0.2.1")).server.is_some());
        assert!(turn(&[&set("::", "192.0.2.1")[..], &[("RELAY_TURN_EXTERNAL", "true")]].concat()).server.is_none());
    }

    #[test]
    fn zero_means_no_limit() {
        let limits = ["MAX_ALLOCATIONS", "USER_MAX_ALLOCATIONS", "ADDRESS_MAX_ALLOCATIONS", "ADDRESS_RATE_LIMIT"];
        let names = limits.map(|limit| format!("RELAY_TURN_{limit}"));
        let server = turn(&names.each_ref().map(|name| (name.as_str(), "0"))).server.unwrap();
        let quotas = [server.user_allocations, server.fixed_user_allocations, server.address_allocations];
        assert_eq!((quotas, server.address_rate.get()), ([usize::MAX; 3], u32::MAX));
        assert_eq!(server.allocations, 2 * server.ports.len());
    }

    #[test]
    fn a_chosen_port_is_no_other_port_of_the_node() {
        let text = error(&[("RELAY_TURN_TCP_PORT", "8080")]);
        assert!(text.contains("RELAY_TURN_TCP_PORT and RELAY_LISTEN_ADDR"), "{text}");
        assert_eq!(turn(&[("RELAY_TURN_UDP_PORT", "8080")]).udp_port, 8080, "the client port is TCP");
        let apart = [
            ("RELAY_LISTEN_ADDR", "192.0.2.1:80"),
            ("RELAY_TURN_LISTEN_IPS", "192.0.2.2"),
            ("RELAY_TURN_TCP_PORT", "80"),
        ];
        assert_eq!(turn(&apart).tcp_port, 80);
    }

    #[test]
    fn a_secondary_secret_needs_a_first_one() {
        assert!(error(&[("RELAY_TURN_SECONDARY_SECRET", SECRET)]).contains("set RELAY_TURN_SECRET as well"));
    }

    #[test]
    fn ranges_and_certificates_are_whole() {
        let range = [("RELAY_TURN_PORT_RANGE_START", "50000"), ("RELAY_TURN_PORT_RANGE_END", "49999")];
        assert!(error(&range).contains("RELAY_TURN_PORT_RANGE_START"));
        assert!(error(&[("RELAY_TURN_TLS_CERT", "/cert.pem")]).contains("RELAY_TURN_TLS_KEY"));
    }

    #[test]
    fn the_link_is_open_to_other_machines_only_with_a_cluster_secret() {
        assert_eq!(turn(&[]).server.unwrap().link, "127.0.0.1:0".parse().unwrap());
        let open = ("RELAY_TURN_LINK_ADDR", "10.0.0.1:0");
        assert!(error(&[open]).contains("RELAY_CLUSTER_SECRET"));
        assert_eq!(turn(&[open, ("RELAY_CLUSTER_SECRET", SECRET)]).server.unwrap().link, open.1.parse().unwrap());
    }
}
