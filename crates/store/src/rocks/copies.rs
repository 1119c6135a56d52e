//! Recognises bad copies of a store by RocksDB's own files. This is for copies without a list of their files: backups
//! of earlier releases, and whatever operators copy themselves.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use rocksdb::{DB, Options};

use super::open::CURRENT;
use super::wal_list::numbered_files;
use crate::data_dir::STORE;

/// The beginning of a manifest's name; its number follows.
pub const MANIFEST: &str = "MANIFEST-";

/// The file that RocksDB locks while a store is open.
pub const LOCK: &str = "LOCK";

/// The same as [`MANIFEST`] for a file with options. RocksDB writes one whenever it has opened a store.
const OPTIONS: &str = "OPTIONS-";

/// Files that every store has once it was opened, and a checkpoint has not.
const OF_OPENED_STORES: [&str; 2] = [LOCK, "IDENTITY"];

/// The end of a sorted file's name.
const TABLE: &str = ".sst";

/// Files that stay open while the manifest is read.
const OPEN_FILES: i32 = 32;

/// Whether RocksDB may take data from a file with this path.
pub fn holds_data(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    name.strip_prefix(MANIFEST).is_some_and(is_number)
        || [".log", TABLE, ".blob"].iter().any(|end| name.strip_suffix(end).is_some_and(is_number))
}

/// The number of the manifest that is in effect.
pub fn current_manifest(store: &Path) -> Option<u64> {
    fs::read_to_string(store.join(CURRENT)).ok()?.trim_end().strip_prefix(MANIFEST)?.parse().ok()
}

/// Describes what shows that the store is a bad copy. Damage for which RocksDB refuses the store is not described.
pub fn signs_of_bad_copy(store: &Path) -> Vec<String> {
    let Some(current) = current_manifest(store) else { return Vec::new() };
    let manifest = |number: u64| format!("{STORE}/{MANIFEST}{number:06}");
    let mixed = later_manifest(store, current).map(|later| {
        format!("{} is of a later state than {}: an older store was copied over it", manifest(later), manifest(current))
    });
    let cut = unknown_table(store)
        .map(|table| format!("{} is cut short: it does not know {STORE}/{table:06}{TABLE}", manifest(current)));
    mixed.into_iter().chain(cut).collect()
}

/// Returns a manifest after the current one with which the store has been open. A crash may leave a later manifest too,
/// but no options after that: these follow once `CURRENT` names it.
fn later_manifest(store: &Path, current: u64) -> Option<u64> {
    let names: Vec<_> = fs::read_dir(store).ok()?.flatten().map(|entry| entry.file_name()).collect();
    let numbers = |prefix: &'static str| {
        names.iter().filter_map(move |name| name.to_str()?.strip_prefix(prefix)?.parse::<u64>().ok())
    };
    let options = numbers(OPTIONS).max()?;
    numbers(MANIFEST).filter(|number| (current + 1..options).contains(number)).max()
}

/// Returns a sorted file that the manifest of a checkpoint does not know. A checkpoint has no such file, whereas a
/// crash may leave one in a store that was open.
fn unknown_table(store: &Path) -> Option<u64> {
    if OF_OPENED_STORES.iter().any(|name| store.join(name).exists()) {
        return None;
    }
    let mut options = Options::default();
    options.set_max_open_files(OPEN_FILES);
    let families = DB::list_cf(&options, store).ok()?;
    let live = DB::open_cf_for_read_only(&options, store, families, false).ok()?.live_files().ok()?;
    let number = |name: &str| name.trim_start_matches('/').strip_suffix(TABLE)?.parse().ok();
    let known: BTreeSet<u64> = live.iter().filter_map(|file| number(&file.name)).collect();
    numbered_files(store, TABLE).ok()?.into_keys().find(|table| !known.contains(table))
}
