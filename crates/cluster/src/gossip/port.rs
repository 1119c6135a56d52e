//! The UDP socket of gossip: seals what is sent, opens what arrives, and tells heartbeats from the library's messages.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::heartbeat::Heartbeat;
use crate::partition::Partition;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::{Metrics, count};
use waystation_observe::problems::Kind;
use waystation_runtime::simulator::Datagrams;
use waystation_wire::gossip::{Reassembler, Rejected, SealError, Sealer, UNFRAGMENTED_BYTES};

/// Most messages that wait for the library: those of about two seconds of quick gossip, and at most 8 MiB.
const MAX_WAITING_MESSAGES: usize = 128;

/// Most datagrams that one call of [`Port::take_waiting`] reads, so that a flood cannot keep it from returning.
const MAX_DATAGRAMS_AT_ONCE: usize = 1024;

/// A message for the library, with its sender.
pub(super) type Payload = (SocketAddr, Vec<u8>);

/// The socket. The library gets its messages only while this is read, so heartbeats never wait behind them.
pub struct Port {
    sealed: Arc<Sealed>,
    reassembler: Reassembler,
    library: mpsc::Sender<Payload>,
    buffer: Vec<u8>,
}

/// The part of the socket that the library's transport shares.
pub(super) struct Sealed {
    socket: Box<dyn Datagrams>,
    sealer: Sealer,
    partition: Partition,
    vacated: Mutex<HashSet<SocketAddr>>,
    metrics: Arc<Metrics>,
    warnings: Mutex<LogLimiter>,
}

impl Port {
    /// Uses `socket` and the key of `sealer`. Traffic with nodes that are blocked in `partition` is dropped. Also
    /// returns the library's ends.
    pub(super) fn new(
        socket: Box<dyn Datagrams>,
        sealer: Sealer,
        partition: Partition,
        metrics: Arc<Metrics>,
    ) -> (Self, Arc<Sealed>, mpsc::Receiver<Payload>) {
        let warnings = Mutex::new(LogLimiter::once_a_minute());
        let sealed = Arc::new(Sealed { socket, sealer, partition, vacated: Mutex::default(), metrics, warnings });
        let (library, messages) = mpsc::channel(MAX_WAITING_MESSAGES);
        let buffer = vec![0; UNFRAGMENTED_BYTES];
        (Self { sealed: sealed.clone(), reassembler: Reassembler::default(), library, buffer }, sealed, messages)
    }

    /// Sets the addresses that nodes have given up. The library would call them for an hour, as it calls dead nodes,
    /// and alarm the node of another cluster that has got one of them.
    pub fn set_vacated(&self, addresses: HashSet<SocketAddr>) {
        *self.sealed.vacated.lock() = addresses;
    }

    /// Sends a heartbeat. One that cannot be sent is counted.
    pub async fn send(&self, to: SocketAddr, heartbeat: &Heartbeat) {
        if !self.sealed.is_blocked(to)
            && let Err(error) = self.sealed.send(to, &heartbeat.to_payload()).await
        {
            self.sealed.reject("unsent", Some(&error));
        }
    }

    /// Waits for a heartbeat, and passes on the library's messages meanwhile. The future can be dropped without losing
    /// either.
    ///
    /// # Errors
    /// If the socket is broken.
    pub async fn recv(&mut self) -> io::Result<(SocketAddr, Heartbeat)> {
        loop {
            let received = self.sealed.socket.recv_from(&mut self.buffer).await;
            if let Some(heartbeat) = self.accept(received)? {
                return Ok(heartbeat);
            }
        }
    }

    /// Returns the heartbeats that have arrived, without waiting.
    ///
    /// # Errors
    /// If the socket is broken.
    pub fn take_waiting(&mut self) -> io::Result<Vec<(SocketAddr, Heartbeat)>> {
        let mut heartbeats = Vec::new();
        for _ in 0..MAX_DATAGRAMS_AT_ONCE {
            match self.sealed.socket.try_recv_from(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                received => heartbeats.extend(self.accept(received)?),
            }
        }
        Ok(heartbeats)
    }

    /// Handles one datagram. Returns the heartbeat that it completes, if any.
    fn accept(&mut self, received: io::Result<(usize, SocketAddr)>) -> io::Result<Option<(SocketAddr, Heartbeat)>> {
        let (length, from) = match received {
            Ok(received) => received,
            Err(error) if is_passing(&error) => {
                self.sealed.reject("unreceived", Some(&error));
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let Some(payload) = self.open(from, length) else { return Ok(None) };
        match Heartbeat::from_payload(&payload) {
            Some(Ok(heartbeat)) => return Ok(Some((from, heartbeat))),
            Some(Err(error)) => self.sealed.reject("malformed", Some(&error)),
            None => {
                if let Err(mpsc::error::TrySendError::Full(_)) = self.library.try_send((from, payload)) {
                    self.sealed.reject("lost", None);
                }
            }
        }
        Ok(None)
    }

    /// Decrypts the datagram in the buffer. Returns the message once all its datagrams have arrived.
    fn open(&mut self, from: SocketAddr, length: usize) -> Option<Vec<u8>> {
        let sealed = &self.sealed;
        if sealed.is_blocked(from) {
            return None;
        }
        let part = sealed.sealer.open(self.buffer.get(..length).unwrap_or_default());
        let part = part.inspect_err(|rejected| sealed.refuse(from, *rejected)).ok()?;
        if part.by_secondary {
            sealed.metrics.used_secondary("cluster");
        }
        let whole = self.reassembler.add(from, part, Instant::now().into_std());
        for _ in 0..self.reassembler.take_dropped() {
            sealed.reject("unfinished", None);
        }
        whole
    }
}

impl Sealed {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Seals and sends a message. Returns the number of bytes sent.
    pub async fn send(&self, to: SocketAddr, payload: &[u8]) -> Result<usize, SealError> {
        let mut sent = 0;
        for datagram in self.sealer.seal(payload, rand::random)? {
            match self.socket.send_to(&datagram, to).await {
                Ok(length) => sent += length,
                // An unreachable address is a problem of that node, not of the socket.
                Err(error) => self.reject("unsent", Some(&error)),
            }
        }
        Ok(sent)
    }

    /// See [`Port::set_vacated`].
    pub fn is_vacated(&self, address: SocketAddr) -> bool {
        self.vacated.lock().contains(&address)
    }

    /// Whether traffic with `address` is blocked. It is counted, but not logged, because it is blocked on purpose.
    pub fn is_blocked(&self, address: SocketAddr) -> bool {
        let is_blocked = self.partition.is_blocked(address);
        if is_blocked {
            count(&self.metrics.cluster.gossip_rejected, "cut");
        }
        is_blocked
    }

    /// Drops a datagram that cannot be opened. If a node has sent it, that is a problem.
    fn refuse(&self, from: SocketAddr, rejected: Rejected) {
        self.reject(rejected.reason(), Some(&rejected));
        if rejected != Rejected::Malformed {
            self.metrics.problems.raise(Kind::NodeRefused, rejected.reason(), format_args!("{from} sends {rejected}"));
        }
    }

    /// Counts a dropped message, and logs it at most once a minute for each reason.
    pub fn reject(&self, reason: &'static str, why: Option<&dyn std::error::Error>) {
        count(&self.metrics.cluster.gossip_rejected, reason);
        if let Some(left_out) = self.warnings.lock().pass(reason, Instant::now()) {
            let why = why.map(ToString::to_string);
            tracing::warn!(reason, why, left_out, "dropped a gossip message");
        }
    }
}

/// Whether a UDP socket still works after this error: the destination was unreachable, or memory was short.
fn is_passing(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionRefused, ConnectionReset, HostUnreachable, Interrupted, NetworkUnreachable, OutOfMemory,
    };
    matches!(
        error.kind(),
        ConnectionRefused | ConnectionReset | HostUnreachable | Interrupted | NetworkUnreachable | OutOfMemory
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_wire::gossip::UNFRAGMENTED_BYTES;

    #[tokio::test]
    async fn a_long_message_is_sent_in_datagrams_that_need_no_fragments() {
        let sealer = || Sealer::new(&[1; 32], &"c".parse().unwrap()).unwrap();
        let bind = async || waystation_runtime::simulator::bind_udp(([127, 0, 0, 1], 0).into()).await.unwrap();
        let (_port, sealed, _) = Port::new(bind().await, sealer(), Partition::default(), Metrics::new());
        let other = bind().await;
        let from = other.local_addr().unwrap();

        let payload = vec![7; 10_000];
        sealed.send(from, &payload).await.unwrap();
        let mut reassembler = Reassembler::default();
        let mut buffer = vec![0; 2 * UNFRAGMENTED_BYTES];
        let now = Instant::now();
        let whole = loop {
            let (length, _) = other.recv_from(&mut buffer).await.unwrap();
            assert!(length <= UNFRAGMENTED_BYTES);
            if let Some(whole) = reassembler.add(from, sealer().open(&buffer[..length]).unwrap(), now.into_std()) {
                break whole;
            }
        };
        assert_eq!(whole, payload);
    }
}
