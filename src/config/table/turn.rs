//! Definitions of the settings of TURN.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use rustls::ServerConfig;

use super::kinds::{count, seconds};
use crate::config::kind::{Kind, Unit};
use crate::config::parse;
use crate::config::setting::{Alias, Setting};
use crate::config::turn::{
    address_rate, allocations, fixed_user_quota, peers, ports, public_ips, quota, secondary_secret, tls, users,
};
use crate::config::{Secret, TurnUsers};
use crate::security::address_range::AddressRange;
use crate::security::reload::Reloaded;

settings! {
    TURN;

    /// Settings of the TURN server of this node.
    #[derive(Debug, Clone)]
    pub struct TurnServerConfig |values| {
        /// The ports to which peers send.
        ports: RangeInclusive<u16> = ports(values)?,
        /// The addresses at which it listens, IPv4 and IPv6; `None`: all.
        listen: Option<[Option<IpAddr>; 2]> = values.optional(&TURN_LISTEN_IPS, parse::ips)?,
        /// The addresses at which peers reach it, IPv4 and IPv6; `None`: the node finds them.
        public: Option<[Option<IpAddr>; 2]> = Some(public_ips(values)?.outside).filter(|ips| *ips != [None; 2]),
        /// A host name that has these addresses, if they are not given themselves.
        public_name: Option<String> = public_ips(values)?.name,
        /// The addresses of this machine to which NAT forwards the public ones, as far as they are given.
        inside: [Option<IpAddr>; 2] = public_ips(values)?.inside,
        /// Most allocations of this node, and as many connections.
        allocations: usize = allocations(values)?,
        /// Most allocations in the cluster of one user with credentials of a secret; `usize::MAX`: any number.
        user_allocations: usize = quota(values, &TURN_USER_MAX_ALLOCATIONS)?,
        /// The same for one fixed user.
        fixed_user_allocations: usize = fixed_user_quota(values)?,
        /// Most allocations from one address at this node, and as many connections; `usize::MAX`: any number.
        address_allocations: usize = quota(values, &TURN_ADDRESS_MAX_ALLOCATIONS)?,
        /// Requests without proven credentials that one address gets answers to in a minute.
        address_rate: NonZeroU32 = address_rate(values)?,
        /// A secret whose credentials are accepted too. It is empty while its file is.
        secondary_secret: Option<Secret> = secondary_secret(values)?,
        /// The fixed users.
        users: Option<Reloaded<TurnUsers>> = users(values)?,
        /// The port for TLS with its certificate.
        tls: Option<(u16, Reloaded<ServerConfig>)> = tls(values)?,
        /// Special networks that clients may reach.
        allowed_peers: Vec<IpNet> = peers(values, &TURN_ALLOWED_PEERS)?.0,
        /// The entries of the same list that are no networks.
        allowed_ranges: Vec<AddressRange> = peers(values, &TURN_ALLOWED_PEERS)?.1,
        /// Networks that clients may not reach.
        denied_peers: Vec<IpNet> = peers(values, &TURN_DENIED_PEERS)?.0,
        /// The entries of the same list that are no networks.
        denied_ranges: Vec<AddressRange> = peers(values, &TURN_DENIED_PEERS)?.1,
        /// The UDP address for the TURN servers of other nodes; port 0 picks a free port.
        link: SocketAddr = values.address(&TURN_LINK_ADDR)?,
    }

    TURN_ENABLED = Setting::new(
        "RELAY_TURN_ENABLED",
        Kind::Boolean,
        "Whether this node serves STUN and TURN, and gives libp2p peers credentials for it",
    )
    .or("true")
    .aliases(&[Alias::whole("DUSK_TURN_ENABLED")]);
    TURN_EXTERNAL = Setting::new(
        "RELAY_TURN_EXTERNAL",
        Kind::Boolean,
        "Whether another program is the TURN server: then this node gives credentials only",
    )
    .or("false");
    TURN_SECRET = Setting::new(
        "RELAY_TURN_SECRET",
        Kind::Secret,
        "The secret that TURN credentials are signed with, the same on all nodes and of another TURN server; unset: derived from the cluster secret, or random if there is none",
    )
    .aliases(&[Alias::whole("DUSK_TURN_SECRET")]);
    TURN_SECRET_FILE =
        Setting::new("RELAY_TURN_SECRET_FILE", Kind::Path, "File with the secret for TURN credentials");
    TURN_SECONDARY_SECRET = Setting::new(
        "RELAY_TURN_SECONDARY_SECRET",
        Kind::Secret,
        "A second secret whose TURN credentials are accepted: that of another application, or the old or new one while the secret is replaced",
    );
    TURN_SECONDARY_SECRET_FILE = Setting::new(
        "RELAY_TURN_SECONDARY_SECRET_FILE",
        Kind::Path,
        "File with the second secret for TURN credentials; an empty file: there is none",
    );
    TURN_USERS_FILE = Setting::new(
        "RELAY_TURN_USERS_FILE",
        Kind::Path,
        "File with fixed TURN users, who are accepted besides credentials of the secret: name:password on each line",
    );
    TURN_P2P_CREDENTIALS = Setting::new(
        "RELAY_TURN_P2P_CREDENTIALS",
        Kind::Boolean,
        "Whether every libp2p peer that asks gets TURN credentials, as Dusk's clients need",
    )
    .or("true");
    TURN_PUBLIC_HOST = Setting::new(
        "RELAY_TURN_PUBLIC_HOST",
        Kind::Host,
        "Host name or IP address at which clients reach the TURN server; unset: RELAY_TURN_PUBLIC_IP, or else this machine's public address",
    )
    .aliases(&[Alias::whole("DUSK_TURN_PUBLIC_HOST")]);
    TURN_PUBLIC_IP = Setting::new(
        "RELAY_TURN_PUBLIC_IP",
        Kind::PublicIps,
        "The public addresses of the TURN server, to which peers send, or a name that is looked up and followed; unset: this machine's, whenever it has a public one",
    )
    .aliases(&[Alias::whole("DUSK_TURN_PUBLIC_IP")]);
    TURN_UDP_PORT = Setting::new(
        "RELAY_TURN_UDP_PORT",
        Kind::integer(1, 65_535, Unit::Count),
        "The port of the TURN server for UDP",
    )
    .or("3478")
    .aliases(&[Alias::whole("DUSK_TURN_UDP_PORT")]);
    TURN_TCP_PORT = Setting::new(
        "RELAY_TURN_TCP_PORT",
        Kind::integer(1, 65_535, Unit::Count),
        "The port of the TURN server for TCP",
    )
    .or("3478")
    .aliases(&[Alias::whole("DUSK_TURN_TCP_PORT")]);
    TURN_CREDENTIALS_TTL_SECS = Setting::new(
        "RELAY_TURN_CREDENTIALS_TTL_SECS",
        seconds(60, 31_536_000),
        "How long new allocations can be made with credentials for the TURN server",
    )
    .or("86400");
    TURN_REALM => realm: String =
        Setting::new("RELAY_TURN_REALM", Kind::Name, "The realm of the TURN server, the same on all nodes")
            .or("waystation")
            .aliases(&[Alias::whole("DUSK_TURN_REALM")]);
    TURN_LISTEN_IPS = Setting::new(
        "RELAY_TURN_LISTEN_IPS",
        Kind::Ips,
        "The addresses at which the TURN server listens and from which it relays; unset: all",
    );
    TURN_TLS_PORT = Setting::new("RELAY_TURN_TLS_PORT", count(1, 65_535), "The port of the TURN server for TLS").or("5349");
    TURN_TLS_CERT = Setting::new(
        "RELAY_TURN_TLS_CERT",
        Kind::Path,
        "The certificate chain of the TURN server, in PEM: with it, the port for TLS is open, and the port for TCP takes TLS too",
    );
    TURN_TLS_KEY = Setting::new("RELAY_TURN_TLS_KEY", Kind::Path, "Private key of the TURN server's certificate, in PEM");
    TURN_PORT_RANGE_START =
        Setting::new("RELAY_TURN_PORT_RANGE_START", count(1024, 65_535), "The first port to which peers send")
            .or("49152")
            .aliases(&[Alias::whole("DUSK_TURN_PORT_RANGE_START")]);
    TURN_PORT_RANGE_END =
        Setting::new("RELAY_TURN_PORT_RANGE_END", count(1024, 65_535), "The last port to which peers send")
            .or("65535")
            .aliases(&[Alias::whole("DUSK_TURN_PORT_RANGE_END")]);
    TURN_MAX_ALLOCATIONS =
        Setting::new("RELAY_TURN_MAX_ALLOCATIONS", count(0, 1_000_000), "Most TURN allocations of this node; 0: as many as ports and open files allow")
            .or("10000")
            .aliases(&[Alias::whole("DUSK_TURN_MAX_ALLOCATIONS")]);
    TURN_USER_MAX_ALLOCATIONS = Setting::new(
        "RELAY_TURN_USER_MAX_ALLOCATIONS",
        count(0, 100_000),
        "Most TURN allocations of one user in the cluster; 0: any number; the default does not apply to the users of RELAY_TURN_USERS_FILE",
    )
    .or("64")
    .aliases(&[Alias::whole("DUSK_TURN_MAX_PER_USER")]);
    TURN_ADDRESS_MAX_ALLOCATIONS = Setting::new(
        "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS",
        count(0, 1_000_000),
        "Most TURN allocations from one address at this node, and as many connections; 0: any number",
    )
    .or("1000");
    TURN_ADDRESS_RATE_LIMIT = Setting::new(
        "RELAY_TURN_ADDRESS_RATE_LIMIT",
        Kind::integer(0, 100_000_000, Unit::PerMinute),
        "STUN and TURN requests without proven credentials that one address gets answers to; 0: any number",
    )
    .or("6000");
    TURN_USER_RATE => user_rate: Option<NonZeroU32> = Setting::new(
        "RELAY_TURN_USER_RATE",
        Kind::integer(0, 4_294_967_295, Unit::Bytes),
        "Bytes that the TURN server relays for one user in a second, each way; 0: any number",
    )
    .or("0");
    TURN_ALLOWED_PEERS = Setting::new(
        "RELAY_TURN_ALLOWED_PEERS",
        Kind::Networks,
        "Private and other special networks to which the TURN server relays all the same; an address of this machine must be listed by itself",
    );
    TURN_DENIED_PEERS = Setting::new(
        "RELAY_TURN_DENIED_PEERS",
        Kind::Networks,
        "Networks to which the TURN server relays nothing, except to narrower entries of RELAY_TURN_ALLOWED_PEERS",
    );
    TURN_LINK_ADDR = Setting::new(
        "RELAY_TURN_LINK_ADDR",
        Kind::Address,
        "Address to which the TURN servers of other nodes send data for clients of this node, over UDP",
    )
    .or("127.0.0.1:0");
}
