//! The places at which a simulator stands in for the machine: the network between nodes, the scheduler and the threads
//! for blocking calls. `crates/simulation` is the only one, and a relay never has it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

use crate::listener::Io;

static SIMULATOR: OnceLock<&'static dyn Simulator> = OnceLock::new();

/// The TCP ports at which nodes call each other. A simulated machine has one of each, so they need no numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// For the nodes of the same cluster.
    Nodes,
    /// For those of federated clusters.
    Regions,
}

/// A simulated machine. Each call concerns the one whose task makes it.
pub trait Simulator: Sync {
    /// Opens a port, and returns its connections.
    fn accept(&self, port: Port) -> BoxStream<'static, Box<dyn Connection>>;

    /// Connects to a port of another machine.
    fn connect(&self, host: &str, port: Port) -> BoxFuture<'static, io::Result<Box<dyn Connection>>>;

    /// Opens the socket for gossip.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Datagrams>>>;

    /// Makes a task stand still while the machine is paused.
    fn pausable(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;

    /// Waits for as long as the disk takes to write a small file.
    fn disk_delay(&self) -> BoxFuture<'static, ()>;
}

/// A simulated TCP connection.
pub trait Connection: Io {
    /// The address of the other machine.
    fn peer(&self) -> IpAddr;
}

/// A UDP socket, real or simulated. The methods are those of Tokio's.
#[expect(missing_docs, reason = "Tokio describes them")]
pub trait Datagrams: Send + Sync {
    fn local_addr(&self) -> io::Result<SocketAddr>;
    fn send_to<'a>(&'a self, datagram: &'a [u8], to: SocketAddr) -> BoxFuture<'a, io::Result<usize>>;
    fn recv_from<'a>(&'a self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<(usize, SocketAddr)>>;
    fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;
}

impl Datagrams for UdpSocket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }

    fn send_to<'a>(&'a self, datagram: &'a [u8], to: SocketAddr) -> BoxFuture<'a, io::Result<usize>> {
        self.send_to(datagram, to).boxed()
    }

    fn recv_from<'a>(&'a self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<(usize, SocketAddr)>> {
        self.recv_from(buffer).boxed()
    }

    fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.try_recv_from(buffer)
    }
}

/// Puts all nodes of this process on simulated machines. Only the first call counts.
pub fn install(simulator: &'static dyn Simulator) {
    SIMULATOR.get_or_init(|| simulator);
}

/// The simulator of this process, if it has one.
#[must_use]
pub fn installed() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}

/// Opens a UDP socket.
///
/// # Errors
/// If the address cannot be bound.
pub async fn bind_udp(address: SocketAddr) -> io::Result<Box<dyn Datagrams>> {
    match installed() {
        Some(simulator) => simulator.bind(address).await,
        None => Ok(Box::new(UdpSocket::bind(address).await?)),
    }
}

/// Makes a call that waits for the disk, on a thread of its own. A simulation makes it in a task instead, because a
/// thread would end at another moment in each replay.
pub fn spawn_blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match installed() {
        Some(simulator) => tokio::spawn(simulator.disk_delay().map(|()| call()).boxed()),
        None => tokio::task::spawn_blocking(call),
    }
}
