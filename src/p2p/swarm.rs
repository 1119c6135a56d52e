//! Sets up the swarm: its transports, and the protocols that run on every connection.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use libp2p::core::upgrade::Version;
use libp2p::core::{ConnectedPoint, Transport};
use libp2p::identity::Keypair;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Swarm, SwarmBuilder, identify, noise, ping, tcp, tls, yamux};

use crate::security::proxies::TrustedProxies;

use super::boxed::Boxed;
use super::noise_or_tls::NoiseOrTls;
use super::protocols::Protocols;
use super::read_filter::Filtered;
use super::streams::{self, ConnectionLimits};
use super::tcp::Tcp;
use super::websocket::{self, Prefix};
use super::yamux::Yamux;

/// Protocol version that identify reports. It is the Dusk relay's own.
const PROTOCOL_VERSION: &str = "/dusk/relay/1.0.0";

/// Agent version that identify reports.
const AGENT_VERSION: &str = concat!("waystation/", env!("CARGO_PKG_VERSION"));

const BACKLOG: u32 = 1024;

/// Maximum number of yamux streams per connection. rust-yamux lets the receive windows of a connection grow to 1 GiB
/// minus 256 KiB per allowed stream, and a peer can fill them with data that nobody reads. With 3,968 streams that is
/// 32 MiB. Far fewer streams are ever served.
const MAX_YAMUX_STREAMS: usize = 3968;

/// Maximum number of QUIC streams per connection.
const MAX_QUIC_STREAMS: u32 = 1024;

/// Maximum number of unread bytes on one QUIC stream, and on all of a connection.
const QUIC_STREAM_BYTES: u32 = 1 << 20;
const QUIC_CONNECTION_BYTES: u32 = 8 << 20;

/// Largest WebSocket message. A message is buffered whole, even before the peer has authenticated.
const MAX_WEBSOCKET_BYTES: usize = 256 << 10;

/// Time-out for all handshakes of a connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The protocols that run on every connection.
#[derive(NetworkBehaviour)]
pub struct Behaviour {
    /// Comes first, so that a connection over the limits is refused before it costs anything else.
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
    key: &Keypair,
    limits: ConnectionLimits,
    protocols: Protocols,
    proxies: TrustedProxies,
) -> Result<Swarm<Boxed<Behaviour>>, SwarmError> {
    let metrics = limits.metrics.clone();
    let tcp = || {
        let config = tcp::Config::default().nodelay(true).listen_backlog(BACKLOG);
        Tcp::new(tcp::tokio::Transport::new(config), proxies.clone(), metrics.clone())
    };
    let noise_or_tls = NoiseOrTls::new(noise::Config::new(key)?, tls::Config::new(key).map_err(tls_error)?);
    let plain_tcp = tcp().upgrade(Version::V1Lazy).authenticate(noise_or_tls).multiplex(yamux());
    let refused = metrics.clone();
    let mut websocket =
        libp2p_websocket::Config::new(tcp().and_then(move |connection, at: ConnectedPoint| async move {
            if at.is_listener() {
                websocket::accept(connection, &refused).await
            } else {
                Ok(Filtered::new(connection, Prefix::default()))
            }
        }));
    websocket.set_max_data_size(MAX_WEBSOCKET_BYTES);
    let websocket = websocket.upgrade(Version::V1Lazy).authenticate(noise::Config::new(key)?).multiplex(yamux());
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
    let swarm = SwarmBuilder::with_existing_identity(key.clone())
        .with_tokio()
        .with_quic_config(|mut config| {
            config.max_concurrent_stream_limit = MAX_QUIC_STREAMS;
            config.max_stream_data = QUIC_STREAM_BYTES;
            config.max_connection_data = QUIC_CONNECTION_BYTES;
            config
        })
        .with_other_transport(move |_| plain_tcp)
        .map_err(tls_error)?
        .with_other_transport(move |_| websocket)
        .map_err(tls_error)?
        .with_behaviour(move |_| behaviour)
        .map_err(tls_error)?
        .with_swarm_config(|config| config)
        .with_connection_timeout(HANDSHAKE_TIMEOUT)
        .build();
    Ok(swarm)
}

fn tls_error(error: impl Display) -> SwarmError {
    SwarmError::Tls(error.to_string())
}

fn yamux() -> Yamux {
    let mut config = yamux::Config::default();
    config.set_max_num_streams(MAX_YAMUX_STREAMS);
    Yamux(config)
}
