//! Detects that a write-ahead log or the manifest was truncated while the store was closed.
//!
//! RocksDB assumes that a crash interrupted the last write to such a file, and silently opens without the missing
//! changes. So the store keeps a *sync mark*, a small file that records how much had been synced. If the store has less
//! than its mark says, it has lost changes that were confirmed to clients. The mark itself is normally not synced,
//! because an outdated mark merely detects less and never raises a false alarm.
//!
//! Earlier releases ignore the file. They only increase the sequence number and delete logs that are no longer needed,
//! so the mark stays valid while they use the store.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::copies::{MANIFEST, current_manifest};
use super::database::Database;
use super::open::{self, CURRENT};
use super::options::RocksOptions;
use super::wal_list::{self, LOG, numbered_files};
use crate::StoreError;

/// The name of the mark's file. Its first line is JSON. Anything after that line is left over from an earlier, longer
/// mark.
pub const SYNC_MARK: &str = "SYNC_MARK";

/// Minimum time between two updates of the mark during writes. Each update costs the committing thread a few system
/// calls.
const INTERVAL: Duration = Duration::from_millis(100);

/// The history of a store, as far as it can be told when the store is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opening {
    /// The store did not exist, and was created.
    Created,
    /// The store existed, and there is no sign that an earlier release has used it since the mark was written.
    Continued,
    /// An earlier release, which keeps no mark, has used the store since the mark was written.
    UsedByEarlierRelease,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Mark {
    /// RocksDB's sequence number of the last change.
    sequence: u64,
    /// The file number of the manifest, and its length in bytes.
    manifest: (u64, u64),
    /// The number of the oldest write-ahead log that RocksDB still needs.
    oldest_log: u64,
    /// The synced lengths of the logs, by their numbers.
    logs: BTreeMap<u64, u64>,
    /// A description of damage that has not been reported yet. It is saved here because opening the store removes the
    /// evidence.
    damage: Option<String>,
}

/// The mark of an open store.
pub(super) struct SyncMark {
    store: PathBuf,
    /// The last mark that was read or successfully written.
    written: Mark,
    written_at: Instant,
    damage: Option<String>,
}

impl SyncMark {
    /// Opens the store, and compares its files with the mark. Any loss is available from [`SyncMark::damage`]
    /// afterwards.
    pub(super) fn open(store: &Path, options: &RocksOptions) -> Result<(Database, Self, Opening), StoreError> {
        let found = read(store);
        let opening = match (&found, current_manifest(store)) {
            _ if !store.join(CURRENT).exists() => Opening::Created,
            (Some(mark), Some(manifest)) if manifest > mark.manifest.0 => Opening::UsedByEarlierRelease,
            _ => Opening::Continued,
        };
        let written = found.unwrap_or_default();
        let truncated = truncated_file(store, &written, options);
        let database = open::open_as(store, options, truncated.is_some())?;
        let is_behind = database.rocks().latest_sequence_number() < written.sequence;
        let behind = is_behind.then(|| "the newest changes are missing in the write-ahead logs".to_owned());
        let damage = truncated.or(behind).or_else(|| written.damage.clone());
        Ok((database, Self { store: store.to_owned(), written, written_at: Instant::now(), damage }, opening))
    }

    /// Whether enough time has passed for the next write to update the mark.
    pub(super) fn is_due(&self) -> bool {
        self.written_at.elapsed() >= INTERVAL
    }

    /// Whether the store has changed, or damage was found or reported, since the mark was written.
    pub(super) fn is_behind(&self, database: &Database) -> bool {
        database.rocks().latest_sequence_number() != self.written.sequence || self.damage != self.written.damage
    }

    /// Writes the mark if it has changed. `logs` gives the synced length of each write-ahead log.
    pub(super) fn renew(&mut self, database: &Database, logs: &BTreeMap<u64, u64>) {
        let sequence = database.rocks().latest_sequence_number();
        let oldest_log = database.oldest_wal();
        let manifest = current_manifest(&self.store).unwrap_or_default();
        let manifest = (manifest, manifest_bytes(&self.store, manifest).unwrap_or_default());
        let mark = Mark { sequence, manifest, oldest_log, logs: logs.clone(), damage: self.damage.clone() };
        self.written_at = Instant::now();
        // If the mark cannot be written, only the detection of damage suffers. The next call tries again.
        if mark != self.written && write(&self.store, &mark, mark.damage != self.written.damage).is_ok() {
            self.written = mark;
        }
    }

    /// The damage that has not been reported.
    pub(super) fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Sets the damage that has not been reported. It is durable after the next renewal.
    pub(super) fn set_damage(&mut self, damage: Option<String>) {
        self.damage = damage;
    }
}

/// Looks for a write-ahead log or manifest of a closed store that is shorter than the mark says. Returns a description
/// if the missing part held changes that the store still needs.
fn truncated_file(store: &Path, mark: &Mark, options: &RocksOptions) -> Option<String> {
    let found = numbered_files(store, LOG).ok()?;
    let bytes_of = |log: &u64| found.get(log).copied().unwrap_or_default();
    let short_logs: Vec<_> = mark.logs.iter().filter(|(log, synced)| bytes_of(log) < **synced).collect();
    let (manifest, synced) = mark.manifest;
    let is_manifest_short = manifest_bytes(store, manifest).is_some_and(|bytes| bytes < synced);
    if short_logs.is_empty() && !is_manifest_short {
        return None;
    }
    // If the store cannot be read, opening it reports why.
    let oldest = open::open_any_format_read_only(store, options).ok()?.oldest_wal();
    if is_manifest_short && oldest < mark.oldest_log {
        return Some(format!("{MANIFEST}{manifest:06} is cut short"));
    }
    let (log, synced) = short_logs.into_iter().find(|(log, _)| **log >= oldest)?;
    Some(format!("the write-ahead log {} has {} of its {synced} bytes", wal_list::name(*log), bytes_of(log)))
}

fn manifest_bytes(store: &Path, number: u64) -> Option<u64> {
    fs::metadata(store.join(format!("{MANIFEST}{number:06}"))).ok().map(|file| file.len())
}

/// Reads the mark. Returns `None` if the file is missing or unreadable, which a power failure can cause.
fn read(store: &Path) -> Option<Mark> {
    let bytes = fs::read(store.join(SYNC_MARK)).ok()?;
    serde_json::from_slice(bytes.split(|byte| *byte == b'\n').next()?).ok()
}

/// Overwrites the file in place, which works even on a full disk. Replacing the file by a rename would make ext4 flush
/// it every time.
fn write(store: &Path, mark: &Mark, must_sync: bool) -> io::Result<()> {
    let line = serde_json::to_string(mark)? + "\n";
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(store.join(SYNC_MARK))?;
    file.write_all_at(line.as_bytes(), 0)?;
    if must_sync { file.sync_all() } else { Ok(()) }
}
