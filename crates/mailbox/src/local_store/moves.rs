//! Remembers the other stores of this cluster to which blobs of this store have moved.
//!
//! A session that reads a mailbox here must be told to read those stores too, or it would deliver later blobs before
//! the moved ones. The forwarding entries say durably which stores these are. Memory adds which moves are recent, and
//! keeps mailboxes together. To keep that part constant, mailboxes are divided into 256 *groups*.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::LocalStore;
use crate::ClusterName;
use waystation_cluster::proto::MailMove;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;
use waystation_store::{ForwardingEntry, MAX_PAGE_BLOBS, StoreError};

/// How long a move is recent. After this time, the other store has announced the blobs itself.
const REPORT_TIME: Duration = Duration::from_secs(30);

/// Maximum number of stores that are remembered for a group, and that a reader follows from one page.
pub const MAX_MOVES: usize = 16;

/// Maximum number of mailboxes whose last target is remembered.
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

/// The moves that this node has made since its start.
pub struct Moves {
    /// The moves of each group, the latest first.
    groups: Mutex<HashMap<u8, Vec<Move>>>,
    /// The last target of each mailbox whose recipient has not acknowledged any of the moved blobs.
    pub targets: Cache<MailboxKey, StoreId>,
}

struct Move {
    to: StoreId,
    shift_millis: i64,
    at: Instant,
}

impl Default for Moves {
    fn default() -> Self {
        let targets = Cache::builder().max_capacity(MAX_MAILBOXES).eviction_policy(EvictionPolicy::lru()).build();
        Self { groups: Mutex::default(), targets }
    }
}

impl Moves {
    /// Records that the store `to` has accepted blobs of a mailbox, with `shift_millis` added to their timestamps. Call
    /// this before the blobs are deleted here.
    pub fn add(&self, mailbox: &MailboxKey, to: &StoreId, shift_millis: i64) {
        self.targets.insert(*mailbox, to.clone());
        let mut groups = self.groups.lock();
        let moves = groups.entry(mailbox.0[0]).or_default();
        moves.retain(|known| known.to != *to);
        moves.insert(0, Move { to: to.clone(), shift_millis, at: Instant::now() });
        moves.truncate(MAX_MOVES);
    }

    /// Returns the store that has last taken blobs of a mailbox, or else of its group.
    pub fn last(&self, mailbox: &MailboxKey) -> Option<StoreId> {
        self.targets.get(mailbox).or_else(|| Some(self.groups.lock().get(&mailbox.0[0])?.first()?.to.clone()))
    }

    /// Returns the recent moves of a mailbox's group, the latest first. Call this after reading a page, so that the
    /// result covers every blob that the page lacks.
    pub fn recent(&self, mailbox: &MailboxKey) -> Vec<MailMove> {
        let groups = self.groups.lock();
        let recent = groups.get(&mailbox.0[0]).into_iter().flatten().filter(|known| known.at.elapsed() < REPORT_TIME);
        let encode =
            |known: &Move| MailMove { store: known.to.to_string(), shift_ms: known.shift_millis, is_settled: false };
        recent.map(encode).collect()
    }
}

impl LocalStore {
    /// Returns the other stores of this cluster that have unacknowledged blobs of a mailbox from here, each with the
    /// entry of the newest. Of a very long list only one page is read, which is a random sample.
    pub async fn earlier_moves(&self, mailbox: MailboxKey) -> Result<Vec<(StoreId, ForwardingEntry)>, StoreError> {
        let mut entries = self.moved_blobs(mailbox, MAX_PAGE_BLOBS).await?;
        entries.retain(|entry| !entry.ack_pending);
        entries.sort_by_key(|entry| (entry.destination.clone(), Reverse(entry.id)));
        entries.dedup_by(|a, b| a.destination == b.destination);
        let in_cluster = entries.into_iter().filter_map(|entry| match Target::decode(&entry.destination)? {
            Target::Store(store) if store != self.context.cluster.store => Some((store, entry)),
            _ => None,
        });
        Ok(in_cluster.collect())
    }
}
