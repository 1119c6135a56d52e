//! A list of the write-ahead logs that RocksDB still needs, in a file beside them, to detect deleted logs.
//!
//! RocksDB replays the logs that it finds. If a clean-up job has deleted one (`*.log` invites that), its changes are
//! lost without an error. RocksDB's own list, `track_and_verify_wals_in_manifest`, never has the newest log, and costs
//! a sync of the manifest with every write while an older log is in use. This list costs a small file, without a sync,
//! whenever a log begins or is no longer needed.
//!
//! The list may be older than the logs: after a crash, or because another version of the relay has used the store. So a
//! listed log counts as missing only if
//! - `CURRENT` is the same file as when the list was written, which it is not in a copy or a restored backup, and
//! - RocksDB's manifest says that the log is needed ([`Database::oldest_wal`]): RocksDB deletes no log that it needs.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::database::Database;
use super::open::CURRENT;

/// The file of the list. Its first line identifies the `CURRENT` that it belongs to; each other line is the name of a
/// log.
pub(super) const FILE: &str = "WAL_LIST";

/// The list while it is being written. A first start ignores files with this suffix.
const NEW_FILE: &str = "WAL_LIST.dbtmp";

/// The end of a log's name.
pub(super) const LOG: &str = ".log";

/// The list of an open store.
#[derive(Default)]
pub(super) struct WalList {
    store: PathBuf,
    /// The numbers of the logs, oldest first.
    listed: Vec<u64>,
    /// Identifies the `CURRENT` for which the file was written; `None` if the file does not match `listed`.
    written_for: Option<String>,
    /// The oldest log that was needed when the directory was last read.
    oldest: u64,
    /// The length of the newest log after the last write.
    newest_bytes: u64,
    /// The length of each listed log after the last write to it that has succeeded.
    synced: BTreeMap<u64, u64>,
}

impl WalList {
    /// An empty list for the store in that directory; the first call of [`WalList::update`] reads its logs.
    pub(super) fn new(store: &Path) -> Self {
        Self { store: store.to_owned(), ..Self::default() }
    }

    /// The synced lengths of the logs that RocksDB needs, by their numbers.
    pub(super) fn synced(&self) -> &BTreeMap<u64, u64> {
        &self.synced
    }

    /// To be called after each synced write. Reads the directory if RocksDB has begun a new log, or no longer needs
    /// one. Returns the same as [`WalList::update`].
    pub(super) fn after_write(&mut self, database: &Database) -> Vec<u64> {
        let newest = self.listed.last().and_then(|newest| fs::metadata(self.store.join(name(*newest))).ok());
        let missing = match newest.map(|newest| newest.len()) {
            Some(bytes) if bytes > self.newest_bytes && database.oldest_wal() == self.oldest => {
                self.newest_bytes = bytes;
                Vec::new()
            }
            _ => self.update(database),
        };
        if let Some(newest) = self.listed.last().filter(|_| missing.is_empty()) {
            self.synced.insert(*newest, self.newest_bytes);
        }
        missing
    }

    /// Reads which logs exist, and writes the list if it has changed. Returns the logs that were deleted or cut
    /// although RocksDB needs them; the list is not changed then.
    pub(super) fn update(&mut self, database: &Database) -> Vec<u64> {
        // If the list cannot be updated, only the detection of missing logs suffers. The next call tries again.
        let Ok(found) = numbered_files(&self.store, LOG) else { return Vec::new() };
        // Must be read after the directory: RocksDB no longer needs the logs that it had deleted by then.
        let oldest = database.oldest_wal();
        let is_whole = |log: &u64| found.get(log).is_some_and(|bytes| Some(bytes) >= self.synced.get(log));
        let missing: Vec<_> = self.needed(oldest).filter(|log| !is_whole(log)).collect();
        if missing.is_empty() {
            // An empty log has no changes to lose, and may itself be missing after a power failure.
            let needed = found.range(oldest..).filter(|(_, bytes)| **bytes > 0);
            self.newest_bytes = needed.clone().next_back().map_or(0, |(_, bytes)| *bytes);
            let needed: Vec<_> = needed.map(|(number, _)| *number).collect();
            // RocksDB replaces `CURRENT` whenever its manifest has grown too long.
            let current = created_at_of_current(&self.store);
            if needed != self.listed || current != self.written_for {
                self.written_for = current.filter(|current| write(&self.store, current, &needed).is_ok());
            }
            self.synced.retain(|log, _| needed.contains(log));
            (self.listed, self.oldest) = (needed, oldest);
        }
        missing
    }

    /// Removes logs from the list whose changes were flushed to other files.
    pub(super) fn remove(&mut self, logs: &[u64]) {
        self.listed.retain(|number| !logs.contains(number));
        self.synced.retain(|number, _| !logs.contains(number));
    }

    fn needed(&self, oldest: u64) -> impl Iterator<Item = u64> {
        self.listed.iter().copied().filter(move |number| *number >= oldest)
    }
}

/// Returns the logs that the list of a closed store names and that do not exist. RocksDB may have deleted them itself.
pub(super) fn absent(store: &Path) -> Vec<u64> {
    let Ok(list) = fs::read_to_string(store.join(FILE)) else { return Vec::new() };
    let mut lines = list.lines();
    if lines.next() != created_at_of_current(store).as_deref() {
        return Vec::new();
    }
    lines.filter(|log| !store.join(log).exists()).filter_map(|log| number(log, LOG)).collect()
}

/// RocksDB's file name of a log.
pub(super) fn name(number: u64) -> String {
    format!("{number:06}{LOG}")
}

fn number(name: &str, suffix: &str) -> Option<u64> {
    name.strip_suffix(suffix)?.parse().ok()
}

/// The files of RocksDB whose names are a number and this suffix, and their lengths.
pub(super) fn numbered_files(store: &Path, suffix: &str) -> io::Result<BTreeMap<u64, u64>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(store)? {
        let entry = entry?;
        if let Some(number) = entry.file_name().to_str().and_then(|name| number(name, suffix))
            && let Ok(file) = entry.metadata()
        {
            found.insert(number, file.len());
        }
    }
    Ok(found)
}

/// Replaces the file atomically, so that a killed process leaves the old list or the new one. After a power failure the
/// file may be old, or empty.
fn write(store: &Path, current: &str, logs: &[u64]) -> io::Result<()> {
    let lines = logs.iter().map(|number| name(*number) + "\n").collect::<String>();
    fs::write(store.join(NEW_FILE), format!("{current}\n{lines}"))?;
    fs::rename(store.join(NEW_FILE), store.join(FILE))
}

/// The creation time of `CURRENT`, as text. `None` if the file system does not record it: then a restored store could
/// not be told from one that has lost a log, and no list is written.
fn created_at_of_current(store: &Path) -> Option<String> {
    let created = fs::metadata(store.join(CURRENT)).ok()?.created().ok()?;
    Some(format!("{CURRENT} {}", created.duration_since(UNIX_EPOCH).ok()?.as_nanos()))
}
