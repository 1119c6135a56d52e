//! Accepts TCP or TLS connections from other nodes, within the quota for handshakes.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_util::either::Either;

use waystation_domain::address::AddressKey;
use waystation_runtime::listener::{Listener, secure};
use waystation_runtime::simulator::{self, Port};
use waystation_runtime::supervisor::Supervisor;
use waystation_security::quota::Quota;

use super::client::MAX_CONNECT_TIMEOUT;
use super::stream::{NodeStream, buffered};

/// Time-out for a TLS handshake.
pub const TLS_TIMEOUT: Duration = MAX_CONNECT_TIMEOUT;

/// Most TLS handshakes at once, and from one address.
const HANDSHAKES: usize = 64;
const HANDSHAKES_OF_ADDRESS: usize = HANDSHAKES / 2;

/// The error for a connection beyond a quota.
#[must_use]
pub fn quota_exceeded() -> io::Error {
    io::Error::new(io::ErrorKind::QuotaExceeded, "it has as many connections as it may have")
}

/// Accepts connections on `listener` until the node stops, each with the TLS settings that are current then. One
/// address may use half of the handshakes at once. `admit` may reject a connection after its handshake. `refused` is
/// called with the address and the reason for each connection that is rejected.
pub fn accepted(
    port: Port,
    listener: TcpListener,
    tls: impl Fn() -> Option<Arc<ServerConfig>> + Send + Sync + 'static,
    admit: impl Fn(IpAddr, NodeStream) -> io::Result<NodeStream> + Clone + Send + Sync + 'static,
    supervisor: &Supervisor,
    refused: impl Fn(IpAddr, &io::Error) + Clone + Send + Sync + 'static,
) -> BoxStream<'static, io::Result<NodeStream>> {
    let handshakes = Quota::default();
    let open = move |tcp, from: IpAddr| {
        let handshake = handshakes.take_one(AddressKey::from(from), HANDSHAKES_OF_ADDRESS);
        let securing = secure(buffered(tcp), tls(), TLS_TIMEOUT);
        let admit = admit.clone();
        let opening = async move {
            let _handshake = handshake.ok_or_else(quota_exceeded)?;
            admit(from, NodeStream::new(securing.await?))
        };
        let refused = refused.clone();
        opening.map(move |opened| opened.inspect_err(|error| refused(from, error)).ok())
    };
    if let Some(simulator) = simulator::installed() {
        let opening = simulator.accept(port).map(move |tcp| {
            let from = tcp.peer();
            open(Either::Right(tcp), from)
        });
        return opening.buffer_unordered(HANDSHAKES).filter_map(async |opened| opened.map(Ok)).boxed();
    }
    let name = match port {
        Port::Nodes => "node-to-node accept",
        Port::Regions => "federation accept",
    };
    let listener = Listener::new(listener, "cannot accept a connection from another node; retrying");
    listener.incoming(name, supervisor, HANDSHAKES, move |tcp, from, _| open(Either::Left(tcp), from.ip())).boxed()
}
