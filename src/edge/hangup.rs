//! Lets a handler see that its client has closed the connection.
//!
//! A client that closes only its sending side still reads the response, and the server cannot tell it from one that is
//! gone. So no request is cancelled for that, and a handler that waits for long asks here whether it should answer now.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use crate::runtime::listener::{Socket, tcp_of};

/// The socket of a connection while it speaks HTTP. Only the connection's task takes the lock.
pub(super) struct HttpSocket(Arc<Mutex<Socket>>);

/// An extension of each request.
#[derive(Clone)]
pub(super) struct Hangup(Weak<Mutex<Socket>>);

impl HttpSocket {
    pub(super) fn new(socket: Socket) -> (Self, Hangup) {
        let shared = Arc::new(Mutex::new(socket));
        let hangup = Hangup(Arc::downgrade(&shared));
        (Self(shared), hangup)
    }

    /// Returns the socket when the connection has left HTTP. No handler looks at it then.
    pub(super) fn into_inner(self) -> Option<Socket> {
        Arc::into_inner(self.0).map(Mutex::into_inner)
    }
}

impl Hangup {
    /// Whether the client has closed its sending side, or the whole connection.
    pub(super) fn has_happened(&self) -> bool {
        let Some(socket) = self.0.upgrade() else { return true };
        let ready = tcp_of(&socket.lock()).ready(Interest::READABLE).now_or_never();
        ready.is_some_and(|ready| ready.ok().is_none_or(|ready| ready.is_read_closed()))
    }
}

impl AsyncRead for HttpSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for HttpSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}
