//! The machine under each node: its place in turmoil's network, its wall clock, its disk's speed, and whether it runs.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, poll_fn};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{self, Handle};
use tokio::sync::watch;
use turmoil::net::{TcpListener, TcpStream, UdpSocket};
use waystation::domain::clock::Millis;
use waystation::platform::time;
use waystation::runtime::simulator::{self, Connection, Datagrams, Port, Simulator};
use waystation_store::volume::Access;

use crate::plan::Plan;
use crate::trace;

/// The true time at which a run begins: the start of 2030.
const EPOCH_MS: u64 = 1_893_456_000_000;

static MACHINES: OnceLock<Vec<Machine>> = OnceLock::new();

pub struct Machine {
    pub name: String,
    pub ip: IpAddr,
    region: usize,
    pub state: Mutex<State>,
    pub speed: watch::Sender<Speed>,
}

/// How long a disk takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speed {
    Normal,
    /// Each call takes up to this many milliseconds.
    Slow(u64),
    /// No change ends, but reads do.
    Stalled,
}

#[derive(Default)]
pub struct State {
    /// The runtime of the present process, by which its tasks find their machine.
    pub runtime: Option<runtime::Id>,
    pub clock_ahead_ms: i64,
    /// The tasks that wait for the end of a pause; `None` while the machine runs.
    pub paused: Option<Vec<Waker>>,
    /// The machines to which datagrams are lost. TCP would repeat its packets, so turmoil holds those back instead.
    pub unreachable: Vec<IpAddr>,
    /// Whether the region's load balancer sends callers here.
    pub takes_callers: bool,
}

impl Machine {
    /// Waits for as long as one call of the disk takes.
    pub fn delay(&self, access: Access) -> BoxFuture<'static, ()> {
        let mut speed = self.speed.subscribe();
        let most = match (*speed.borrow(), access) {
            (Speed::Slow(most), _) => most,
            (_, Access::Read) => 1,
            (_, Access::Write) => 8,
        };
        let done = tokio::time::sleep(Duration::from_millis(rand::random_range(0..=most)));
        async move {
            done.await;
            // The sender lives as long as the run.
            drop(speed.wait_for(|speed| access == Access::Read || *speed != Speed::Stalled).await);
        }
        .boxed()
    }
}

/// Creates the machines, and puts the nodes of this process on them.
pub fn install(plan: &Plan) -> &'static [Machine] {
    let machines = plan.nodes.iter().zip(1..).map(|(node, number)| Machine {
        name: node.name.clone(),
        ip: Ipv4Addr::new(198, 51, 100, number).into(),
        region: node.region,
        state: Mutex::default(),
        speed: watch::Sender::new(Speed::Normal),
    });
    simulator::install(&Turmoil);
    time::simulate(wall_clock);
    MACHINES.get_or_init(|| machines.collect())
}

/// The machine whose task is running.
pub fn current() -> Option<&'static Machine> {
    let runtime = Handle::try_current().ok()?.id();
    MACHINES.get()?.iter().find(|machine| machine.state.lock().runtime == Some(runtime))
}

/// The name of a region's load balancer.
pub fn balancer(region: usize) -> String {
    format!("region{region}.test")
}

pub fn wall_clock() -> Millis {
    let ahead = current().map_or(0, |machine| machine.state.lock().clock_ahead_ms);
    Millis(EPOCH_MS.saturating_add_signed(ahead)).plus(trace::now())
}

/// Returns the connections of a port of the present machine.
pub fn listen(port: u16) -> BoxStream<'static, TcpStream> {
    let listener = stream::once(TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))).filter_map(async |bound| bound.ok());
    let accept = async |listener: TcpListener| Some((listener.accept().await.ok()?.0, listener));
    listener.flat_map(move |listener| stream::unfold(listener, accept)).boxed()
}

struct Turmoil;

impl Simulator for Turmoil {
    fn accept(&self, port: Port) -> BoxStream<'static, Box<dyn Connection>> {
        current().into_iter().for_each(|machine| machine.state.lock().takes_callers |= port == Port::Regions);
        listen(number(port)).map(|tcp| Box::new(Tcp(tcp)) as _).boxed()
    }

    fn connect(&self, host: &str, port: Port) -> BoxFuture<'static, io::Result<Box<dyn Connection>>> {
        let is_behind = |machine: &&Machine| balancer(machine.region) == host && machine.state.lock().takes_callers;
        let behind = || MACHINES.get()?.iter().filter(is_behind).choose(&mut rand::rng()).map(|machine| machine.ip);
        let ip = host.parse().ok().or_else(behind);
        Box::pin(async move {
            let ip = ip.ok_or(io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(Tcp(TcpStream::connect((ip, number(port))).await?)) as _)
        })
    }

    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Datagrams>>> {
        Box::pin(async move {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?;
            Ok(Box::new(Udp { socket, address }) as _)
        })
    }

    fn pausable(&self, mut task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let Some(machine) = current() else { return task };
        Box::pin(poll_fn(move |context| {
            if let Some(waiting) = &mut machine.state.lock().paused {
                waiting.push(context.waker().clone());
                return Poll::Pending;
            }
            task.poll_unpin(context)
        }))
    }

    fn disk_delay(&self) -> BoxFuture<'static, ()> {
        let slow = current().filter(|machine| *machine.speed.borrow() != Speed::Normal);
        OptionFuture::from(slow.map(|machine| machine.delay(Access::Write))).map(drop).boxed()
    }
}

fn number(port: Port) -> u16 {
    match port {
        Port::Nodes => 7401,
        Port::Regions => 7402,
    }
}

struct Udp {
    socket: UdpSocket,
    address: SocketAddr,
}

impl Datagrams for Udp {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn send_to<'a>(&'a self, datagram: &'a [u8], to: SocketAddr) -> BoxFuture<'a, io::Result<usize>> {
        let is_lost = current().is_some_and(|machine| machine.state.lock().unreachable.contains(&to.ip()));
        Box::pin(async move { if is_lost { Ok(datagram.len()) } else { self.socket.send_to(datagram, to).await } })
    }

    fn recv_from<'a>(&'a self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<(usize, SocketAddr)>> {
        self.socket.recv_from(buffer).boxed()
    }

    fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.socket.try_recv_from(buffer)
    }
}

struct Tcp(TcpStream);

impl Connection for Tcp {
    fn peer(&self) -> IpAddr {
        self.0.peer_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
    }
}

impl AsyncRead for Tcp {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
