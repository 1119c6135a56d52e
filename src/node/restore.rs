//! Completes a restore before the node serves, so that it loses nothing that the replaced store still has.
//!
//! The replaced stores on the disk are [merged](super::merge) into the backup. Of a replaced database, only the records
//! are left, which the manual's commands copy into the restored one.
//!
//! A store must not be merged again once the node has served: it would bring back blobs whose acknowledgments have been
//! forgotten since. The present store therefore has a *mark* for each store whose contents it includes.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hex::FromHex;
use tokio::task::spawn_blocking;

use super::merge::{FormerRecords, Merge, PAGE, Step};
use super::problems::arrivals;
use super::stores::Stores;
use waystation_cluster::Cluster;
use waystation_cluster::replicated_records::SharedKind;
use waystation_config::Config;
use waystation_domain::mailbox::MailboxKey;
use waystation_mailbox::{MailboxService, Originals};
use waystation_platform::backoff::Backoff;
use waystation_platform::directory::Directory;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, Records, ReplacedStore, StoreError, Write, backup};

/// Retry delays, from first to longest, after the node's store has failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// The prefix under which a restored database has the records of the replaced one. It begins with that of leases, which
/// every release leaves alone.
const SAVED: &[u8] = b"lease/former/";

/// The prefix of the marks.
const MERGED: &str = "lease/merged/";

/// The rest of a restore.
pub struct Restore {
    data_dir: Directory,
    replaced: Vec<PathBuf>,
    merge: Merge,
}

impl Restore {
    /// Whether the node's store was restored, and anything is left to merge.
    pub async fn is_pending(stores: &Stores) -> Result<bool, StoreError> {
        Ok(!stores.replaced.is_empty() || (stores.database.is_some() && has_saved(&*stores.records, SAVED).await?))
    }

    pub fn new(config: &Config, stores: &Stores, cluster: &Cluster, mailbox: &MailboxService) -> Self {
        let merge = Merge { records: stores.records.clone(), cluster: cluster.clone(), mailbox: mailbox.clone() };
        Self { data_dir: config.data_dir.clone(), replaced: stores.replaced.clone(), merge }
    }

    /// Merges everything. Tries again for as long as the node's store fails, also for lack of room.
    pub async fn complete(&self) {
        tracing::info!("merging what the node had stored before the restore");
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Err(error) = self.merge_all().await {
            tracing::error!(%error, "could not store what the node had before the restore: trying again");
            backoff.wait().await;
        }
        self.merge.mailbox.set_merging(false);
    }

    async fn merge_all(&self) -> Result<(), StoreError> {
        let mut are_all_merged = true;
        for path in &self.replaced {
            are_all_merged &= self.merge_replaced(path).await?;
        }
        self.merge_saved().await?;
        self.delete_refused_blobs().await?;
        // Another node of the database may have merged some of them.
        self.merge.cluster.records.load_blocks().await?;
        if are_all_merged {
            backup::set_merged(self.data_dir.path());
        }
        Ok(())
    }

    /// Returns false if the store cannot be read. That does not stop the node, because it is the usual reason for a
    /// restore.
    async fn merge_replaced(&self, path: &Path) -> Result<bool, StoreError> {
        let error = match open(path).await {
            Err(error) => error,
            Ok(store) => match self.merge_once(path, &store).await {
                Err(error) if store.has_failed() => error,
                merged => return merged.map(|()| true),
            },
        };
        tracing::warn!(
            %error, path = %path.display(),
            "cannot read the store that the restore has replaced, so its mail since the backup is missing: unless \
             other nodes or regions know them, repeat the erasures, blocks and releases since then"
        );
        Ok(false)
    }

    async fn merge_once(&self, path: &Path, store: &ReplacedStore) -> Result<(), StoreError> {
        let records = &self.merge.records;
        let folder = path.parent().and_then(Path::file_name).unwrap_or_default();
        let mark = Bytes::from(format!("{MERGED}{}/{}", folder.display(), store.sequence()));
        if records.get(&mark, time::now()).await?.is_some() {
            return Ok(());
        }
        let blobs = AtomicU64::new(0);
        let count = |step| {
            if let Step::Blobs(more) = step {
                blobs.fetch_add(more, Ordering::Relaxed);
            }
        };
        self.merge.store(store, is_kept, Originals::Kept, &count).await?;
        let mut marks = vec![mark];
        if let Some(error) = store.damage() {
            tracing::warn!(
                %error, path = %path.display(),
                "skipped the damaged parts of the store that the restore has replaced: what only they had is missing"
            );
        } else {
            arrivals::merge(&**records, store).await?;
            let included = store.scan(MERGED.as_bytes(), None, PAGE, time::now()).await?;
            marks.extend(included.into_iter().map(|(key, _)| key));
        }
        let marks = marks.into_iter().map(|key| Write::Put { key, record: Record::lasting("") }).collect();
        records.apply(marks, time::now()).await.map(drop)?;
        tracing::info!(path = %path.display(), blobs = blobs.into_inner(), "merged the replaced store");
        Ok(())
    }

    async fn merge_saved(&self) -> Result<(), StoreError> {
        let records = &*self.merge.records;
        // A second restore before any node has started saves the saved records once more.
        let mut under = SAVED.to_vec();
        while has_saved(records, &under).await? {
            self.merge
                .all_records(FormerRecords { store: records, under: &under, is_wanted: is_kept }, &|_| {})
                .await?;
            under.extend(SAVED);
        }
        let mut after = None;
        while let Some(page) = records.next_page(SAVED, &mut after, PAGE).await? {
            let deletes = page.into_iter().map(|(key, _)| Write::Delete { key }).collect();
            records.apply(deletes, time::now()).await.map(drop)?;
        }
        Ok(())
    }

    /// Deletes the blobs that one of the stores has brought although another knows that their senders are refused.
    async fn delete_refused_blobs(&self) -> Result<(), StoreError> {
        let prefix = SharedKind::RefusedSenders.prefix();
        let mut after = None;
        while let Some(page) = self.merge.records.next_page(&prefix, &mut after, PAGE).await? {
            for (key, _) in page {
                if let Ok(mailbox) = FromHex::from_hex(&key[prefix.len()..]) {
                    self.merge.mailbox.delete_refused_blobs(MailboxKey(mailbox)).await?;
                }
            }
        }
        Ok(())
    }
}

/// Whether a store that the node is about to merge has a record with this key. One that cannot be read has none.
pub async fn is_in_replaced_store(stores: &Stores, key: &[u8]) -> bool {
    for path in &stores.replaced {
        if let Ok(store) = open(path).await
            && store.get(key, time::now()).await.is_ok_and(|record| record.is_some())
        {
            return true;
        }
    }
    false
}

async fn open(path: &Path) -> Result<ReplacedStore, StoreError> {
    let path = path.to_owned();
    spawn_blocking(move || ReplacedStore::open(&path)).await.map_err(|_| StoreError::Stopped)?
}

async fn has_saved(records: &dyn Records, prefix: &[u8]) -> Result<bool, StoreError> {
    Ok(!records.scan(prefix, None, 1, time::now()).await?.is_empty())
}

/// Whether a record of a replaced store is merged.
fn is_kept(key: &[u8]) -> bool {
    use RecordKind::{Binding, Device, Lease, Nonce, Offer, Profile, Purge, Registration};
    use RecordKind::{RelayKey, Replicated, SeenStore, Tag, Unannounced};
    use SharedKind::{Acme, AddressKey, JwkSet, KeyRelay, PushKey, SentAll, Watermark};
    // Of the relay's own keys and certificates, and of its knowledge of other regions, the backup's are wanted.
    const OWN: [SharedKind; 8] =
        [Acme, AddressKey, JwkSet, PushKey, SharedKind::RelayKey, KeyRelay, SentAll, Watermark];
    match RecordKind::of(key) {
        Some(Binding | Nonce | Purge | Device | SeenStore | Offer) | None => true,
        Some(Replicated) => !OWN.iter().any(|kind| key.starts_with(&kind.prefix())),
        // These describe the replaced store itself, or are written anew. So are those of libp2p, by their peers.
        Some(Lease | Unannounced | Tag | RelayKey | Registration | Profile) => false,
    }
}
