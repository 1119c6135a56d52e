//! Gives gRPC one type of byte stream for all connections between clusters, whether they run over TCP or inside a
//! WebSocket. The stream also records every read as [`Progress`].

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::progress::Progress;
use waystation_cluster::links::stream::Origin;
use waystation_cluster::quota::Permit;
pub use waystation_runtime::listener::Io;

/// A connection whose TLS and WebSocket handshakes, if any, are complete.
pub struct Transport {
    bytes: Box<dyn Io>,
    pub info: TransportInfo,
    _permit: Option<Permit>,
}

/// The details of a connection that are available to each gRPC call on it.
#[derive(Debug, Clone, Default)]
pub struct TransportInfo {
    pub origin: Origin,
    pub progress: Progress,
    /// Whether the connection was accepted as a WebSocket.
    pub is_tunnelled: bool,
}

impl Transport {
    /// Wraps a connection. `permit` is released when it closes.
    pub fn new(bytes: impl Io, origin: Origin, permit: Option<Permit>) -> Self {
        Self { bytes: Box::new(bytes), info: TransportInfo { origin, ..TransportInfo::default() }, _permit: permit }
    }
}

impl Connected for Transport {
    type ConnectInfo = TransportInfo;

    fn connect_info(&self) -> TransportInfo {
        self.info.clone()
    }
}

impl AsyncRead for Transport {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.bytes).poll_read(cx, buf))?;
        self.info.progress.received(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.bytes).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.bytes).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.bytes.is_write_vectored()
    }
}
