//! The database as the committing threads use it: reopened after a failed write.
//!
//! After a write to its log has failed, RocksDB 11.8 accepts no more writes. It recovers from a full disk with a thread
//! of its own, which flushes one family after the other; if the process dies meanwhile, a batch that was in the log but
//! not answered can be found in some families and not in others. After any other failure only `Resume` helps, which its
//! C interface does not have. Reopening the files works for every failure, and replays the log as a whole.
//!
//! Until then, reads use the open files. No reader can keep them open: each holds the database for one read only, and
//! one that finds it closed waits behind the committing thread.

mod lost_files;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::compaction;
use super::database::Database;
use super::garbage::Disk;
use super::options::RocksOptions;
use super::reserve;
use super::sync_mark::{Opening, SyncMark};
use super::wal_list::WalList;
use crate::StoreError;
use crate::error::is_damage;
use crate::stage::{Changes, Engine, Family, Lookup};
use waystation_observe::log_limiter;
use waystation_observe::metrics::StoreMetrics;
use waystation_platform::backoff::Backoff;
use waystation_platform::directory::Directory;

/// Longest wait between two attempts to reopen the files.
const MAX_RETRY: Duration = Duration::from_secs(30);

/// Longest wait for reads in progress before the files are closed.
const MAX_READ: Duration = Duration::from_secs(10);

/// Time after which a write that has not ended counts as a failure of the disk. Clients have given up by then.
const MAX_WRITE: Duration = Duration::from_secs(10);

/// Disk space needed to reopen the files, besides flushing the logs: a new manifest and the start of a new log.
const OPEN_BYTES: u64 = 4 << 20;

/// Pause after making room on a disk that is short of it, in multiples of the duration. That work is done however
/// little it frees, and takes the disk from the syncs that clients wait for.
const COMPACTION_PAUSE: u32 = 4;

/// Time after which one call begins to rewrite no further blob files, so that its caller gets to its other work.
const MAX_REWRITING: Duration = Duration::from_secs(5);

/// Time for which compaction moves no blobs after it has met a damaged one. As long as that one is stored, each attempt
/// costs a failed write; but without moves, most deleted blobs keep their disk space.
const DAMAGE_PAUSE: Duration = Duration::from_secs(86_400);

/// The file of a trial write. A first start ignores files with this suffix.
const PROBE: &str = "probe.dbtmp";

/// The size of a trial write: more than a file system reserves for its own records.
const PROBE_BYTES: usize = 1 << 20;

/// The database, open or to be reopened.
pub(super) struct RocksEngine {
    directory: Directory,
    /// Stops RocksDB's own work when the directory has been replaced.
    halt: Once,
    options: RocksOptions,
    /// `None` only while the committing thread reopens the files, or until it succeeds.
    database: ArcSwapOption<Database>,
    health: Mutex<Health>,
    /// Locked only by a thread that holds [`RocksEngine::database`], after it has loaded that.
    wal_list: Mutex<WalList>,
    /// Lock this after [`RocksEngine::wal_list`].
    mark: Mutex<SyncMark>,
    pub(super) opening: Opening,
    /// Whether a corruption error has already been copied to the sync mark. Every read of the damaged part repeats the
    /// error, but it should be reported only once.
    has_met_damage: AtomicBool,
    /// When compaction may make room again.
    next_compaction: Mutex<Instant>,
    metrics: StoreMetrics,
}

/// Whether writes can succeed.
struct Health {
    failure: Option<Failure>,
    /// When the write in progress began.
    writing_since: Option<Instant>,
    /// Reset when a write succeeds.
    backoff: Backoff,
    /// When compaction may move blobs.
    next_moves: Instant,
}

/// The last failure, and when to retry.
struct Failure {
    detail: String,
    retry: Instant,
}

impl Health {
    fn fail(&mut self, detail: String) {
        if is_damage(&detail) {
            self.next_moves = Instant::now() + DAMAGE_PAUSE;
        }
        self.failure = Some(Failure { detail, retry: Instant::now() + self.backoff.next(1.0) });
    }
}

impl RocksEngine {
    /// Opens the files.
    pub(super) fn open(directory: Directory, options: RocksOptions, metrics: StoreMetrics) -> Result<Self, StoreError> {
        let (database, mark, opening) = open_files(&directory, &options)?;
        let backoff = Backoff::new(options.retry, MAX_RETRY.max(options.retry));
        let health = Mutex::new(Health { failure: None, writing_since: None, backoff, next_moves: Instant::now() });
        let engine = Self {
            halt: Once::new(),
            options,
            database: ArcSwapOption::from_pointee(database),
            health,
            wal_list: Mutex::new(WalList::new(directory.path())),
            directory,
            mark: Mutex::new(mark),
            opening,
            has_met_damage: AtomicBool::new(false),
            next_compaction: Mutex::new(Instant::now()),
            metrics,
        };
        engine.check_logs();
        Ok(engine)
    }

    /// The directory of the store.
    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns the database, for one read; `None` while the files are closed.
    pub(super) fn database(&self) -> Option<Arc<Database>> {
        self.database.load_full()
    }

    fn use_database<T>(&self, work: impl FnOnce(&Database) -> Result<T, StoreError>) -> Result<T, StoreError> {
        match self.database() {
            Some(database) => work(&database),
            None => Err(self.failing()),
        }
    }

    /// Frees the space of deleted blobs. `stored` is the size of the live ones. `is_refusing` means that a new one was
    /// refused lately, perhaps because it is larger than what is left above the reserve.
    pub(super) fn make_room(&self, stored: u64, is_refusing: bool) {
        let begun = Instant::now();
        if begun < *self.next_compaction.lock() {
            return;
        }
        let reserve = self.options.reserve_bytes;
        let mut is_short = is_refusing;
        self.use_disk(|database, free| {
            is_short |= free <= reserve;
            let is_due = is_short || database.has_unseen_garbage(stored, self.options.write_buffer_bytes as u64)?;
            if is_due { database.compact_deleted(free) } else { Ok(()) }
        });
        while self.may_move_blobs() {
            let step = |database: &Database, free| database.collect_garbage(Disk { free, reserve, is_short });
            if self.use_disk(step) != Some(true) || begun.elapsed() >= MAX_REWRITING {
                break;
            }
        }
        if is_short {
            *self.next_compaction.lock() = Instant::now() + begun.elapsed() * COMPACTION_PAUSE;
        }
    }

    /// For a day after it has met a damaged blob, compaction moves none: it fails at such a blob, and then RocksDB
    /// refuses all writes until the files are opened again.
    fn may_move_blobs(&self) -> bool {
        Instant::now() >= self.health.lock().next_moves
    }

    /// Removes all deleted contents from the files.
    pub(super) fn compact(&self) -> Result<(), StoreError> {
        if !self.may_move_blobs() {
            return Err(compaction::failed("a blob is damaged"));
        }
        self.use_database(Database::compact_fully)
    }

    /// Calls `work` with the free bytes of the disk, if the files are open. A failure is logged.
    fn use_disk<T>(&self, work: impl FnOnce(&Database, u64) -> Result<T, StoreError>) -> Option<T> {
        self.check_directory().ok()?;
        let done = work(&*self.database()?, reserve::free_bytes(self.directory.path()).ok()?);
        if let Err(error) = &done
            && let Some(left_out) = log_limiter::once_a_minute("free space of blobs")
        {
            let path = self.directory.display();
            tracing::warn!(%error, %path, left_out, "cannot free the space of deleted blobs, will retry");
        }
        done.ok()
    }

    /// The error for callers while the store cannot write.
    pub(super) fn failing(&self) -> StoreError {
        let health = self.health.lock();
        let detail = health.failure.as_ref().map_or("its files are being opened again", |failure| &failure.detail);
        StoreError::Failing { detail: detail.to_owned() }
    }

    /// Why writes fail or hang; `None` while they do not.
    pub(super) fn write_failure(&self) -> Option<String> {
        let health = self.health.lock();
        let hangs = health.writing_since.is_some_and(|since| since.elapsed() >= MAX_WRITE);
        let failed = health.failure.as_ref().map(|failure| failure.detail.clone());
        failed.or_else(|| hangs.then(|| format!("a write has taken more than {} seconds", MAX_WRITE.as_secs())))
    }

    fn reopen(&self) -> Result<(), String> {
        self.check_directory().map_err(|error| error.to_string())?;
        self.probe().map_err(|error| error.to_string())?;
        let unreported = self.damage();
        if let Some(database) = self.database.swap(None)
            && let Err(database) = close_when_unused(database)
        {
            self.database.store(Some(database));
            return Err("a read does not end".to_owned());
        }
        let (database, mut mark, _) = open_files(&self.directory, &self.options).map_err(|error| error.to_string())?;
        mark.set_damage(mark.damage().map(str::to_owned).or(unreported));
        *self.wal_list.lock() = WalList::new(self.directory.path());
        *self.mark.lock() = mark;
        self.database.store(Some(Arc::new(database)));
        self.check_logs();
        Ok(())
    }

    /// Checks that the disk accepts writes, and has room for what reopening the files writes.
    fn probe(&self) -> io::Result<()> {
        let mut needed = OPEN_BYTES;
        for entry in fs::read_dir(self.directory.path())? {
            let entry = entry?;
            if Path::new(&entry.file_name()).extension().is_some_and(|extension| extension == "log") {
                needed += entry.metadata()?.len();
            }
        }
        if reserve::free_bytes(self.directory.path())? < needed {
            return Err(io::Error::new(io::ErrorKind::StorageFull, format!("{needed} bytes must be free")));
        }
        let probe = self.directory.path().join(PROBE);
        let mut file = File::create(&probe)?;
        let written = file.write_all(&vec![0; PROBE_BYTES]).and_then(|()| file.sync_all());
        fs::remove_file(&probe)?;
        written
    }
}

/// Opens RocksDB through the open directory.
fn open_files(directory: &Directory, options: &RocksOptions) -> Result<(Database, SyncMark, Opening), StoreError> {
    let (mut database, mark, opening) =
        SyncMark::open(directory.path(), options).map_err(|error| error.with_name_of(directory))?;
    database.directory = directory.clone();
    Ok((database, mark, opening))
}

/// Closes the files once the last read has ended; returns the database if that takes too long.
fn close_when_unused(database: Arc<Database>) -> Result<(), Arc<Database>> {
    let end = Instant::now() + MAX_READ;
    while Arc::strong_count(&database) > 1 {
        if Instant::now() >= end {
            return Err(database);
        }
        thread::sleep(Duration::from_millis(1));
    }
    drop(database);
    Ok(())
}

impl Lookup for RocksEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.use_database(|database| database.get(family, key))
    }
}

impl Engine for RocksEngine {
    fn ready(&self) -> Result<(), StoreError> {
        let retry = self.health.lock().failure.as_ref().map(|failure| failure.retry);
        let Some(retry) = retry else { return Ok(()) };
        if Instant::now() < retry {
            return Err(self.failing());
        }
        match self.reopen() {
            Ok(()) => {
                tracing::info!("reopened the store after a failed write; it accepts writes again");
                self.health.lock().failure = None;
                Ok(())
            }
            Err(detail) => {
                if let Some(left_out) = log_limiter::once_a_minute("reopen store") {
                    tracing::warn!(
                        detail,
                        left_out,
                        "cannot reopen the store after a failed write, will retry; check the disk"
                    );
                }
                self.health.lock().fail(detail);
                Err(self.failing())
            }
        }
    }

    fn write(&self, changes: &Changes) -> Result<(), StoreError> {
        self.health.lock().writing_since = Some(Instant::now());
        let written = self.use_database(|database| {
            self.check_directory()?;
            database.write(changes)?;
            self.flush_if_logs_missing(database, WalList::after_write);
            let is_due = self.mark.lock().is_due();
            if is_due {
                self.renew_mark(database);
            }
            Ok(())
        });
        let mut health = self.health.lock();
        health.writing_since = None;
        match &written {
            Ok(()) => health.backoff.reset(),
            Err(StoreError::Write { detail }) => health.fail(detail.clone()),
            Err(_) => {}
        }
        written
    }

    fn end_writes(&self) {
        self.check_logs();
        if let Some(database) = self.database() {
            // Otherwise a compaction that makes room would keep the files open, and the process from ending.
            database.rocks().cancel_all_background_work(false);
        }
    }
}
