//! The operating system: its clocks and files, and everything that differs between Linux and macOS.
//!
//! | module | content |
//! |---|---|
//! | `linux`, `macos` | the same items for each system; `scripts/macos-check.sh` checks the second file on Linux |
//! | [`time`], [`backoff`] | the wall clock, the monotonic clock, and the pauses between attempts |
//! | [`steady_clock`] | the time by which things may be deleted, which does not follow a jump of the wall clock |
//! | [`directory`] | holds a directory open, so that writes never reach another that appears under its name |
//! | [`mod@file`] | reads files as people save them, and writes private ones |
//! | [`memory`] | the memory limit of the container or machine, which is known only on Linux |
//! | [`usage`] | the CPU time, memory and open files of a process, which are known only on Linux |

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Waystation needs Linux or macOS. Elsewhere, build and run it in a container.");

pub mod backoff;
pub mod directory;
pub mod file;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
pub mod memory;
pub mod steady_clock;
pub mod time;
pub mod usage;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;

use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};

#[cfg(target_os = "linux")]
pub use self::linux::*;
#[cfg(target_os = "macos")]
pub use self::macos::*;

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

/// The environment of this process, without variables whose names are not UTF-8: they cannot be settings.
#[must_use]
pub fn process_environment() -> BTreeMap<String, OsString> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect()
}
