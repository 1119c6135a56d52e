//! Purges mailboxes in all stores: at once in those with a live node, and in the others when they are back.
//!
//! A purge deletes the blobs that were stored until its time. Each store has that time by its own clock, which has also
//! dated its blobs, so times of two clocks are never compared.
//!
//! | file | content |
//! |---|---|
//! | `records` | the durable records of purges |
//! | `erase` | purges that remove the records of a user too |
//! | `send` | sends and repeats purges to other nodes and clusters |
//! | `steps` | corrects times after the clock of this node was set |

mod erase;
mod records;
mod send;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::send::Confirmations;
use super::author;
use super::context::Context;
use super::local_store::{LocalStore, SWEEP};
use super::nodes::{Nodes, Remote};
use crate::cluster::proto::{MailAuthor, MailPurge};
use crate::domain::clock::Millis;
use crate::domain::mailbox::MailboxKey;
use crate::domain::principal::Principal;
use crate::runtime::time;
use crate::store::{Record, Records, StoreError};

pub use erase::Erased;
pub use records::Subject;
use records::{MAX_KEPT, PREFIX, PurgeRecords, covers};
use steps::{Clocks, Steps};

/// Time for which a purge counts as recent: longer than its client waits for the answer.
const RECENT: Duration = Duration::from_secs(4);

/// Maximum number of recent purges that are remembered: some 300 KiB. Beyond it, a client may be told too few deleted
/// blobs.
const MAX_RECENT: usize = 1 << 12;

/// Maximum number of contested purges: some 400 KiB. Beyond it all are forgotten, and come again on the next link.
const MAX_CONTESTED: usize = 1 << 10;

/// Interval at which the node looks whether its clock was set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a purge must be repeated. Some of the blobs may be deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PurgeError {
    /// The store of this node has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The purge is neither done everywhere, nor recorded for later.
    #[error(
        "a node or cluster did not confirm the purge, and this node keeps {MAX_KEPT} purges already; repeat it when all \
         nodes and clusters are reachable"
    )]
    NotKept,
}

/// The result of a purge in one store, or in one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Purged {
    pub deleted: u64,
    /// Whether no other store needs the purge from there, or a record has it for those that do.
    pub is_safe: bool,
}

impl Purged {
    const NOTHING: Self = Self { deleted: 0, is_safe: true };
}

/// Purges of this node, and records of them for nodes that are down.
pub struct Purges {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    records: PurgeRecords,
    nodes: Arc<Nodes>,
    steps: Mutex<Steps>,
    /// Mailboxes that were purged here recently.
    recent: Mutex<HashMap<MailboxKey, Instant>>,
    /// When a purge last found no room among those.
    overflowed: Mutex<Option<Instant>>,
    /// Purges of a key whose token this store binds to another. After a partition, the binding that wins may arrive
    /// later than its purge.
    contested: Mutex<HashMap<Principal, MailPurge>>,
}

impl Purges {
    pub fn new(
        context: &Arc<Context>,
        store: &Arc<LocalStore>,
        records: Arc<dyn Records>,
        nodes: &Arc<Nodes>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            store: store.clone(),
            records: PurgeRecords::new(context, records),
            nodes: nodes.clone(),
            steps: Mutex::new(Steps::new(Clocks::read())),
            recent: Mutex::default(),
            overflowed: Mutex::default(),
            contested: Mutex::default(),
        })
    }

    /// Purges mailboxes in all stores. Returns the number of deleted blobs on the nodes that answered in time; the
    /// others are owed the purge durably.
    pub async fn purge(self: &Arc<Self>, subject: Subject<'_>, author: Option<MailAuthor>) -> Result<u64, PurgeError> {
        if author::is_void(&self.context, author.as_ref()).await? {
            return Ok(0);
        }
        Ok(self.purge_as(subject, author, false).await?.deleted)
    }

    async fn purge_as(
        self: &Arc<Self>,
        subject: Subject<'_>,
        author: Option<MailAuthor>,
        erases: bool,
    ) -> Result<Confirmations, PurgeError> {
        let now = time::now();
        // As on other nodes, blobs that come from now on stay. Their senders are told that they are stored.
        let your_until_ms = self.cutoff().await?.0;
        let epoch = next_epoch(&self.records.of(subject).await?, now);
        let purge = MailPurge { until_ms: now.0, epoch, author, erases, ..subject.purge() };
        let here = self.apply(&MailPurge { your_until_ms, ..purge.clone() }).await?;
        let elsewhere = self.purge_at(self.nodes.remotes().collect(), &purge, Duration::ZERO).await;
        if !here.is_safe {
            let clusters = self.context.federation().map(|federation| federation.all_clusters()).unwrap_or_default();
            let is_everywhere = clusters.into_iter().all(|name| elsewhere.remotes.contains(&Remote::Cluster(name)));
            if !is_everywhere || !self.are_all_stores(&elsewhere).await? {
                return Err(PurgeError::NotKept);
            }
        }
        Ok(Confirmations { deleted: here.deleted.saturating_add(elsewhere.deleted), ..elsewhere })
    }

    /// Answers a purge that names no mailbox. It asks for the [cutoff](Self::cutoff) or, if it has a time itself, for
    /// the clock.
    pub async fn time_for(&self, query: &MailPurge) -> Result<Millis, StoreError> {
        if query.until_ms > 0 { Ok(time::now()) } else { self.cutoff().await }
    }

    /// Applies and records a purge in this node's store, unless it is void here. A repeated purge deletes nothing if it,
    /// or a later one of the same mailboxes, was applied already.
    pub async fn apply(&self, purge: &MailPurge) -> Result<Purged, StoreError> {
        let Some(subject) = Subject::of(purge) else { return Ok(Purged::NOTHING) };
        // No purge is from the future, though an older release with a clock that is ahead says so.
        let purge = MailPurge { until_ms: purge.until_ms.min(self.observe_clock().now.0), ..purge.clone() };
        if !self.admit(&purge).await? {
            return Ok(Purged::NOTHING);
        }
        let is_covered = self.latest(subject, |known| covers(known, &purge)).await?;
        let until = self.steps.lock().as_dated(Millis(purge.until_ms));
        let mut deleted = 0;
        if is_covered.is_none() || purge.your_until_ms > 0 {
            deleted += self.delete(subject, until.max(Millis(purge.your_until_ms))).await?;
        }
        if is_covered.as_ref().is_some_and(|known| known.epoch == purge.epoch) {
            return Ok(Purged { deleted, is_safe: true });
        }
        if purge.erases {
            self.erase_records(subject, until.max(Millis(purge.your_until_ms))).await?;
        }
        let is_safe = self.records.add(subject, &purge).await?;
        if is_safe && is_covered.is_none() {
            // A blob that was moved here before the purge was recorded, and so was not recognized as purged, is deleted
            // now.
            deleted += self.delete(subject, until).await?;
        }
        Ok(Purged { deleted, is_safe })
    }

    /// Whether a purge may be applied here. A void one is kept in memory if its key may still win the token.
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
        // The binding may have changed before the purge was kept.
        Ok(!is_void().await?)
    }

    /// Applies a contested purge again, because its name has another key now.
    pub fn owner_changed(self: &Arc<Self>, name: &Principal) {
        let Some(purge) = self.contested.lock().remove(name) else { return };
        let this = self.clone();
        self.context.until_stopped(async move {
            if let Err(error) = this.apply(&purge).await {
                this.context.store_failed("purge", &error);
            }
        });
    }

    /// Returns the time up to which this node has dated blobs. A purge up to it spares the blobs that come from now on.
    async fn cutoff(&self) -> Result<Millis, StoreError> {
        let now = time::now();
        // Blobs are dated ahead of the clock if that was set back.
        let is_ahead = self.store.blobs.last_time().await? > now;
        if is_ahead { self.store.blobs.close_time().await } else { Ok(now) }
    }

    /// Applies the purges in a record of another store, whose times are by this node's clock. False if the record is of
    /// another kind.
    pub async fn move_in(&self, key: &[u8], record: &Record) -> Result<bool, StoreError> {
        if !key.starts_with(PREFIX) {
            return Ok(false);
        }
        for purge in records::decode(&record.value) {
            self.apply(&purge).await?;
        }
        Ok(true)
    }

    async fn delete(&self, subject: Subject<'_>, until: Millis) -> Result<u64, StoreError> {
        let mailboxes = match subject {
            Subject::Mailbox(mailbox) => vec![mailbox],
            Subject::Devices(client) => self.store.device_mailboxes(client).await?,
        };
        let mut deleted = 0;
        for mailbox in mailboxes {
            self.remember(mailbox);
            deleted += self.store.purge(mailbox, until).await?;
        }
        Ok(deleted)
    }

    fn remember(&self, mailbox: MailboxKey) {
        let mut recent = self.recent.lock();
        let now = Instant::now();
        recent.retain(|_, since| now.duration_since(*since) < RECENT);
        if recent.len() < MAX_RECENT {
            recent.insert(mailbox, now);
        } else {
            *self.overflowed.lock() = Some(now);
        }
    }

    /// Whether a mailbox was purged here so recently that other nodes may still have to delete its blobs, and count
    /// them for the client.
    pub fn is_recent(&self, mailbox: &MailboxKey) -> bool {
        self.recent.lock().get(mailbox).is_some_and(|since| since.elapsed() < RECENT)
    }

    /// Like [`Purges::is_recent`], and also true while there are too many recent purges to remember them all.
    pub fn may_be_recent(&self, mailbox: &MailboxKey) -> bool {
        self.is_recent(mailbox) || self.overflowed.lock().is_some_and(|since| since.elapsed() < RECENT)
    }

    /// Returns the latest purge of these mailboxes that `matters` and is not void. It reads one record, and keys only
    /// for a purge that matters.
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

    /// Returns the time up to which a mailbox was purged, as far as this node knows. `client`: the owner of the device,
    /// for a device mailbox.
    pub async fn purged_until(&self, mailbox: &MailboxKey, client: Option<&str>) -> Result<Millis, StoreError> {
        let subject = client.map_or(Subject::Mailbox(*mailbox), Subject::Devices);
        Ok(Millis(self.latest(subject, |_| true).await?.map_or(0, |purge| purge.until_ms)))
    }

    /// Returns the author of the last purge of a mailbox, also if that is void.
    pub async fn last_author(&self, mailbox: MailboxKey) -> Result<Option<MailAuthor>, StoreError> {
        Ok(self.records.of(Subject::Mailbox(mailbox)).await?.into_iter().next().and_then(|purge| purge.author))
    }

    /// Corrects the number of records, which expire.
    pub async fn count(&self) {
        if let Err(error) = self.records.count().await {
            self.context.loop_failed(SWEEP, "purges", &error);
        }
    }

    /// Looks for steps of the clock, for ever.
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

/// Returns the epoch of a new purge. It exceeds those that are known, because older releases order purges by it. The
/// random part keeps two nodes that know the same ones from choosing the same.
fn next_epoch(known: &[MailPurge], now: Millis) -> u64 {
    let last = known.iter().map(|purge| purge.epoch).fold(now.0 << 16, u64::max);
    last.saturating_add(1 + u64::from(rand::random::<u16>() >> 1))
}
