//! Nodes on loopback, clients that send each frame themselves, and fakes of everything else that a node talks to.

pub mod admin; // clients of the admin port
pub mod agent; // an agent on a WebSocket
pub mod application; // a mailbox client with the extensions
pub mod backends; // gives each node a store, and runs a test also on PostgreSQL
pub mod clock; // stops the clock of a node
pub mod cluster; // nodes die, and networks break
pub mod dusk; // protocols of Dusk
pub mod everything; // stores and finds some of everything
pub mod fake_cluster; // a federated cluster that sends any frame
pub mod fake_federation; // loses offers of blobs, and withholds answers
pub mod federation; // clusters that call each other
pub mod frames; // counts the frames between nodes
pub mod gate; // counts and holds back the frames from other regions
pub mod gif_provider; // a fake provider of GIFs
pub mod gossiper; // a stock gossipsub peer
pub mod http; // an HTTP client
pub mod http_proxy;
pub mod https_server; // a key server or a push service
pub mod identify; // the identify protocol, as go-libp2p answers it
pub mod intercept; // changes the frames and pages that a node gets from others
pub mod launch; // ports and processes, for the benchmarks too
pub mod mailbox; // a mailbox client
pub mod mailbox_client; // the same for nodes that may die at any moment
pub mod mailbox_load; // blobs while nodes restart
pub mod metrics; // metrics of a node
pub mod nginx; // a real proxy that ends TLS
pub mod node; // a node in this process
pub mod offload; // blobs that move to federated clusters
pub mod own_network; // runs a test in a network namespace
pub mod p2p; // nodes that serve libp2p peers
pub mod pairing; // agents that pair by an invite
pub mod pebble; // a certificate authority that speaks ACME
pub mod peer; // a stock libp2p peer
pub mod phone; // a vault that polls
pub mod problems; // the problems that a node lists, and its readiness
pub mod process; // a node in a process of its own
pub mod regions; // regions whose links a test breaks
pub mod release; // the binary of the last release
pub mod restartable_node; // nodes that are restarted as the same
pub mod scripted_authority; // a certificate authority that behaves as a test tells it to
pub mod shipped_clients; // vaults and agents that behave like the shipped ones
pub mod small_disk; // a file system that fills up
pub mod socket; // a WebSocket
pub mod tcp_proxy; // cuts, redirects and silences connections
pub mod tls; // certificate authorities and certificates
pub mod tls_client; // clients of the TLS port
pub mod turn; // TURN clients
pub mod vault; // a vault on a WebSocket
pub mod vault_load; // vaults and agents that use several nodes without a pause

pub use waystation_testing::postgres;

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::net::TcpStream;

pub use agent::{TestAgent, envelope, to_sign};
pub use http::{Reply, get, http, post};
pub use launch::{free_port, take_port};
pub use mailbox::{TestMailbox, id};
pub use node::TestNode;
pub use process::Process;
pub use restartable_node::RestartableNode;
pub use socket::Socket;
pub use tcp_proxy::TcpProxy;
pub use vault::{TestVault, registration};

/// Time-out of everything that must happen. Only a test that fails waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Time-out of everything that needs several nodes or processes, or many megabytes.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval of checks for a condition that cannot be awaited.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The vault of most tests; its key is that of [`SEED`].
pub const VAULT: &str = "vault_demo01";

/// See [`vault::key`].
pub const SEED: u8 = 7;

/// Settings of every node, in this process or another: no fixed ports, and limits that no test reaches by accident.
pub const DEFAULTS: &[(&str, &str)] = &[
    ("RELAY_P2P_ENABLED", "false"),
    ("RELAY_TURN_EXTERNAL", "true"),
    // Tests read them at the client port, also where tokens are required.
    ("RELAY_PUBLIC_METRICS", "true"),
    ("RELAY_VAULT_RATE_LIMIT", "1000000"),
    ("RELAY_ADDRESS_RATE_LIMIT", "1000000"),
    ("RELAY_CONNECTION_RATE_LIMIT", "1000000"),
    ("RELAY_DRAIN_TIMEOUT_SECS", "30"),
];

/// Another loopback address: a client that comes from it is another client.
pub const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// An address of loopback with a [`free_port`].
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// Settings of a node that stores everything in this folder.
pub fn on_disk(folder: &Path) -> [(&'static str, &str); 2] {
    [("RELAY_STORAGE_BACKEND", "rocksdb"), ("RELAY_DATA_DIR", folder.to_str().unwrap())]
}

/// Borrows settings in the form in which nodes are given them.
pub fn as_settings<N: AsRef<str>>(settings: &[(N, String)]) -> Vec<(&str, &str)> {
    settings.iter().map(|(name, value)| (name.as_ref(), value.as_str())).collect()
}

/// A node with `settings`, [`VAULT`] registered at it, and an agent.
pub async fn one_of_each(settings: &[(&str, &str)]) -> (TestNode, TestVault, TestAgent) {
    let node = TestNode::start(settings).await;
    let vault = TestVault::registered(node.public, VAULT, SEED).await;
    let agent = TestAgent::connect(node.public).await;
    (node, vault, agent)
}

/// Sends a request of `agent` to [`VAULT`], and its response back. Returns the envelope.
pub async fn exchange(agent: &mut TestAgent, vault: &mut TestVault, id: &str) -> Value {
    let asked = agent.ask(VAULT, id).await;
    vault.expect_request(id).await;
    vault.respond(id, "EjRW").await;
    assert_eq!(agent.expect_response(id).await, "EjRW");
    asked
}

/// Awaits `work`. If that takes too long, the test fails with `what` was expected.
pub async fn in_time<T>(what: &str, work: impl Future<Output = T>) -> T {
    within(TIMEOUT, what, work).await
}

/// The same within another time than [`TIMEOUT`].
pub async fn within<T>(limit: Duration, what: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(limit, work).await {
        Ok(done) => done,
        Err(_) => panic!("not within {limit:?}: {what}"),
    }
}

/// Waits until `condition` holds, which `what` describes.
pub async fn until(what: &str, condition: impl Fn() -> bool) {
    in_time(what, async {
        while !condition() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })
    .await;
}

/// The time between two questions to the relay. It grows with the wait, because a test that waits for one of the relay's
/// timers would otherwise take the CPU from the tests beside it.
fn poll_interval(waiting_since: Instant) -> Duration {
    (waiting_since.elapsed() / 4).clamp(CHECK_INTERVAL, Duration::from_millis(200))
}

/// Like [`until`], for a condition that takes a question to the relay.
pub async fn until_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    in_time(what, async {
        while !condition().await {
            tokio::time::sleep(poll_interval(begun)).await;
        }
    })
    .await;
}

/// Waits until a node that starts accepts connections at `address`.
pub async fn is_open(address: SocketAddr) {
    until_async("the port is open", async || TcpStream::connect(address).await.is_ok()).await;
}
