//! File operations that must not block the runtime.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use waystation_platform::file;

/// The pause between two attempts at a lock. A thread that waited for it could not be cancelled.
const LOCK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `work` on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Opens or creates a private file, and waits until no other transfer has it. One that has just been cancelled may
/// still be writing.
pub(super) async fn lock(path: &Path) -> io::Result<File> {
    loop {
        let path = path.to_owned();
        if let Some(file) = blocking(move || file::lock(&path, false)).await? {
            return Ok(file);
        }
        sleep(LOCK_INTERVAL).await;
    }
}
