//! Settings of the TURN server.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::Arc;

use futures::future::BoxFuture;

use waystation_config::{Secret, TurnServerConfig};
use waystation_platform::memory::Headroom;
use waystation_runtime::listener::TlsPort;
use waystation_security::proxies::TrustedProxies;
use waystation_security::proxy_protocol::Policy;

use super::PeerFilter;

/// Finds the node's certificate for the name that a client asks for, if it asks for one.
pub type NodeCertificates =
    Box<dyn Fn(Option<String>) -> BoxFuture<'static, Option<Arc<rustls::ServerConfig>>> + Send + Sync>;

/// The settings of one node's TURN server.
#[derive(Debug, Clone)]
pub struct TurnSettings {
    /// The operator's settings. `listen` and `public` below stand for those of the configuration, which may be unset.
    pub config: TurnServerConfig,
    /// The addresses at which clients connect and from which data is sent to peers, IPv4 and IPv6.
    pub listen: [Option<IpAddr>; 2],
    /// Port for clients over UDP; 0 picks a free one.
    pub udp_port: u16,
    /// Port for clients over TCP; 0 picks a free one.
    pub tcp_port: u16,
    /// The node's TLS port for all clients. The server does not open it, and is handed its TURN connections.
    pub shared_port: Option<TlsPort>,
    /// The proxies whose connections may begin with the PROXY protocol.
    pub proxies: TrustedProxies,
    /// Whether they do.
    pub proxy_protocol: Policy,
    /// The IP addresses of relayed addresses at the start, IPv4 and IPv6. A family without one cannot be allocated.
    pub public: [Option<IpAddr>; 2],
    /// The secret that signs credentials.
    pub secret: Secret,
    /// The key that signs nonces. It is the same on all nodes, so that each accepts the nonces of others.
    pub nonce_key: [u8; 32],
    /// The peers that clients may reach.
    pub peers: PeerFilter,
    /// The link to the TURN servers of the cluster's other nodes; `None`: there is none.
    pub link: Option<LinkSettings>,
    /// Budgets for unauthenticated requests, over which all addresses are spread.
    pub tracked_addresses: usize,
    /// The check of memory for connections over TCP and TLS.
    pub headroom: Option<Headroom>,
    /// The number of workers.
    pub workers: NonZeroUsize,
}

/// The link over which nodes of a cluster exchange data of their clients.
#[derive(Clone)]
pub struct LinkSettings {
    /// The address at which other nodes send datagrams; port 0 picks a free one.
    pub listen: SocketAddr,
    /// The cluster secret from which keys are derived, and others that are accepted too while it is replaced.
    pub secrets: Vec<[u8; 32]>,
}

impl fmt::Debug for LinkSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkSettings").field("listen", &self.listen).finish_non_exhaustive()
    }
}
