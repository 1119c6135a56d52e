//! A connection whose incoming bytes pass through a filter. Outgoing bytes are not changed.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncWrite};

/// Changes the incoming bytes of a connection.
pub trait ReadFilter: Unpin {
    /// Reads from `connection`, and writes the changed bytes to `out`. Returns their number, as
    /// [`AsyncRead::poll_read`] does.
    fn poll_read(
        &mut self,
        connection: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>>;
}

#[derive(Debug)]
pub struct Filtered<C, F> {
    connection: C,
    filter: F,
}

impl<C, F> Filtered<C, F> {
    pub fn new(connection: C, filter: F) -> Self {
        Self { connection, filter }
    }
}

impl<C: AsyncRead + Unpin, F: ReadFilter> AsyncRead for Filtered<C, F> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, out: &mut [u8]) -> Poll<io::Result<usize>> {
        let Self { connection, filter } = &mut *self;
        filter.poll_read(connection, context, out)
    }
}

impl<C: AsyncWrite + Unpin, F: Unpin> AsyncWrite for Filtered<C, F> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_close(context)
    }
}
