//! Asks the kernel whether a socket still has bytes to send.
//!
//! The kernel accepts megabytes at once, and a slow client then reads for minutes while the relay sees no progress. Since
//! the kernel ends a connection whose bytes do not move for the write timeout (`TCP_USER_TIMEOUT`), one that has bytes to
//! send and is open is making progress.

use tokio::net::TcpStream;

/// Returns false if the system cannot tell, or would not end a connection without progress.
#[cfg(target_os = "linux")]
pub(super) fn has_unsent(stream: &TcpStream) -> bool {
    use std::os::fd::AsFd;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    // `SIOCOUTQNSD` would need unsafe code. With the lowest mark, a socket is writable only once all is sent.
    let socket = socket2::SockRef::from(stream);
    if !matches!(socket.tcp_user_timeout(), Ok(Some(_))) || socket.set_tcp_notsent_lowat(1).is_err() {
        return false;
    }
    let ready = poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO);
    // Zero restores the default of the system.
    socket.set_tcp_notsent_lowat(0).is_ok() && ready == Ok(0)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn has_unsent(_: &TcpStream) -> bool {
    false
}
