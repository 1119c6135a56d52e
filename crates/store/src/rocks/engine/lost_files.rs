//! Detects that files of the open store were deleted, truncated or corrupted, or that its directory was replaced.
//!
//! The changes in a lost write-ahead log are still in memory, so they are saved by a flush. Other damage cannot be
//! repaired, and is recorded in the [sync mark](crate::rocks::sync_mark) until it has been reported to the
//! operator.

use std::sync::atomic::Ordering;

use super::RocksEngine;
use crate::StoreError;
use crate::rocks::database::Database;
use crate::rocks::wal_list::{self, WalList};

impl RocksEngine {
    /// Fails if the store's name no longer leads to its directory. RocksDB then writes and deletes no more files,
    /// because on some systems its paths lead into the other directory.
    pub(in crate::rocks) fn check_directory(&self) -> Result<(), StoreError> {
        let Err(error) = self.directory.check() else { return Ok(()) };
        self.halt.call_once(|| {
            tracing::error!("{error}");
            if let Some(database) = self.database() {
                // This only counts up a number, and cannot fail.
                drop(database.rocks().disable_file_deletions());
                database.rocks().cancel_all_background_work(false);
                if self.directory.path() == &*self.directory {
                    // Closing it would miss its manifest, and write a new one over that of the other store.
                    std::mem::forget(database);
                }
            }
        });
        Err(StoreError::Replaced { detail: error.to_string() })
    }

    /// Checks whether another program has deleted or truncated write-ahead logs, and if so, saves their changes. Also
    /// updates the sync mark.
    pub(in crate::rocks) fn check_logs(&self) {
        if let Some(database) = self.database().filter(|_| self.check_directory().is_ok()) {
            self.flush_if_logs_missing(&database, WalList::update);
            self.renew_mark(&database);
        }
    }

    /// Updates the sync mark with the current lengths of the files.
    pub(in crate::rocks) fn renew_mark(&self, database: &Database) {
        if self.check_directory().is_ok() {
            let list = self.wal_list.lock();
            self.mark.lock().renew(database, list.synced());
        }
    }

    /// Whether the sync mark is out of date. Returns false while another thread is writing the mark, instead of waiting
    /// for a disk that may hang.
    pub(in crate::rocks) fn is_mark_behind(&self) -> bool {
        self.database().zip(self.mark.try_lock()).is_some_and(|(database, mark)| mark.is_behind(&database))
    }

    /// Returns a description of any damage that has not been reported to the operator yet.
    pub(in crate::rocks) fn damage(&self) -> Option<String> {
        self.database().iter().for_each(|database| self.record_damage(database));
        self.mark.lock().damage().map(str::to_owned)
    }

    /// Records that the damage was reported.
    pub(in crate::rocks) fn forget_damage(&self) {
        self.mark.lock().set_damage(None);
    }

    /// Copies the first corruption error that RocksDB has returned into the sync mark. This happens only once, so that
    /// damage is not reported again by every read that meets it.
    fn record_damage(&self, database: &Database) {
        if let Some(damage) = database.damage.get()
            && !self.has_met_damage.swap(true, Ordering::Relaxed)
        {
            self.mark.lock().set_damage(Some(damage.clone()));
        }
    }

    /// Calls `missing` to find deleted or truncated write-ahead logs, and flushes the store if there are any. Their
    /// changes are still in RocksDB's write buffers, but would be lost when the store is closed.
    pub(super) fn flush_if_logs_missing(
        &self,
        database: &Database,
        missing: impl FnOnce(&mut WalList, &Database) -> Vec<u64>,
    ) {
        let mut list = self.wal_list.lock();
        let missing = missing(&mut list, database);
        if missing.is_empty() || self.check_directory().is_err() {
            return;
        }
        self.metrics.deleted_logs.inc_by(missing.len() as u64);
        let logs = missing.iter().map(|log| wal_list::name(*log)).collect::<Vec<_>>();
        let path = self.directory.display();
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
}
