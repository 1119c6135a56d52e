//! Notices that files of the open store were deleted, cut or damaged, and saves what can be saved.

use std::sync::atomic::Ordering;

use super::RocksEngine;
use crate::store::rocks::database::Database;
use crate::store::rocks::wal_list::{self, WalList};

impl RocksEngine {
    /// Checks whether another program has deleted write-ahead logs, and saves their changes.
    pub(in crate::store::rocks) fn check_logs(&self) {
        if let Some(database) = self.database() {
            self.save_logs(&database, WalList::update);
            self.renew_mark(&database);
        }
    }

    /// Records how much is synced.
    pub(in crate::store::rocks) fn renew_mark(&self, database: &Database) {
        let list = self.wal_list.lock();
        self.mark.lock().renew(database, list.synced());
    }

    /// Whether the mark lacks changes. One that is being written counts as complete: its disk may hang.
    pub(in crate::store::rocks) fn is_mark_behind(&self) -> bool {
        self.database().zip(self.mark.try_lock()).is_some_and(|(database, mark)| mark.is_behind(&database))
    }

    /// Describes the damage that has not been reported.
    pub(in crate::store::rocks) fn damage(&self) -> Option<String> {
        self.database().iter().for_each(|database| self.keep_damage(database));
        self.mark.lock().damage().map(str::to_owned)
    }

    /// Records that the damage was reported.
    pub(in crate::store::rocks) fn forget_damage(&self) {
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
    pub(super) fn save_logs(&self, database: &Database, missing: impl FnOnce(&mut WalList, &Database) -> Vec<u64>) {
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
}
