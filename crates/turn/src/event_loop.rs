//! The thread of a worker, which reads its sockets.
//!
//! It does not use Tokio's event loop, which also wakes up whenever a socket can send again: after each sent datagram.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use tokio::sync::oneshot;
use tokio::time::Instant;

use waystation_platform::PollEvent;
use waystation_runtime::supervisor::Supervisor;

use super::buffers::{Buffers, MAX_DATAGRAMS};
use super::client::Client;
use super::family::Family;
use super::readable::Readable;
use super::server::Server;
use super::socket_io::Now;
use super::udp_socket::{Arrival, UdpSocket};
use super::worker::{Outgoing, Sockets, Worker, Workers, now};

/// If the largest read of an iteration brings this many datagrams, more are on their way. In voice calls they come one
/// by one. A read that is full leaves some waiting, so there must be no pause.
const BURST: Range<usize> = 3..MAX_DATAGRAMS;

/// Sockets that are read in one iteration. Others follow in the next one.
const MAX_EVENTS: usize = 64;

/// An `epoll_wait` that takes this long found no readable socket at first. To report 64 takes less.
const MIN_PAUSE: Duration = Duration::from_micros(20);

/// Pause after a burst. The datagrams that come meanwhile are read and sent together, by fewer system calls. Network
/// cards moderate their interrupts for the same reason.
const MODERATION: Duration = Duration::from_micros(20);

struct EventLoop {
    workers: Arc<Workers>,
    index: usize,
    link: Option<UdpSocket>,
    buffers: Buffers,
    outgoing: Outgoing,
    /// Counts iterations, and the pauses between them.
    iteration: u64,
}

/// The running thread of a worker. Dropping this ends the thread.
pub struct WorkerThread {
    /// The thread's end of this pair becomes readable once this one is dropped.
    stopper: UnixStream,
    end: oneshot::Receiver<io::Result<()>>,
}

/// Starts the threads of all workers, each with its socket of the link. If one cannot start, the others end.
pub fn start(
    workers: &Arc<Workers>,
    links: impl IntoIterator<Item = Option<UdpSocket>>,
) -> io::Result<Vec<WorkerThread>> {
    links.into_iter().enumerate().map(|(index, link)| start_one(workers, index, link)).collect()
}

fn start_one(workers: &Arc<Workers>, index: usize, link: Option<UdpSocket>) -> io::Result<WorkerThread> {
    let (stopper, stopped) = UnixStream::pair()?;
    let Worker { poller, clients, .. } = &workers.all[index];
    poller.add(&stopped, Readable::Stop.event())?;
    for family in Family::ALL {
        clients[family].iter().try_for_each(|socket| poller.add(socket, Readable::Clients(family).event()))?;
    }
    link.iter().try_for_each(|socket| poller.add(socket, Readable::Link.event()))?;

    let (workers, (ended, end)) = (workers.clone(), oneshot::channel());
    thread::Builder::new().name(format!("turn-{index}")).spawn(move || {
        let buffers = Buffers::new();
        let outgoing = Outgoing::new(buffers.addresses());
        let result = EventLoop { workers, index, link, buffers, outgoing, iteration: 0 }.run();
        drop(stopped);
        // The receiver is gone if the node no longer waits for its tasks.
        drop(ended.send(result));
    })?;
    Ok(WorkerThread { stopper, end })
}

impl WorkerThread {
    /// Ends the thread together with the supervisor's other tasks.
    pub fn supervise(self, supervisor: &Supervisor) {
        let (Self { stopper, mut end }, stop) = (self, supervisor.token());
        supervisor.spawn("TURN worker", async move {
            let result = tokio::select! {
                result = &mut end => result,
                () = stop.cancelled() => {
                    drop(stopper);
                    end.await
                }
            };
            result.unwrap_or_else(|_| Err(io::Error::other("panicked")))
        });
    }
}

impl EventLoop {
    fn run(mut self) -> io::Result<()> {
        let workers = self.workers.clone();
        let worker = &workers.all[self.index];
        let link = self.link.take();
        let mut events = [PollEvent::empty(); MAX_EVENTS];
        loop {
            let asked = Instant::now();
            let mut most = 0;
            let count = match worker.poller.wait(&mut events) {
                Err(Errno::EINTR) => continue,
                count => count?,
            };
            self.iteration += if asked.elapsed() >= MIN_PAUSE { 2 } else { 1 };
            for event in &events[..count] {
                let datagrams = match Readable::of(event) {
                    Readable::Relay(family, port) => {
                        let (Some(socket), Some(ip)) = (worker.relay(family, port), workers.shared.public()[family])
                        else {
                            continue;
                        };
                        let relay = SocketAddr::new(ip, port);
                        self.read(worker, &socket, |server, sockets, arrival, data, now| {
                            server.receive_from_peer(relay, arrival.from, data, now, sockets);
                        })
                    }
                    Readable::Clients(family) => {
                        let Some(socket) = &worker.clients[family] else { continue };
                        self.read(worker, socket, |server, sockets, arrival, datagram, now| {
                            server.receive(Client::over_udp(arrival.from, arrival.to), datagram, now, sockets);
                        })
                    }
                    Readable::Link => {
                        let Some(socket) = &link else { continue };
                        self.read(worker, socket, |server, sockets, _, datagram, now| {
                            server.receive_from_node(datagram, now, sockets);
                        })
                    }
                    Readable::Stop => return Ok(()),
                };
                most = most.max(datagrams);
            }
            if BURST.contains(&most) {
                thread::sleep(MODERATION);
            }
        }
    }

    /// Reads datagrams, lets the worker handle them, and sends the resulting ones. Returns how many were read.
    fn read(
        &mut self,
        worker: &Worker,
        socket: &UdpSocket,
        mut handle: impl FnMut(&mut Server, &mut Sockets<'_>, Arrival, &mut [u8], Now),
    ) -> usize {
        let datagrams = match self.buffers.read(socket, socket.is_busy(self.iteration)) {
            Ok(datagrams) => datagrams,
            // The socket may have been closed meanwhile, and another one opened for the same port.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return 0,
            Err(error) => {
                // The error is about a datagram that was sent earlier. Later ones can be read.
                tracing::debug!(%error, "could not read a datagram");
                return 0;
            }
        };
        socket.record_read(self.iteration, datagrams);
        let now = now();
        self.workers.run_into(worker, &mut self.outgoing, |server, sockets| {
            for (arrival, datagram) in self.buffers.datagrams() {
                handle(server, sockets, arrival, datagram, now);
            }
        });
        self.workers.flush(&mut self.outgoing, self.buffers.memory(), now);
        datagrams
    }
}
