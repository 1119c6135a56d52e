//! Reads CPU time and resident memory of the processes under test, and checks the limit of open files.

use rustix::process::{Resource, getrlimit};

use super::error::BenchError;
pub use waystation_platform::usage::Usage;

/// Open files that a benchmark needs besides its connections.
pub(super) const OTHER_FILES: u64 = 64;

/// Reads the usage of process `pid`.
///
/// # Errors
/// [`BenchError::Process`] if the process has ended.
pub fn usage(pid: u32) -> Result<Usage, BenchError> {
    let path = Usage::path_of(pid);
    Usage::read(&path).map_err(|cause| BenchError::Process { path, cause })
}

/// Reads the usage of all `pids`, in their order.
///
/// # Errors
/// As [`usage`], for the first that fails.
pub fn usage_of_all(pids: &[u32]) -> Result<Vec<Usage>, BenchError> {
    pids.iter().map(|pid| usage(*pid)).collect()
}

/// Checks that this process may have `needed` files open at once.
///
/// # Errors
/// [`BenchError::OpenFiles`] with the command that raises the limit.
pub fn require_open_files(needed: u64) -> Result<(), BenchError> {
    match getrlimit(Resource::Nofile).current {
        Some(limit) if limit < needed => Err(BenchError::OpenFiles { needed, limit }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_low_a_limit_names_the_command_that_raises_it() {
        let error = require_open_files(u64::MAX - 1);
        if let Err(error) = error {
            assert!(error.to_string().contains("ulimit -n 18446744073709551614"), "{error}");
        }
    }
}
