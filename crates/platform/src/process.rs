//! The limits and the user of this process.

use std::io;
use std::net::SocketAddr;

use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};

use crate::{MAX_OPEN_FILES, tcp_client_user};

/// Raises the soft limit of open files as far as the system allows without privileges.
///
/// # Errors
/// If the system refuses, in which case the limit stays as it was.
pub fn raise_open_files_limit() -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let highest = maximum.into_iter().chain(MAX_OPEN_FILES).min();
    if current.unwrap_or(u64::MAX) < highest.unwrap_or(u64::MAX) {
        setrlimit(Resource::Nofile, Rlimit { current: highest, maximum })?;
    }
    Ok(())
}

/// Whether the TCP connection from `client` to `server` is that of root or of this process's user. It may block.
#[must_use]
pub fn is_from_own_user(client: SocketAddr, server: SocketAddr) -> bool {
    tcp_client_user(client, server).is_some_and(|user| user == 0 || user == geteuid().as_raw())
}
