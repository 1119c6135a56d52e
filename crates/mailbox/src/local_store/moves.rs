//! Remembers the other stores of this cluster to which blobs of this store have moved.
//!
//! A session finds those stores through the index, but the index lags behind a move. So for a while, each page of the
//! mailbox names them, or the reader could deliver later blobs before the moved ones.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use tokio::time::Instant;

use crate::ClusterName;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;

/// How long a move is recent. After this time, the other store has announced the blobs itself.
const REPORT_TIME: Duration = Duration::from_secs(30);

/// Maximum number of stores that are remembered for a mailbox, and that a reader follows from one page.
pub const MAX_MOVES: usize = 16;

/// Maximum number of mailboxes whose moves are remembered.
const MAX_MAILBOXES: u64 = 100_000;

/// Precedes the id of a store. It is not UTF-8, unlike the name of a federated cluster.
const STORE_MARK: u8 = 0xff;

/// A place to which blobs move.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Target {
    /// Another store of this cluster.
    Store(StoreId),
    /// A federated cluster.
    Cluster(ClusterName),
}

impl Target {
    /// Returns the form in forwarding entries and in the journal.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Store(store) => [&[STORE_MARK], store.as_str().as_bytes()].concat().into(),
            Self::Cluster(cluster) => Bytes::copy_from_slice(cluster.0.as_bytes()),
        }
    }

    /// Returns `None` for the empty form, which stands for an unknown store of this cluster.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&STORE_MARK, store) => str::from_utf8(store).ok()?.parse().ok().map(Self::Store),
            _ => Some(Self::Cluster(ClusterName(str::from_utf8(bytes).ok()?.into()))),
        }
    }

    pub fn store(&self) -> Option<&StoreId> {
        if let Self::Store(store) = self { Some(store) } else { None }
    }

    /// Returns the federated cluster to which a blob was moved; `None` if it was moved within this cluster.
    pub fn cluster_in(destination: &[u8]) -> Option<ClusterName> {
        if let Some(Self::Cluster(cluster)) = Self::decode(destination) { Some(cluster) } else { None }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(store) => store.fmt(f),
            Self::Cluster(cluster) => cluster.fmt(f),
        }
    }
}

/// The moves that this node has taken part in since its start.
pub struct Moves {
    /// Where the blobs of each mailbox have gone and when, the latest first.
    targets: Cache<MailboxKey, Vec<(StoreId, Instant)>>,
    /// Whether a forwarding entry may have got an acknowledgment, or the number of those to federated clusters may have
    /// changed, since all were last read.
    pub has_changed: AtomicBool,
    /// The number of blobs that have moved to this store.
    pub arrived: AtomicU64,
}

impl Default for Moves {
    fn default() -> Self {
        let targets = Cache::builder().max_capacity(MAX_MAILBOXES).eviction_policy(EvictionPolicy::lru()).build();
        Self { targets, has_changed: AtomicBool::new(true), arrived: AtomicU64::default() }
    }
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
