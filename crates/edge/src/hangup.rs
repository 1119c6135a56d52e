//! Wraps the socket of an HTTP connection, for two purposes. It fails a response whose client has stopped reading while
//! others wait for memory, and it lets a handler see whether its client has hung up.
//!
//! A client that closes only its sending side still reads the response, and the server cannot tell it from a client
//! that is gone. A hang-up therefore cancels no request. Instead, a handler that waits for long watches [`Hangup`] to
//! decide whether it should answer at once.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::time::Instant;

use waystation_runtime::budget::{Budget, Stall};
use waystation_runtime::listener::{Socket, tcp_of};

/// The socket of a connection while it speaks HTTP. Only the connection's task takes the lock.
pub(super) struct HttpSocket {
    socket: Arc<Mutex<Socket>>,
    budget: Budget,
    /// The progress of a response, from the moment when it has filled the socket's buffer.
    stall: Option<Stall>,
    eviction: Option<BoxFuture<'static, ()>>,
}

/// A request extension through which a handler can check whether its client has hung up.
#[derive(Clone)]
pub(super) struct Hangup(Weak<Mutex<Socket>>);

impl HttpSocket {
    pub(super) fn new(socket: Socket, budget: Budget) -> (Self, Hangup) {
        let shared = Arc::new(Mutex::new(socket));
        let hangup = Hangup(Arc::downgrade(&shared));
        (Self { socket: shared, budget, stall: None, eviction: None }, hangup)
    }

    /// Returns the socket after the connection has been upgraded from HTTP. No handler uses it at that point.
    pub(super) fn into_inner(self) -> Option<Socket> {
        Arc::into_inner(self.socket).map(Mutex::into_inner)
    }

    /// Returns the result of a write, and records its progress. A pending write fails with a timeout once it has
    /// stalled while other transfers wait for memory.
    fn watch(&mut self, context: &mut Context<'_>, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(bytes) = written? {
            self.stall.iter_mut().for_each(|stall| stall.moved(bytes, Instant::now()));
            self.eviction = None;
            return Poll::Ready(Ok(bytes));
        }
        let (budget, stall) = (self.budget.clone(), *self.stall.get_or_insert(Stall::new(Instant::now())));
        let eviction = self.eviction.get_or_insert_with(|| async move { budget.evicts(stall).await }.fuse().boxed());
        eviction.poll_unpin(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Hangup {
    /// Returns once the client has closed its sending side, or the whole connection. Each poll of it looks anew.
    pub(super) async fn happened(&self) {
        let mut retries = tokio::time::interval(Duration::from_secs(1));
        poll_fn(|context| {
            let Some(socket) = self.0.upgrade() else { return Poll::Ready(()) };
            let socket = socket.lock();
            let tcp = tcp_of(&socket);
            let has_unread = matches!(ready!(tcp.poll_peek(context, &mut ReadBuf::new(&mut [0]))), Ok(1..));
            let ready = tcp.ready(Interest::READABLE).now_or_never();
            if !has_unread || ready.is_some_and(|ready| ready.ok().is_none_or(|ready| ready.is_read_closed())) {
                return Poll::Ready(());
            }
            // Bytes that nobody reads yet keep the socket readable, so no event would tell of a later hang-up.
            while retries.poll_tick(context).is_ready() {}
            Poll::Pending
        })
        .await;
    }
}

impl AsyncRead for HttpSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for HttpSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.socket.lock()).poll_write(context, bytes);
        self.get_mut().watch(context, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.socket.lock()).poll_write_vectored(context, slices);
        self.get_mut().watch(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.lock().is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Hyper flushes only after it has written all its data, so nothing is stalled any more.
        self.stall = None;
        Pin::new(&mut *self.socket.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.lock()).poll_shutdown(context)
    }
}
