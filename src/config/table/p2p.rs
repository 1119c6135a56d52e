//! Definitions of the settings of the service for libp2p peers.

use std::num::NonZeroU32;
use std::time::Duration;

use multiaddr::{Multiaddr, PeerId};

use super::gossip::GossipConfig;
use super::kinds::{KIB, MIB, TIB, bytes, count, per_minute, seconds};
use crate::config::kind::{Kind, Unit};
use crate::config::p2p::listen;
use crate::config::setting::{Alias, Setting};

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
        "Port for libp2p peers, over TCP and over QUIC, on all addresses of the machine; 0 picks free ones",
    )
    .or("4001")
    .aliases(&[Alias::whole("DUSK_RELAY_PORT")]);
    P2P_LISTEN = Setting::new(
        "RELAY_P2P_LISTEN",
        Kind::Multiaddrs,
        "Addresses for libp2p peers, over TCP, QUIC (/quic-v1) or WebSocket (/ws), instead of RELAY_P2P_PORT",
    );
    P2P_EXTERNAL_ADDRS => external: Vec<Multiaddr> = Setting::new(
        "RELAY_P2P_EXTERNAL_ADDRS",
        Kind::Multiaddrs,
        "Addresses at which libp2p peers reach this node from outside; unset: those on which it listens, and those \
         that peers report",
    )
    .aliases(&[Alias::whole("DUSK_RELAY_EXTERNAL_ADDR")]);
    P2P_KEY = Setting::new(
        "RELAY_P2P_KEY",
        Kind::PeerKey,
        "The libp2p key; nodes with the same one have one peer id, and may share an address; unset: each node keeps a \
         key of its own in the data directory",
    );
    P2P_KEY_FILE = Setting::new("RELAY_P2P_KEY_FILE", Kind::Path, "File with the libp2p key, such as the p2p_keypair of a node");
    P2P_MAX_CONNECTIONS => max_connections: usize = Setting::new(
        "RELAY_P2P_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Open connections of libp2p peers on this node",
    )
    .or("10000")
    .aliases(&[Alias::whole("DUSK_MAX_CONNECTIONS")]);
    P2P_PEER_MAX_CONNECTIONS => peer_max_connections: usize =
        Setting::new("RELAY_P2P_PEER_MAX_CONNECTIONS", count(1, 10_000), "Open connections of one libp2p peer").or("8");
    P2P_ADDRESS_MAX_CONNECTIONS => address_max_connections: usize = Setting::new(
        "RELAY_P2P_ADDRESS_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Open connections of libp2p peers from one address",
    )
    .or("1000");
    P2P_ADDRESS_RATE_LIMIT => address_rate: NonZeroU32 = Setting::new(
        "RELAY_P2P_ADDRESS_RATE_LIMIT",
        per_minute(100_000_000),
        "Connections of libp2p peers from one address; and as many requests to each service",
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
        "libp2p peers that may take a reservation, besides the trusted ones and those of the file; if both are unset: all",
    );
    P2P_RESERVATION_PEERS_FILE = Setting::new(
        "RELAY_P2P_RESERVATION_PEERS_FILE",
        Kind::Path,
        "File with more such peers, one id on each line; it is read again when it changes",
    );
    P2P_IDLE_TIMEOUT_SECS => idle_timeout: Duration = Setting::new(
        "RELAY_P2P_IDLE_TIMEOUT_SECS",
        seconds(5, 86_400),
        "Timeout of a connection that a libp2p peer does not use: no reservation, circuit, registration or gossip subscription, and no requests",
    )
    .or("300");
    P2P_MAX_RESERVATIONS => max_reservations: usize = Setting::new(
        "RELAY_P2P_MAX_RESERVATIONS",
        count(1, 10_000_000),
        "Peers with a reservation at this node; a peer that has one may renew it",
    )
    .or("10000");
    P2P_ADDRESS_MAX_RESERVATIONS => address_max_reservations: usize = Setting::new(
        "RELAY_P2P_ADDRESS_MAX_RESERVATIONS",
        count(1, 10_000_000),
        "Reservations of peers behind one address",
    )
    .or("1000");
    P2P_RESERVATION_SECS => reservation_life: Duration = Setting::new(
        "RELAY_P2P_RESERVATION_SECS",
        seconds(60, 86_400),
        "Lifetime of a reservation unless it is renewed",
    )
    .or("3600");
    P2P_MAX_CIRCUITS => max_circuits: usize = Setting::new(
        "RELAY_P2P_MAX_CIRCUITS",
        count(1, 10_000_000),
        "Open circuits through this node",
    )
    .or("10000");
    P2P_PEER_MAX_CIRCUITS => peer_max_circuits: usize = Setting::new(
        "RELAY_P2P_PEER_MAX_CIRCUITS",
        count(1, 1_000),
        "Circuits from one peer on this node, and as many to it",
    )
    .or("256");
    P2P_ADDRESS_MAX_CIRCUITS => address_max_circuits: usize = Setting::new(
        "RELAY_P2P_ADDRESS_MAX_CIRCUITS",
        count(1, 10_000_000),
        "Open circuits that peers behind one address have requested",
    )
    .or("1000");
    P2P_CIRCUIT_SECS => circuit_duration: Option<Duration> = Setting::new(
        "RELAY_P2P_CIRCUIT_SECS",
        seconds(0, 31_536_000),
        "Longest duration of a circuit; 0 for no limit",
    )
    .or("0");
    P2P_CIRCUIT_IDLE_TIMEOUT_SECS => circuit_idle_timeout: Option<Duration> = Setting::new(
        "RELAY_P2P_CIRCUIT_IDLE_TIMEOUT_SECS",
        seconds(0, 31_536_000),
        "Timeout of a circuit that carries no data; 0 for no limit",
    )
    .or("0");
    P2P_CIRCUIT_BYTES => circuit_bytes: Option<u64> = Setting::new(
        "RELAY_P2P_CIRCUIT_BYTES",
        bytes(0, 1024 * TIB),
        "Bytes that a circuit may carry in each direction; 0 for no limit",
    )
    .or("0");
    P2P_CIRCUIT_RATE => circuit_rate: Option<NonZeroU32> = Setting::new(
        "RELAY_P2P_CIRCUIT_RATE",
        bytes(0, 4_095 * MIB),
        "Bytes that a circuit may carry in each direction in a second, more wait; 0 for no limit",
    )
    .or("0");
    P2P_PEER_MAX_REGISTRATIONS => peer_max_registrations: usize = Setting::new(
        "RELAY_P2P_PEER_MAX_REGISTRATIONS",
        count(1, 1_000_000),
        "Rendezvous namespaces in which one libp2p peer may be registered",
    )
    .or("1000");
    P2P_NAMESPACE_MAX_REGISTRATIONS => namespace_max_registrations: usize = Setting::new(
        "RELAY_P2P_NAMESPACE_MAX_REGISTRATIONS",
        count(1, 10_000_000),
        "Peers that may be registered in one rendezvous namespace; those that are may register again",
    )
    .or("100000");
    P2P_REGISTRATIONS_BYTES => registrations_bytes: usize = Setting::new(
        "RELAY_P2P_REGISTRATIONS_BYTES",
        bytes(4 * KIB, TIB),
        "Memory for rendezvous registrations, 768 bytes each included",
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
        "Memory for directory profiles, 768 bytes each and 104 for each part of a name included",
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
        "Relays outside of the cluster through which peers of the directory may be reached, each ending in /p2p/ and \
         its id",
    )
    .aliases(&[Alias::whole("DUSK_PEER_RELAYS")]);
    P2P_PEER_RATE_LIMIT => peer_rate: NonZeroU32 = Setting::new(
        "RELAY_P2P_PEER_RATE_LIMIT",
        per_minute(1_000_000),
        "Directory requests of one libp2p peer; and as many for TURN credentials",
    )
    .or("300");
}
