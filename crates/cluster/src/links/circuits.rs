//! Circuits between libp2p peers that are connected to two different nodes. Each circuit is a gRPC call on a connection
//! apart from the links, so that a circuit that nobody reads does not delay their frames.
//!
//! A call begins with the two peers to connect, and with the status as the reply. Then it carries bytes in both
//! directions, each until its end is announced. A call that breaks off before that has lost the rest of the bytes, so
//! it counts as an error, not as an orderly end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::stream::BoxStream;
use futures::{AsyncRead, AsyncWrite, Stream, StreamExt};
use http::uri::PathAndQuery;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::PollSender;
use tonic::client::Grpc;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::proto::{CircuitEnd, CircuitOpen, CircuitPart, circuit_part::Part};
use crate::quota::CallingRelay;
use waystation_domain::ids::NodeRun;

use super::client::{circuits_channel, hello};
use super::{AskError, Inner, Link, Links};

const CIRCUIT: PathAndQuery = PathAndQuery::from_static("/waystation.cluster.v1.Cluster/Circuit");

/// Most bytes in one message.
const PART_BYTES: usize = 64 << 10;

/// Largest message on the wire: its bytes and their protobuf framing.
pub const PART_LIMIT: usize = PART_BYTES + 1024;

/// Most messages that wait to be sent: one in flight, and one behind it.
pub const PARTS: usize = 2;

/// Handler for circuits that other nodes request. Called in the order of arrival; must not block.
pub trait CircuitHandler: Send + Sync {
    /// Connects the remote half of a circuit to a libp2p peer here. The handler must first report the status with
    /// [`RemoteHalf::answer`].
    ///
    /// `relay`: the relay of a federated cluster that requests the circuit, to a peer at any node of this one.
    fn circuit(&self, relay: Option<CallingRelay>, open: CircuitOpen, half: RemoteHalf);
}

impl Links {
    /// Sets the handler for circuits. Later calls have no effect.
    pub fn set_circuit_handler(&self, handler: Arc<dyn CircuitHandler>) {
        self.inner.circuits.fill(handler);
    }

    /// The handler for circuits, once it has started.
    #[must_use]
    pub fn circuit_handler(&self) -> Option<Arc<dyn CircuitHandler>> {
        self.inner.circuits.get()
    }

    /// Asks this run of a node to connect a circuit. Returns the remote half, or the status with which the node
    /// refuses.
    ///
    /// # Errors
    /// [`AskError`], after `timeout` at the latest.
    pub async fn circuit(
        &self,
        to: &NodeRun,
        mut open: CircuitOpen,
        timeout: Duration,
    ) -> Result<Result<RemoteHalf, i32>, AskError> {
        let link = self.inner.link_to(to)?;
        open.hello = Some(hello(&self.inner));
        Ok(tokio::time::timeout(timeout, call(&self.inner, &link, open)).await??)
    }
}

async fn call(inner: &Arc<Inner>, link: &Arc<Link>, open: CircuitOpen) -> Result<Result<RemoteHalf, i32>, Status> {
    let channel = link.circuits.get_or_init(|| circuits_channel(inner, link)).clone();
    let mut grpc = Grpc::new(channel).max_decoding_message_size(PART_LIMIT);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let (sender, parts) = mpsc::channel(PARTS);
    let first = futures::stream::iter([CircuitPart { part: Some(Part::Open(open)) }]);
    let request = Request::new(first.chain(ReceiverStream::new(parts)));
    let codec = ProstCodec::<CircuitPart, CircuitPart>::default();
    let mut incoming = grpc.streaming(request, CIRCUIT, codec).await?.into_inner();
    Ok(status(&mut incoming).await?.map(|()| RemoteHalf::new(sender, incoming)))
}

/// The status of a circuit that has been connected (circuit relay version 2, "Status codes").
const OK: i32 = 100;

/// Reads the first message of the reply: success, or the status with which the circuit is refused.
///
/// # Errors
/// If the call fails before the status arrives.
pub async fn status(answer: &mut Streaming<CircuitPart>) -> Result<Result<(), i32>, Status> {
    match answer.message().await?.and_then(|part| part.part) {
        Some(Part::Status(OK)) => Ok(Ok(())),
        Some(Part::Status(refused)) => Ok(Err(refused)),
        _ => Err(Status::internal("no status for the circuit")),
    }
}

/// The half of a circuit that is at another node, or in another cluster. It can be read and written.
pub struct RemoteHalf {
    outgoing: PollSender<CircuitPart>,
    incoming: BoxStream<'static, Result<CircuitPart, Status>>,
    current: Bytes,
    ended: bool,
}

impl RemoteHalf {
    /// Builds the half from the two directions of its call.
    pub fn new(
        outgoing: mpsc::Sender<CircuitPart>,
        incoming: impl Stream<Item = Result<CircuitPart, Status>> + Send + 'static,
    ) -> Self {
        let incoming = incoming.boxed();
        Self { outgoing: PollSender::new(outgoing), incoming, current: Bytes::new(), ended: false }
    }

    /// Reports the status of the circuit to the other node. Bytes may follow only if it is `OK`.
    pub async fn answer(&mut self, status: i32) {
        if let Some(sender) = self.outgoing.get_ref() {
            // If this fails, the other node has closed the call.
            let _ = sender.send(CircuitPart { part: Some(Part::Status(status)) }).await;
        }
    }

    fn send(&mut self, cx: &mut Context<'_>, part: impl FnOnce() -> Part) -> Poll<io::Result<()>> {
        let broken = || io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.outgoing.poll_reserve(cx)).map_err(|_| broken())?;
        Poll::Ready(self.outgoing.send_item(CircuitPart { part: Some(part()) }).map_err(|_| broken()))
    }
}

impl AsyncRead for RemoteHalf {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        while self.current.is_empty() {
            if self.ended {
                return Poll::Ready(Ok(0));
            }
            match ready!(self.incoming.poll_next_unpin(cx)) {
                Some(Ok(CircuitPart { part: Some(Part::Data(bytes)) })) => self.current = bytes,
                Some(Ok(CircuitPart { part: Some(Part::End(_)) })) => self.ended = true,
                Some(Ok(_)) => return Poll::Ready(Err(io::ErrorKind::InvalidData.into())),
                Some(Err(status)) => return Poll::Ready(Err(io::Error::other(status))),
                None => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            }
        }
        let taken = self.current.len().min(buffer.len());
        self.current.copy_to_slice(&mut buffer[..taken]);
        Poll::Ready(Ok(taken))
    }
}

impl AsyncWrite for RemoteHalf {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let part = &bytes[..bytes.len().min(PART_BYTES)];
        ready!(self.send(cx, || Part::Data(Bytes::copy_from_slice(part))))?;
        Poll::Ready(Ok(part.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Nothing to do: the call sends each message as soon as it can.
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.outgoing.is_closed() {
            ready!(self.send(cx, || Part::End(CircuitEnd {})))?;
            self.outgoing.close();
        }
        Poll::Ready(Ok(()))
    }
}

impl Inner {
    /// Passes another node's call to the handler for circuits. Its first message, `open`, has been read.
    pub fn answer_circuit(
        &self,
        open: CircuitOpen,
        parts: Streaming<CircuitPart>,
    ) -> Result<ReceiverStream<CircuitPart>, Status> {
        let handler = self.circuits.get().ok_or_else(|| Status::unavailable("this node keeps no circuits"))?;
        let (sender, answer) = mpsc::channel(PARTS);
        handler.circuit(None, open, RemoteHalf::new(sender, parts));
        Ok(ReceiverStream::new(answer))
    }
}
