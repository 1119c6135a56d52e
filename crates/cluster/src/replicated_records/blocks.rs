//! Distributes *blocks*, by which operators ban a client, to every node. A block is a replicated record whose id is
//! its [`Target`]. Each node keeps it both in its store and in its in-memory [`Blocklist`].
//!
//! Each node sends every version that is new to it to all other nodes, and sends all its blocks to a node that joins. A
//! block therefore gets around a broken link, and reaches a node that was down. Blocks are also
//! [copied](crate::copies) to federated clusters.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use futures::future::join_all;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::watch;

use super::{Release, ReplicatedRecords, SharedKind};
use crate::proto::{SharedRecord, StoredBlock};
use crate::view::Member;
use waystation_crypto::identity::ClientId;
use waystation_domain::clock::{Epoch, MAX_CLOCK_LEAD, Millis};
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::Principal;
use waystation_platform::steady_clock::SteadyClock;
use waystation_platform::time;
use waystation_security::blocklist::{Blocklist, Target};
use waystation_store::StoreError;

/// Most targets that have a record, whether their block is active or has ended.
pub const MAX_BLOCKS: usize = 20_000;

/// How long a record that has replaced an earlier one is kept after its block ends. It acts as a tombstone, so that a
/// node that was down cannot bring the earlier version back.
const TOMBSTONE_LIFETIME: Duration = Duration::from_secs(90 * 86_400);

/// The duration of a block without an end.
pub(super) const FOR_EVER: Duration = Duration::from_secs(36_500 * 86_400);

/// Delay before blocks are resent to a node that has not confirmed them, or are loaded again after a store error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Largest record that is accepted from another cluster. The longest subject has about half this size.
const MAX_RECORD_BYTES: usize = 1 << 10;

/// The newest record of each target or name, with the sequence number of the change that stored it.
type Known<K> = HashMap<K, (u64, SharedRecord)>;

/// The blocks and the [releases](Release) of names that this node knows.
#[derive(Default)]
pub struct Blocks {
    /// The blocks that are in effect.
    pub list: Arc<Blocklist>,
    known: Mutex<Known<Target>>,
    pub(super) releases: RwLock<Known<Principal>>,
    pub(super) operator_key: OnceLock<hmac::Key>,
    changes: watch::Sender<u64>,
    /// A block is forgotten by this clock, so that it is in effect again when a wall clock that has jumped returns.
    clock: SteadyClock,
}

impl Blocks {
    /// Subscribes to changes of the blocks. The value is the sequence number of the latest change.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the blocks that are in effect.
    #[must_use]
    pub fn all(&self) -> Vec<(Target, StoredBlock)> {
        let known = self.known.lock();
        let blocks = known
            .iter()
            .filter_map(|(target, (_, record))| Some((*target, StoredBlock::decode(record.value.clone()).ok()?)));
        blocks.filter(|(_, block)| end(block) > time::now()).collect()
    }

    /// Builds the record that sets or replaces the block of a target, without storing it. Returns `None` if the target
    /// is new and there are already [`MAX_BLOCKS`].
    #[must_use]
    pub fn record(&self, target: Target, block: &StoredBlock) -> Option<SharedRecord> {
        self.forget_expired();
        let (known, now) = (self.known.lock(), time::now());
        let before = known.get(&target).map(|(_, record)| record.version);
        let expires = if before.is_some() { end(block).max(now).plus(TOMBSTONE_LIFETIME) } else { end(block) };
        (before.is_some() || known.len() < MAX_BLOCKS).then(|| SharedRecord {
            kind: SharedKind::Block.into(),
            id: target.to_string(),
            tag: String::new(),
            value: block.encode_to_vec().into(),
            // The random part keeps two nodes from choosing the same version.
            version: (now.0 << 16).max(before.unwrap_or(0)).saturating_add(1 + u64::from(rand::random::<u16>())),
            expires_ms: expires.0,
        })
    }

    /// Checks a block or a release that a federated cluster has sent.
    ///
    /// # Errors
    /// Why it is refused, in words for that cluster's operator.
    pub fn check(&self, record: &SharedRecord) -> Result<(), &'static str> {
        const MALFORMED: &str = "the record is malformed";
        if record.kind != SharedKind::Block || !record.tag.is_empty() || record.encoded_len() > MAX_RECORD_BYTES {
            return Err(MALFORMED);
        }
        if Epoch(record.version).time() > time::now().plus(MAX_CLOCK_LEAD) {
            return Err("its clock is over an hour behind");
        }
        if let Some(release) = Release::of(record) {
            let refusal = "the regions share no RELAY_FEDERATION_OPERATOR_SECRET, so release the name there too";
            return self.is_authentic(record, &release.terms).then_some(()).ok_or(refusal);
        }
        let is_block = StoredBlock::decode(record.value.clone()).is_ok();
        let target = Target::parse(&record.id).filter(|target| is_block && target.to_string() == record.id);
        let (target, known) = (target.ok_or(MALFORMED)?, self.known.lock());
        (known.len() < MAX_BLOCKS || known.contains_key(&target)).then_some(()).ok_or("its list of blocks is full")
    }

    /// Puts a record into effect if it is a newer version of a block or a release, and returns whether it is. This
    /// works even if the store does not.
    pub(super) fn note(&self, record: &SharedRecord) -> bool {
        if record.kind == SharedKind::Block
            && record.expires_ms > time::now().0
            && let Some(target) = Target::parse(&record.id)
            && let Ok(block) = StoredBlock::decode(record.value.clone())
        {
            let key = ClientId::from_peer_id(&block.name).filter(|_| block.kind == "key");
            let enforce = || {
                self.list.set(target, block.until_ms.map(|until| UNIX_EPOCH + Duration::from_millis(until)));
                key.iter().for_each(|key| self.list.extend_to_key(target, &key.0));
            };
            return self.insert(&mut self.known.lock(), target, record, enforce);
        }
        Release::of(record).is_some_and(|release| self.insert(&mut self.releases.write(), release.name, record, || ()))
    }

    /// If a record is newer than the known one, calls `enforce`, and then reports the change.
    fn insert<K: Eq + Hash>(&self, all: &mut Known<K>, key: K, record: &SharedRecord, enforce: impl Fn()) -> bool {
        let is_newer = all.get(&key).is_none_or(|(_, known)| known.version < record.version);
        if is_newer {
            enforce();
            self.changes.send_modify(|number| *number += 1);
            // The value is copied, so that the record does not keep a whole frame in memory.
            let record = SharedRecord { value: record.value.to_vec().into(), ..record.clone() };
            all.insert(key, (*self.changes.borrow(), record));
        }
        is_newer
    }

    fn forget_expired(&self) {
        let (mut known, now) = (self.known.lock(), self.clock.read(time::now()));
        known
            .extract_if(|_, (_, record)| record.expires_ms <= now.0)
            .for_each(|(target, _)| self.list.set(target, Some(UNIX_EPOCH)));
    }
}

fn end(block: &StoredBlock) -> Millis {
    block.until_ms.map_or(Millis(block.since_ms).plus(FOR_EVER), Millis)
}

impl ReplicatedRecords {
    /// Puts the blocks in this node's store into effect.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn load_blocks(&self) -> Result<(), StoreError> {
        self.for_each_here(SharedKind::Block, |record| _ = self.blocks.note(&record)).await
    }

    /// Keeps sending each other node the blocks that it has not confirmed, and never returns. Unless `is_loaded` is
    /// set, it also retries [`ReplicatedRecords::load_blocks`] until that succeeds.
    pub async fn spread_blocks(&self, mut is_loaded: bool) {
        let (mut views, mut changes) = (self.context.view.clone(), self.blocks.changes());
        let mut confirmed = HashMap::<NodeRun, u64>::new();
        loop {
            is_loaded = is_loaded || self.load_blocks().await.is_ok();
            self.blocks.forget_expired();
            let (view, last) = (views.borrow_and_update().clone(), *changes.borrow_and_update());
            let sent = view.others().map(|node| {
                let before = confirmed.get(&node.run).copied().unwrap_or(0);
                async move { (node.run.clone(), if self.send_blocks(node, before).await { last } else { before }) }
            });
            confirmed = join_all(sent).await.into_iter().collect();
            let is_behind = !is_loaded || confirmed.values().any(|number| *number < last);
            tokio::select! {
                Ok(()) = views.changed() => {}
                _ = changes.changed() => {}
                () = tokio::time::sleep(RETRY_DELAY), if is_behind => {}
            }
        }
    }

    /// Sends a node all changes with a sequence number above `after`. Returns whether the node has confirmed them all.
    async fn send_blocks(&self, to: &Member, after: u64) -> bool {
        let mut newer = self.blocks.releases_after(after);
        newer.extend(self.blocks.known.lock().values().filter(|(at, _)| *at > after).map(|(_, block)| block.clone()));
        self.send_records(to, newer).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_security::limiter::DigestKey;

    #[test]
    fn a_full_list_takes_no_new_target_and_an_old_version_does_not_undo_an_unblock() {
        let (blocks, digest) = (Blocks::default(), |number: usize| DigestKey((number as u128).to_be_bytes()));
        let block = StoredBlock { since_ms: time::now().0, ..StoredBlock::default() };
        let first = blocks.record(Target::Digest(digest(0)), &block).unwrap();
        let numbered = |number| SharedRecord { id: hex::encode(digest(number).0), ..first.clone() };
        assert!((0..MAX_BLOCKS).all(|number| blocks.note(&numbered(number))));
        let long = StoredBlock { name: "a".repeat(MAX_RECORD_BYTES), ..block.clone() }.encode_to_vec().into();
        let refused = [
            numbered(MAX_BLOCKS),
            SharedRecord { value: long, ..numbered(0) },
            SharedRecord { version: u64::MAX, ..numbered(0) },
            SharedRecord { kind: "relay-key".into(), ..numbered(0) },
        ];
        assert!(blocks.check(&first).is_ok() && refused.iter().all(|record| blocks.check(record).is_err()));
        assert!(blocks.record(Target::Digest(digest(MAX_BLOCKS)), &block).is_none());
        blocks.note(&blocks.record(Target::Digest(digest(0)), &StoredBlock { until_ms: Some(0), ..block }).unwrap());
        blocks.note(&first);
        assert!(!blocks.list.has(digest(0)) && blocks.list.has(digest(1)));
    }
}
