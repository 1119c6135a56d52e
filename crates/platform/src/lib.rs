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
//! | `process` | the limit of open files, and the user of this process |
//!
//! Without the feature `system`, only the clocks, the backoff and the reading of files are left, which work anywhere.

#[cfg(all(feature = "system", not(any(target_os = "linux", target_os = "macos"))))]
compile_error!("Waystation needs Linux or macOS. Elsewhere, build and run it in a container.");

pub mod backoff;
#[cfg(feature = "system")]
pub mod directory;
pub mod file;
#[cfg(all(feature = "system", target_os = "linux"))]
mod linux;
#[cfg(all(feature = "system", target_os = "macos"))]
mod macos;
#[cfg(feature = "system")]
pub mod memory;
#[cfg(feature = "system")]
mod process;
pub mod steady_clock;
pub mod time;
#[cfg(feature = "system")]
pub mod usage;

use std::collections::BTreeMap;
use std::ffi::OsString;

#[cfg(all(feature = "system", target_os = "linux"))]
pub use self::linux::*;
#[cfg(all(feature = "system", target_os = "macos"))]
pub use self::macos::*;
#[cfg(feature = "system")]
pub use self::process::{is_from_own_user, raise_open_files_limit};

/// The files in which Debian and Alpine, Red Hat, SUSE, and macOS keep the certificate authorities of the system.
pub const CA_BUNDLES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The environment of this process, without variables whose names are not UTF-8: they cannot be settings.
#[must_use]
pub fn process_environment() -> BTreeMap<String, OsString> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect()
}
