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
use tokio::sync::{SetOnce, oneshot};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};

use super::circuit::Circuits;
use super::framing;
use super::ip::ip_of;
use super::refusal::StreamRefusal;
use super::streams::Connection;

/// The protocol.
pub const MAILBOX: StreamProtocol = StreamProtocol::new("/waystation/mailbox/1.0.0");

/// The limits for the first message, which is a token or a handshake.
const FIRST_BYTES: usize = 32 << 10;
const FIRST_TIMEOUT: Duration = Duration::from_secs(10);

/// A libp2p stream with Tokio's interface.
pub type PeerStream = Compat<libp2p::Stream>;

/// A mailbox stream that a peer has opened.
#[non_exhaustive]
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
    /// Whether data waits in either direction, and how many bytes have passed so far.
    fn backlog(&self) -> (bool, u64);
}

/// Checks a peer's limits and token, and returns the task that serves or refuses it.
pub type Serve = Box<dyn Fn(Opened) -> BoxFuture<'static, Box<dyn Served>> + Send + Sync>;

/// Handles a stream of [`MAILBOX`] until it ends.
pub(crate) async fn handle(
    serve: Arc<SetOnce<Serve>>,
    circuits: Circuits,
    connection: Arc<Connection>,
    mut stream: libp2p::Stream,
) -> Result<(), StreamRefusal> {
    let address = connection.address.and(ip_of(&connection.remote)).ok_or(StreamRefusal::Relayed)?;
    let first = tokio::time::timeout(FIRST_TIMEOUT, framing::next_length(&mut stream, FIRST_BYTES, FIRST_TIMEOUT));
    let Some(length) = first.await.map_err(|_| StreamRefusal::Slow)?? else { return Ok(()) };
    let first = framing::read_body(&mut stream, length, FIRST_TIMEOUT).await?;
    let opened = Opened { connection: connection.clone(), address, first, stream: stream.compat() };
    let mut served = serve.wait().await(opened).await;
    let (report, ended) = oneshot::channel();
    let serving = async move {
        // The memory budget does not see what yamux and QUIC hold, so the stream also gives way as a circuit does.
        let mut tracked = circuits.backlog().track();
        let outcome = poll_fn(|context| {
            if served.poll_unpin(context).is_ready() {
                return Poll::Ready(Ok(()));
            }
            let (is_backed_up, bytes) = served.backlog();
            let must_end = tracked.must_end(context, is_backed_up, bytes);
            if must_end { Poll::Ready(Err(StreamRefusal::Memory)) } else { Poll::Pending }
        });
        // Nobody listens once the node stops.
        let _ = report.send(outcome.await);
    };
    if let Err(serving) = connection.spawn(serving.boxed()) {
        serving.await;
    }
    ended.await.unwrap_or(Ok(()))
}
