//! Identifies the client of a connection and of a request.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use http::{Extensions, HeaderMap, Request};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::Edge;
use waystation_domain::address::AddressKey;
use waystation_observe::metrics::Counted;
use waystation_observe::metrics::Metrics;
use waystation_runtime::budget::Account;
use waystation_runtime::throttle::Load;
use waystation_security::admission::{Connections, Permit};
use waystation_security::subject::Subject;

/// The TCP connection of a request; an extension of every request.
///
/// The connection counts as open until the last clone is dropped.
#[derive(Clone)]
pub struct ClientConnection {
    address: SocketAddr,
    /// Whether both ends of the TCP connection have a loopback address.
    is_on_loopback: bool,
    /// Holds the connection's permit and its load, and counts it in the metrics. The permit is dropped first, so its
    /// place is free by the time that the metrics say so.
    counted: Arc<(Mutex<Permit>, Mutex<Load>, Counted)>,
    /// The client's own permit, if a proxy has named one client for the whole connection, and that is no proxy itself.
    client_permit: Option<Arc<Permit>>,
}

impl ClientConnection {
    pub(super) fn new(stream: &TcpStream, address: SocketAddr, permit: Permit, metrics: &Metrics) -> Self {
        let is_on_loopback =
            address.ip().is_loopback() && stream.local_addr().is_ok_and(|own| own.ip().to_canonical().is_loopback());
        let counted = Arc::new((Mutex::new(permit), Mutex::default(), Counted::new(&metrics.edge.connections)));
        Self { address, is_on_loopback, counted, client_permit: None }
    }

    /// Returns the same connection with the address of the client that a trusted proxy has named, and its permit.
    pub(super) fn with_client(self, client: SocketAddr, permit: Option<Permit>) -> Self {
        Self { address: client, client_permit: permit.map(Arc::new), ..self }
    }

    /// Stops counting the connection for its address, because it counts for a subject.
    pub(super) fn leave_address(&mut self) {
        self.counted.0.lock().keep_only(&Connections::All);
        self.client_permit.take();
    }

    /// Counts a request that has to wait for the throttle, and returns the connection's load.
    pub(super) fn add_load(&self, cost: f32, now: Instant) -> f32 {
        self.counted.1.lock().add(cost, now)
    }

    /// Whether the client is a program on this machine. The source address alone does not tell, because the sidecar of
    /// a service mesh passes other machines' connections on from a loopback address.
    pub(super) fn is_local(&self) -> bool {
        self.is_on_loopback && self.address.ip().is_loopback()
    }

    /// Returns the other end of the TCP connection: a client, or a proxy.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// The client that sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientInfo {
    /// The client's address, as trusted proxies report it.
    pub address: IpAddr,
    /// The key of the client's limits.
    pub key: AddressKey,
    /// Whether the request came through a trusted proxy.
    pub proxied: bool,
}

impl ClientInfo {
    /// Returns the client of the request with these extensions and headers. Its address is unspecified if the accept
    /// loop has not set a [`ClientConnection`].
    #[must_use]
    pub fn of(edge: &Edge, extensions: &Extensions, headers: &HeaderMap) -> Self {
        let connection = extensions.get::<ClientConnection>();
        let source = connection.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |connection| connection.address.ip());
        let address = edge.proxies.client_ip(source, headers);
        Self { address, key: AddressKey::from(address), proxied: edge.proxies.contains(source) }
    }
}

/// Returns the account for the memory of a request: that of its token's subject, or else that of its address.
pub(super) fn account_of<B>(edge: &Edge, request: &Request<B>) -> Account {
    match request.extensions().get::<Subject>() {
        Some(subject) => edge.budget.account(subject.key()),
        None => edge.budget.account(ClientInfo::of(edge, request.extensions(), request.headers()).key),
    }
}
