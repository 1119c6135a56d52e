//! Definitions of the settings of TURN.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use rustls::ServerConfig;

use super::kinds::{count, seconds};
use crate::kind::{Kind, Unit};
use crate::parse;
use crate::setting::{Alias, Setting};
use crate::turn::{
    address_rate, allocations, fixed_user_quota, own_public_ips, peers, ports, public_ips, quota, secondary_secret,
    tls, users,
};
use crate::{Secret, TurnUsers};
use waystation_security::address_range::AddressRange;
use waystation_security::reload::Reloaded;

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
        public: Option<[Option<IpAddr>; 2]> = own_public_ips(values)?,
        /// A host name that has these addresses, if they are not given themselves.
        public_name: Option<String> = public_ips(values)?.name,
        /// The addresses of this machine to which NAT forwards the public ones, as far as they are given.
        inside: [Option<IpAddr>; 2] = public_ips(values)?.inside,
        /// Most allocations of this node, and as many connections.
        allocations: usize = allocations(values)?,
        /// Most allocations in the cluster of one user with credentials of a secret; `usize::MAX`: any number.
        user_allocations: usize = quota(values, &TURN_USER_MAX_ALLOCATIONS)?,
        /// The same for one fixed user. It also replaces the default above for names that the relay does not issue.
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
        /// Special addresses that clients may reach.
        allowed_peers: Vec<AddressRange> = peers(values, &TURN_ALLOWED_PEERS)?,
        /// Addresses that clients may not reach.
        denied_peers: Vec<AddressRange> = peers(values, &TURN_DENIED_PEERS)?,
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
        "Whether you run a separate TURN server, for which this node only issues credentials",
    )
    .or("false");
    TURN_SECRET = Setting::new(
        "RELAY_TURN_SECRET",
        Kind::Secret,
        "Secret that signs TURN credentials. Use the same on all nodes and on any external TURN server. By default, it \
         is derived from the cluster secret, or random if there is none",
    )
    .aliases(&[Alias::whole("DUSK_TURN_SECRET")]);
    TURN_SECRET_FILE =
        Setting::new("RELAY_TURN_SECRET_FILE", Kind::Path, "File with the secret for TURN credentials");
    TURN_SECONDARY_SECRET = Setting::new(
        "RELAY_TURN_SECONDARY_SECRET",
        Kind::Secret,
        "Second TURN secret to accept, for another application or during a rotation",
    );
    TURN_SECONDARY_SECRET_FILE = Setting::new(
        "RELAY_TURN_SECONDARY_SECRET_FILE",
        Kind::Path,
        "File with the second TURN secret. The file may be empty",
    );
    TURN_USERS_FILE = Setting::new(
        "RELAY_TURN_USERS_FILE",
        Kind::Path,
        "File with static TURN users, one name:password per line. Credentials signed with the secret keep working",
    );
    TURN_P2P_CREDENTIALS = Setting::new(
        "RELAY_TURN_P2P_CREDENTIALS",
        Kind::Boolean,
        "Whether libp2p peers get TURN credentials, as Dusk's clients need. With RELAY_TURN_SECRET or static users, \
         the default is false, unless peers need a token",
    )
    .or("true");
    TURN_PUBLIC_HOST = Setting::new(
        "RELAY_TURN_PUBLIC_HOST",
        Kind::Host,
        "Host name or IP address at which clients reach the TURN server. Defaults to RELAY_TURN_PUBLIC_IP, or else to \
         this machine's public address",
    )
    .aliases(&[Alias::whole("DUSK_TURN_PUBLIC_HOST")]);
    TURN_PUBLIC_IP = Setting::new(
        "RELAY_TURN_PUBLIC_IP",
        Kind::PublicIps,
        "Public IP addresses to which peers send relayed traffic, or a host name that is resolved periodically. \
         Defaults to this machine's public addresses, if it has any",
    )
    .aliases(&[Alias::whole("DUSK_TURN_PUBLIC_IP")]);
    TURN_UDP_PORT = Setting::new(
        "RELAY_TURN_UDP_PORT",
        Kind::integer(1, 65_535, Unit::Count),
        "UDP port of the TURN server",
    )
    .or("3478")
    .aliases(&[Alias::whole("DUSK_TURN_UDP_PORT")]);
    TURN_TCP_PORT = Setting::new(
        "RELAY_TURN_TCP_PORT",
        Kind::integer(1, 65_535, Unit::Count),
        "TCP port of the TURN server",
    )
    .or("3478")
    .aliases(&[Alias::whole("DUSK_TURN_TCP_PORT")]);
    TURN_CREDENTIALS_TTL_SECS = Setting::new(
        "RELAY_TURN_CREDENTIALS_TTL_SECS",
        seconds(60, 31_536_000),
        "How long the TURN credentials that this node issues are valid for new allocations",
    )
    .or("86400");
    TURN_REALM => realm: String =
        Setting::new("RELAY_TURN_REALM", Kind::Name, "The realm of the TURN server, the same on all nodes")
            .or("waystation")
            .aliases(&[Alias::whole("DUSK_TURN_REALM")]);
    TURN_LISTEN_IPS = Setting::new(
        "RELAY_TURN_LISTEN_IPS",
        Kind::Ips,
        "IP addresses on which the TURN server listens and relays. Defaults to all, or follows a client port on \
         loopback",
    );
    TURN_TLS_PORT = Setting::new("RELAY_TURN_TLS_PORT", count(1, 65_535), "TLS port of the TURN server").or("5349");
    TURN_TLS_CERT = Setting::new(
        "RELAY_TURN_TLS_CERT",
        Kind::Path,
        "PEM file with the TURN server's certificate chain. Setting this opens its TLS port, and lets its TCP port \
         accept TLS too",
    );
    TURN_TLS_KEY = Setting::new("RELAY_TURN_TLS_KEY", Kind::Path, "Private key of the TURN server's certificate, in PEM");
    TURN_PORT_RANGE_START = Setting::new(
        "RELAY_TURN_PORT_RANGE_START",
        count(1024, 65_535),
        "First port for relayed addresses",
    )
    .or("49152")
    .aliases(&[Alias::whole("DUSK_TURN_PORT_RANGE_START")]);
    TURN_PORT_RANGE_END = Setting::new(
        "RELAY_TURN_PORT_RANGE_END",
        count(1024, 65_535),
        "Last port for relayed addresses",
    )
    .or("65535")
    .aliases(&[Alias::whole("DUSK_TURN_PORT_RANGE_END")]);
    TURN_MAX_ALLOCATIONS = Setting::new(
        "RELAY_TURN_MAX_ALLOCATIONS",
        count(0, 1_000_000),
        "Maximum TURN allocations on this node, or 0 for as many as ports and open files allow. The default is lower \
         on a node with little memory",
    )
    .or("10000")
    .aliases(&[Alias::whole("DUSK_TURN_MAX_ALLOCATIONS")]);
    TURN_USER_MAX_ALLOCATIONS = Setting::new(
        "RELAY_TURN_USER_MAX_ALLOCATIONS",
        count(0, 100_000),
        "Maximum TURN allocations per user across the cluster, or 0 for no limit. The default applies only to names \
         that the relay issues",
    )
    .or("64")
    .aliases(&[Alias::whole("DUSK_TURN_MAX_PER_USER")]);
    TURN_ADDRESS_MAX_ALLOCATIONS = Setting::new(
        "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS",
        count(0, 1_000_000),
        "Maximum TURN allocations per IP address on this node, or 0 for no limit. The same limit applies to \
         connections",
    )
    .or("1000");
    TURN_ADDRESS_RATE_LIMIT = Setting::new(
        "RELAY_TURN_ADDRESS_RATE_LIMIT",
        Kind::integer(0, 100_000_000, Unit::PerMinute),
        "Rate limit per IP address for unauthenticated STUN and TURN requests, or 0 for no limit",
    )
    .or("6000");
    TURN_USER_RATE => user_rate: Option<NonZeroU32> = Setting::new(
        "RELAY_TURN_USER_RATE",
        Kind::integer(0, 4_294_967_295, Unit::Bytes),
        "Maximum bytes per second relayed for one TURN user in each direction, or 0 for no limit",
    )
    .or("0");
    TURN_ALLOWED_PEERS = Setting::new(
        "RELAY_TURN_ALLOWED_PEERS",
        Kind::Networks,
        "Private or reserved networks that TURN clients may reach, which are otherwise blocked. This machine's own \
         addresses must be listed individually",
    );
    TURN_DENIED_PEERS = Setting::new(
        "RELAY_TURN_DENIED_PEERS",
        Kind::Networks,
        "Networks that TURN clients may not reach. A narrower entry in RELAY_TURN_ALLOWED_PEERS takes precedence",
    );
    TURN_LINK_ADDR = Setting::new(
        "RELAY_TURN_LINK_ADDR",
        Kind::Address,
        "Address to listen on for TURN traffic that other nodes forward to this node's clients (UDP)",
    )
    .or("127.0.0.1:0");
}
