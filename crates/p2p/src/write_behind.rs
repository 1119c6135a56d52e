//! Joins the writes of a busy libp2p connection, to save system calls. yamux flushes after every frame of 16 KiB.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use futures::{AsyncRead, AsyncWrite};

/// The size of a full yamux frame, which another usually follows.
const BULK_BYTES: usize = 16 << 10;

/// Room for four full frames with their headers.
const BUFFER_BYTES: usize = 65 << 10;

/// A connection with a write buffer that exists only during a bulk transfer.
pub struct WriteBehind<C> {
    connection: C,
    buffer: BytesMut,
    expects_more: bool,
}

impl<C: AsyncWrite + Unpin> WriteBehind<C> {
    pub fn new(connection: C) -> Self {
        Self { connection, buffer: BytesMut::new(), expects_more: false }
    }

    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.connection).poll_write(context, &self.buffer))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => self.buffer.advance(written),
            }
        }
        self.buffer = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for WriteBehind<C> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffer.len() + bytes.len() > self.buffer.capacity() {
            ready!(self.poll_drain(context))?;
            if !(BULK_BYTES..BUFFER_BYTES / 2).contains(&bytes.len()) {
                return Pin::new(&mut self.connection).poll_write(context, bytes);
            }
            self.buffer.reserve(BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
        self.expects_more = bytes.len() >= BULK_BYTES;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // yamux goes on with its next frame while a flush is pending.
        if std::mem::take(&mut self.expects_more) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.connection).poll_close(context)
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for WriteBehind<C> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, out: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_read(context, out)
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncWriteExt, FutureExt};
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt;
    use tokio_util::compat::TokioAsyncWriteCompatExt;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_flush_delivers_all_bytes_in_order_and_frees_the_buffer(
            lengths in prop::collection::vec(prop_oneof![Just(BULK_BYTES), 1..BUFFER_BYTES], 1..12),
            room in 1000..2 * BUFFER_BYTES,
        ) {
            let (mut peer, socket) = tokio::io::duplex(room);
            let (mut socket, mut received) = (WriteBehind::new(socket.compat_write()), Vec::new());
            let frames: Vec<_> = lengths.iter().zip(0..).map(|(length, byte)| vec![byte; *length]).collect();
            let sent = frames.concat();
            let writing = async move {
                for frame in frames {
                    socket.write_all(&frame).await.unwrap();
                    drop(socket.flush().now_or_never());
                    assert!(socket.buffer.capacity() <= BUFFER_BYTES);
                }
                socket.flush().await.unwrap();
                assert_eq!(socket.buffer.capacity(), 0);
            };
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(futures::future::join(writing, peer.read_to_end(&mut received))).1.unwrap();
            prop_assert!(received == sent);
        }
    }
}
