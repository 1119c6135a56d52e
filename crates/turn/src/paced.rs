//! Keeps the kernel's queue for a client over TCP or TLS short, because media that waits there cannot be dropped.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use waystation_runtime::listener::{Socket, tcp_of};

/// The most that waits in the kernel, not counting what is on its way.
const MAX_UNSENT_BYTES: u32 = 16 << 10;

/// The kernel checks that limit only when it begins a new segment of up to 64 KiB, which is seconds of a thin line. So
/// it is asked again after this many bytes.
const CHECK_BYTES: usize = 4 << 10;

/// A socket that accepts no more than it can soon send.
pub struct Paced {
    socket: Socket,
    unchecked_bytes: usize,
}

impl Paced {
    pub fn new(socket: Socket) -> Self {
        if let Err(error) = waystation_platform::limit_unsent_to(tcp_of(&socket), MAX_UNSENT_BYTES) {
            tracing::debug!(%error, "cannot set socket options");
        }
        Self { socket, unchecked_bytes: 0 }
    }
}

impl AsyncWrite for Paced {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        while self.unchecked_bytes >= CHECK_BYTES {
            let tcp = tcp_of(&self.socket);
            ready!(tcp.poll_write_ready(cx))?;
            let check = || match poll(&mut [PollFd::new(tcp.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) {
                Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
                _ => Ok(()),
            };
            if tcp.try_io(Interest::WRITABLE, check).is_ok() {
                self.unchecked_bytes = 0;
            }
        }
        let written = ready!(Pin::new(&mut self.socket).poll_write(cx, bytes))?;
        self.unchecked_bytes += written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

impl AsyncRead for Paced {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::unconstrained;

    use super::*;

    #[tokio::test]
    async fn little_waits_in_the_kernel_and_writing_goes_on_once_the_client_reads() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut paced = Paced::new(Socket::Left(listener.accept().await.unwrap().0));
        let mut written = paced.write(&[0]).await.unwrap();
        while let Some(bytes) = unconstrained(paced.write(&[0; 1200])).now_or_never() {
            written += bytes.unwrap();
        }
        let unsent = written as u64 - rustix::io::ioctl_fionread(&client).unwrap();
        assert!(unsent <= u64::from(MAX_UNSENT_BYTES), "{unsent}");
        tokio::spawn(async move { tokio::io::copy(&mut client, &mut tokio::io::sink()).await });
        paced.write_all(&[0]).await.unwrap();
    }
}
