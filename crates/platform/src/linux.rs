//! The Linux implementation of the system calls and constants that differ between operating systems. `macos.rs` has the
//! same items.

mod socket_owner;

use std::ffi::c_int;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, RawFd};
use std::time::Duration;

use nix::libc::{SIGPWR, SIGRTMAX, SIGRTMIN, SIGSTKFLT};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
pub use nix::sys::epoll::EpollEvent as PollEvent;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollFlags, EpollTimeout};
use nix::sys::socket::{ControlMessage, MsgFlags, MultiHeaders, MultiResults, SockaddrStorage, recvmmsg};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use socket2::SockRef;

pub use socket_owner::tcp_client_user;

/// Whether the built-in TURN server runs on this system.
pub const HAS_TURN_SERVER: bool = true;

/// The signal that is sent when the power fails.
pub const POWER_SIGNAL: Option<c_int> = Some(SIGPWR);

/// The command that shows which program uses a port.
pub const LIST_PORTS_COMMAND: &str = "ss -lntup";

/// Creates a file that has no name, and goes with its last descriptor. Its contents stay in memory.
///
/// # Errors
/// If the process has no descriptor or no memory left.
pub fn unnamed_file() -> io::Result<File> {
    Ok(memfd_create("waystation", MemfdFlags::CLOEXEC)?.into())
}

/// Returns a path that leads to this open directory whatever becomes of its name, provided that `/proc` is mounted. The
/// dot at its end keeps it from being the beginning of another descriptor's path.
pub(super) fn path_through(directory: &File) -> Option<std::path::PathBuf> {
    Some(format!("/proc/self/fd/{}/.", std::os::fd::AsRawFd::as_raw_fd(directory)).into())
}

/// No cap is needed on Linux: the soft limit of open files can be raised up to the hard limit.
pub(super) const MAX_OPEN_FILES: Option<u64> = None;

/// Returns the Linux-only signals that end a process by default, but have no meaning for a node.
pub fn unused_signals() -> impl Iterator<Item = c_int> {
    (SIGRTMIN()..=SIGRTMAX()).chain([SIGSTKFLT])
}

/// Turns transparent huge pages off for this process. If a sandbox refuses the call, the node only needs more memory.
pub fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Whether this process is in the foreground of its terminal, by fields 5 and 8 of `proc_pid_stat(5)`.
pub fn is_in_foreground() -> Option<bool> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some(fields.nth(2)? == fields.nth(2)?)
}

/// Makes the kernel close a TCP connection on which sent data stays unacknowledged or unsent for `timeout`.
pub fn set_tcp_user_timeout(stream: &impl AsFd, timeout: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(timeout))
}

/// Switches a TCP connection to the congestion control BBR, which does not slow down for each lost packet. Without
/// privileges, this needs `bbr` in `net.ipv4.tcp_allowed_congestion_control`.
pub fn use_bbr(stream: &impl AsFd) -> io::Result<()> {
    SockRef::from(stream).set_tcp_congestion(b"bbr")
}

/// Limits the unsent bytes in a socket's kernel buffer to 64 KiB. Otherwise the kernel would keep megabytes for each
/// slow reader, which the node cannot see but which count against a container's memory limit.
pub fn limit_unsent(stream: &impl AsFd) -> io::Result<()> {
    limit_unsent_to(stream, 64 << 10)
}

/// Like [`limit_unsent`], with another limit.
pub fn limit_unsent_to(stream: &impl AsFd, bytes: u32) -> io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}

/// Whether the kernel still has bytes to send on a TCP connection. Returns false if the kernel cannot tell, or if the
/// socket has no user timeout.
///
/// This serves as a sign of progress. A slow client may take a minute to read what the kernel accepted at once, and the
/// relay sees no activity meanwhile. But after [`set_tcp_user_timeout`], the kernel would have closed the connection if
/// its bytes were not moving.
pub fn has_unsent(stream: &impl AsFd) -> bool {
    // `SIOCOUTQNSD` would need unsafe code. With a low-water mark of 1, a socket is writable only once all is sent.
    let socket = SockRef::from(stream);
    let Ok(mark) = socket.tcp_notsent_lowat() else { return false };
    if !matches!(socket.tcp_user_timeout(), Ok(Some(_))) || socket.set_tcp_notsent_lowat(1).is_err() {
        return false;
    }
    let ready = poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO);
    socket.set_tcp_notsent_lowat(mark).is_ok() && ready == Ok(0)
}

/// Lets routers fragment the IPv4 datagrams of a socket. Sandboxes that lack the option send them all the same.
pub fn allow_fragments(socket: &impl AsFd) {
    let _ = set_ip_mtu_discover(socket, Ipv4PathMtuDiscovery::DONT);
}

/// Returns the control message by which the kernel splits a message into datagrams of `bytes` each.
#[inline]
pub fn udp_segments(bytes: &u16) -> io::Result<ControlMessage<'_>> {
    Ok(ControlMessage::UdpGsoSegments(bytes))
}

/// Reads several datagrams by one system call, and keeps their message headers for the next call.
#[derive(Default)]
pub struct BatchReader(Option<MultiHeaders<SockaddrStorage>>);

impl BatchReader {
    /// Reads the datagrams that wait, one into each buffer. At the first call, `control` provides the space for the
    /// control messages of one datagram.
    pub fn read<'a>(
        &'a mut self,
        socket: RawFd,
        buffers: &'a mut [[IoSliceMut<'a>; 1]],
        control: impl FnOnce() -> Option<Vec<u8>>,
    ) -> nix::Result<MultiResults<'a, SockaddrStorage>> {
        let headers = self.0.get_or_insert_with(|| MultiHeaders::preallocate(buffers.len(), control()));
        recvmmsg(socket, headers, buffers, MsgFlags::empty(), None)
    }
}

/// Waits for any of many sockets to become readable.
pub struct Poller(Epoll);

impl Poller {
    /// Creates a poller without sockets.
    pub fn new() -> nix::Result<Self> {
        Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map(Self)
    }

    /// Returns the event that reports a readable socket, with `data` to recognise the socket by.
    pub fn readable(data: u64) -> PollEvent {
        PollEvent::new(EpollFlags::EPOLLIN, data)
    }

    /// Watches a socket until it is closed.
    pub fn add(&self, socket: impl AsFd, event: PollEvent) -> nix::Result<()> {
        self.0.add(socket, event)
    }

    /// Waits for at least one event, and returns how many it has written to `events`.
    #[inline]
    pub fn wait(&self, events: &mut [PollEvent]) -> nix::Result<usize> {
        self.0.wait(events, EpollTimeout::NONE)
    }
}
