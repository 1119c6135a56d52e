//! Keeps a reserve of the disk free of new blobs, so that deletions and compactions always have room.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a reading of the free space stays valid, if little is written.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes that may be written before the free space is read again: compactions write too, and are not counted.
const READ_INTERVAL_BYTES: u64 = 4 << 20;

/// Free bytes that this process may use on the file system of `path`.
pub(super) fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Keeps `bytes` of a disk free.
#[derive(Default)]
pub(super) struct Reserve {
    path: PathBuf,
    bytes: u64,
    last: Mutex<FreeSpace>,
    has_refused: AtomicBool,
    /// The bytes requested through [`Self::lend`] since there was last free space above the reserve.
    lent: AtomicU64,
}

/// The last reading of the free space.
#[derive(Default)]
struct FreeSpace {
    at: Option<Instant>,
    /// Bytes above the reserve, less those admitted since.
    left: u64,
    admitted: u64,
}

impl Reserve {
    /// Keeps `bytes` free on the disk of `path`.
    pub(super) fn new(path: &Path, bytes: u64) -> Self {
        Self { path: path.to_owned(), bytes, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether this many bytes fit above the reserve; if so, they count as written.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let fits = self.last.lock().admit(bytes as u64, Instant::now(), || match free_bytes(&self.path) {
            Ok(free) => free.saturating_sub(self.bytes),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot read the free disk space; new blobs are stored without checking the reserve"
                );
                // A write that does not fit fails by itself.
                u64::MAX
            }
        });
        match fits {
            true => self.lent.store(0, Ordering::Relaxed),
            false => self.has_refused.store(true, Ordering::Relaxed),
        }
        fits
    }

    /// Lets a small, essential write use the reserve, and returns false once a sixteenth of the reserve is used up. A
    /// new user must store a key binding before it can fetch, and thereby delete, the blobs that fill the disk.
    pub(super) fn lend(&self, bytes: usize) -> bool {
        self.lent.fetch_add(bytes as u64, Ordering::Relaxed) < self.bytes / 16
    }

    /// Whether any bytes did not fit since the last call.
    pub(super) fn take_refusal(&self) -> bool {
        self.has_refused.swap(false, Ordering::Relaxed)
    }
}

impl FreeSpace {
    fn admit(&mut self, bytes: u64, now: Instant, above_reserve: impl FnOnce() -> u64) -> bool {
        let is_recent = self.at.is_some_and(|at| now.duration_since(at) < READ_INTERVAL);
        if !is_recent || self.admitted >= READ_INTERVAL_BYTES {
            *self = Self { at: Some(now), left: above_reserve(), admitted: 0 };
        }
        let fits = bytes <= self.left;
        if fits {
            self.left -= bytes;
            self.admitted += bytes;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sixteenth_of_the_reserve_is_lent() {
        let reserve = Reserve::new(Path::new("."), 16_000);
        assert_eq!((0..100).filter(|_| reserve.lend(100)).count(), 10);
    }

    #[test]
    fn admitted_bytes_are_subtracted_until_the_next_reading() {
        let mut space = FreeSpace::default();
        let now = Instant::now();
        let ten = || 10;
        let never = || panic!("looked again");
        assert!(space.admit(6, now, ten));
        assert!(!space.admit(6, now, never));
        assert!(space.admit(4, now, never));
        assert!(!space.admit(1, now, never));
    }

    #[test]
    fn free_space_is_read_again_after_a_second_or_four_mebibytes() {
        let mut space = FreeSpace::default();
        let start = Instant::now();
        assert!(!space.admit(1, start, || 0));
        assert!(!space.admit(1, start + READ_INTERVAL / 2, || u64::MAX));
        assert!(space.admit(READ_INTERVAL_BYTES, start + READ_INTERVAL, || u64::MAX));
        assert!(!space.admit(1, start + READ_INTERVAL, || 0));
    }

    #[test]
    fn a_refusal_is_reported_once() {
        let reserve = Reserve::new(Path::new("."), u64::MAX);
        assert!(!reserve.take_refusal() && !reserve.has_room(1));
        assert!(reserve.take_refusal() && !reserve.take_refusal());
    }

    #[test]
    fn a_disk_has_free_bytes() {
        assert!(free_bytes(Path::new(".")).unwrap() > 0);
        assert!(free_bytes(Path::new("/does/not/exist")).is_err());
    }
}
