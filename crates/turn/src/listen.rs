//! Opens the ports at which clients reach the server.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpListener;

use super::accept;
use super::bind::{bind_clients, probe};
use super::family::Family;
use super::settings::TurnSettings;
use super::udp_socket::UdpSocket;

const UDP_PORT: &str = "RELAY_TURN_UDP_PORT";

/// Why the TURN server did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A port for clients could not be opened.
    #[error("cannot listen on {address} ({setting}): {source}")]
    Listen {
        /// The setting that has to change.
        setting: &'static str,
        /// The address of the port.
        address: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The threads did not start.
    #[error("cannot start the workers: {0}")]
    Workers(#[from] io::Error),
}

/// The open ports for clients.
pub struct ClientPorts {
    pub udp_port: u16,
    pub tcp_port: u16,
    pub tls_port: Option<u16>,
    /// The sockets of each worker, IPv4 and IPv6.
    pub sockets: Vec<[Option<UdpSocket>; 2]>,
    /// Each serves clients with and without TLS.
    pub listeners: Vec<TcpListener>,
}

impl ClientPorts {
    pub fn open(settings: &TurnSettings) -> Result<Self, ServerError> {
        let listen = settings.listen;
        let udp_port =
            open_port(UDP_PORT, listen, settings.udp_port, |address| Ok(probe(address)?.local_addr()?.port()))?;
        let mut listeners = Vec::new();
        let mut open_tcp_port = |setting, port| {
            if settings.shared_port.as_ref().is_some_and(|shared| shared.listen.port() == port) {
                return Ok(port);
            }
            open_port(setting, listen, port, |address| {
                let listener = accept::listen(address)?;
                let port = listener.local_addr()?.port();
                listeners.push(listener);
                Ok(port)
            })
        };
        let (tcp_port, tls_port) = match settings.config.tls.as_ref().map(|(port, _)| *port) {
            Some(port) if port == settings.tcp_port => {
                let port = open_tcp_port("RELAY_TURN_TLS_PORT", port)?;
                (port, Some(port))
            }
            tls => (
                open_tcp_port("RELAY_TURN_TCP_PORT", settings.tcp_port)?,
                tls.map(|port| open_tcp_port("RELAY_TURN_TLS_PORT", port)).transpose()?,
            ),
        };
        let bind = |family: Family| {
            let address = listen[family].map(|ip| SocketAddr::new(ip, udp_port));
            address.map(|address| bind_clients(address).map_err(|error| failed(UDP_PORT, address, error))).transpose()
        };
        let sockets = (0..settings.workers.get()).map(|_| Ok([bind(Family::V4)?, bind(Family::V6)?]));
        Ok(Self { udp_port, tcp_port, tls_port, sockets: sockets.collect::<Result<_, ServerError>>()?, listeners })
    }
}

/// Opens one port at each address. Port 0 picks one that is free at the first address.
fn open_port(
    setting: &'static str,
    listen: [Option<IpAddr>; 2],
    mut port: u16,
    mut open: impl FnMut(SocketAddr) -> io::Result<u16>,
) -> Result<u16, ServerError> {
    for ip in listen.into_iter().flatten() {
        let address = SocketAddr::new(ip, port);
        port = open(address).map_err(|error| failed(setting, address, error))?;
    }
    Ok(port)
}

fn failed(port: &'static str, address: SocketAddr, source: io::Error) -> ServerError {
    let setting = if source.kind() == io::ErrorKind::AddrNotAvailable { "RELAY_TURN_LISTEN_IPS" } else { port };
    ServerError::Listen { setting, address, source }
}
