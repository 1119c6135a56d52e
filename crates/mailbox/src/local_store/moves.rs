//! Remembers the other stores of this cluster to which blobs of this store have moved.
//!
//! A session finds those stores through the index, but the index lags behind a move. So for a while, each page of the
//! mailbox names them, or the reader could deliver later blobs before the moved ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::LocalStore;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, StoreError};

/// How often at most the store records that a blob of another cluster has arrived.
const NOTE_INTERVAL: Duration = Duration::from_secs(3600);

/// How long a move is recent. After this time, the other store has announced the blobs itself.
const REPORT_TIME: Duration = Duration::from_secs(30);

/// Maximum number of stores that are remembered for a mailbox, and that a reader follows from one page.
pub const MAX_MOVES: usize = 16;

/// Maximum number of mailboxes whose moves are remembered.
const MAX_MAILBOXES: u64 = 100_000;

/// The moves that this node has taken part in since its start.
pub struct Moves {
    /// Where the blobs of each mailbox have gone and when, the latest first.
    targets: Cache<MailboxKey, Vec<(StoreId, Instant)>>,
    /// Whether a forwarding entry may have got an acknowledgment, or the number of those to federated clusters may have
    /// changed, since all were last read.
    pub has_changed: AtomicBool,
    /// The number of blobs that have moved to this store.
    pub arrived: AtomicU64,
    /// The number of blobs that this node has moved away.
    pub departed: AtomicU64,
    /// When this node last wrote the record that [`LocalStore::has_offloaded_blobs`] reads.
    offloads_noted: AtomicU64,
    /// See [`MailboxService::take_arrivals_elsewhere`](crate::MailboxService::take_arrivals_elsewhere).
    pub arrivals_elsewhere: Mutex<BTreeMap<NodeRun, Millis>>,
}

impl Default for Moves {
    fn default() -> Self {
        let targets = Cache::builder().max_capacity(MAX_MAILBOXES).eviction_policy(EvictionPolicy::lru()).build();
        Self {
            targets,
            has_changed: AtomicBool::new(true),
            arrived: AtomicU64::default(),
            departed: AtomicU64::default(),
            offloads_noted: AtomicU64::default(),
            arrivals_elsewhere: Mutex::default(),
        }
    }
}

impl LocalStore {
    /// Records that the store gets a blob which another cluster has offloaded. Call this before storing it.
    pub async fn note_offloaded_blob(&self) -> Result<(), StoreError> {
        let (now, noted) = (time::now(), &self.moves.offloads_noted);
        if now.since(Millis(noted.load(Ordering::Relaxed))) >= NOTE_INTERVAL {
            let record = Record::until(Vec::new(), now.plus(self.context.config.ttl).plus(NOTE_INTERVAL));
            self.records.put(offloaded_key(), record, now).await?;
            noted.store(now.0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether the store may have blobs that other clusters have offloaded.
    pub async fn has_offloaded_blobs(&self) -> Result<bool, StoreError> {
        Ok(self.records.get(&offloaded_key(), time::now()).await?.is_some())
    }
}

fn offloaded_key() -> bytes::Bytes {
    format!("{}offloaded", RecordKind::Lease.prefix()).into()
}

impl Moves {
    /// Records that the store `to` has accepted blobs of a mailbox. Call this before the blobs are deleted here.
    pub fn add(&self, mailbox: MailboxKey, to: &StoreId) {
        self.targets.entry(mailbox).and_upsert_with(|known| {
            let others = known.into_iter().flat_map(moka::Entry::into_value).filter(|(other, _)| other != to);
            [(to.clone(), Instant::now())].into_iter().chain(others).take(MAX_MOVES).collect()
        });
    }

    /// Returns the stores to which blobs of a mailbox have recently moved, the latest first. Call this after reading a
    /// page, so that the result covers every blob that the page lacks.
    pub fn recent(&self, mailbox: &MailboxKey) -> Vec<StoreId> {
        let known = self.targets.get(mailbox).into_iter().flatten();
        known.filter(|(_, at)| at.elapsed() < REPORT_TIME).map(|(store, _)| store).collect()
    }

    /// Has the forwarding entries read again.
    pub fn set_changed(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }
}
