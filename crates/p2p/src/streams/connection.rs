//! A connection with a peer, as the services of the protocols see it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol, ping};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::ip::ip_of;
use waystation_config::Service;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_platform::time;
use waystation_security::admission::Permit;
use waystation_security::blocklist::Blocklist;
use waystation_security::limiter::DigestKey;

use super::record_format::{IDENTIFY, RecordFormat, RecordFormatProbe};
use super::request_kind::RequestKind;
use super::standing::{Admitted, NotAdmitted, Standing};

/// A peer that has been silent for this long is gone. At least two pings in a row have then timed out, so a peer on a
/// slow line may lose one.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of streams that wait to be opened on one connection.
const MAX_OPENING: usize = 256;

/// Why a stream was not opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The connection has ended.
    #[error("the connection has ended")]
    Closed,
    /// Too many are being opened on it.
    #[error("too many streams are being opened on the connection")]
    Busy,
    /// The peer does not speak the protocol, or did not answer.
    #[error("the peer does not take the stream")]
    Refused,
}

/// A future that runs in a connection's own task, such as a circuit.
pub type ConnectionFuture = BoxFuture<'static, ()>;

/// Receives the stream that was requested, or the error.
pub(super) type Reply = oneshot::Sender<Result<Stream, OpenError>>;

/// A connection with a peer that has proven its id.
pub struct Connection {
    /// The peer.
    pub peer: PeerId,
    /// Its id, unique in this process.
    pub id: ConnectionId,
    /// The peer's address as seen from here.
    pub remote: Multiaddr,
    /// Its IP address; limits use [`Connection::limit_key`]. `None` on connections over circuits.
    pub address: Option<AddressKey>,
    /// Whether it runs over a circuit, of this relay or another.
    pub relayed: bool,
    /// Counts it for the node, and for its address until the peer is admitted.
    pub(crate) permit: Mutex<Option<Permit>>,
    /// The peer's admission, once something has needed that.
    pub(crate) standing: OnceLock<Arc<Standing>>,
    /// Whether this relay opened it.
    is_outbound: bool,
    /// Finds out in which format the peer signs peer records.
    pub record_format_probe: RecordFormatProbe,
    /// Keeps the order of the peer's registrations and their removals while other nodes are asked.
    pub registering: tokio::sync::Mutex<()>,
    /// Number of gossipsub streams that this relay has opened on it.
    pub gossip_streams: AtomicU8,
    /// Whether the peer reports the default agent version of rust-libp2p.
    pub is_named_rust_libp2p: AtomicBool,
    /// Whether the peer reports that of kubo or of go-libp2p.
    pub is_named_go_libp2p: AtomicBool,
    /// When the peer last answered a ping, or connected, on the monotonic clock.
    answered: AtomicU64,
    /// When the peer last used it, on the monotonic clock.
    used: AtomicU64,
    /// When the last of the registrations made on it expires, on the monotonic clock.
    registered_until: AtomicU64,
    keep_alives: AtomicUsize,
    requests: [AtomicUsize; RequestKind::COUNT],
    queue: Mutex<Queue>,
}

/// Work for the connection's task.
#[derive(Default)]
struct Queue {
    streams: VecDeque<(StreamProtocol, Reply)>,
    futures: Vec<ConnectionFuture>,
    waker: Option<Waker>,
    closed: bool,
}

impl Connection {
    /// A connection that this relay opened.
    pub(super) fn outbound(peer: PeerId, id: ConnectionId, remote: &Multiaddr) -> Self {
        Self { is_outbound: true, ..Self::inbound(peer, id, remote) }
    }

    /// Whether its peer id or its address is on this list.
    #[must_use]
    pub fn is_blocked(&self, blocks: &Blocklist) -> bool {
        !blocks.is_empty()
            && (blocks.has_user(&self.peer.to_base58()) || ip_of(&self.remote).is_some_and(|ip| blocks.has_address(ip)))
    }

    /// The peer's admission to `service`, as far as it has been looked up.
    ///
    /// # Errors
    /// [`NotAdmitted`].
    pub fn admission(&self, service: Service) -> Result<Admitted, NotAdmitted> {
        self.standing.get().ok_or(NotAdmitted::Missing)?.check(service)
    }

    /// The user for whom the peer is admitted, if libp2p requires that.
    pub(crate) fn subject(&self) -> Option<DigestKey> {
        let standing = self.standing.get().filter(|standing| standing.is_required)?;
        Some(standing.check(Service::P2p).ok()?.subject)
    }

    /// Whether libp2p requires an admission that the peer does not have.
    #[must_use]
    pub fn is_stranger(&self) -> bool {
        self.standing.get().is_some_and(|standing| standing.is_required && standing.check(Service::P2p).is_err())
    }

    /// The key by which its limits count: the subject of an admitted peer, or else its address.
    #[must_use]
    pub fn limit_key(&self) -> Option<AddressKey> {
        self.subject().map(|subject| AddressKey::of_subject(subject.0)).or(self.address)
    }

    /// Has the peer's admission checked again.
    pub(crate) fn review_admission(&self) {
        if let Some(standing) = self.standing.get() {
            standing.changed.notify_one();
        }
    }

    /// A connection that the peer opened.
    pub(crate) fn inbound(peer: PeerId, id: ConnectionId, remote: &Multiaddr) -> Self {
        let now = time::monotonic().0;
        let relayed = remote.iter().any(|part| part == Protocol::P2pCircuit);
        Self {
            peer,
            id,
            remote: remote.clone(),
            address: if relayed { None } else { ip_of(remote).map(AddressKey::from) },
            relayed,
            permit: Mutex::default(),
            standing: OnceLock::new(),
            is_outbound: false,
            record_format_probe: RecordFormatProbe::default(),
            registering: tokio::sync::Mutex::default(),
            gossip_streams: AtomicU8::new(0),
            is_named_rust_libp2p: AtomicBool::new(false),
            is_named_go_libp2p: AtomicBool::new(false),
            answered: AtomicU64::new(now),
            used: AtomicU64::new(now),
            registered_until: AtomicU64::new(0),
            keep_alives: AtomicUsize::new(0),
            requests: Default::default(),
            queue: Mutex::default(),
        }
    }

    /// Opens a stream to the peer. The swarm gives the negotiation ten seconds.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open(&self, protocol: StreamProtocol) -> Result<Stream, OpenError> {
        let (reply, opened) = oneshot::channel();
        {
            let mut queue = self.queue.lock();
            if queue.closed {
                return Err(OpenError::Closed);
            }
            if queue.streams.len() >= MAX_OPENING {
                return Err(OpenError::Busy);
            }
            queue.streams.push_back((protocol, reply));
        }
        self.wake();
        opened.await.unwrap_or(Err(OpenError::Closed))
    }

    /// Runs `future`, which reads and writes streams of this connection, in the connection's own task, so that data is
    /// forwarded without waking another task. If the connection ends, `future` continues in a task of its own, because
    /// data that arrived before can still be read.
    ///
    /// # Errors
    /// Returns `future` if the connection has ended.
    pub fn spawn(&self, future: ConnectionFuture) -> Result<(), ConnectionFuture> {
        {
            let mut queue = self.queue.lock();
            if queue.closed {
                return Err(future);
            }
            queue.futures.push(future);
        }
        self.wake();
        Ok(())
    }

    /// The format in which the peer signs peer records. If it is not known yet, the peer is asked, which takes a few
    /// seconds at most.
    pub async fn record_format(&self) -> RecordFormat {
        self.record_format_probe.get(self.open(IDENTIFY)).await
    }

    /// Whether it has ended. Data that the peer sent before may still be readable.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.queue.lock().closed
    }

    /// Records the result of a ping. Returns whether the peer is gone. `now` is from the monotonic clock.
    pub(crate) fn record_ping(&self, result: &Result<Duration, ping::Failure>, now: Millis) -> bool {
        let timed_out = match result {
            Ok(_) => {
                self.answered.store(now.0, Ordering::Relaxed);
                false
            }
            Err(ping::Failure::Timeout) => true,
            // The stream for the ping was not opened in time.
            Err(ping::Failure::Other { error }) => {
                error.downcast_ref().is_some_and(|error: &io::Error| error.kind() == io::ErrorKind::TimedOut)
            }
            Err(ping::Failure::Unsupported) => false,
        };
        timed_out && now.since(Millis(self.answered.load(Ordering::Relaxed))) >= SILENCE_TIMEOUT
    }

    /// Records that the peer uses it. `now` is from the monotonic clock.
    pub fn record_use(&self, now: Millis) {
        self.used.fetch_max(now.0, Ordering::Relaxed);
    }

    /// Records a registration that was made on it, and expires at this time of the monotonic clock.
    pub fn record_registration(&self, expires: Millis) {
        self.registered_until.fetch_max(expires.0, Ordering::Relaxed);
    }

    /// Whether a registration was made on it that has not expired by `now`. The peer may have removed it since.
    #[must_use]
    pub fn has_registration(&self, now: Millis) -> bool {
        now.0 < self.registered_until.load(Ordering::Relaxed)
    }

    /// Whether the peer has not used it for `timeout`. Pings and identify do not count. `now` is from the monotonic
    /// clock.
    pub(super) fn is_idle(&self, timeout: Duration, now: Millis) -> bool {
        // Acquires the time of use that a dropped `KeepAlive` has recorded.
        if self.keep_alives.load(Ordering::Acquire) > 0 {
            return false;
        }
        // A peer may renew its registration only when that has expired.
        let expired = if self.has_registration(now) { 0 } else { self.registered_until.load(Ordering::Relaxed) };
        now.since(Millis(self.used.load(Ordering::Relaxed).max(expired))) >= timeout
    }

    /// Whether the swarm must not close it for being idle: the peer opened it, is using it, or has registered on it, and
    /// so is expected to renew that here.
    pub(super) fn is_kept(&self) -> bool {
        !self.is_outbound
            || self.keep_alives.load(Ordering::Relaxed) > 0
            || self.registered_until.load(Ordering::Relaxed) > 0
    }

    /// Takes the futures that were added since the last call.
    pub(super) fn new_futures(&self) -> Vec<ConnectionFuture> {
        std::mem::take(&mut self.queue.lock().futures)
    }

    /// Takes the next stream to open. If there is none, `waker` is woken when there is one.
    pub(super) fn next_stream(&self, waker: &Waker) -> Option<(StreamProtocol, Reply)> {
        let mut queue = self.queue.lock();
        let next = queue.streams.pop_front();
        if next.is_none() && !queue.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            queue.waker = Some(waker.clone());
        }
        next
    }

    fn wake(&self) {
        let waker = self.queue.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Closes the queue, so that no more streams are opened. Returns the futures that had not started.
    pub(super) fn close(&self) -> Vec<ConnectionFuture> {
        let (streams, futures) = {
            let mut queue = self.queue.lock();
            queue.closed = true;
            queue.waker = None;
            (std::mem::take(&mut queue.streams), std::mem::take(&mut queue.futures))
        };
        // Dropped outside the lock, because each drop wakes a caller.
        drop(streams);
        self.review_admission();
        futures
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("peer", &self.peer).field("id", &self.id).finish_non_exhaustive()
    }
}

/// While one of these exists, its connection is in use, and not closed for being idle.
#[derive(Debug)]
pub struct KeepAlive(Arc<Connection>);

impl KeepAlive {
    /// Keeps this connection open.
    #[must_use]
    pub fn new(connection: &Arc<Connection>) -> Self {
        connection.keep_alives.fetch_add(1, Ordering::Relaxed);
        Self(connection.clone())
    }

    /// The connection.
    #[must_use]
    pub fn connection(&self) -> &Arc<Connection> {
        &self.0
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.0.record_use(time::monotonic());
        self.0.keep_alives.fetch_sub(1, Ordering::Release);
    }
}

/// The permit for one request on a connection. Dropping it makes room for another.
#[derive(Debug)]
pub struct RequestPermit(Arc<Connection>, RequestKind);

impl RequestPermit {
    /// Takes a permit, unless the connection has as many requests of this kind as it may.
    #[must_use]
    pub fn acquire(connection: &Arc<Connection>, kind: RequestKind) -> Option<Self> {
        let before = connection.requests[kind as usize].fetch_add(1, Ordering::Relaxed);
        // Created in any case, because dropping it decrements the count.
        let permit = Self(connection.clone(), kind);
        (before < kind.limit()).then_some(permit)
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.requests[self.1 as usize].fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection() -> Arc<Connection> {
        let remote = "/ip4/192.0.2.1/tcp/1".parse().unwrap();
        Arc::new(Connection::inbound(PeerId::random(), ConnectionId::new_unchecked(1), &remote))
    }

    #[test]
    fn a_peer_is_gone_once_its_pings_have_timed_out_for_a_minute() {
        let (connection, start) = (connection(), time::monotonic());
        let fails = |failure, secs| connection.record_ping(&Err(failure), start.plus(Duration::from_secs(secs)));
        let other = |kind: io::ErrorKind| ping::Failure::Other { error: Box::new(io::Error::from(kind)) };
        assert!(!connection.record_ping(&Ok(Duration::ZERO), start));
        assert!(!fails(ping::Failure::Timeout, 59));
        assert!(fails(ping::Failure::Timeout, 60) && fails(other(io::ErrorKind::TimedOut), 60));
        assert!(!fails(other(io::ErrorKind::UnexpectedEof), 99), "some peers close the stream after each ping");
        assert!(!fails(ping::Failure::Unsupported, 99));
        assert!(!connection.record_ping(&Ok(Duration::ZERO), start.plus(Duration::from_secs(99))));
        assert!(!fails(ping::Failure::Timeout, 120));
    }

    #[test]
    fn a_connection_is_idle_some_time_after_its_last_use() {
        const TIMEOUT: Duration = Duration::from_secs(300);
        let connection = connection();
        let is_idle_in = |secs| connection.is_idle(TIMEOUT, time::monotonic().plus(Duration::from_secs(secs)));
        assert!(!is_idle_in(200) && is_idle_in(300));
        let (first, second) = (KeepAlive::new(&connection), KeepAlive::new(&connection));
        drop(first);
        assert!(!is_idle_in(9999));
        drop(second);
        assert!(!is_idle_in(200) && is_idle_in(300));
        connection.record_registration(time::monotonic().plus(Duration::from_secs(7200)));
        assert!(is_idle_in(7100), "the peer may have unregistered");
        assert!(!is_idle_in(7400) && is_idle_in(7500));
    }
}
