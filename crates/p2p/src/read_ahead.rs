//! Buffers reads from a busy libp2p connection, to save system calls. libp2p's Noise asks for 8 KiB at a time, and each
//! such read would otherwise go to the kernel.
//!
//! A connection that keeps sending in bulk while the node's memory is used up is closed. This is the last resort, for
//! peers that read nothing: yamux takes in data for a circuit until it has been able to send the reset.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::AsyncRead;

use super::read_filter::ReadFilter;
use waystation_platform::memory::spare;

const BUFFER_BYTES: usize = 64 << 10;

/// A read of at least this size that fills the caller's buffer has probably left more data in the socket.
const BULK_BYTES: usize = 4 << 10;

/// The memory is checked after so many bytes of bulk.
const CHECK_BYTES: usize = 256 << 10;

/// A read buffer that is allocated after a large read and freed once the socket is empty, so that an idle connection
/// uses no memory for it.
#[derive(Debug)]
pub struct ReadAhead {
    buffer: Vec<u8>,
    unread: Range<usize>,
    unchecked_bytes: usize,
    memory_bytes: usize,
}

impl ReadAhead {
    pub fn new(memory_bytes: usize) -> Self {
        Self { buffer: Vec::new(), unread: 0..0, unchecked_bytes: 0, memory_bytes }
    }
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
                    self.buffer = Vec::new();
                    return nothing;
                }
            }
            self.unchecked_bytes = self.unchecked_bytes % CHECK_BYTES + self.unread.len();
            if self.unchecked_bytes >= CHECK_BYTES && spare(self.memory_bytes) == 0 {
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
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

    use futures::{AsyncReadExt, FutureExt};
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;
    use tokio::task::unconstrained;
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;
    use crate::read_filter::Filtered;

    #[tokio::test]
    async fn without_memory_only_a_sender_of_bulk_is_cut() {
        for (bytes, is_cut) in [(BUFFER_BYTES as u64, false), (2 * CHECK_BYTES as u64, true)] {
            let connection = Filtered::new(futures::io::repeat(0).take(bytes), ReadAhead::new(0));
            assert_eq!(futures::io::copy(connection, &mut futures::io::sink()).await.is_err(), is_cut);
        }
    }

    proptest! {
        #[test]
        fn all_bytes_arrive_and_an_empty_socket_has_no_buffer(
            bursts in prop::collection::vec(1..3 * BUFFER_BYTES, 1..4),
            asked in 1000..2 * BUFFER_BYTES,
        ) {
            let (mut peer, socket) = tokio::io::duplex(3 * BUFFER_BYTES);
            let (mut socket, mut filter, mut out) = (socket.compat(), ReadAhead::new(usize::MAX), vec![0; asked]);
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
