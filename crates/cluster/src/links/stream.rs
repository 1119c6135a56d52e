//! The transport of a link: a TCP connection, with or without TLS.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client;
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use super::client::HTTP2_FRAME_BYTES;
use crate::quota::Permit;
use waystation_runtime::listener::Socket;
use waystation_runtime::simulator::Connection;
use waystation_security::federation_tls::PresentedCertificates;

/// Most bytes that are read from the socket at once.
const READ_BYTES: usize = 128 << 10;

/// Most bytes that are encrypted for one write: a whole HTTP/2 frame. Each write may wake the other node.
const WRITE_BYTES: usize = HTTP2_FRAME_BYTES as usize + 1024;

/// A TCP connection with a read buffer. Without one, rustls makes at least one system call for each record of 16 KiB.
pub type Tcp = BufReader<AnyTcp>;

/// A TCP connection, real or simulated.
pub type AnyTcp = Either<TcpStream, Box<dyn Connection>>;

/// Gives a connection its read buffer.
#[must_use]
pub fn buffered(tcp: AnyTcp) -> Tcp {
    BufReader::with_capacity(READ_BYTES, tcp)
}

/// A connection between two nodes.
pub struct NodeStream {
    /// Plain TCP, allowed on loopback only, or TLS.
    bytes: Socket<Tcp>,
    /// Permit of an accepted connection, if their number is limited. It is released when the connection closes.
    _permit: Option<Permit>,
}

/// Origin of a connection, known before its first message.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    /// Certificates that the other side showed.
    pub shown: PresentedCertificates,
    /// Address of the other side. `None` if it has already disconnected.
    pub address: Option<IpAddr>,
}

impl AsyncRead for NodeStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_read(cx, buf)
    }
}

impl AsyncWrite for NodeStream {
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

impl NodeStream {
    /// Wraps a connection.
    #[must_use]
    pub fn new(bytes: Socket<Tcp>) -> Self {
        Self { bytes, _permit: None }
    }

    /// The socket of the connection.
    #[must_use]
    pub fn tcp(&self) -> &AnyTcp {
        match &self.bytes {
            Either::Left(tcp) => tcp.get_ref(),
            Either::Right(tls) => tls.get_ref().0.get_ref(),
        }
    }

    /// Wraps a connection without TLS.
    #[must_use]
    pub fn plain(tcp: Tcp) -> Self {
        Self::new(Either::Left(tcp))
    }

    /// Wraps a TLS connection that this node has opened.
    #[must_use]
    pub fn encrypted(mut tls: client::TlsStream<Tcp>) -> Self {
        tls.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
        Self::new(Either::Right(Box::new(tls.into())))
    }

    /// Attaches a permit that is released when the connection closes.
    #[must_use]
    pub fn with_permit(self, permit: Permit) -> Self {
        Self { _permit: Some(permit), ..self }
    }

    /// The certificates that the other side showed.
    #[must_use]
    pub fn shown(&self) -> PresentedCertificates {
        match &self.bytes {
            Either::Left(_) => PresentedCertificates::default(),
            Either::Right(tls) => PresentedCertificates::of(tls.get_ref().1),
        }
    }
}

impl Connected for NodeStream {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        let address = match self.tcp() {
            Either::Left(tcp) => tcp.peer_addr().ok().map(|address| address.ip()),
            Either::Right(simulated) => Some(simulated.peer()),
        };
        Origin { shown: self.shown(), address }
    }
}
