//! The system calls and constants of macOS. `linux.rs` describes each item, and the comments here say what differs.

use std::ffi::c_int;
use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::iter::{self, Empty};
use std::net::SocketAddr;
use std::os::fd::{AsFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, RecvMsg, SockaddrStorage};

/// The TURN server needs epoll, `recvmmsg`, UDP segmentation and load balancing by `SO_REUSEPORT`, which macOS lacks.
pub const HAS_TURN_SERVER: bool = false;

pub const POWER_SIGNAL: Option<c_int> = None;

pub const LIST_PORTS_COMMAND: &str = "lsof -nP -i";

/// macOS has no files in memory, so this is a private one in the folder for temporary files.
pub fn unnamed_file() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("waystation-{:032x}", rand::random::<u128>()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

/// `/dev/fd` does not lead into directories on macOS.
pub(super) fn path_through(_directory: &File) -> Option<std::path::PathBuf> {
    None
}

/// The hard limit is usually unlimited, but `setrlimit` may refuse a soft limit above `OPEN_MAX`, which is this number.
pub(super) const MAX_OPEN_FILES: Option<u64> = Some(10_240);

pub fn unused_signals() -> impl Iterator<Item = c_int> {
    iter::empty()
}

/// macOS has no transparent huge pages.
pub fn disable_huge_pages() {}

pub fn is_in_foreground() -> Option<bool> {
    Some(rustix::termios::tcgetpgrp(io::stdin()).ok()? == rustix::process::getpgrp())
}

/// The system calls for this would need unsafe code, so `lsof` makes them. It shows root all sockets, and any other
/// user only its own. A line with `u` names the user of the sockets that follow, and one with `n` a socket's addresses.
pub fn tcp_client_user(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let listed = Command::new("/usr/sbin/lsof").args(["-nP", "-Fun", &format!("-iTCP:{}", client.port())]).output();
    let listed = String::from_utf8(listed.ok()?.stdout).ok()?;
    let (before, _) = listed.split_once(&format!("\nn{client}->{server}\n"))?;
    before.lines().rev().find_map(|line| line.strip_prefix('u'))?.parse().ok()
}

/// macOS has no such option, so the relay's own timeouts and the defaults of TCP end a stalled connection.
pub fn set_tcp_user_timeout(_stream: &impl AsFd, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

/// Fails, because macOS lacks this congestion control.
pub fn use_bbr(_stream: &impl AsFd) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Not needed, because socket buffers do not count against a memory limit of the process on macOS.
pub fn limit_unsent(_stream: &impl AsFd) -> io::Result<()> {
    Ok(())
}

/// Does nothing, like [`limit_unsent`].
pub fn limit_unsent_to(_stream: &impl AsFd, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Always false. On Linux, unsent bytes show that a slow client is still reading, because the kernel would have closed
/// a stuck connection after `TCP_USER_TIMEOUT`. macOS has no such timeout, so they show nothing here.
pub fn has_unsent(_stream: &impl AsFd) -> bool {
    false
}

// Only the TURN server uses the remaining items. They let it compile, and fail if it is started.

pub fn allow_fragments(_socket: &impl AsFd) {}

pub fn udp_segments(_bytes: &u16) -> io::Result<ControlMessage<'_>> {
    Err(Errno::ENOSYS.into())
}

#[derive(Default)]
pub struct BatchReader;

impl BatchReader {
    pub fn read<'a>(
        &'a mut self,
        _socket: RawFd,
        _buffers: &'a mut [[IoSliceMut<'a>; 1]],
        _control: impl FnOnce() -> Option<Vec<u8>>,
    ) -> nix::Result<Empty<RecvMsg<'a, 'a, SockaddrStorage>>> {
        Err(Errno::ENOSYS)
    }
}

#[derive(Clone, Copy)]
pub struct PollEvent(u64);

impl PollEvent {
    pub fn empty() -> Self {
        Self(0)
    }

    pub fn data(&self) -> u64 {
        self.0
    }
}

pub struct Poller;

impl Poller {
    pub fn new() -> nix::Result<Self> {
        Err(Errno::ENOSYS)
    }

    pub fn readable(data: u64) -> PollEvent {
        PollEvent(data)
    }

    pub fn add(&self, _socket: impl AsFd, _event: PollEvent) -> nix::Result<()> {
        Err(Errno::ENOSYS)
    }

    pub fn wait(&self, _events: &mut [PollEvent]) -> nix::Result<usize> {
        Err(Errno::ENOSYS)
    }
}
