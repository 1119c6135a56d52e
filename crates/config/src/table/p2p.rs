//! Definitions of the settings of the service for libp2p peers.

use std::num::NonZeroU32;
use std::time::Duration;

use multiaddr::{Multiaddr, PeerId};

use super::gossip::GossipConfig;
use super::kinds::{KIB, MIB, TIB, bytes, count, per_minute, seconds};
use crate::kind::{Kind, Unit};
use crate::p2p::listen;
use crate::setting::{Alias, Setting};

settings! {
    P2P;

    /// Settings of the service for libp2p peers.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct P2pConfig |values| {
        /// The addresses to which peers connect.
        listen: Vec<Multiaddr> = listen(values)?,
        /// Gossipsub.
        gossip: GossipConfig = GossipConfig::read(values)?,
    }

    P2P_ENABLED => enabled: bool = Setting::new("RELAY_P2P_ENABLED", Kind::Boolean, "Whether libp2p peers are served")
        .or("true");
    P2P_PORT = Setting::new(
        "RELAY_P2P_PORT",
        Kind::integer(0, 65_535, Unit::Count),
        "TCP and QUIC port for libp2p peers, on all interfaces. 0 picks free ports. By default, libp2p follows a \
         client port on loopback",
    )
    .or("4001")
    .aliases(&[Alias::whole("DUSK_RELAY_PORT")]);
    P2P_LISTEN = Setting::new(
        "RELAY_P2P_LISTEN",
        Kind::Multiaddrs,
        "Multiaddrs to listen on for libp2p peers, over TCP, QUIC (/quic-v1) or WebSocket (/ws). Overrides \
         RELAY_P2P_PORT",
    );
    P2P_EXTERNAL_ADDRS => external: Vec<Multiaddr> = Setting::new(
        "RELAY_P2P_EXTERNAL_ADDRS",
        Kind::Multiaddrs,
        "Public multiaddrs to announce to libp2p peers. Defaults to the listen addresses and the addresses that peers \
         observe",
    )
    .aliases(&[Alias::whole("DUSK_RELAY_EXTERNAL_ADDR")]);
    P2P_KEY = Setting::new(
        "RELAY_P2P_KEY",
        Kind::PeerKey,
        "Private libp2p key. Nodes with the same key share a peer id, so they can share an address. By default, each \
         node keeps its own key in the data directory",
    );
    P2P_KEY_FILE = Setting::new("RELAY_P2P_KEY_FILE", Kind::Path, "File with the libp2p key, such as the p2p_keypair of a node");
    P2P_MAX_CONNECTIONS => max_connections: usize = Setting::new(
        "RELAY_P2P_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Maximum libp2p connections on this node. The default is lower on a node with little memory",
    )
    .or("10000")
    .aliases(&[Alias::whole("DUSK_MAX_CONNECTIONS")]);
    P2P_PEER_MAX_CONNECTIONS => peer_max_connections: usize = Setting::new(
        "RELAY_P2P_PEER_MAX_CONNECTIONS",
        count(1, 10_000),
        "Maximum connections per libp2p peer",
    )
    .or("8");
    P2P_ADDRESS_MAX_CONNECTIONS => address_max_connections: usize = Setting::new(
        "RELAY_P2P_ADDRESS_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Maximum libp2p connections per IP address",
    )
    .or("1000");
    P2P_ADDRESS_RATE_LIMIT => address_rate: NonZeroU32 = Setting::new(
        "RELAY_P2P_ADDRESS_RATE_LIMIT",
        per_minute(100_000_000),
        "Rate limit per IP address for new libp2p connections. The same limit applies separately to requests to each \
         service",
    )
    .or("6000");
    P2P_TRUSTED_PEERS => trusted: Vec<PeerId> = Setting::new(
        "RELAY_P2P_TRUSTED_PEERS",
        Kind::PeerIds,
        "libp2p peers whose reservations and circuits are subject only to the limits of the whole node",
    );
    P2P_RESERVATION_PEERS = Setting::new(
        "RELAY_P2P_RESERVATION_PEERS",
        Kind::PeerIds,
        "libp2p peers that may make a reservation, in addition to trusted peers. If neither this nor its file is set, \
         any peer may",
    );
    P2P_RESERVATION_PEERS_FILE = Setting::new(
        "RELAY_P2P_RESERVATION_PEERS_FILE",
        Kind::Path,
        "File with further peers that may make a reservation, one id per line. It is reloaded when it changes",
    );
    P2P_IDLE_TIMEOUT_SECS => idle_timeout: Duration = Setting::new(
        "RELAY_P2P_IDLE_TIMEOUT_SECS",
        seconds(5, 86_400),
        "How long a libp2p connection stays open without a reservation, circuit, registration, subscription or request",
    )
    .or("300");
    P2P_MAX_RESERVATIONS => max_reservations: usize = Setting::new(
        "RELAY_P2P_MAX_RESERVATIONS",
        count(1, 10_000_000),
        "Maximum peers with a reservation on this node. At the limit, existing reservations can still be renewed",
    )
    .or("10000");
    P2P_ADDRESS_MAX_RESERVATIONS => address_max_reservations: usize = Setting::new(
        "RELAY_P2P_ADDRESS_MAX_RESERVATIONS",
        count(1, 10_000_000),
        "Maximum reservations per IP address",
    )
    .or("1000");
    P2P_RESERVATION_SECS => reservation_life: Duration = Setting::new(
        "RELAY_P2P_RESERVATION_SECS",
        seconds(60, 86_400),
        "Announced lifetime of a reservation, which lasts as long as its connection",
    )
    .or("3600");
    P2P_MAX_CIRCUITS => max_circuits: usize = Setting::new(
        "RELAY_P2P_MAX_CIRCUITS",
        count(1, 10_000_000),
        "Maximum open circuits through this node. The default is lower on a node with little memory",
    )
    .or("10000");
    P2P_PEER_MAX_CIRCUITS => peer_max_circuits: usize = Setting::new(
        "RELAY_P2P_PEER_MAX_CIRCUITS",
        count(1, 1_000),
        "Maximum circuits per peer on this node. Incoming and outgoing circuits are counted separately",
    )
    .or("256");
    P2P_ADDRESS_MAX_CIRCUITS => address_max_circuits: usize = Setting::new(
        "RELAY_P2P_ADDRESS_MAX_CIRCUITS",
        count(1, 10_000_000),
        "Maximum open circuits requested from one IP address",
    )
    .or("1000");
    P2P_CIRCUIT_SECS => circuit_duration: Option<Duration> = Setting::new(
        "RELAY_P2P_CIRCUIT_SECS",
        seconds(0, 31_536_000),
        "Maximum duration of a circuit, or 0 for no limit",
    )
    .or("0");
    P2P_CIRCUIT_IDLE_TIMEOUT_SECS => circuit_idle_timeout: Option<Duration> = Setting::new(
        "RELAY_P2P_CIRCUIT_IDLE_TIMEOUT_SECS",
        seconds(0, 31_536_000),
        "How long a circuit stays open without traffic, or 0 for no limit",
    )
    .or("0");
    P2P_CIRCUIT_BYTES => circuit_bytes: Option<u64> = Setting::new(
        "RELAY_P2P_CIRCUIT_BYTES",
        bytes(0, 1024 * TIB),
        "Maximum data that a circuit may carry in each direction, or 0 for no limit",
    )
    .or("0");
    P2P_CIRCUIT_RATE => circuit_rate: Option<NonZeroU32> = Setting::new(
        "RELAY_P2P_CIRCUIT_RATE",
        bytes(0, 4_095 * MIB),
        "Bytes per second to which a circuit is throttled in each direction, or 0 for no limit",
    )
    .or("0");
    P2P_PEER_MAX_REGISTRATIONS => peer_max_registrations: usize = Setting::new(
        "RELAY_P2P_PEER_MAX_REGISTRATIONS",
        count(1, 1_000_000),
        "Maximum rendezvous namespaces in which one peer may register",
    )
    .or("1000");
    P2P_NAMESPACE_MAX_REGISTRATIONS => namespace_max_registrations: usize = Setting::new(
        "RELAY_P2P_NAMESPACE_MAX_REGISTRATIONS",
        count(1, 10_000_000),
        "Maximum peers in one rendezvous namespace. At the limit, existing registrations can still be renewed",
    )
    .or("100000");
    P2P_REGISTRATIONS_BYTES => registrations_bytes: usize = Setting::new(
        "RELAY_P2P_REGISTRATIONS_BYTES",
        bytes(4 * KIB, TIB),
        "Memory for rendezvous registrations. Each counts as its size plus 768 bytes. The default is lower on a node \
         with little memory",
    )
    .or("67108864");
    P2P_LIST_ALL_NAMESPACES => lists_all: bool = Setting::new(
        "RELAY_P2P_LIST_ALL_NAMESPACES",
        Kind::Boolean,
        "Whether a discovery without a namespace returns the peers of all namespaces",
    )
    .or("false");
    P2P_DIRECTORY_BYTES => directory_bytes: usize = Setting::new(
        "RELAY_P2P_DIRECTORY_BYTES",
        bytes(4 * KIB, TIB),
        "Memory for directory profiles. Each counts as its size plus 768 bytes, and 104 more for each part of its \
         name. The default is lower on a node with little memory",
    )
    .or("134217728");
    P2P_DIRECTORY_TTL_SECS => directory_life: Duration = Setting::new(
        "RELAY_P2P_DIRECTORY_TTL_SECS",
        seconds(1, 31_536_000),
        "Lifetime of a directory profile unless its peer registers again",
    )
    .or("2592000");
    P2P_DIRECTORY_RELAYS => directory_relays: Vec<Multiaddr> = Setting::new(
        "RELAY_P2P_DIRECTORY_RELAYS",
        Kind::Multiaddrs,
        "Relays outside this cluster that directory profiles may refer to. Each address must end in /p2p/ and the \
         relay's peer id",
    )
    .aliases(&[Alias::whole("DUSK_PEER_RELAYS")]);
    P2P_PEER_RATE_LIMIT => peer_rate: NonZeroU32 = Setting::new(
        "RELAY_P2P_PEER_RATE_LIMIT",
        per_minute(1_000_000),
        "Rate limit per libp2p peer for directory requests. The same limit applies separately to requests for TURN \
         credentials",
    )
    .or("300");
}
