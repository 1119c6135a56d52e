//! Opens a directory. One that is not certainly a complete store of this program and format is refused, and not
//! changed: a relay that started with an empty store over existing data would have lost it as far as its clients can
//! tell.

use std::fs;
use std::io;
use std::path::Path;

use rocksdb::{DB, DBRecoveryMode, DBWithThreadMode, ErrorKind, IteratorMode, Options};

use super::database::Database;
use super::options::{RocksOptions, options, synced};
use super::wal_list;
use crate::StoreError;
use crate::stage::{Family, Scan};

/// The format that this program writes. It is incremented with every change that an older program would misread.
/// No release has written an earlier format, so there is nothing to convert yet.
const FORMAT: u32 = 4;

/// The key of the format marker in the default family; its value is in decimal digits.
const FORMAT_KEY: &[u8] = b"format";

/// RocksDB's file that marks a directory as a database.
pub const CURRENT: &str = "CURRENT";

/// Prefixes of files that an interrupted first start may leave without `CURRENT`, or that the file system creates.
const IGNORED_PREFIXES: [&str; 6] = ["LOCK", "LOG", "IDENTITY", "MANIFEST-", "OPTIONS-", "lost+found"];

/// Like [`open_as`], for a store without truncated files.
#[cfg(test)]
pub(super) fn open(path: &Path, own: &RocksOptions) -> Result<Database, StoreError> {
    open_as(path, own, false)
}

/// Opens the store in `path`, or creates it if the directory is missing or empty. `is_truncated` means that the sync
/// mark has revealed a truncated file. The store is then known to have the current format, even if its format marker is
/// lost.
pub(super) fn open_as(path: &Path, own: &RocksOptions, is_truncated: bool) -> Result<Database, StoreError> {
    let absent = wal_list::absent(path);
    // First checks, read-only, that no changes are lost. If the store cannot be read, opening it below reports why.
    if !absent.is_empty()
        && let Ok(database) = open_any_format_read_only(path, own)
    {
        require_logs(&absent, path, &database)?;
    }
    let database = open_any_format(path, own)?;
    if has_format_marker(path, &database)? {
        return Ok(database);
    }
    // No marker: a first start, or one that was interrupted before it stored anything. Or the marker was in the
    // truncated part.
    if !database.is_empty()? && !is_truncated {
        return Err(wrong_format(path, "unknown"));
    }
    database.set_format(FORMAT.to_string().as_bytes()).map_err(|error| translate_error(path, &error))?;
    Ok(database)
}

/// Opens the store in `path`, whatever its format.
fn open_any_format(path: &Path, own: &RocksOptions) -> Result<Database, StoreError> {
    let found = families(path)?;
    let (database_options, descriptors) = options(&found, own).map_err(|error| translate_error(path, &error))?;
    let db = DBWithThreadMode::open_cf_descriptors(&database_options, path, descriptors)
        .map_err(|error| translate_error(path, &error))?;
    Ok(Database::new(db))
}

/// Opens the store in `path` read-only.
pub(super) fn open_read_only(path: &Path, own: &RocksOptions) -> Result<Database, StoreError> {
    let database = open_any_format_read_only(path, own)?;
    require_logs(&wal_list::absent(path), path, &database)?;
    if has_format_marker(path, &database)? { Ok(database) } else { Err(wrong_format(path, "unknown")) }
}

/// Whether the store has a format marker. Fails if that names another format than [`FORMAT`].
fn has_format_marker(path: &Path, database: &Database) -> Result<bool, StoreError> {
    match database.format().map_err(|error| translate_error(path, &error))? {
        Some(format) if format == FORMAT.to_string().as_bytes() => Ok(true),
        Some(format) => Err(wrong_format(path, &String::from_utf8_lossy(&format))),
        None => Ok(false),
    }
}

/// Opens the store in `path` read-only, without the files and the entries of its logs that are damaged or missing.
pub(super) fn open_damaged(path: &Path, own: &RocksOptions) -> Result<Database, StoreError> {
    let database = open_read_only_with(path, own, |options| {
        options.set_paranoid_checks(false);
        options.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
    })?;
    // The marker may be in a damaged part.
    match has_format_marker(path, &database) {
        Err(error @ StoreError::WrongFormat { .. }) => Err(error),
        Ok(_) | Err(_) => Ok(database),
    }
}

/// Opens the store in `path` read-only, whatever its format.
pub(super) fn open_any_format_read_only(path: &Path, own: &RocksOptions) -> Result<Database, StoreError> {
    open_read_only_with(path, own, |_| {})
}

fn open_read_only_with(path: &Path, own: &RocksOptions, adjust: fn(&mut Options)) -> Result<Database, StoreError> {
    if !path.join(CURRENT).exists() {
        let detail = "there is no store".to_owned();
        return Err(StoreError::Open { path: path.to_owned(), detail });
    }
    let found = families(path)?;
    let (mut database_options, descriptors) = options(&found, own).map_err(|error| translate_error(path, &error))?;
    database_options.create_if_missing(false);
    database_options.create_missing_column_families(false);
    adjust(&mut database_options);
    let db = DBWithThreadMode::open_cf_descriptors_read_only(&database_options, path, descriptors, false)
        .map_err(|error| translate_error(path, &error))?;
    Ok(Database::new(db))
}

/// Fails if any of these missing logs holds changes that are in no other file.
fn require_logs(absent: &[u64], path: &Path, database: &Database) -> Result<(), StoreError> {
    let oldest = database.oldest_wal();
    let missing: Vec<_> = absent.iter().filter(|number| **number >= oldest).map(|log| wal_list::name(*log)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(StoreError::LogMissing { path: path.to_owned(), logs: missing.join(", "), list: wal_list::FILE })
}

/// The column families on disk; none if the directory is missing, or holds no data.
fn families(path: &Path) -> Result<Vec<String>, StoreError> {
    if path.join(CURRENT).exists() {
        let found = DB::list_cf(&Options::default(), path).map_err(|error| translate_error(path, &error))?;
        if is_foreign(path, &found).map_err(|error| translate_error(path, &error))? {
            let found = "a database of another program".to_owned();
            return Err(StoreError::NotAStore { path: path.to_owned(), found });
        }
        return Ok(found);
    }
    let refused = |error: io::Error| StoreError::Open { path: path.to_owned(), detail: error.to_string() };
    match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir_all(path).map_err(refused)?,
        Err(error) => return Err(refused(error)),
        Ok(entries) => {
            for entry in entries {
                let name = entry.map_err(refused)?.file_name().to_string_lossy().into_owned();
                let is_ignored =
                    IGNORED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || name.ends_with(".dbtmp");
                if !is_ignored {
                    return Err(StoreError::NotAStore { path: path.to_owned(), found: name });
                }
            }
        }
    }
    Ok(Vec::new())
}

/// Whether a database with these column families belongs to another program. Opening it would add families, and that
/// program could not open it any more. A first start that was interrupted leaves none but the empty default family.
fn is_foreign(path: &Path, found: &[String]) -> Result<bool, rocksdb::Error> {
    if found.iter().any(|name| Family::ALL.iter().any(|family| family.name() == name)) {
        return Ok(false);
    }
    let is_default = |name: &String| name == rocksdb::DEFAULT_COLUMN_FAMILY_NAME;
    Ok(!found.iter().all(is_default)
        || DB::open_for_read_only(&Options::default(), path, false)?.iterator(IteratorMode::Start).next().is_some())
}

fn wrong_format(path: &Path, found: &str) -> StoreError {
    StoreError::WrongFormat { path: path.to_owned(), found: found.to_owned(), supported: FORMAT }
}

/// Translates RocksDB's error.
fn translate_error(path: &Path, error: &rocksdb::Error) -> StoreError {
    let path = path.to_owned();
    let detail = error.to_string();
    match error.kind() {
        // "While lock file: …/LOCK: Resource temporarily unavailable", or "lock hold by current process".
        ErrorKind::IOError if detail.contains("lock file") || detail.contains("lock hold") => {
            StoreError::Locked { path }
        }
        ErrorKind::Corruption => StoreError::Corrupt { path, detail },
        _ => StoreError::Open { path, detail },
    }
}

impl Database {
    /// Whether none of this program's families has an entry.
    fn is_empty(&self) -> Result<bool, StoreError> {
        let mut empty = true;
        for family in Family::ALL {
            self.scan(*family, &[], None, &mut |_, _| {
                empty = false;
                Ok(false)
            })?;
        }
        Ok(empty)
    }

    /// The format marker.
    pub(super) fn format(&self) -> Result<Option<Vec<u8>>, rocksdb::Error> {
        self.rocks().get(FORMAT_KEY)
    }

    /// Sets the format marker.
    pub(super) fn set_format(&self, format: &[u8]) -> Result<(), rocksdb::Error> {
        self.rocks().put_opt(FORMAT_KEY, format, &synced())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tempfile::TempDir;

    use super::*;
    use crate::{Record, Records, RocksStore};
    use waystation_domain::clock::Millis;

    const NOW: Millis = Millis(1_000);

    fn refusal(path: &Path) -> StoreError {
        RocksStore::open(path).err().unwrap()
    }

    /// A closed store with one record in it.
    async fn store() -> TempDir {
        let directory = TempDir::new().unwrap();
        let store = RocksStore::open(directory.path()).unwrap();
        store.put("k".into(), Record::lasting("v"), NOW).await.unwrap();
        directory
    }

    fn files(path: &Path, suffix: &str) -> Vec<std::path::PathBuf> {
        let paths = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.to_string_lossy().ends_with(suffix)).collect()
    }

    #[tokio::test]
    async fn acknowledged_records_survive_reopening() {
        let directory = store().await;
        let store = RocksStore::open(directory.path()).unwrap();
        assert_eq!(store.get(b"k", NOW).await.unwrap().unwrap().value, Bytes::from("v"));
    }

    #[tokio::test]
    async fn a_store_in_use_is_locked() {
        let directory = TempDir::new().unwrap();
        let _holder = RocksStore::open(directory.path()).unwrap();
        assert_eq!(refusal(directory.path()), StoreError::Locked { path: directory.path().into() });
    }

    #[tokio::test]
    async fn a_store_of_another_format_is_rejected() {
        for format in ["3", "5"] {
            let directory = store().await;
            let database = open(directory.path(), &RocksOptions::DEFAULT).unwrap();
            database.set_format(format.as_bytes()).unwrap();
            drop(database);
            assert!(matches!(refusal(directory.path()), StoreError::WrongFormat { found, .. } if found == format));
        }
    }

    #[tokio::test]
    async fn a_store_without_a_format_marker_is_rejected() {
        let directory = store().await;
        let database = open(directory.path(), &RocksOptions::DEFAULT).unwrap();
        database.rocks().delete(FORMAT_KEY).unwrap();
        drop(database);
        assert!(matches!(refusal(directory.path()), StoreError::WrongFormat { found, .. } if found == "unknown"));
    }

    #[tokio::test]
    async fn a_store_without_its_current_file_is_rejected() {
        let directory = store().await;
        fs::remove_file(directory.path().join(CURRENT)).unwrap();
        assert!(matches!(refusal(directory.path()), StoreError::NotAStore { .. }));
    }

    #[tokio::test]
    async fn a_directory_of_other_files_is_left_alone() {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("thesis.tex"), "x").unwrap();
        assert!(matches!(refusal(directory.path()), StoreError::NotAStore { found, .. } if found == "thesis.tex"));
        assert_eq!(files(directory.path(), "").len(), 1);
    }

    #[tokio::test]
    async fn a_database_of_another_program_is_left_alone() {
        let directory = TempDir::new().unwrap();
        DB::open_default(directory.path()).unwrap().put("k", "v").unwrap();
        assert!(matches!(refusal(directory.path()), StoreError::NotAStore { .. }));
        assert_eq!(DB::open_default(directory.path()).unwrap().get("k").unwrap().unwrap(), b"v");
    }

    #[tokio::test]
    async fn an_interrupted_first_start_can_be_repeated() {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("LOCK"), "").unwrap();
        fs::write(directory.path().join("MANIFEST-000001"), "").unwrap();
        drop(RocksStore::open(directory.path()).unwrap());
        let without_families = TempDir::new().unwrap();
        drop(DB::open_default(without_families.path()).unwrap());
        RocksStore::open(without_families.path()).unwrap();
    }

    #[tokio::test]
    async fn a_damaged_or_missing_file_is_corruption() {
        let directory = store().await;
        fs::write(files(directory.path(), "").iter().find(|file| is_manifest(file)).unwrap(), "not a manifest")
            .unwrap();
        assert!(matches!(refusal(directory.path()), StoreError::Corrupt { .. }));

        let directory = store().await;
        let database = open(directory.path(), &RocksOptions::DEFAULT).unwrap();
        for family in Family::ALL {
            database.rocks().flush_cf(database.rocks().cf_handle(family.name()).unwrap()).unwrap();
        }
        drop(database);
        files(directory.path(), ".sst").iter().for_each(|file| fs::remove_file(file).unwrap());
        assert!(matches!(refusal(directory.path()), StoreError::Corrupt { .. }), "{:?}", refusal(directory.path()));
    }

    fn is_manifest(path: &Path) -> bool {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("MANIFEST-"))
    }

    #[tokio::test]
    async fn a_file_where_the_directory_should_be_is_an_error_with_its_path() {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("store");
        fs::write(&file, "x").unwrap();
        assert!(matches!(refusal(&file), StoreError::Open { path, .. } if path == file));
    }
}
