//! A peer's WebSocket as a stream of bytes, on the ports of libp2p and on the TLS port for clients.
//!
//! The crate libp2p-websocket only dials here, because it cannot take over a connection that something else has accepted.

mod handshake;

use std::io;

use tokio::net::TcpStream;

use waystation_observe::metrics::Metrics;
use waystation_runtime::listener::Socket;
pub use waystation_runtime::websocket::{MAX_MESSAGE_BYTES, WebSocket};

/// Answers the handshake of a client.
///
/// # Errors
/// The request is no handshake, or the connection has failed.
pub async fn accept(mut tcp: TcpStream, metrics: &Metrics) -> io::Result<WebSocket> {
    let read = handshake::answer(&mut tcp, metrics).await?;
    Ok(WebSocket::after_handshake(Socket::Left(tcp), read).await)
}
