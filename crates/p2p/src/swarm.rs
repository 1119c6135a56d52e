//! Sets up the swarm: its transports, and the protocols that run on every connection.

#![expect(unreachable_code, reason = "`NetworkBehaviour` derives code for the events of `streams`, which has none")]

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use libp2p::core::upgrade::Version;
use libp2p::core::{ConnectedPoint, Transport};
use libp2p::identity::Keypair;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Swarm, SwarmBuilder, identify, noise, ping, tls, yamux};

use waystation_config::{Config, MemoryConfig};
use waystation_security::proxies::TrustedProxies;

use super::boxed::Boxed;
use super::executor;
use super::noise_or_tls::NoiseOrTls;
use super::protocols::Protocols;
use super::read_ahead::ReadAhead;
use super::read_filter::Filtered;
use super::shared_port::SharedPort;
use super::streams::{self, ConnectionLimits};
use super::tcp::{Tcp, detect_websocket};
use super::websocket;
use super::write_behind::WriteBehind;
use super::yamux::Yamux;

/// Protocol version that identify reports. It is the Dusk relay's own.
const PROTOCOL_VERSION: &str = "/dusk/relay/1.0.0";

/// Agent version that identify reports.
const AGENT_VERSION: &str = concat!("waystation/", env!("CARGO_PKG_VERSION"));

/// Maximum number of bytes by which the yamux windows of one connection grow. A peer can fill them with data that
/// nobody reads, so this and the windows of QUIC shrink on a node with less than 1 GiB.
const YAMUX_GROWTH_BYTES: usize = 32 << 20;

/// Maximum number of QUIC streams per connection.
const MAX_QUIC_STREAMS: u32 = 1024;

/// Maximum number of unread bytes on one QUIC stream, and on all of a connection.
const QUIC_STREAM_BYTES: usize = 1 << 20;
const QUIC_CONNECTION_BYTES: usize = 8 << 20;

/// Time-out for all handshakes of a connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The protocols that run on every connection.
#[derive(NetworkBehaviour)]
pub struct Behaviour {
    /// Comes first, so that a connection over the limits is refused before it costs anything else, and so that it gets
    /// the ping streams of peers.
    pub(super) streams: streams::Behaviour,
    identify: identify::Behaviour,
    ping: ping::Behaviour,
}

#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    #[error("Noise for libp2p could not be set up: {0}")]
    Noise(#[from] noise::Error),
    #[error("TLS for libp2p could not be set up: {0}")]
    Tls(String),
}

/// Creates a swarm that does not listen yet.
pub fn swarm(
    config: &Config,
    key: &Keypair,
    limits: ConnectionLimits,
    protocols: Protocols,
    shared_port: SharedPort,
) -> Result<Swarm<Boxed<Behaviour>>, SwarmError> {
    let (metrics, memory) = (limits.metrics.clone(), &config.memory);
    // The PROXY protocol is the only way in which a load balancer can report the address of a peer.
    let proxies = TrustedProxies { networks: config.trusted_proxies.clone(), header: None };
    let tcp = || Tcp::new(proxies.clone(), config.proxy_protocol.p2p, metrics.clone());
    let mut dialled_websockets = libp2p_websocket::Config::new(tcp());
    dialled_websockets.set_max_data_size(websocket::MAX_MESSAGE_BYTES);
    let refused = metrics.clone();
    // This runs after the swarm has admitted the connection, so a silent one counts against the limits of its address.
    let own_ports = tcp().and_then(move |stream, at: ConnectedPoint| async move {
        if at.is_listener() { detect_websocket(stream, &refused).await } else { Ok(Either::Left(stream)) }
    });
    let noise_or_tls = NoiseOrTls::new(noise::Config::new(key)?, tls::Config::new(key).map_err(tls_error)?);
    let connections = own_ports.or_transport(shared_port).or_transport(dialled_websockets);
    let total_bytes = memory.total_bytes.unwrap_or(usize::MAX);
    let connections =
        connections.map(move |connection, _| Filtered::new(WriteBehind::new(connection), ReadAhead::new(total_bytes)));
    let over_tcp = connections.upgrade(Version::V1Lazy).authenticate(noise_or_tls).multiplex(yamux(memory));
    let behaviour = Boxed(Behaviour {
        streams: streams::Behaviour::new(limits, protocols.supported(), Arc::new(protocols)),
        identify: identify::Behaviour::new(
            identify::Config::new(PROTOCOL_VERSION.to_owned(), key.public())
                .with_agent_version(AGENT_VERSION.to_owned())
                .with_cache_size(0)
                .with_hide_listen_addrs(true),
        ),
        ping: ping::Behaviour::default(),
    });
    let window = |parts, most| u32::try_from(memory.part(parts, most)).unwrap_or(u32::MAX);
    let swarm = SwarmBuilder::with_existing_identity(key.clone())
        .with_tokio()
        .with_quic_config(|mut config| {
            config.max_concurrent_stream_limit = MAX_QUIC_STREAMS;
            config.max_stream_data = window(1024, QUIC_STREAM_BYTES);
            config.max_connection_data = window(128, QUIC_CONNECTION_BYTES);
            config
        })
        .with_other_transport(move |_| over_tcp)
        .map_err(tls_error)?
        .with_behaviour(move |_| behaviour)
        .map_err(tls_error)?
        .with_swarm_config(|_| libp2p::swarm::Config::with_executor(executor::spawn))
        .with_connection_timeout(HANDSHAKE_TIMEOUT)
        .build();
    Ok(swarm)
}

fn tls_error(error: impl Display) -> SwarmError {
    SwarmError::Tls(error.to_string())
}

fn yamux(memory: &MemoryConfig) -> Yamux {
    let mut config = yamux::Config::default();
    // libp2p has no other way to set the growth, which is 1 GiB minus 256 KiB for each stream that is allowed. Far
    // fewer streams are ever served.
    config.set_max_num_streams(((1 << 30) - memory.part(32, YAMUX_GROWTH_BYTES)) / (256 << 10));
    Yamux(config)
}
