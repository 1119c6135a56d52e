//! Purges a mailbox in every store: at once in stores with a live node, and in the others when they return.
//!
//! A purge deletes the blobs that were stored up to a certain time. Clocks differ, so the sender converts that time to
//! each receiver's clock, which is also the clock that timestamped the receiver's blobs. Each store keeps a record of
//! the purge, and the stores compare these records after every new link, which is how one that was down catches up.
//!
//! A purge's *epoch* is a number that identifies it. A purge is *void* at a store where its [author] would have no
//! access.
//!
//! | file | content |
//! |---|---|
//! | `records` | the durable records of purges |
//! | `erase` | purges that also remove a user's records |
//! | `send` | sends new and repeated purges to other nodes and clusters |
//! | `resend` | exchanges purges with the stores that may have missed some |
//! | `recent` | the purges of the last few seconds |
//! | `steps` | corrects the times of purges after this node's clock has jumped |

mod erase;
mod recent;
mod records;
mod resend;
mod send;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::author;
use super::context::Context;
use super::local_store::{LocalStore, SWEEP};
use super::nodes::Nodes;
use waystation_cluster::proto::{MailAuthor, MailPurge};
use waystation_cluster::purges::PURGES;
pub use waystation_cluster::purges::Subject;
use waystation_cluster::roll::{Roll, Whom};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::Principal;
use waystation_platform::time;
use waystation_store::{Record, StoreError};

pub use erase::Erased;
use recent::Recent;
use records::{PurgeRecords, covers};
use steps::{ClockSteps, Clocks};

/// Maximum number of purges in [`Purges::contested`], which then take about 400 KiB. When the limit is reached, all are
/// dropped. They are fetched again after the next link.
const MAX_CONTESTED: usize = 1 << 10;

/// How often the node checks whether its wall clock has jumped.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a purge has failed and must be retried. Some of the blobs may already have been deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PurgeError {
    /// The store of this node has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The purge is neither done everywhere, nor recorded for later.
    #[error(
        "a node or cluster did not confirm the purge, and this node has no room to record it; repeat it when all \
         nodes and clusters are reachable"
    )]
    NotKept,
}

/// The result of a purge in one store, or in one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Purged {
    pub deleted: u64,
    /// Whether the sender can rely on the purge reaching all stores behind this receiver: either they have all applied
    /// it, or the receiver has recorded it for them. A cluster confirms an erasure only in the first case.
    pub is_safe: bool,
}

impl Purged {
    const NOTHING: Self = Self { deleted: 0, is_safe: true };
}

/// Applies purges to this node's store, records them, and sends them to other nodes and clusters.
pub struct Purges {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    records: PurgeRecords,
    nodes: Arc<Nodes>,
    steps: Mutex<ClockSteps>,
    recent: Mutex<Recent>,
    /// By the keys of their subjects, the purges that are being applied here. Each holds a receiver until it is done.
    underway: Mutex<HashMap<Bytes, watch::Sender<()>>>,
    /// When the latest complete comparison with another node began, by the monotonic clock.
    compared_at: AtomicU64,
    /// Lets one purge of a mailbox run at a time, so that none reports before the other has counted. The locks are
    /// striped by the first byte of the mailbox's key.
    deleting: [tokio::sync::Mutex<()>; 256],
    /// Is read from the moment at which blobs from another store are checked for purges until they are stored.
    pub importing: tokio::sync::RwLock<()>,
    /// Purges that are void here because this store binds their routing token to another key. They are kept because,
    /// after a partition, the author's binding may still arrive and win.
    contested: Mutex<HashMap<Principal, MailPurge>>,
}

impl Purges {
    pub fn new(context: Arc<Context>, store: Arc<LocalStore>, nodes: Arc<Nodes>) -> Arc<Self> {
        Arc::new(Self {
            records: PurgeRecords::new(&context, store.records.clone()),
            context,
            store,
            nodes,
            steps: Mutex::new(ClockSteps::new(Clocks::read())),
            recent: Mutex::default(),
            underway: Mutex::default(),
            compared_at: AtomicU64::default(),
            deleting: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            importing: tokio::sync::RwLock::default(),
            contested: Mutex::default(),
        })
    }

    /// Purges mailboxes in all stores. Returns the number of blobs deleted by the stores that answered in time. The
    /// purge is durably recorded for the other stores, which get it later.
    pub async fn purge(self: &Arc<Self>, subject: Subject<'_>, author: Option<MailAuthor>) -> Result<u64, PurgeError> {
        if author::is_void(&self.context, author.as_ref()).await? {
            return Ok(0);
        }
        Ok(self.purge_everywhere(MailPurge { author, ..subject.purge() }).await?.0)
    }

    /// Returns the epoch for a new purge. It exceeds all known epochs of the subjects, so that it differs from each of
    /// them. A random increment keeps two nodes that know the same purges from choosing the same epoch.
    async fn next_epoch(&self, subjects: &[Subject<'_>]) -> Result<u64, StoreError> {
        let mut last = time::now().0 << 16;
        for subject in subjects {
            last = self.records.of(*subject).await?.iter().map(|purge| purge.epoch).fold(last, u64::max);
        }
        Ok(last.saturating_add(1 + u64::from(rand::random::<u16>() >> 1)))
    }

    /// Dates a new purge, gives it an epoch unless it has one, applies it here, and sends it to all other stores and
    /// federated clusters. Returns the number of deleted blobs, and the roll. Fails if a store has not confirmed the
    /// purge and it cannot be recorded.
    async fn purge_everywhere(self: &Arc<Self>, mut purge: MailPurge) -> Result<(u64, Roll<Purged>), PurgeError> {
        purge.until_ms = time::now().0;
        // Fix the cutoff now, as the other nodes will. Blobs that arrive later must survive, because their senders are
        // told `Stored`.
        let your_until_ms = self.cutoff().await?.0;
        if purge.epoch == 0 {
            purge.epoch = self.next_epoch(Subject::of(&purge).as_slice()).await?;
        }
        let here = self.apply(&MailPurge { your_until_ms, ..purge.clone() }).await?;
        let roll = self.purge_at(Whom::All, &purge, Duration::ZERO).await;
        let Purged { deleted, is_safe } = self.add_up(here, &roll).await?;
        if is_safe { Ok((deleted, roll)) } else { Err(PurgeError::NotKept) }
    }

    /// Answers a `MailPurge` without a mailbox, which is a request for a time. It asks for this node's clock if it has
    /// a time itself, and for the [cutoff](Self::cutoff) otherwise.
    pub async fn time_for(&self, query: &MailPurge) -> Result<Millis, StoreError> {
        if query.until_ms > 0 { Ok(time::now()) } else { self.cutoff().await }
    }

    /// Applies a purge to this node's store and records it, unless it is void here. A repeated purge deletes nothing if
    /// the same purge, or a later one of the same mailboxes, has already been applied.
    pub async fn apply(self: &Arc<Self>, purge: &MailPurge) -> Result<Purged, StoreError> {
        let Some(subject) = Subject::of(purge) else { return Ok(Purged::NOTHING) };
        if let Subject::Mailbox(mailbox) = subject
            && purge.released
            && mailbox.is_attachment()
        {
            let deleted = self.store.purge_all(mailbox).await?;
            // An evacuated store passes no deletion on, so the sender must look again if blobs have just left.
            let has_left = self.context.is_draining() && !self.store.moved_blobs(mailbox, 1).await?.is_empty();
            return Ok(Purged { deleted, is_safe: !has_left });
        }
        let _underway = {
            let mut underway = self.underway.lock();
            underway.retain(|_, purges| !purges.is_closed());
            underway.entry(subject.key()).or_default().subscribe()
        };
        // Cap the time at the present. It can lie in the future if a clock was set back since it was converted.
        let purge = MailPurge { until_ms: purge.until_ms.min(self.observe_clock().now.0), ..purge.clone() };
        if !self.admit(&purge).await? {
            return Ok(Purged::NOTHING);
        }
        let is_covered = self.latest(subject, |known| covers(known, &purge)).await?;
        let until = self.steps.lock().undo_forward_steps(Millis(purge.until_ms));
        let mut deleted = 0;
        if is_covered.is_none() || purge.your_until_ms > 0 {
            deleted += self.delete(subject, &purge, until.max(Millis(purge.your_until_ms))).await?;
        }
        if is_covered.as_ref().is_some_and(|known| known.epoch == purge.epoch) {
            return Ok(Purged { deleted, is_safe: true });
        }
        let is_safe = self.records.add(subject, &purge).await?;
        if purge.erases {
            // The operator is told that this store has none of the mail, so none may still be on its way in.
            drop(self.importing.write().await);
        }
        if is_safe && is_covered.is_none() {
            // Delete once more. A blob or a record that was moved here between the first deletion and the purge's
            // record was not recognized as purged.
            deleted += self.delete(subject, &purge, until).await?;
        }
        Ok(Purged { deleted, is_safe })
    }

    /// Waits for the purges of these mailboxes that this store is still applying. Their clients do not wait for a slow
    /// store, and may be back to read before it is done.
    pub async fn until_applied(&self, subjects: &[Subject<'_>]) {
        for subject in subjects {
            let underway = self.underway.lock().get(&subject.key()).cloned();
            OptionFuture::from(underway.as_ref().map(watch::Sender::closed)).await;
        }
    }

    /// Returns whether a purge may be applied here. A void purge is kept in [`Purges::contested`] if its author's key
    /// may still win the routing token.
    async fn admit(&self, purge: &MailPurge) -> Result<bool, StoreError> {
        let is_void = || author::is_void(&self.context, purge.author.as_ref());
        if !is_void().await? {
            return Ok(true);
        }
        let Some(author) = purge.author.as_ref().filter(|author| !author.key.is_empty()) else { return Ok(false) };
        {
            let mut contested = self.contested.lock();
            if contested.len() >= MAX_CONTESTED {
                contested.clear();
            }
            contested.insert(Principal::mailbox_token(&author.name), purge.clone());
        }
        // Check again, because the binding may have changed just before the purge was added.
        Ok(!is_void().await?)
    }

    /// Applies the purges that concern a name now that it is bound to `key`: its contested purge, and the key's
    /// erasure.
    pub fn owner_changed(self: &Arc<Self>, name: &Principal, key: &Bytes) {
        let (contested, client_id) = (self.contested.lock().remove(name), hex::encode(key));
        if contested.is_none() && (key.is_empty() || *name.name == client_id) {
            return;
        }
        let this = self.clone();
        self.context.until_stopped(async move {
            let applied = async {
                if let Some(purge) = contested {
                    this.apply(&purge).await?;
                }
                this.erase_later_names(&client_id).await
            };
            applied.await.unwrap_or_else(|error| this.context.store_failed("purge", &error));
        });
    }

    /// Returns this store's *cutoff*: a time that covers the timestamps of all blobs stored so far. A purge up to the
    /// cutoff spares the blobs that arrive later.
    async fn cutoff(&self) -> Result<Millis, StoreError> {
        let now = time::now();
        // Timestamps never decrease, so they are ahead of the clock if the clock was set back.
        let is_ahead = self.store.blobs.last_time().await? > now;
        if is_ahead { self.store.blobs.close_time().await } else { Ok(now) }
    }

    /// Applies the purges in a record that is imported from another store. Their times must already be converted to
    /// this node's clock. Returns false if the record is not a purge record.
    pub async fn move_in(self: &Arc<Self>, key: &[u8], record: &Record) -> Result<bool, StoreError> {
        if !key.starts_with(PURGES) {
            return Ok(false);
        }
        for purge in records::decode(&record.value) {
            self.apply(&purge).await?;
        }
        Ok(true)
    }

    /// Deletes what a purge covers in this store up to `until`, and returns the number of blobs to report.
    async fn delete(
        self: &Arc<Self>,
        subject: Subject<'_>,
        purge: &MailPurge,
        until: Millis,
    ) -> Result<u64, StoreError> {
        let mailboxes = match subject {
            Subject::Mailbox(mailbox) => vec![mailbox],
            Subject::Devices(client) => self.store.device_mailboxes(client).await?,
        };
        let mut deleted = 0;
        for mailbox in &mailboxes {
            let _deleting = self.deleting[usize::from(mailbox.0[0])].lock().await;
            self.recent.lock().add(*mailbox, purge.epoch);
            let count = match mailbox.is_attachment() {
                // The id of a withdrawn attachment is never used again, so no clock must spare a part of it.
                true => self.store.purge_all(*mailbox).await?,
                false => self.store.purge(*mailbox, until).await?,
            };
            deleted += self.recent.lock().count(mailbox, purge, count);
        }
        if let Subject::Devices(client) = subject
            && !mailboxes.is_empty()
        {
            self.store.forget_devices(client).await?;
        }
        if purge.erases {
            deleted += self.erase_here(subject, purge, until).await?;
        }
        Ok(deleted)
    }

    /// Whether a mailbox was purged here so recently that other nodes may still have to delete its blobs, and count
    /// them for the client.
    pub fn is_recent(&self, mailbox: &MailboxKey) -> bool {
        self.recent.lock().contains(mailbox)
    }

    /// Like [`Purges::is_recent`], and also true while there are too many recent purges to remember them all.
    pub fn may_be_recent(&self, mailbox: &MailboxKey) -> bool {
        self.recent.lock().may_contain(mailbox)
    }

    /// Returns the latest recorded purge of these mailboxes that satisfies `matters` and is not void. This reads one
    /// record, and reads key bindings only for purges that satisfy `matters`.
    pub async fn latest(
        &self,
        subject: Subject<'_>,
        matters: impl Fn(&MailPurge) -> bool,
    ) -> Result<Option<MailPurge>, StoreError> {
        for purge in self.records.of(subject).await? {
            if matters(&purge) && !author::is_void(&self.context, purge.author.as_ref()).await? {
                return Ok(Some(purge));
            }
        }
        Ok(None)
    }

    /// Returns the latest purge of a mailbox, and for an attachment also the erasure of the user who has uploaded it.
    /// For a device's mailbox, `client` is the id of the client that the device belongs to.
    pub async fn all_of(&self, mailbox: &MailboxKey, client: Option<&str>) -> Result<Vec<MailPurge>, StoreError> {
        let subject = client.map_or(Subject::Mailbox(*mailbox), Subject::Devices);
        let (purge, erasure) = tokio::try_join!(self.latest(subject, |_| true), self.erasure_of_uploader(mailbox))?;
        Ok(purge.into_iter().chain(erasure).collect())
    }

    /// Returns the author of the latest purge of a mailbox, even if that purge is void.
    pub async fn last_author(&self, mailbox: MailboxKey) -> Result<Option<MailAuthor>, StoreError> {
        Ok(self.records.of(Subject::Mailbox(mailbox)).await?.into_iter().next().and_then(|purge| purge.author))
    }

    /// Recounts the purge records. This is needed regularly, because records expire without updating the count.
    pub async fn count(&self) {
        if let Err(error) = self.records.count().await {
            self.context.loop_failed(SWEEP, "purges", &error);
        }
    }

    /// Checks regularly whether the wall clock has jumped, until the node stops.
    pub async fn watch_clock(&self) {
        loop {
            time::next_tick(CLOCK_INTERVAL).await;
            self.observe_clock();
        }
    }

    fn observe_clock(&self) -> Clocks {
        let mut steps = self.steps.lock();
        let clocks = Clocks::read();
        steps.observe(clocks);
        clocks
    }
}
