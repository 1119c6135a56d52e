//! The database as the committing threads use it: reopened after a failed write.
//!
//! After a write to its log has failed, RocksDB 11.8 accepts no more writes. It recovers from a full disk with a thread
//! of its own, which flushes one family after the other; if the process dies meanwhile, a batch that was in the log but
//! not answered can be found in some families and not in others. After any other failure only `Resume` helps, which its
//! C interface does not have. Reopening the files works for every failure, and replays the log as a whole.
//!
//! Until then, reads use the open files. No reader can keep them open: each holds the database for one read only, and
//! one that finds it closed waits behind the committing thread.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;

use super::database::Database;
use super::options::RocksOptions;
use super::reserve;
use super::sync_mark::{Opening, SyncMark};
use super::wal_list::{self, WalList};
use crate::observe::log_limiter;
use crate::observe::metrics::StoreMetrics;
use crate::runtime::backoff::Backoff;
use crate::store::StoreError;
use crate::store::error::is_damage;
use crate::store::stage::{Changes, Engine, Family, Lookup};

/// Longest wait between two attempts to reopen the files.
const MAX_RETRY: Duration = Duration::from_secs(30);

/// Longest wait for reads in progress before the files are closed.
const MAX_READ: Duration = Duration::from_secs(10);

/// Time after which a write that has not ended counts as a failure of the disk. Clients have given up by then.
const MAX_WRITE: Duration = Duration::from_secs(10);

/// Disk space needed to reopen the files, besides flushing the logs: a new manifest and the start of a new log.
const OPEN_BYTES: u64 = 4 << 20;

/// Pause after a compaction that made room, in multiples of its duration: it takes the disk from the syncs that clients
/// wait for.
const COMPACTION_PAUSE: u32 = 4;

/// Time for which compaction moves no blobs after it has met a damaged one. As long as that one is stored, each attempt
/// costs a failed write; but without moves, most deleted blobs keep their disk space.
const DAMAGE_PAUSE: Duration = Duration::from_secs(86_400);

/// The file of a trial write. A first start ignores files with this suffix.
const PROBE: &str = "probe.dbtmp";

/// The size of a trial write: more than a file system reserves for its own records.
const PROBE_BYTES: usize = 1 << 20;

/// The database, open or to be reopened.
pub(super) struct RocksEngine {
    path: PathBuf,
    options: RocksOptions,
    /// `None` only while the committing thread reopens the files, or until it succeeds.
    database: ArcSwapOption<Database>,
    health: Mutex<Health>,
    /// Locked only by a thread that holds [`RocksEngine::database`], after it has loaded that.
    wal_list: Mutex<WalList>,
    /// Locked after [`RocksEngine::wal_list`].
    mark: Mutex<SyncMark>,
    pub(super) opening: Opening,
    /// Whether damage that a read has met was passed to the mark. Each read of that part meets it again.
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
    pub(super) fn open(path: &Path, options: RocksOptions, metrics: StoreMetrics) -> Result<Self, StoreError> {
        let (database, mark, opening) = SyncMark::open(path, &options)?;
        let backoff = Backoff::new(options.retry, MAX_RETRY.max(options.retry));
        let health = Mutex::new(Health { failure: None, writing_since: None, backoff, next_moves: Instant::now() });
        let engine = Self {
            path: path.to_owned(),
            options,
            database: ArcSwapOption::from_pointee(database),
            health,
            wal_list: Mutex::new(WalList::new(path)),
            mark: Mutex::new(mark),
            opening,
            has_met_damage: AtomicBool::new(false),
            next_compaction: Mutex::new(Instant::now()),
            metrics,
        };
        engine.check_logs();
        engine.limit_moves();
        Ok(engine)
    }

    /// The directory of the store.
    pub(super) fn path(&self) -> &Path {
        &self.path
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

    /// Checks whether another program has deleted write-ahead logs, and saves their changes.
    pub(super) fn check_logs(&self) {
        if let Some(database) = self.database() {
            self.save_logs(&database, WalList::update);
            self.renew_mark(&database);
        }
    }

    /// Records how much is synced.
    pub(super) fn renew_mark(&self, database: &Database) {
        let list = self.wal_list.lock();
        self.mark.lock().renew(database, list.synced());
    }

    /// Whether the mark lacks changes. One that is being written counts as complete: its disk may hang.
    pub(super) fn is_mark_behind(&self) -> bool {
        self.database().zip(self.mark.try_lock()).is_some_and(|(database, mark)| mark.is_behind(&database))
    }

    /// Describes the damage that has not been reported.
    pub(super) fn damage(&self) -> Option<String> {
        self.database().iter().for_each(|database| self.keep_damage(database));
        self.mark.lock().damage().map(str::to_owned)
    }

    /// Records that the damage was reported.
    pub(super) fn forget_damage(&self) {
        self.mark.lock().set_damage(None);
    }

    fn keep_damage(&self, database: &Database) {
        if let Some(damage) = database.damage.get()
            && !self.has_met_damage.swap(true, Ordering::Relaxed)
        {
            self.mark.lock().set_damage(Some(damage.clone()));
        }
    }

    /// An open store loses nothing when a log is deleted, because its changes are in write buffers too. They are
    /// flushed at once, or they would be lost when the store is closed.
    fn save_logs(&self, database: &Database, missing: impl FnOnce(&mut WalList, &Database) -> Vec<u64>) {
        let mut list = self.wal_list.lock();
        let missing = missing(&mut list, database);
        if missing.is_empty() {
            return;
        }
        self.metrics.deleted_logs.inc_by(missing.len() as u64);
        let logs = missing.iter().map(|log| wal_list::name(*log)).collect::<Vec<_>>();
        let path = self.path.display();
        match database.flush() {
            Ok(()) => {
                tracing::error!(
                    ?logs, %path,
                    "another program has deleted or cut write-ahead logs of the open store. Nothing is lost: their \
                     changes were flushed to other files. Exclude the data folder from clean-up jobs"
                );
                list.remove(&missing);
                list.update(database);
            }
            Err(error) => tracing::error!(
                ?logs, %path, %error,
                "another program has deleted or cut write-ahead logs of the open store, and their changes cannot be \
                 flushed to other files: they are lost if the node stops now. Check the disk"
            ),
        }
    }

    /// Adapts compaction to the free space of the disk. For a day after it has met a damaged blob, compaction moves
    /// none: it fails at such a blob, and then RocksDB refuses all writes until the files are opened again.
    fn limit_moves(&self) {
        let is_paused = Instant::now() < self.health.lock().next_moves;
        self.use_disk(|database, free| database.limit_moves(if is_paused { 0 } else { free }));
    }

    /// The same, and frees the space of deleted blobs if new ones are refused for want of it. `is_refusing`: one was
    /// refused lately, perhaps because it is larger than what is left above the reserve.
    pub(super) fn make_room(&self, is_refusing: bool) {
        self.limit_moves();
        let begun = Instant::now();
        if begun < *self.next_compaction.lock() {
            return;
        }
        self.use_disk(|database, free| match is_refusing || free <= self.options.reserve_bytes {
            true => database.compact_deleted(free),
            false => Ok(()),
        });
        *self.next_compaction.lock() = Instant::now() + begun.elapsed() * COMPACTION_PAUSE;
    }

    /// Calls `work` with the free bytes of the disk, if the files are open.
    fn use_disk(&self, work: impl FnOnce(&Database, u64) -> Result<(), StoreError>) {
        if let (Some(database), Ok(free)) = (self.database(), reserve::free_bytes(&self.path))
            && let Err(error) = work(&database, free)
            && let Some(left_out) = log_limiter::once_a_minute("free space of blobs")
        {
            let path = self.path.display();
            tracing::warn!(%error, %path, left_out, "cannot free the space of deleted blobs, will retry");
        }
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
        self.probe().map_err(|error| error.to_string())?;
        let unreported = self.damage();
        if let Some(database) = self.database.swap(None)
            && let Err(database) = close_when_unused(database)
        {
            self.database.store(Some(database));
            return Err("a read does not end".to_owned());
        }
        let (database, mut mark, _) = SyncMark::open(&self.path, &self.options).map_err(|error| error.to_string())?;
        mark.set_damage(mark.damage().map(str::to_owned).or(unreported));
        *self.wal_list.lock() = WalList::new(&self.path);
        *self.mark.lock() = mark;
        self.database.store(Some(Arc::new(database)));
        self.check_logs();
        self.limit_moves();
        Ok(())
    }

    /// Checks that the disk accepts writes, and has room for what reopening the files writes.
    fn probe(&self) -> io::Result<()> {
        let mut needed = OPEN_BYTES;
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if Path::new(&entry.file_name()).extension().is_some_and(|extension| extension == "log") {
                needed += entry.metadata()?.len();
            }
        }
        if reserve::free_bytes(&self.path)? < needed {
            return Err(io::Error::new(io::ErrorKind::StorageFull, format!("{needed} bytes must be free")));
        }
        let probe = self.path.join(PROBE);
        let mut file = File::create(&probe)?;
        let written = file.write_all(&vec![0; PROBE_BYTES]).and_then(|()| file.sync_all());
        fs::remove_file(&probe)?;
        written
    }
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
            database.write(changes)?;
            self.save_logs(database, WalList::after_write);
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

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::domain::clock::Millis;
    use crate::observe::metrics::StoreMetrics;
    use crate::store::{Record, Records, RocksStore};

    const NOW: Millis = Millis(1_000);
    const AT_ONCE: RocksOptions = RocksOptions { retry: Duration::ZERO, ..RocksOptions::DEFAULT };

    async fn store_with_one_record(path: &Path, options: RocksOptions) -> RocksStore {
        let store = RocksStore::open_with(path, options, StoreMetrics::default()).unwrap();
        store.put("before".into(), Record::lasting("v"), NOW).await.unwrap();
        store
    }

    #[tokio::test]
    async fn the_files_are_reopened_after_a_failed_write() {
        let directory = TempDir::new().unwrap();
        let store = store_with_one_record(directory.path(), AT_ONCE).await;
        let before = Arc::downgrade(&store.engine.database().unwrap());
        store.engine.health.lock().fail("input/output error".to_owned());
        store.put("after".into(), Record::lasting("v"), NOW).await.unwrap();
        assert!(before.upgrade().is_none(), "the files were not closed");
        for key in ["before", "after"] {
            assert!(store.get(key.as_bytes(), NOW).await.unwrap().is_some(), "{key}");
        }
    }

    #[tokio::test]
    async fn writes_are_refused_and_reads_succeed_until_the_next_attempt() {
        let directory = TempDir::new().unwrap();
        let long_retry = RocksOptions { retry: Duration::from_secs(3600), ..RocksOptions::DEFAULT };
        let store = store_with_one_record(directory.path(), long_retry).await;
        store.engine.health.lock().fail("input/output error".to_owned());
        let refused = store.put("after".into(), Record::lasting("v"), NOW).await;
        assert_eq!(refused, Err(StoreError::Failing { detail: "input/output error".to_owned() }));
        assert!(store.get(b"before", NOW).await.unwrap().is_some());
    }

    #[tokio::test]
    async fn a_store_without_writes_recovers_and_one_whose_write_hangs_is_failing() {
        let directory = TempDir::new().unwrap();
        let store = store_with_one_record(directory.path(), AT_ONCE).await;
        store.engine.health.lock().fail("input/output error".to_owned());
        assert_eq!(store.write_failure().as_deref(), Some("input/output error"));
        store.recover().await;
        assert_eq!(store.write_failure(), None);
        store.engine.health.lock().writing_since = Instant::now().checked_sub(MAX_WRITE);
        assert!(store.write_failure().is_some());
    }

    #[tokio::test]
    async fn compaction_moves_blobs_again_some_time_after_it_has_met_a_damaged_one() {
        let directory = TempDir::new().unwrap();
        let store = store_with_one_record(directory.path(), AT_ONCE).await;
        fs::write(directory.path().join("000001.blob"), "a blob that may be moved").unwrap();
        let moves_blobs = || {
            store.engine.limit_moves();
            *store.engine.database().unwrap().moved_part.lock() > 0.0
        };
        assert!(moves_blobs());
        store.engine.health.lock().fail("Corruption: checksum mismatch".to_owned());
        assert!(!moves_blobs());
        store.engine.health.lock().next_moves = Instant::now();
        assert!(moves_blobs());
    }

    #[tokio::test]
    async fn a_read_waits_while_the_files_are_reopened() {
        let directory = TempDir::new().unwrap();
        let store = store_with_one_record(directory.path(), AT_ONCE).await;
        store.engine.health.lock().fail("input/output error".to_owned());
        drop(store.engine.database.swap(None));
        assert!(store.get(b"before", NOW).await.unwrap().is_some());
    }

    #[tokio::test]
    async fn reads_fail_while_the_files_cannot_be_reopened() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("store");
        let store = store_with_one_record(&path, AT_ONCE).await;
        store.engine.health.lock().fail("input/output error".to_owned());
        drop(store.engine.database.swap(None));
        let elsewhere = directory.path().join("elsewhere");
        fs::rename(&path, &elsewhere).unwrap();
        assert!(matches!(store.get(b"before", NOW).await, Err(StoreError::Failing { .. })));
        fs::rename(&elsewhere, &path).unwrap();
        assert!(store.get(b"before", NOW).await.unwrap().is_some());
    }
}
