//! A TCP proxy in front of nodes. Tests point it to other nodes, cut its connections, or hold their data back.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// Accepts connections, and forwards each to one of its targets. Dropping it closes its port and all connections.
pub struct TcpProxy {
    /// Address of its port.
    pub address: SocketAddr,
    state: watch::Sender<State>,
    connections: Arc<Mutex<Connections>>,
    task: JoinHandle<()>,
}

#[derive(Clone, Default)]
struct State {
    targets: Vec<SocketAddr>,
    /// Number of cuts so far. A connection ends with the next one.
    cuts: u64,
    is_silent: bool,
    /// The time that a byte takes.
    byte_time: Duration,
    /// The bytes that a connection may carry in one direction, and whether one has reached them.
    budget: Option<usize>,
    has_stalled: Arc<AtomicBool>,
    /// Whether a connection that has used up its budget ends instead of stalling.
    breaks: bool,
}

/// Number of connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connections {
    /// Open now.
    pub open: usize,
    /// Most that were open at one time.
    pub most: usize,
}

impl TcpProxy {
    /// Starts a proxy. It forwards connections to the targets in turn, and to the next one if one refuses.
    pub async fn start(targets: &[SocketAddr]) -> Self {
        Self::start_at(([127, 0, 0, 1], 0).into(), targets).await
    }

    /// The same at this address.
    pub async fn start_at(address: SocketAddr, targets: &[SocketAddr]) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (state, watched) = watch::channel(State { targets: targets.to_vec(), ..State::default() });
        let connections = Arc::default();
        let task = tokio::spawn(accept(listener, watched, Arc::clone(&connections)));
        Self { address, state, connections, task }
    }

    /// Its address as a URL, which is how federated clusters name each other.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Forwards new connections to these targets. Open connections stay.
    pub fn forward_to(&self, targets: &[SocketAddr]) {
        self.state.send_modify(|state| state.targets = targets.to_vec());
    }

    /// Cuts all open connections. Nodes reconnect within moments, so use [`TcpProxy::disconnect`] to keep a link down.
    pub fn cut(&self) {
        self.state.send_modify(|state| (state.cuts, state.is_silent) = (state.cuts + 1, false));
    }

    /// Cuts all open connections, and forwards new ones to `target`.
    pub fn move_to(&self, target: SocketAddr) {
        self.forward_to(&[target]);
        self.cut();
    }

    /// Cuts all open connections, and new ones as soon as they are accepted.
    pub fn disconnect(&self) {
        self.forward_to(&[]);
        self.cut();
    }

    /// Keeps all connections open, and holds their data back until they are cut.
    pub fn silence(&self) {
        self.state.send_modify(|state| state.is_silent = true);
    }

    /// Forwards the data that it has held back, and all that follows.
    pub fn resume(&self) {
        self.state.send_modify(|state| state.is_silent = false);
    }

    /// Limits each direction of each connection to this rate.
    pub fn throttle(&self, bytes_per_second: u32) {
        self.state.send_modify(|state| state.byte_time = Duration::from_secs(1) / bytes_per_second);
    }

    /// Holds back what a connection carries in one direction beyond so many bytes.
    pub fn stall_after(&self, bytes: usize) {
        self.state.send_modify(|state| state.budget = Some(bytes));
    }

    /// Whether that has happened.
    pub fn has_stalled(&self) -> bool {
        self.state.borrow().has_stalled.load(Ordering::Relaxed)
    }

    /// Ends each connection that carries more than so many bytes in one direction.
    pub fn break_after(&self, bytes: usize) {
        self.state.send_modify(|state| (state.budget, state.breaks) = (Some(bytes), true));
    }

    /// How many connections there are and were.
    pub fn connections(&self) -> Connections {
        *self.connections.lock()
    }
}

impl Drop for TcpProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, state: watch::Receiver<State>, connections: Arc<Mutex<Connections>>) {
    let mut tasks = JoinSet::new();
    for number in 0..usize::MAX {
        let (client, _) = listener.accept().await.unwrap();
        tasks.spawn(forward(client, number, state.clone(), connections.clone()));
        while tasks.try_join_next().is_some() {}
    }
}

async fn forward(
    mut client: TcpStream,
    number: usize,
    mut state: watch::Receiver<State>,
    connections: Arc<Mutex<Connections>>,
) {
    let State { mut targets, cuts, byte_time, .. } = state.borrow().clone();
    let first = number.checked_rem(targets.len()).unwrap_or_default();
    targets.rotate_left(first);
    {
        let mut connections = connections.lock();
        connections.open += 1;
        connections.most = connections.most.max(connections.open);
    }
    let watched = state.clone();
    let copying = async {
        if let Some(mut node) = connect(&targets).await {
            let ((from_client, to_client), (mut from_node, to_node)) = (client.split(), node.split());
            let down = async {
                if byte_time.is_zero() {
                    return copy(from_node, to_client, watched.clone()).await;
                }
                // A slow line has a queue. A socket that is only read slowly may keep its window shut until 160 kB
                // have been read, and the node would take that for a client that has stopped.
                let (mut queue, queued) = tokio::io::duplex(1 << 20);
                let queuing = async { tokio::io::copy(&mut from_node, &mut queue).await.and(queue.shutdown().await) };
                tokio::try_join!(queuing, copy(queued, to_client, watched.clone())).map(drop)
            };
            tokio::try_join!(copy(from_client, to_node, watched.clone()), down).ok();
        }
    };
    tokio::select! {
        // Data that was held back must not pass if the test lifts a limit and cuts in one step.
        biased;
        _ = state.wait_for(|state| state.cuts != cuts) => {}
        () = copying => {}
    }
    // The client notices only after this, so its next connection is not counted beside this one.
    connections.lock().open -= 1;
}

async fn connect(targets: &[SocketAddr]) -> Option<TcpStream> {
    for target in targets {
        if let Ok(stream) = TcpStream::connect(target).await {
            return Some(stream);
        }
    }
    None
}

/// Copies until `from` ends, and then ends `to`.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut state: watch::Receiver<State>,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut carried = 0;
    loop {
        // A read ends where the budget does, so that every byte within the budget passes.
        let left = state.borrow().budget.filter(|budget| *budget > carried).map(|budget| budget - carried);
        let most = left.unwrap_or(usize::MAX).min(buffer.len());
        let length @ 1.. = from.read(&mut buffer[..most]).await? else { break };
        carried += length;
        if state.borrow().breaks && state.borrow().budget.is_some_and(|budget| carried > budget) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let delay = state.borrow().byte_time * length as u32;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let may_pass = |state: &State| {
            let stalls = state.budget.is_some_and(|budget| carried > budget);
            state.has_stalled.fetch_or(stalls, Ordering::Relaxed);
            !state.is_silent && !stalls
        };
        let is_open = state.wait_for(may_pass).await.is_ok();
        if !is_open {
            break;
        }
        to.write_all(&buffer[..length]).await?;
    }
    to.shutdown().await
}
