//! Notes when bytes arrive, because on a slow line one frame can take longer than a silent node is waited for.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Instant;

use super::socket::Transport;

/// A read of this size is a part of a transfer. Heartbeats and answers are shorter.
const BULK_BYTES: usize = 1000;

/// The time at which any connection of a client has last read a part of a transfer. On a slow line, the answers on its
/// other connections may be queued behind that transfer.
pub(super) type BusyAt = watch::Sender<Instant>;

/// A transport that knows when it has last seen a sign of life.
#[derive(Debug)]
pub struct Watched {
    transport: Box<dyn Transport>,
    read_at: Instant,
    busy_at: Option<BusyAt>,
}

impl Watched {
    pub(super) fn new(transport: Box<dyn Transport>, busy_at: Option<BusyAt>) -> Self {
        Self { transport, read_at: Instant::now(), busy_at }
    }

    pub(super) fn alive_at(&self) -> Instant {
        self.busy_at.as_ref().map_or(self.read_at, |busy_at| self.read_at.max(*busy_at.borrow()))
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.transport).poll_read(context, buffer))?;
        self.read_at = Instant::now();
        if let Some(busy_at) = self.busy_at.as_ref().filter(|_| buffer.filled().len() - before >= BULK_BYTES) {
            busy_at.send_replace(self.read_at);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.transport).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn any_byte_counts_for_its_connection_and_a_transfer_for_the_others_too() {
        let (busy_at, (near, mut far)) = (BusyAt::new(Instant::now()), duplex(BULK_BYTES));
        let mut reading = Watched::new(Box::new(near), Some(busy_at.clone()));
        let silent = Watched::new(Box::new(duplex(1).0), Some(busy_at));
        for (bytes, counts_for_others) in [(1, false), (BULK_BYTES, true), (BULK_BYTES - 1, false)] {
            tokio::time::advance(Duration::from_secs(1)).await;
            far.write_all(&vec![0; bytes]).await.unwrap();
            reading.read_exact(&mut vec![0; bytes]).await.unwrap();
            assert_eq!([&reading, &silent].map(|it| it.alive_at() == Instant::now()), [true, counts_for_others]);
        }
    }
}
