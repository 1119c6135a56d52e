//! Moves the oldest blobs to *neighbours*, the other stores of this cluster, to rebalance or to evacuate this store.
//!
//! The blobs of a mailbox go to one store for as long as [the rule](super::place::choose) allows, so that its reader
//! has few holders to ask.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tokio::time::Instant;

use super::in_flight::SLOW_AFTER;
use super::journal::{JournalEntry, item};
use super::place::{Candidate, choose};
use super::select::may_move;
use super::send::{STORE_TIMEOUT, Sent, Transfer};
use super::{Devices, Offload};
use crate::local_store::{LeaseGuard, Target};
use crate::nodes::{NODE_TIMEOUT, Remote};
use waystation_cluster::view::Member;
use waystation_domain::clock::{MAX_CLOCK_LEAD, Millis};
use waystation_domain::fair_share;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::charge;
use waystation_domain::offload::StorageCapacity;
use waystation_platform::time;
use waystation_store::{PageLimit, StoreError, TransferBlob};

/// Each batch waits for several round trips and commits in both stores, so smaller ones could not keep up with clients.
pub const BATCH: PageLimit = PageLimit { blobs: 256, bytes: 4 << 20 };

/// Why blobs move.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    /// They move until this store is below its threshold, and only to stores that stay clearly emptier.
    Rebalance,
    /// All of them move, including the messages to these devices.
    Evacuate(&'a Devices),
}

/// How far a neighbour may be filled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fill {
    /// So far that it neither moves blobs away itself, nor refuses any sender.
    Threshold,
    Whole,
}

/// A neighbour, and the time on its clock. Later blobs would get new timestamps there, and lose their order.
type Neighbour = (Candidate, Millis);

impl Offload {
    /// Moves blobs until the purpose is met, or the next blob finds no room. `report` gets the number of blobs left.
    ///
    /// Returns whether the neighbours had room for all that was above the threshold. The store's present use does not
    /// tell that, because clients may have stored more meanwhile.
    pub(super) async fn move_to_neighbours(
        &self,
        purpose: Purpose<'_>,
        fill: Fill,
        report: &mut (dyn FnMut(u64) + Send),
    ) -> Result<bool, StoreError> {
        // The permit prevents offers to federated clusters meanwhile.
        let _permit = self.permit.acquire().await;
        let lease = self.lease.acquire().await?;
        let is_evacuation = matches!(purpose, Purpose::Evacuate(_));
        let stores: BTreeSet<_> =
            self.nodes.other_stores().into_iter().map(|(store, _)| Target::Store(store)).collect();
        let mut after = if is_evacuation { None } else { self.passed.lock().end(&stores, Instant::now()) };
        let mut has_skipped = is_evacuation;
        loop {
            let mut here = if is_evacuation { None } else { Some(self.capacity().await?) };
            if self.is_relieved(here) || (!is_evacuation && self.context.is_draining()) {
                return Ok(self.is_relieved(here));
            }
            // A blob with an open offer waits for its outcome. An evacuation cannot wait for a target that is down,
            // whose copies are then recognized like those of a message that was sent twice.
            let mut open = self.journal.entries().await?;
            open.retain(|entry| !is_evacuation || self.is_reachable(&entry.target) || self.in_flight.has(entry));
            let mut neighbours = self.neighbours(here, fill).await;
            // Each further offer to a store that has stalled would hold up this node, and pin more blobs to it.
            neighbours.retain(|(to, _)| is_evacuation || open.iter().all(|it| it.target.store() != Some(&to.store)));
            if neighbours.is_empty() {
                return Ok(false);
            }
            let waiting: HashSet<_> = open.iter().flat_map(|entry| &entry.items).collect();
            let mut oldest = self.store.blobs.oldest(after, u8::MAX, BATCH, self.context.moment()).await?;
            has_skipped |= !open.is_empty();
            oldest.blobs.retain(|blob| !waiting.contains(&item(blob)) && (is_evacuation || may_move(blob)));
            let is_done = self.distribute(oldest.blobs, neighbours, purpose, &mut here, &lease).await?;
            report(self.store.blobs.usage().await?.blobs);
            let Some(next) = oldest.next.filter(|_| is_done) else { return Ok(self.is_relieved(here)) };
            if !has_skipped && self.journal.entries().await?.is_empty() {
                self.passed.lock().extend(next, &stores, Instant::now());
            }
            after = Some(next);
        }
    }

    /// Whether this store need not rebalance at this use. An evacuation passes `None`, because it has no such goal.
    fn is_relieved(&self, here: Option<StorageCapacity>) -> bool {
        here.is_some_and(|here| here.bytes_above(self.settings.threshold) == 0)
    }

    /// Returns the neighbours in service that have room, and that are clearly emptier than `here` if that is given.
    async fn neighbours(&self, here: Option<StorageCapacity>, fill: Fill) -> Vec<Neighbour> {
        let view = self.context.cluster.nodes();
        let serving = view.other_stores().filter(|member| !member.info.declines_ownership());
        let asked: Vec<_> = serving.map(|member| self.neighbour(member, here, fill)).collect();
        let mut neighbours = join_all(asked).await;
        // Blobs go from a disk into memory only if an operator removes the last disk of the cluster.
        let is_volatile = |it: &Option<Neighbour>| it.as_ref().is_some_and(|(to, _)| to.room.is_volatile);
        let is_last_disk =
            here.is_none() && self.context.cluster.roll.now().absent.is_empty() && neighbours.iter().all(is_volatile);
        neighbours.retain(|it| !is_volatile(it) || !self.context.is_durable || is_last_disk);
        let has_room = |(to, _): &Neighbour| to.room.used < to.room.limit;
        neighbours.into_iter().flatten().filter(has_room).collect()
    }

    async fn neighbour(&self, member: &Member, here: Option<StorageCapacity>, fill: Fill) -> Option<Neighbour> {
        let (store, now) = (&member.store, Instant::now());
        let is_emptier = |there: StorageCapacity| here.is_none_or(|here| here.transferable_to(&there) > 0);
        // Gossip is late, but it spares the nodes of a full cluster from asking each other all the time.
        let gossiped = (self.gossiped)(&member.run);
        let has_failed = here.is_some() && self.targets.lock().is_closed(&Target::Store(store.clone()), now);
        if has_failed || !gossiped.is_none_or(is_emptier) {
            return None;
        }
        let room = self.room_at(store).await;
        if now.elapsed() >= NODE_TIMEOUT {
            self.targets.lock().close(&Target::Store(store.clone()), Instant::now());
        }
        let mut room = room?;
        room.limit = match fill {
            Fill::Threshold => room.threshold.min(fair_share::ceiling(room.max, room.max)),
            Fill::Whole => room.max,
        };
        let to = Some(Candidate::new(store.clone(), room)).filter(|to| is_emptier(to.capacity()))?;
        // In an evacuation, the neighbour waits for its clock instead.
        if here.is_none() {
            return Some((to, Millis(u64::MAX)));
        }
        // By a clock that is not set, the blobs would expire too early or too late.
        let lead = self.nodes.clock(&Remote::Node(member.run.clone()), None).await.ok()?.offset.low();
        (Duration::from_millis(lead.unsigned_abs()) <= MAX_CLOCK_LEAD).then(|| (to, time::now().shifted(lead)))
    }

    /// Transfers blobs to neighbours, in rounds, and subtracts those that leave from `here`. Returns whether each blob
    /// is gone, waits for the outcome of its offer, or was refused for another reason than a lack of room.
    async fn distribute(
        &self,
        mut blobs: Vec<TransferBlob>,
        mut neighbours: Vec<Neighbour>,
        purpose: Purpose<'_>,
        here: &mut Option<StorageCapacity>,
        lease: &LeaseGuard,
    ) -> Result<bool, StoreError> {
        loop {
            let before = *here;
            let all_refused = self.assign(&blobs, &mut neighbours, here);
            let shares = neighbours.iter().map(|(to, _)| to).filter(|to| !to.share.is_empty());
            let transfers: Vec<_> = shares.map(|to| self.send_share(to, &blobs, purpose, before, lease)).collect();
            if transfers.is_empty() {
                return Ok(all_refused);
            }
            let assigned: HashSet<_> = neighbours.iter().flat_map(|(to, _)| to.share.clone()).collect();
            let (mut again, mut open) = (HashSet::new(), HashSet::new());
            // An error must not cancel the other transfers, whose blobs may be stored there already.
            for sent in join_all(transfers).await {
                let (store, sent) = sent?;
                again.extend(sent.refused);
                neighbours.retain(|(to, _)| !sent.closed || to.store != store);
                if sent.broken_off || !sent.open.is_empty() {
                    self.recover_soon();
                    // Only an evacuation offers these to another store. Otherwise later blobs move in their place.
                    if here.is_some() { &mut open } else { &mut again }.extend(sent.open);
                }
            }
            let refused = blobs.iter().filter(|blob| again.contains(&item(blob)) || open.contains(&item(blob)));
            *here = here.map(|here| here.plus(refused.map(|blob| charge(blob.body.len())).sum()));
            // The rest is read again, because it may have been delivered or deleted meanwhile.
            let rest = blobs
                .iter()
                .enumerate()
                .filter(|(index, blob)| !assigned.contains(index) || again.contains(&item(blob)));
            let read = rest
                .map(|(_, blob)| self.store.blobs.get_for_transfer(blob.mailbox, blob.position, self.context.moment()));
            blobs = try_join_all(read.collect::<Vec<_>>()).await?.into_iter().flatten().collect();
        }
    }

    /// Assigns blobs to neighbours, and subtracts them from `here`. Returns whether some neighbour has refused each of
    /// the other blobs.
    fn assign(&self, blobs: &[TransferBlob], neighbours: &mut [Neighbour], here: &mut Option<StorageCapacity>) -> bool {
        neighbours.iter_mut().for_each(|(to, _)| to.share.clear());
        let (memory, now) = (self.targets.lock(), Instant::now());
        let (mut chosen, mut has_room) = (HashMap::new(), true);
        for (index, blob) in blobs.iter().enumerate() {
            if self.is_relieved(*here) {
                return false;
            }
            let (id, bytes) = (blob.position.id, charge(blob.body.len()));
            let has_refused = |to: &Candidate| memory.has_refused(&Target::Store(to.store.clone()), id, now);
            let is_refused = neighbours.iter().any(|(to, _)| has_refused(to));
            let fitting = neighbours.iter_mut().filter(|(to, clock)| {
                let stays_emptier = here.is_none_or(|here| here.transferable_to(&to.capacity()) >= bytes);
                id.time() <= *clock && stays_emptier && !has_refused(to)
            });
            let last = || self.store.moves.recent(&blob.mailbox).into_iter().next();
            let preferred = chosen.get(&blob.mailbox).cloned().or_else(last);
            match choose(fitting.map(|(to, _)| to), bytes, preferred.as_ref()) {
                Some(to) => {
                    chosen.insert(blob.mailbox, to.store.clone());
                    *here = here.map(|here| here.minus(bytes));
                    to.assign(index, bytes);
                }
                None => has_room &= is_refused,
            }
        }
        has_room
    }

    /// Transfers a neighbour's share of the blobs. An evacuation needs no journal, because its node accepts no blobs and
    /// will not be there to recover an offer.
    async fn send_share(
        &self,
        to: &Candidate,
        blobs: &[TransferBlob],
        purpose: Purpose<'_>,
        here: Option<StorageCapacity>,
        lease: &LeaseGuard,
    ) -> Result<(StoreId, Sent), StoreError> {
        let target = Target::Store(to.store.clone());
        let blobs: Vec<_> = to.share.iter().map(|index| blobs[*index].clone()).collect();
        let sent = if let Purpose::Evacuate(devices) = purpose {
            let sent = self
                .transfer(&target, Transfer { blobs: &blobs, devices, here, timeout: STORE_TIMEOUT }, lease)
                .await?;
            sent.unwrap_or_else(|| Sent { closed: true, ..Sent::default() })
        } else {
            let entry = JournalEntry::new(target, blobs.iter().map(item).collect());
            let _in_flight = self.in_flight.begin(&entry, Instant::now());
            self.journal.write(&entry).await?;
            // New blobs wait for this move, so a slow answer is left to the recovery.
            self.offer(entry, blobs, here, SLOW_AFTER, lease).await?
        };
        Ok((to.store.clone(), sent))
    }
}
