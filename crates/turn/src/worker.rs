//! The workers. Each has the allocations of some clients, and their sockets.
//!
//! The thread of a worker ([`super::event_loop`]) reads its sockets. But any thread may run a worker's server: the
//! thread of another worker, and tasks of connections and operators. So data between two clients of the node never
//! waits for a second thread to wake up, which costs more than relaying it. A thread locks one worker at a time, and
//! none while it reads or sends.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::Mutex;

use waystation_config::Secret;
use waystation_domain::ids::NodeRun;
use waystation_platform::Poller;
use waystation_platform::time;
use waystation_security::reload::{Reloaded, settled};

use super::bind::{bind_relay, relay_ip};
use super::buffers::HEADROOM;
use super::client::{Client, Transport};
use super::control::{AllocationInfo, Selector};
use super::family::Family;
use super::outbox::Outbox;
use super::readable::Readable;
use super::refusal::DropReason;
use super::relay::{channel_header, padded};
use super::send_queue::{Data, SendQueue};
use super::server::Server;
use super::shared::Shared;
use super::socket_io::{Io, Now};
use super::udp_socket::UdpSocket;

/// Source address of datagrams that are sent from the address to which their socket is bound.
const UNSPECIFIED: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Pause between two steps of a sweep, in which the worker relays data.
const SWEEP_PAUSE: Duration = Duration::from_millis(1);

pub struct Workers {
    pub shared: Arc<Shared>,
    pub all: Vec<Worker>,
}

pub struct Worker {
    pub poller: Poller,
    pub clients: [Option<Arc<UdpSocket>>; 2],
    /// Sends to other nodes.
    link: Option<Arc<UdpSocket>>,
    state: Mutex<State>,
}

struct State {
    server: Server,
    relays: Relays,
    streams: HashMap<u64, Arc<Outbox>>,
    last_stream: u64,
}

/// The sockets of relayed addresses, by address family and port.
type Relays = [HashMap<u16, Arc<UdpSocket>, RandomState>; 2];

/// The results of a batch: datagrams to send, and data for other workers.
#[derive(Default)]
pub struct Outgoing {
    queue: SendQueue,
    forwarded: VecDeque<Forwarded>,
}

/// Data between two relayed addresses, or the datagram of a client that has come in at `node`.
struct Forwarded {
    worker: usize,
    node: Option<NodeRun>,
    from: SocketAddr,
    to: SocketAddr,
    data: Data,
}

/// The sockets of a worker while its server runs.
pub struct Sockets<'a> {
    shared: &'a Shared,
    worker: &'a Worker,
    relays: &'a mut Relays,
    streams: &'a mut HashMap<u64, Arc<Outbox>>,
    outgoing: &'a mut Outgoing,
}

impl Outgoing {
    /// Creates a queue that does not copy data from the memory at these addresses.
    pub fn new(buffers: Range<usize>) -> Self {
        Self { queue: SendQueue::new(buffers), forwarded: VecDeque::new() }
    }
}

pub fn now() -> Now {
    Now { monotonic: time::monotonic(), wall: time::now() }
}

impl Workers {
    /// Creates workers with these sockets: for clients over IPv4 and IPv6, and for the link to other nodes.
    pub fn new(
        shared: Arc<Shared>,
        sockets: impl IntoIterator<Item = ([Option<UdpSocket>; 2], Option<UdpSocket>)>,
    ) -> io::Result<Self> {
        let workers = sockets.into_iter().enumerate().map(|(index, (clients, link))| {
            let server = Server::new(index, shared.clone());
            let (relays, streams, last_stream) = Default::default();
            Ok(Worker {
                poller: Poller::new()?,
                clients: clients.map(|socket| socket.map(Arc::new)),
                link: link.map(Arc::new),
                state: Mutex::new(State { server, relays, streams, last_stream }),
            })
        });
        let all = workers.collect::<io::Result<_>>()?;
        Ok(Self { shared, all })
    }

    /// Runs a worker's server, and sends the results.
    pub fn run<T>(&self, worker: &Worker, work: impl FnOnce(&mut Server, &mut Sockets<'_>) -> T) -> T {
        let mut outgoing = Outgoing::default();
        let result = self.run_into(worker, &mut outgoing, work);
        self.flush(&mut outgoing, &mut [], now());
        result
    }

    /// Runs a worker's server, and adds the results to `outgoing`.
    pub fn run_into<T>(
        &self,
        worker: &Worker,
        outgoing: &mut Outgoing,
        work: impl FnOnce(&mut Server, &mut Sockets<'_>) -> T,
    ) -> T {
        let State { server, relays, streams, .. } = &mut *worker.state.lock();
        let result = work(server, &mut Sockets { shared: &self.shared, worker, relays, streams, outgoing });
        server.count_relayed();
        result
    }

    /// Lets other workers handle the data for them, and sends all datagrams. Data may be in `buffers`.
    pub fn flush(&self, outgoing: &mut Outgoing, buffers: &mut [u8], now: Now) {
        while let Some(&Forwarded { worker, .. }) = outgoing.forwarded.front() {
            // One lock is enough for all data in a row for one worker.
            self.run_into(&self.all[worker], outgoing, |server, sockets| {
                while let Some(forwarded) = sockets.outgoing.forwarded.pop_front_if(|next| next.worker == worker) {
                    let Forwarded { node, from, to, data, .. } = forwarded;
                    let data = data.bytes(buffers);
                    match node {
                        Some(node) => server.receive_handed_over(&node, from, to, data, now, sockets),
                        None => server.receive_from_peer(to, from, data, now, sockets),
                    }
                }
            });
        }
        outgoing.queue.send(buffers, now.monotonic, |reason, datagrams| {
            (0..datagrams).for_each(|_| self.shared.drop_datagram(reason));
        });
    }

    /// Removes expired allocations. Must be called every few seconds.
    pub async fn sweep(&self) {
        let now = now();
        for worker in &self.all {
            while !self.run(worker, |server, sockets| server.sweep(now, sockets)) {
                tokio::time::sleep(SWEEP_PAUSE).await;
            }
        }
        self.shared.sweep(now.monotonic);
    }

    /// Ends allocations whenever their secret or their user has left its file. Runs until the node stops.
    pub async fn follow_keys(self: Arc<Self>) {
        let settings = &self.shared.settings;
        let secrets = [Some(&settings.secret), settings.config.secondary_secret.as_ref()];
        let mut changes = Vec::from_iter(secrets.into_iter().flatten().filter_map(Secret::file).map(Reloaded::changes));
        changes.extend(settings.config.users.as_ref().map(Reloaded::changes));
        loop {
            settled(&mut changes).await;
            for worker in &self.all {
                self.run(worker, |server, sockets| server.end_selected(&Selector::Withdrawn, sockets));
            }
        }
    }

    /// Makes allocations at other public addresses from now on, and ends those at the former ones.
    pub fn move_to(&self, public: [Option<IpAddr>; 2]) {
        self.shared.set_public(public);
        for worker in &self.all {
            self.run(worker, |server, sockets| server.end_moved(public, sockets));
        }
    }

    /// The worker that serves connections from an address.
    fn stream_worker(&self, address: SocketAddr) -> &Worker {
        &self.all[usize::from(address.port()) % self.all.len()]
    }

    /// Registers a new TCP or TLS connection.
    pub fn open_stream(&self, address: SocketAddr, transport: Transport, outbox: Arc<Outbox>) -> Client {
        let mut state = self.stream_worker(address).state.lock();
        state.last_stream += 1;
        let stream = state.last_stream;
        state.streams.insert(stream, outbox);
        Client { address, server: UNSPECIFIED, transport, stream }
    }

    /// Ends the allocation of a connection that has closed.
    pub fn close_stream(&self, client: Client) {
        self.run(self.stream_worker(client.address), |server, sockets| {
            server.end(client, sockets);
            sockets.streams.remove(&client.stream);
        });
    }

    pub fn receive(&self, client: Client, message: &[u8]) {
        let worker = self.stream_worker(client.address);
        self.run(worker, |server, sockets| server.receive(client, message, now(), sockets));
    }

    pub fn has_allocation(&self, client: Client) -> bool {
        self.stream_worker(client.address).state.lock().server.has_allocation(client)
    }
}

impl Worker {
    pub fn relay(&self, family: Family, port: u16) -> Option<Arc<UdpSocket>> {
        self.state.lock().relays[family].get(&port).cloned()
    }

    pub fn describe(&self, relayed: SocketAddr) -> Option<AllocationInfo> {
        self.state.lock().server.describe(relayed, time::monotonic())
    }
}

impl Sockets<'_> {
    fn send_to_client(&mut self, client: Client, header: Option<[u8; HEADROOM]>, data: &[u8]) {
        if let Some(socket) = &self.worker.clients[Family::of(client.address.ip())] {
            self.outgoing.queue.push(socket, (client.server, client.address), header, data);
        }
    }

    /// Queues a message for a client over TCP or TLS, if its connection is still open.
    fn push_to_stream(&self, client: Client, message: Vec<u8>) {
        if let Some(outbox) = self.streams.get(&client.stream) {
            outbox.push(message, || self.shared.drop_datagram(DropReason::SlowClient));
        }
    }
}

impl Io for Sockets<'_> {
    fn open(&mut self, family: Family, port: u16) -> io::Result<()> {
        let ip = relay_ip(self.shared, family);
        let opened = bind_relay(ip, port).map(Arc::new).and_then(|socket| {
            self.worker.poller.add(&socket, Readable::Relay(family, port).event())?;
            Ok(socket)
        });
        let explain = |error: io::Error| {
            let hint = match error.kind() {
                io::ErrorKind::AddrNotAvailable => {
                    "; this machine no longer has that address, so check RELAY_TURN_PUBLIC_IP and RELAY_TURN_LISTEN_IPS"
                }
                _ => "",
            };
            io::Error::new(error.kind(), format!("cannot open a UDP socket at {ip}: {error}{hint}"))
        };
        self.relays[family].insert(port, opened.map_err(explain)?);
        Ok(())
    }

    fn close(&mut self, family: Family, port: u16) {
        self.relays[family].remove(&port);
    }

    fn to_client(&mut self, client: Client, message: &[u8]) {
        match client.transport {
            Transport::Udp => self.send_to_client(client, None, message),
            Transport::Tcp | Transport::Tls => self.push_to_stream(client, message.to_vec()),
        }
    }

    fn channel_to_client(&mut self, client: Client, channel: u16, data: &[u8]) {
        let header = channel_header(channel, data);
        match client.transport {
            Transport::Udp => self.send_to_client(client, Some(header), data),
            Transport::Tcp | Transport::Tls => self.push_to_stream(client, padded(&header, data)),
        }
    }

    fn to_peer(&mut self, family: Family, port: u16, peer: SocketAddr, data: &[u8]) {
        if let Some(relay) = self.relays[family].get(&port) {
            self.outgoing.queue.push(relay, (UNSPECIFIED, peer), None, data);
        }
    }

    fn to_worker(&mut self, worker: usize, node: Option<&NodeRun>, from: SocketAddr, to: SocketAddr, data: &[u8]) {
        let data = self.outgoing.queue.store(data);
        self.outgoing.forwarded.push_back(Forwarded { worker, node: node.cloned(), from, to, data });
    }

    fn to_node(&mut self, link: SocketAddr, datagram: &[u8]) {
        if let Some(socket) = &self.worker.link {
            self.outgoing.queue.push(socket, (UNSPECIFIED, link), None, datagram);
        }
    }
}
