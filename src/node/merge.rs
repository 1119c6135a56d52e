//! Merges a store that the node had before into its present one: its disk into a database, or a store that a restore
//! has replaced into the backup.
//!
//! Everything follows the same rules as if another node had sent it. So a merge only adds, may be repeated after an
//! error or a crash, and does no harm if the present store is the newer of the two. Records come before blobs, so that
//! no blob arrives without the binding that keeps strangers from reading it, or despite a purge.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;

use waystation_cluster::Cluster;
use waystation_cluster::purges::PURGES;
use waystation_cluster::replicated_records::SharedKind;
use waystation_domain::clock::Millis;
use waystation_mailbox::{MailboxService, Originals};
use waystation_platform::time;
use waystation_store::{Mailboxes, Record, RecordKind, Records, StoreError, Write};

/// Records that are merged at a time.
pub const PAGE: usize = 256;

/// The present store, with the services that know the rules for its contents.
pub struct Merge {
    pub records: Arc<dyn Records>,
    pub cluster: Cluster,
    pub mailbox: MailboxService,
}

/// The records of a former store.
#[derive(Clone, Copy)]
pub struct FormerRecords<'a> {
    pub store: &'a dyn Records,
    /// The prefix under which `store` has them.
    pub under: &'a [u8],
    /// Selects those that are merged, by their keys.
    pub is_wanted: fn(&[u8]) -> bool,
}

/// How much one step has merged.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    Records(u64),
    Blobs(u64),
}

impl Merge {
    /// Merges the wanted records of a store, and then all its mailboxes.
    pub async fn store(
        &self,
        former: &(impl Records + Mailboxes),
        is_wanted: fn(&[u8]) -> bool,
        originals: Originals,
        report: &(dyn Fn(Step) + Sync),
    ) -> Result<(), StoreError> {
        self.all_records(FormerRecords { store: former, under: b"", is_wanted }, report).await?;
        self.mailbox.move_blobs_in(former, originals, |blobs| report(Step::Blobs(blobs))).await
    }

    /// Merges records only.
    ///
    /// A purge counts only while its author owns the name, so purges come both before and after the changes of owners.
    /// Blocks come before bindings, because they include the releases of names.
    pub async fn all_records(
        &self,
        former: FormerRecords<'_>,
        report: &(dyn Fn(Step) + Sync),
    ) -> Result<(), StoreError> {
        self.some_records(former, PURGES, &[], &|_| {}).await?;
        let of_owners = [SharedKind::Block.prefix(), RecordKind::Binding.prefix().into()];
        for prefix in &of_owners {
            self.some_records(former, prefix, &[], report).await?;
        }
        self.some_records(former, b"", &of_owners, report).await
    }

    /// Merges the records under `prefix`, except for those under the prefixes that are `done`.
    async fn some_records(
        &self,
        FormerRecords { store, under, is_wanted }: FormerRecords<'_>,
        prefix: &[u8],
        done: &[Bytes],
        report: &(dyn Fn(Step) + Sync),
    ) -> Result<(), StoreError> {
        let prefix = [under, prefix].concat();
        let mut after = None;
        while let Some(page) = store.next_page(&prefix, &mut after, PAGE).await? {
            let mut merges = Vec::new();
            for (key, record) in page {
                let key = key.slice(under.len()..);
                if is_wanted(&key) && !done.iter().any(|done| key.starts_with(done)) {
                    merges.push(self.record(key, record));
                }
            }
            report(Step::Records(try_join_all(merges).await?.len() as u64));
        }
        Ok(())
    }

    /// Of two records of a kind without a rule of its own, the one stays that lasts longer.
    async fn record(&self, key: Bytes, record: Record) -> Result<(), StoreError> {
        if self.cluster.move_in(&key, &record).await? || self.mailbox.move_record_in(&key, &record).await? {
            return Ok(());
        }
        let end = |record: &Record| record.expires.unwrap_or(Millis(u64::MAX));
        let known = self.records.get(&key, time::now()).await?;
        if known.as_ref().is_some_and(|known| end(known) >= end(&record)) {
            return Ok(());
        }
        // If this is refused, a node in service has just written a newer one.
        let write = Write::PutIf { key, expected: known.map(|known| known.value), record };
        self.records.apply(vec![write], time::now()).await.map(drop)
    }
}
