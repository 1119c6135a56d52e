//! Buffers reads from a busy libp2p connection, to save system calls. libp2p's Noise asks for 8 KiB at a time, and each
//! such read would otherwise go to the kernel.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::AsyncRead;

use super::read_filter::ReadFilter;

const BUFFER_BYTES: usize = 64 << 10;

/// A read of at least this size that fills the caller's buffer has probably left more data in the socket.
const BULK_BYTES: usize = 4 << 10;

/// A read buffer that is allocated after a large read and freed once the socket is empty, so that an idle connection
/// uses no memory for it.
#[derive(Debug, Default)]
pub struct ReadAhead {
    buffer: Vec<u8>,
    unread: Range<usize>,
}

impl ReadFilter for ReadAhead {
    fn poll_read(
        &mut self,
        connection: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if self.buffer.is_empty() {
            let read = ready!(Pin::new(connection).poll_read(context, out))?;
            if read == out.len() && read >= BULK_BYTES {
                self.buffer = vec![0; BUFFER_BYTES];
            }
            return Poll::Ready(Ok(read));
        }
        if self.unread.is_empty() {
            match Pin::new(connection).poll_read(context, &mut self.buffer) {
                Poll::Ready(Ok(read @ 1..)) => self.unread = 0..read,
                nothing => {
                    *self = Self::default();
                    return nothing;
                }
            }
        }
        let length = self.unread.len().min(out.len());
        out[..length].copy_from_slice(&self.buffer[self.unread.start..][..length]);
        self.unread.start += length;
        Poll::Ready(Ok(length))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures::FutureExt;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;
    use tokio::task::unconstrained;
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;

    proptest! {
        #[test]
        fn all_bytes_arrive_and_an_empty_socket_has_no_buffer(
            bursts in prop::collection::vec(1..3 * BUFFER_BYTES, 1..4),
            asked in 1000..2 * BUFFER_BYTES,
        ) {
            let (mut peer, socket) = tokio::io::duplex(3 * BUFFER_BYTES);
            let (mut socket, mut filter, mut out) = (socket.compat(), ReadAhead::default(), vec![0; asked]);
            let context = &mut Context::from_waker(Waker::noop());
            for bytes in bursts {
                let (mut sent, mut received) = (vec![0; bytes], Vec::new());
                rand::fill(&mut sent[..]);
                unconstrained(peer.write_all(&sent)).now_or_never().unwrap().unwrap();
                while let Poll::Ready(read) = filter.poll_read(&mut socket, context, &mut out) {
                    received.extend_from_slice(&out[..read.unwrap()]);
                }
                prop_assert!(received == sent);
                prop_assert_eq!(filter.buffer.capacity(), 0);
            }
            drop(peer);
            prop_assert!(matches!(filter.poll_read(&mut socket, context, &mut out), Poll::Ready(Ok(0))));
        }
    }
}
