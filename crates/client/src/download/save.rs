//! Writes a download to disk, so that a later attempt fetches only what is missing.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::Download;
use super::partial::Partial;
use crate::disk::{blocking, lock};
use crate::error::Error;
use waystation_domain::digest;
use waystation_platform::file::{is_older, remove, sync_folder};

/// A download is synced after this many bytes or a hundredth of the file, whichever is more, or after this time.
const COMMIT_BYTES: u64 = 1 << 20;
const COMMIT_INTERVAL: Duration = Duration::from_secs(2);

/// The name of an unfinished file is a hash of so many bytes, in hexadecimal, between these two texts.
const HASH_BYTES: usize = 16;
const PREFIX: &str = ".waystation-";
const SUFFIX: &str = ".download";

impl Download {
    /// Saves the whole file under `path`, which it replaces. When this succeeds, the file is on disk, and you can
    /// acknowledge its message. On Unix, only its owner can read it.
    ///
    /// Until it is whole, it is a hidden file in the same folder. If the call fails or is cancelled, or the process is
    /// killed, a later call for the same attachment and path goes on from there. Hidden files that have not grown for
    /// 30 days are deleted when another large download begins in their folder.
    ///
    /// The sender has chosen the file's name and size, so check both before you use them.
    ///
    /// # Errors
    /// [`Error::Write`], and those of [`Download::next`].
    pub async fn save(mut self, path: impl AsRef<Path>) -> Result<(), Error> {
        let path = std::path::absolute(path).map_err(unwritten)?;
        let hidden = self.hidden_beside(&path)?;
        let partial = self.open(&hidden).await.map_err(unwritten)?;
        // The lock is held until the file has been renamed or deleted.
        let locked = partial.share_lock().map_err(unwritten)?;
        let ended = self.write_to(partial, || false).await.and_then(|_| self.failure.take().map_or(Ok(()), Err));
        let settled = match &ended {
            Ok(()) => blocking(move || publish(&hidden, &path)).await,
            Err(error) if error.is_gone() || matches!(error, Error::Altered) => blocking(move || remove(&hidden)).await,
            Err(_) => Ok(()),
        };
        drop(locked);
        ended.and(settled.map_err(unwritten))
    }

    /// Fetches the chunks that `partial` lacks, and returns it. It is not whole if `must_pause` has returned true, or
    /// if the download has failed after some progress. The next call of [`Download::next`] returns that failure.
    ///
    /// # Errors
    /// [`Error::Write`], and those of [`Download::next`] if no chunk has arrived.
    pub async fn write_to(&mut self, mut partial: Partial, must_pause: impl Fn() -> bool) -> Result<Partial, Error> {
        let size = self.pointer.size;
        // The chunk of an empty file is fetched too, because its sender may have withdrawn it.
        if partial.is_whole() && size > 0 {
            return Ok(partial);
        }
        let first = (partial.received() / u64::from(self.pointer.chunk_bytes)) as u32;
        self.unasked = first..self.pointer.chunks();
        self.asked.clear();

        let start = self.pointer.offset(first);
        let mut end = start;
        let mut synced_at = Instant::now();
        loop {
            let data = match self.next().await {
                Ok(Some(data)) => data,
                Err(error) if end == start => return Err(error),
                Ok(None) | Err(_) => return commit(partial, end).await,
            };
            let offset = end;
            end += data.len() as u64;
            partial = blocking(move || partial.write(offset, &data).map(|()| partial)).await.map_err(unwritten)?;
            if end >= partial.received() + COMMIT_BYTES.max(size / 100) || synced_at.elapsed() >= COMMIT_INTERVAL {
                partial = commit(partial, end).await?;
                synced_at = Instant::now();
            }
            if must_pause() {
                self.wind_down();
            }
        }
    }

    /// Returns the path of the unfinished file, which no other attachment shares.
    fn hidden_beside(&self, path: &Path) -> Result<PathBuf, Error> {
        let name = path.file_name().ok_or_else(|| Error::Invalid(format!("{} is no file name", path.display())))?;
        let hash = digest(&[&self.owner.0, &self.pointer.encode(), name.as_encoded_bytes()]);
        Ok(path.with_file_name(format!("{PREFIX}{}{SUFFIX}", hex::encode(&hash[..HASH_BYTES]))))
    }

    async fn open(&self, hidden: &Path) -> io::Result<Partial> {
        let file = lock(hidden).await?;
        let size = self.pointer.size;
        let hidden = hidden.to_owned();
        blocking(move || {
            // For a small file, listing a large folder would cost more than the download.
            if size > COMMIT_BYTES && file.metadata()?.len() == 0 {
                hidden.parent().into_iter().for_each(delete_abandoned);
            }
            Partial::new(file, size)
        })
        .await
    }
}

async fn commit(mut partial: Partial, end: u64) -> Result<Partial, Error> {
    blocking(move || partial.commit(0..end).map(|()| partial)).await.map_err(unwritten)
}

fn publish(hidden: &Path, path: &Path) -> io::Result<()> {
    fs::rename(hidden, path)?;
    path.parent().map_or(Ok(()), sync_folder)
}

fn delete_abandoned(folder: &Path) {
    let is_ours = |name: &str| {
        let hash = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(SUFFIX));
        hash.is_some_and(|hash| hex::decode_to_slice(hash, &mut [0; HASH_BYTES]).is_ok())
    };
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_ours) && is_older(&entry.path(), Partial::MAX_IDLE) {
            // It may be another user's, and does not concern this download.
            drop(remove(&entry.path()));
        }
    }
}

fn unwritten(error: io::Error) -> Error {
    Error::Write(error.into())
}
