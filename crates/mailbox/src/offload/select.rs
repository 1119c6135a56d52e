//! Selects the next blobs to move to a federated cluster, oldest first, and the cluster that gets them.

use std::collections::{BTreeSet, HashMap, VecDeque};

use tokio::time::Instant;

use super::Offload;
use super::in_flight::{OfferGuard, TargetLoad};
use super::journal::{Item, JournalEntry, item};
use crate::local_store::{BlobHeader, Target};
use waystation_domain::mailbox::attachment::MAX_CHUNKS;
use waystation_domain::mailbox::charge;
use waystation_domain::offload::{StorageCapacity, most_free};
use waystation_store::{AgeCursor, PageLimit, StoreError, TransferBlob};

pub const BATCH: PageLimit = PageLimit { blobs: 256, bytes: 1 << 20 };

/// Which blobs a run may move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those that have never moved between clusters.
    Unmoved,
    /// Those that have, too: this node is evacuated.
    Blobs,
    /// Messages between devices too: this is the last node of its cluster.
    Everything,
}

/// A scan of the blobs, oldest first.
pub struct Selection {
    scope: Scope,
    /// Storage use of this node after the transfers in flight; `None` if blobs may also go to targets that are not
    /// emptier.
    pub here: Option<StorageCapacity>,
    /// Maximum number of unanswered batches for each target.
    in_flight: usize,
    after: Option<AgeCursor>,
    is_done: bool,
    /// Whether any blob that was read could be offered.
    has_offered: bool,
    /// Targets that accept no more blobs in this run.
    closed: BTreeSet<Target>,
    /// Blobs that were read and not offered yet, or were refused and go to other targets. No more are read until these
    /// are gone.
    waiting: VecDeque<TransferBlob>,
}

struct OpenTarget {
    capacity: StorageCapacity,
    /// Maximum number of bytes to offer it. The last blob may exceed it.
    most: u64,
}

/// Blobs to offer to one target, with their durable journal entry.
pub struct Batch {
    pub entry: JournalEntry,
    pub blobs: Vec<TransferBlob>,
    /// See [`Selection::here`].
    pub here: Option<StorageCapacity>,
    pub guard: OfferGuard,
}

impl Batch {
    /// Sum of the bytes that the blobs are charged.
    pub fn bytes(&self) -> u64 {
        self.blobs.iter().map(|blob| charge(blob.body.len())).sum()
    }
}

impl Selection {
    /// Starts a selection at the oldest blob, with this many unanswered batches for each target.
    pub fn new(scope: Scope, in_flight: usize) -> Self {
        let closed = BTreeSet::new();
        let waiting = VecDeque::new();
        Self { scope, here: None, in_flight, after: None, is_done: false, has_offered: false, closed, waiting }
    }

    /// Excludes a target that accepts no more blobs.
    pub fn close(&mut self, target: Target) {
        self.closed.insert(target);
    }
}

impl Offload {
    /// Returns the next batch of about this many bytes, with a durable journal entry, for the target with the most room
    /// that does not refuse them. `None` if no blobs are left, or the targets that may take them still have to answer
    /// for earlier batches.
    pub(super) async fn next_batch(&self, selection: &mut Selection, bytes: u64) -> Result<Option<Batch>, StoreError> {
        loop {
            if selection.waiting.is_empty() && !self.read_on(selection).await? {
                return Ok(None);
            }
            let Some((target, mut blobs)) = self.choose(selection, bytes) else {
                // Blobs that no target accepts are skipped; blobs that wait for a busy target stay.
                if selection.waiting.is_empty() { continue } else { return Ok(None) }
            };
            // This includes blobs whose last offer is still open: if it fails, the next run offers them again.
            selection.has_offered = true;
            let offered = self.journal.offered().await?;
            blobs.retain(|blob| !offered.contains(blob.mailbox, blob.position.id.message()));
            let entry = JournalEntry::new(target, blobs.iter().map(item).collect());
            let guard = self.in_flight.begin(&entry, Instant::now()).filter(|_| !entry.items.is_empty());
            let Some(guard) = guard else { continue };
            // The entry is durable before the offer is sent: a blob that is stored there too is never forgotten here.
            self.journal.write(&entry).await?;
            return Ok(Some(Batch { entry, blobs, here: selection.here, guard }));
        }
    }

    /// Queues blobs that a target refused for other targets, if any has not refused them.
    pub(super) async fn try_others(&self, selection: &mut Selection, refused: Vec<Item>) -> Result<(), StoreError> {
        let open = self.open_for(selection);
        for (mailbox, id) in refused {
            if open.keys().any(|other| !self.targets.lock().has_refused(other, id, Instant::now())) {
                // Reads the blob again: it may have been delivered or deleted meanwhile.
                selection.waiting.extend(self.store.blob_of(mailbox, id.message()).await?);
            }
        }
        Ok(())
    }

    /// Reads the next blobs; false if there are none, or no target accepts any.
    async fn read_on(&self, selection: &mut Selection) -> Result<bool, StoreError> {
        while selection.waiting.is_empty() {
            let now = Instant::now();
            let load = |target: &Target| self.in_flight.load_of(target, selection.in_flight, now);
            let open = self.open_for(selection).into_keys().filter(|target| load(target) != TargetLoad::Slow);
            let open: BTreeSet<_> = open.collect();
            if selection.is_done || open.is_empty() {
                return Ok(false);
            }
            // A run that may also move blobs to fuller targets was requested by an operator, and reads all of them.
            if selection.here.is_some() {
                match selection.after {
                    None => selection.after = self.unmovable.lock().end(&open, now),
                    Some(after) if !selection.has_offered => self.unmovable.lock().extend(after, &open, now),
                    Some(_) => {}
                }
            }
            let scope = selection.scope;
            let hops = if selection.scope == Scope::Unmoved { 0 } else { u8::MAX };
            let oldest = self.store.blobs.oldest(selection.after, hops, BATCH, self.context.moment()).await?;
            (selection.after, selection.is_done) = (oldest.next, oldest.next.is_none());
            // If clusters bind a mailbox to different keys, its blobs must stay here. Another cluster would deliver
            // them to the wrong key.
            let is_in_conflict =
                |blob: &TransferBlob| self.context.cluster.copies.is_mailbox_in_conflict(&blob.mailbox);
            let blobs = oldest
                .blobs
                .into_iter()
                .filter(|blob| scope == Scope::Everything || (may_move(blob) && !is_in_conflict(blob)));
            selection.waiting.extend(blobs);
        }
        Ok(true)
    }

    /// Takes the first blobs that go to one target, about this many bytes, and returns them with that target. Drops
    /// blobs that no target accepts.
    fn choose(&self, selection: &mut Selection, bytes: u64) -> Option<(Target, Vec<TransferBlob>)> {
        let now = Instant::now();
        let mut open = self.open_for(selection);
        let load = |target: &Target| (target.clone(), self.in_flight.load_of(target, selection.in_flight, now));
        let loads: HashMap<_, _> = open.keys().map(load).collect();
        open.retain(|target, _| loads.get(target) != Some(&TargetLoad::Slow));
        if open.is_empty() {
            return None;
        }
        let mut memory = self.targets.lock();
        let mut to = None;
        let mut chosen = Vec::new();
        let mut body_bytes = 0;
        let mut needed = bytes;
        for blob in std::mem::take(&mut selection.waiting) {
            let accepting = open.iter().filter(|(target, _)| !memory.has_refused(target, blob.position.id, now));
            let Some(target) = self.emptiest(accepting.map(|(target, open)| (target, &open.capacity))) else {
                continue;
            };
            let fits = chosen.len() < BATCH.blobs && body_bytes < BATCH.bytes && needed > 0;
            let is_next = to.as_ref().map_or(loads.get(&target) == Some(&TargetLoad::Free), |to| *to == target);
            if fits && is_next {
                if to.is_none() {
                    needed = open.get(&target).map_or(0, |open| open.most.min(bytes));
                }
                body_bytes += blob.body.len();
                needed = needed.saturating_sub(charge(blob.body.len()));
                to = Some(target);
                chosen.push(blob);
            } else {
                selection.waiting.push_back(blob);
            }
        }
        let to = to?;
        let bytes = chosen.iter().map(|blob| charge(blob.body.len())).sum();
        memory.offered(&to, bytes, now);
        Some((to, chosen))
    }

    /// Returns the targets that may get more blobs in this run.
    fn open_for(&self, selection: &Selection) -> HashMap<Target, OpenTarget> {
        let capacities = self.capacities(&selection.closed);
        let memory = self.targets.lock();
        let refuse = self.settings.refuse.unwrap_or(0.0);
        let open = capacities.into_iter().map(|(target, capacity)| {
            let there = capacity.plus(memory.unreported(&target, Instant::now()));
            let most = selection.here.map_or(u64::MAX, |here| here.transferable_to(&there));
            (target, OpenTarget { capacity, most })
        });
        open.filter(|(_, open)| open.most > 0 && !open.capacity.would_exceed(refuse, 1)).collect()
    }

    /// Returns the targets that accept blobs, with their storage use.
    pub(super) fn capacities(&self, closed: &BTreeSet<Target>) -> HashMap<Target, StorageCapacity> {
        let capacities =
            self.context.federation().map(|federation| federation.storage_capacities()).unwrap_or_default();
        let memory = self.targets.lock();
        let now = Instant::now();
        let is_open = |target: &Target| !closed.contains(target) && !memory.is_closed(target, now);
        let capacities = capacities.into_iter().map(|(cluster, capacity)| (Target::Cluster(cluster), capacity));
        capacities.filter(|(target, _)| is_open(target)).collect()
    }

    /// Returns the target with the most room.
    pub(super) fn emptiest<'a>(
        &self,
        targets: impl Iterator<Item = (&'a Target, &'a StorageCapacity)>,
    ) -> Option<Target> {
        let refuse = self.settings.refuse?;
        most_free(targets.map(|(target, capacity)| (target, *capacity)), refuse).cloned()
    }
}

/// Whether a blob may move to make room. Messages between devices may not: they stay where their client's devices are
/// known, until that store is evacuated. So does the manifest of an attachment, without which the chunks that remain
/// here would count as abandoned.
pub fn may_move(blob: &TransferBlob) -> bool {
    if blob.mailbox.is_attachment() {
        return blob.position.rank <= MAX_CHUNKS;
    }
    blob.position.rank == 0 && BlobHeader::decode(&blob.header).is_some()
}
