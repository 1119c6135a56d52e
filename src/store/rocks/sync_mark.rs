//! A mark of how much the store has synced, in a file beside RocksDB's, to detect files that have lost their end.
//!
//! RocksDB takes a short write-ahead log or manifest for a write that a crash has interrupted, and opens without the
//! rest. The mark has only what was synced before it was written, so a store that has less has lost changes that were
//! acknowledged. The mark itself is not synced: an older one only detects less.
//!
//! Earlier releases ignore the file. They raise the sequence number, and delete the logs that they no longer need, so
//! the mark stays true while they use the store.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::copies::{MANIFEST, current_manifest};
use super::database::Database;
use super::open::{self, CURRENT};
use super::options::RocksOptions;
use super::wal_list::{self, LOG, numbered_files};
use crate::store::StoreError;

/// The file of the mark. Its first line is JSON; the rest is left over from longer marks.
pub const SYNC_MARK: &str = "SYNC_MARK";

/// Shortest time between two marks while changes are written. A mark takes a few system calls of the committing thread.
const INTERVAL: Duration = Duration::from_millis(100);

/// What has happened to a store before it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Opening {
    /// There was no store.
    Created,
    /// Nothing shows that another program has used it.
    Continued,
    /// A release that keeps no mark has used it since this one did.
    UsedByEarlierRelease,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Mark {
    /// RocksDB's number of the last change.
    sequence: u64,
    /// The number and the length of the manifest.
    manifest: (u64, u64),
    /// The oldest log that the manifest needs.
    oldest_log: u64,
    /// The synced lengths of the logs, by their numbers.
    logs: BTreeMap<u64, u64>,
    /// Opening the store removes the signs of damage, so the mark keeps their description until it was reported.
    damage: Option<String>,
}

/// The mark of an open store.
pub(super) struct SyncMark {
    store: PathBuf,
    /// The mark in the file, unless writing it has failed.
    written: Mark,
    written_at: Instant,
    damage: Option<String>,
}

impl SyncMark {
    /// Opens the store, and compares it with its mark.
    pub(super) fn open(store: &Path, options: &RocksOptions) -> Result<(Database, Self, Opening), StoreError> {
        let found = read(store);
        let opening = match (&found, current_manifest(store)) {
            _ if !store.join(CURRENT).exists() => Opening::Created,
            (Some(mark), Some(manifest)) if manifest > mark.manifest.0 => Opening::UsedByEarlierRelease,
            _ => Opening::Continued,
        };
        let written = found.unwrap_or_default();
        let cut = cut_file(store, &written, options);
        let database = open::open_as(store, options, cut.is_some())?;
        let is_behind = database.rocks().latest_sequence_number() < written.sequence;
        let behind = is_behind.then(|| "the newest changes are missing in the write-ahead logs".to_owned());
        let damage = cut.or(behind).or_else(|| written.damage.clone());
        Ok((database, Self { store: store.to_owned(), written, written_at: Instant::now(), damage }, opening))
    }

    /// Whether a write should renew the mark.
    pub(super) fn is_due(&self) -> bool {
        self.written_at.elapsed() >= INTERVAL
    }

    /// Whether the file lacks changes or damage.
    pub(super) fn is_behind(&self, database: &Database) -> bool {
        database.rocks().latest_sequence_number() != self.written.sequence || self.damage != self.written.damage
    }

    /// Writes the mark if it has changed. `logs` has their synced lengths.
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

/// Describes a file of a closed store that is shorter than it was, if changes are lost with its end.
fn cut_file(store: &Path, mark: &Mark, options: &RocksOptions) -> Option<String> {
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

/// Returns `None` for a damaged mark too: a power failure may leave one.
fn read(store: &Path) -> Option<Mark> {
    let bytes = fs::read(store.join(SYNC_MARK)).ok()?;
    serde_json::from_slice(bytes.split(|byte| *byte == b'\n').next()?).ok()
}

/// Overwrites the file in place, which needs no room on the disk. Replacing it would make ext4 write it out each time.
fn write(store: &Path, mark: &Mark, must_sync: bool) -> io::Result<()> {
    let line = serde_json::to_string(mark)? + "\n";
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(store.join(SYNC_MARK))?;
    file.write_all_at(line.as_bytes(), 0)?;
    if must_sync { file.sync_all() } else { Ok(()) }
}
