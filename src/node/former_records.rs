//! Keeps a restore from undoing what clients and operators have decided since the backup.
//!
//! Before the node serves, it merges the key bindings, purges, blocks and users' records of the *former* store, which
//! the restore has replaced. They follow the same rules as those that another node would send, so the merge may be
//! repeated, and does no harm if the backup is the newer of the two.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use hex::FromHex;

use super::StartError;
use super::stores::Stores;
use waystation_cluster::Cluster;
use waystation_cluster::purges::PURGES;
use waystation_cluster::replicated_records::{Removal, SharedKind};
use waystation_config::Config;
use waystation_domain::mailbox::MailboxKey;
use waystation_mailbox::MailboxService;
use waystation_platform::backoff::Backoff;
use waystation_platform::directory::Directory;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, Records, ReplacedStore, StoreError, Write, backup};

/// Records that are merged at a time.
const PAGE: usize = 256;

/// Retry delays, from first to longest, after the node's store has failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// The manual's commands for restoring a database copy the former records into it under this prefix. It begins with
/// that of leases, which every release leaves alone.
const SAVED: &[u8] = b"lease/former/";

/// The former records that a starting node has found.
pub struct FormerRecords {
    data_dir: Directory,
    replaced: Vec<PathBuf>,
    records: Arc<dyn Records>,
    cluster: Cluster,
    mailbox: MailboxService,
}

/// Where the records of one former store are.
enum Source {
    Replaced(PathBuf, ReplacedStore),
    /// In the present store, under this prefix.
    Saved(Vec<u8>),
}

async fn has_saved(records: &dyn Records, prefix: &[u8]) -> Result<bool, StoreError> {
    Ok(!records.scan(prefix, None, 1, time::now()).await?.is_empty())
}

impl FormerRecords {
    /// Returns the stores on the disk that are still to be merged, or `None` if the database has nothing either.
    pub async fn find(config: &Config, stores: &Stores) -> Result<Option<Vec<PathBuf>>, StartError> {
        let replaced = if stores.disk.is_some() { backup::unmerged_stores(&config.data_dir)? } else { Vec::new() };
        let has_any = !replaced.is_empty() || (stores.database.is_some() && has_saved(&*stores.records, SAVED).await?);
        Ok(has_any.then_some(replaced))
    }

    pub fn new(
        config: &Config,
        replaced: Vec<PathBuf>,
        stores: &Stores,
        cluster: &Cluster,
        mailbox: &MailboxService,
    ) -> Self {
        let (data_dir, records) = (config.data_dir.clone(), stores.records.clone());
        Self { data_dir, replaced, records, cluster: cluster.clone(), mailbox: mailbox.clone() }
    }

    /// Merges everything. Tries again for as long as the node's store fails.
    pub async fn merge(&self) {
        tracing::info!("merging the erasures, purges, blocks and key bindings from before the restore");
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Err(error) = self.merge_all().await {
            tracing::error!(%error, "could not store the records from before the restore: trying again");
            backoff.wait().await;
        }
    }

    async fn merge_all(&self) -> Result<(), StoreError> {
        let mut is_complete = true;
        for path in &self.replaced {
            match ReplacedStore::open(path.clone()).await {
                Ok(store) => is_complete &= self.merge_source(&Source::Replaced(path.clone(), store)).await?,
                Err(error) => {
                    log_unreadable(path, &error);
                    is_complete = false;
                }
            }
        }
        // A second restore before any node has started saves the saved records once more.
        let mut prefix = SAVED.to_vec();
        while has_saved(&*self.records, &prefix).await? {
            self.merge_source(&Source::Saved(prefix.clone())).await?;
            prefix.extend(SAVED);
        }
        let mut after = None;
        while let Some(page) = self.records.next_page(SAVED, &mut after, PAGE).await? {
            let deletes = page.into_iter().map(|(key, _)| Write::Delete { key }).collect();
            self.records.apply(deletes, time::now()).await.map(drop)?;
        }
        // Another node of the database may have merged some of them.
        self.cluster.records.load_blocks().await?;
        if is_complete {
            backup::set_merged(self.data_dir.path());
        }
        Ok(())
    }

    /// Returns whether the source could be read in full. Damage does not stop the node, because it is the usual reason
    /// for a restore.
    async fn merge_source(&self, source: &Source) -> Result<bool, StoreError> {
        let mut is_complete = true;
        for prefix in prefixes() {
            let mut after = None;
            loop {
                let page = match source {
                    Source::Saved(saved) => self.saved_page(saved, &prefix, after).await?,
                    Source::Replaced(path, store) => {
                        store.scan(prefix.clone(), after, PAGE).await.unwrap_or_else(|error| {
                            log_unreadable(path, &error);
                            is_complete = false;
                            Vec::new()
                        })
                    }
                };
                let Some((last, _)) = page.last() else { break };
                after = Some(last.clone());
                try_join_all(page.into_iter().map(|(key, record)| self.merge_record(key, record))).await?;
            }
        }
        Ok(is_complete)
    }

    /// Reads a page of the records under `saved`, with the keys that they had in the former store.
    async fn saved_page(
        &self,
        saved: &[u8],
        prefix: &[u8],
        after: Option<Bytes>,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        let (prefix, after) = ([saved, prefix].concat(), after.map(|key| [saved, &key[..]].concat()));
        let page = self.records.scan(&prefix, after.as_deref(), PAGE, time::now()).await?;
        Ok(page.into_iter().map(|(key, record)| (key.slice(saved.len()..), record)).collect())
    }

    async fn merge_record(&self, key: Bytes, record: Record) -> Result<(), StoreError> {
        if !self.cluster.move_in(&key, &record).await? {
            self.mailbox.move_record_in(&key, &record).await?;
        }
        let refuser =
            key.strip_prefix(&SharedKind::RefusedSenders.prefix()[..]).and_then(|id| FromHex::from_hex(id).ok());
        match refuser {
            Some(mailbox) => self.mailbox.delete_refused_blobs(MailboxKey(mailbox)).await,
            None => Ok(()),
        }
    }
}

/// The key prefixes of the records that are merged, in their order. The keys and certificates of the relay itself are
/// left out, because the backup's are wanted.
///
/// A purge counts only while its author owns the name, so purges come both before and after the changes of owners.
/// Blocks come before bindings, because they include the releases of names.
fn prefixes() -> Vec<Bytes> {
    let access = [PURGES.into(), SharedKind::Block.prefix(), RecordKind::Binding.prefix().into(), PURGES.into()];
    let of_users = SharedKind::ALL.iter().filter(|kind| kind.rules().removal != Removal::Never);
    access.into_iter().chain(of_users.map(|kind| kind.prefix())).collect()
}

fn log_unreadable(path: &Path, error: &StoreError) {
    tracing::warn!(
        %error, path = %path.display(),
        "cannot read all records of the store that the restore has replaced: unless other nodes or regions know them, \
         repeat the erasures, blocks and releases since the backup"
    );
}
