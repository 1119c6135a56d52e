//! Mailboxes for peers (`/waystation/mailbox/1.0.0`). Services never use each other, so this module only hands each
//! stream to the edge, which serves it like a WebSocket.

use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use libp2p::StreamProtocol;
use tokio::sync::SetOnce;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};

use super::circuit::Circuits;
use super::framing;
use super::ip::ip_of;
use super::refusal::StreamRefusal;
use super::streams::Connection;
use waystation_config::MemoryConfig;
use waystation_security::admission::{Connections, Permit};
use waystation_security::quota::Quota;

/// The protocol.
pub const MAILBOX: StreamProtocol = StreamProtocol::new("/waystation/mailbox/1.0.0");

/// The limits for the first message, which is a token or a handshake.
const FIRST_BYTES: usize = 32 << 10;
const FIRST_TIMEOUT: Duration = Duration::from_secs(10);

/// What a peer may send on a new yamux stream that nobody reads.
const WINDOW_BYTES: usize = 256 << 10;

/// A libp2p stream with Tokio's interface.
pub type PeerStream = Compat<libp2p::Stream>;

/// A mailbox stream that a peer has opened.
pub struct Opened {
    /// The peer's connection.
    pub connection: Arc<Connection>,
    /// The peer's address.
    pub address: IpAddr,
    /// The first message, without its length.
    pub first: Vec<u8>,
    /// The rest of the stream.
    pub stream: PeerStream,
}

/// The task that serves a stream until it ends.
pub trait Served: Future<Output = ()> + Send + Unpin {
    /// Whether data waits in either direction.
    fn is_backed_up(&self) -> bool;

    /// Whether a large incoming message waits for the memory budget.
    fn awaits_budget(&self) -> bool;

    /// The bytes that have been sent in large writes, of which QUIC accepts megabytes before anything backs up.
    fn bulk_bytes(&self) -> u64;
}

/// Checks a peer's limits and token, and returns the task that serves or refuses it.
pub type Serve = Box<dyn Fn(Opened) -> BoxFuture<'static, Box<dyn Served>> + Send + Sync>;

/// The mailbox streams of a node.
pub struct Mailboxes {
    pub(crate) serve: SetOnce<Serve>,
    circuits: Circuits,
    waiting_uploads: Quota<Connections>,
    max_waiting_uploads: usize,
}

impl Mailboxes {
    pub(crate) fn new(memory: &MemoryConfig, circuits: Circuits) -> Arc<Self> {
        let max_waiting_uploads = memory.part(8, usize::MAX) / WINDOW_BYTES;
        Arc::new(Self { serve: SetOnce::new(), circuits, waiting_uploads: Quota::default(), max_waiting_uploads })
    }

    /// Handles a stream of [`MAILBOX`] until it ends.
    pub(crate) async fn handle(
        self: Arc<Self>,
        connection: Arc<Connection>,
        mut stream: libp2p::Stream,
    ) -> Result<(), StreamRefusal> {
        let address = connection.address.and(ip_of(&connection.remote)).ok_or(StreamRefusal::Relayed)?;
        let first = tokio::time::timeout(FIRST_TIMEOUT, framing::next_length(&mut stream, FIRST_BYTES, FIRST_TIMEOUT));
        let Some(length) = first.await.map_err(|_| StreamRefusal::Slow)?? else { return Ok(()) };
        let first = framing::read_body(&mut stream, length, FIRST_TIMEOUT).await?;
        let opened = Opened { connection: connection.clone(), address, first, stream: stream.compat() };
        let mut served = self.serve.wait().await(opened).await;
        // The memory budget does not see what yamux and QUIC hold, so the stream also gives way as a circuit does.
        let (mut tracked, mut permit) = (self.circuits.backlog().track(), None);
        poll_fn(|context| {
            if served.poll_unpin(context).is_ready() {
                return Poll::Ready(Ok(()));
            }
            if !served.awaits_budget() {
                permit = None;
            } else if permit.is_none() {
                permit = Some(self.let_upload_wait(&connection)?);
            }
            let must_end = tracked.must_end(context, served.is_backed_up(), served.bulk_bytes());
            if must_end { Poll::Ready(Err(StreamRefusal::Memory)) } else { Poll::Pending }
        })
        .await
    }

    /// Waiting uploads may fill an eighth of the memory, and those of one address or subject half of that.
    fn let_upload_wait(&self, connection: &Connection) -> Result<Permit, StreamRefusal> {
        let (most, refusal) = (self.max_waiting_uploads, StreamRefusal::Memory);
        let own = connection.limit_key().map(|key| (Connections::Of(key), most / 2, refusal));
        self.waiting_uploads.take(1, own.into_iter().chain([(Connections::All, most, refusal)]))
    }
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;
    use libp2p::identity::Keypair;
    use libp2p::swarm::ConnectionId;

    use super::*;
    use crate::addresses::tests::addresses_of;
    use crate::context::tests::context;
    use waystation_config::Config;

    #[tokio::test]
    async fn waiting_uploads_are_limited_for_each_address_and_in_all() {
        let (config, peer) = (Config::from_pairs([("RELAY_MEMORY_BYTES", "256MiB")]).unwrap(), PeerId::random());
        let addresses = Arc::new(addresses_of(peer, &[], &[]));
        let circuits = Circuits::new(&config, Keypair::generate_ed25519(), addresses, context());
        let mailboxes = Mailboxes::new(&config.memory, circuits);
        let waiting_from = |host: u8| {
            let remote = format!("/ip4/192.0.2.{host}/tcp/1").parse().unwrap();
            let connection = Connection::inbound(peer, ConnectionId::new_unchecked(1), &remote);
            (0..200).flat_map(|_| mailboxes.let_upload_wait(&connection)).collect::<Vec<_>>()
        };
        assert_eq!([1, 2, 3].map(waiting_from).map(|permits| permits.len()), [64, 64, 0]);
        assert_eq!(waiting_from(3).len(), 64);
    }
}
