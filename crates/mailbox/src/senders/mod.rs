//! Keeps one sender from filling the store, by enforcing the quota for each token subject and the rule of
//! [`fair_share`].
//!
//! The store keeps no totals by sender, because they would cost another write for each blob. The totals are estimated
//! in memory instead, and are corrected by a *census*, a scan of the store's counts for each mailbox and sender. A
//! census runs regularly, and before a sender is refused.
//!
//! | file | content |
//! |---|---|
//! | `table` | estimates how much each sender has stored and recently sent |
//! | `purge` | deletes the blobs of some senders |
//! | `sent` | tells an operator how much one user has stored |

mod purge;
mod sent;
mod table;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::context::Context;
use super::local_store::LocalStore;
use super::session::Origin;
use table::{BySender, Table, keep_heaviest};
use waystation_domain::fair_share;
use waystation_domain::mailbox::{SenderKey, Usage};
use waystation_runtime::rounds::{Round, Rounds};
use waystation_security::limiter::DigestKey;
use waystation_store::StoreError;

pub use table::{AddressInfo, SenderInfo};

/// How long a new blob, or an operator's request, waits for a census. If the census takes longer, the previous one is
/// used.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The next census starts no sooner than this many times the duration of the last one, which bounds the load on the
/// store.
const PAUSE_FACTOR: u32 = 4;

/// A census runs at least this often, so that senders are forgotten once their blobs have gone.
const CENSUS_INTERVAL: Duration = Duration::from_secs(3600);

/// In a shared store, this node does not see the blobs that other nodes store. So a new census is taken whenever a
/// sender has stored its limit divided by this number through this node.
const RECOUNT_DIVISOR: u64 = 32;

/// A blob for a connected recipient passes until its sender is over the quota by the quota divided by this number.
const MARGIN_DIVISOR: u64 = 4;

/// Tracks and limits the senders of the blobs in this node's store.
pub struct Senders {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    table: Mutex<Table>,
    censuses: Rounds,
}

/// What the store and a sender would hold with a new blob. The blob counts towards its sender's total from now on.
/// Dropping this value undoes that, unless `is_stored` has been set.
pub struct Share<'a> {
    /// The bytes in the store, as far as they are known.
    pub used: u64,
    /// The most bytes that the store may hold. The more a sender already has, the more of the store it must leave free.
    pub ceiling: u64,
    /// A ceiling that stays below what an address may fill, so that the sender's neighbours still find room.
    pub ceiling_if_connected: u64,
    /// Whether the sender would exceed the quota of its token's subject.
    pub exceeds_quota: bool,
    /// Whether the sender has also used up the margin beyond that quota, which is for connected recipients.
    pub exceeds_margin: bool,
    /// Whether the estimates are not too low, and leave no doubt that the blob stays within the ceiling.
    is_reliable: bool,
    pub is_stored: bool,
    senders: &'a Senders,
    sender: SenderKey,
    charge: u64,
}

impl Share<'_> {
    /// Whether the estimates leave no doubt that the blob stays within the ceiling and the quota.
    pub fn is_sure(&self) -> bool {
        self.is_reliable && !self.exceeds_quota
    }

    /// Whether the blob seems to exceed the quota, but is sure to have room if its recipient is connected.
    pub fn is_within_margin(&self) -> bool {
        self.is_reliable && self.exceeds_quota && !self.exceeds_margin
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.senders.table.lock().end(self.sender, self.charge, self.is_stored);
    }
}

/// Counts a blob towards its sender's total before its put begins, until this is dropped.
pub struct Reservation {
    /// As in [`Share`].
    pub ceiling: u64,
    senders: Arc<Senders>,
    sender: SenderKey,
    charge: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.senders.table.lock().end(self.sender, self.charge, false);
    }
}

impl Senders {
    pub fn new(context: Arc<Context>, store: Arc<LocalStore>) -> Arc<Self> {
        Arc::new(Self { context, store, table: Mutex::default(), censuses: Rounds::default() })
    }

    /// Counts a new blob of `charge` bytes, and returns its share by the current estimates. `is_sent`: the blob has
    /// just arrived, and counts as traffic too.
    pub fn share(&self, sender: SenderKey, origin: &Origin, charge: u64, is_sent: bool) -> Share<'_> {
        let (terms, mut table) = (self.context.terms.load(), self.table.lock());
        let (limit, held) = (terms.quota.total_bytes, table.held_by(sender));
        let room = table.room(limit);
        // An attacker can create any number of keys, so the total of the sender's address counts too. That total is
        // capped at half of what can count against one key, because innocent clients may share the address.
        let of_address = if origin.subject.is_some() { 0 } else { table.held_at(origin.address).min(room / 20) };
        let weight = held.max(of_address);
        let ceiling = if terms.is_fair && weight > 0 { fair_share::ceiling(room, weight) } else { limit };
        let quota = terms.quota_of(origin.subject.as_ref());
        let exceeds_quota = quota.is_some_and(|quota| held + charge > quota);
        // The last blob may reach beyond the margin, or one that is larger than the margin would never pass.
        let exceeds_margin = quota.is_some_and(|quota| charge > quota || held >= quota + quota / MARGIN_DIVISOR);
        let used = table.used + charge;
        let is_reliable = used + table.pending <= ceiling && !self.needs_census(&table, sender, origin, charge);
        table.begin(sender, origin, charge, is_sent, Instant::now());
        let ceiling_if_connected = room - room / 16;
        Share {
            used,
            ceiling,
            ceiling_if_connected,
            exceeds_quota,
            exceeds_margin,
            is_reliable,
            is_stored: false,
            senders: self,
            sender,
            charge,
        }
    }

    /// Reserves room for a blob, if the estimates leave no doubt that it stays within the ceiling and the quota.
    pub fn reserve(self: &Arc<Self>, sender: SenderKey, origin: &Origin, charge: u64) -> Option<Reservation> {
        let share = self.share(sender, origin, charge, false);
        share.is_sure().then(|| {
            self.table.lock().begin(sender, origin, charge, false, Instant::now());
            Reservation { ceiling: share.ceiling, senders: self.clone(), sender, charge }
        })
    }

    /// Corrects the estimates. If the blob may then still be refused, this waits for room and for a census.
    pub async fn refresh(&self, sender: SenderKey, origin: &Origin, charge: u64) -> Result<(), StoreError> {
        self.usage().await?;
        if !self.share(sender, origin, charge, false).is_sure() {
            self.store.make_room().await;
            self.censuses.refresh(Duration::ZERO, CENSUS_TIMEOUT).await;
            self.usage().await?;
        }
        Ok(())
    }

    /// Whether a census is needed because a limit applies and the table may underestimate the sender. The table lacks
    /// blobs from before the start until the first census, and blobs that other nodes have added to a shared store.
    fn needs_census(&self, table: &Table, sender: SenderKey, origin: &Origin, charge: u64) -> bool {
        let terms = self.context.terms.load();
        let room = table.room(terms.quota.total_bytes);
        let tenth = (terms.is_fair && table.used + charge > fair_share::ceiling(room, room)).then_some(room / 10);
        let Some(limit) = terms.quota_of(origin.subject.as_ref()).into_iter().chain(tenth).min() else {
            return false;
        };
        self.censuses.last().is_none()
            || (self.context.cluster.is_store_shared() && table.uncounted(sender) + charge > limit / RECOUNT_DIVISOR)
    }

    /// Reads the store's total usage, and updates the table with it.
    pub async fn usage(&self) -> Result<Usage, StoreError> {
        let usage = self.store.blobs.usage().await?;
        let disk = self.store.blobs.spare_bytes().map(|spare| usage.bytes + spare);
        let mut table = self.table.lock();
        (table.used, table.disk) = (usage.bytes, disk);
        Ok(usage)
    }

    /// Takes a census, and returns the senders and the addresses that store or send the most, along with the status of
    /// the latest census.
    pub async fn heaviest(&self, most: usize) -> (Vec<SenderInfo>, Vec<AddressInfo>, Option<Round>) {
        self.censuses.refresh(Duration::ZERO, CENSUS_TIMEOUT).await;
        let table = self.table.lock();
        (table.heaviest(most), table.heaviest_addresses(most, self.context.cluster.addresses()), self.censuses.last())
    }

    /// Returns the senders without a token that this node has last seen at the address with this digest.
    pub fn seen_at(&self, address: SenderKey) -> Vec<SenderKey> {
        let address = self.context.cluster.addresses().fingerprint(DigestKey(address.0));
        self.table.lock().seen_at(address)
    }

    /// Runs a census on request, and at least every [`CENSUS_INTERVAL`]. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.censuses.next(CENSUS_INTERVAL).await;
            let took = self.censuses.run(self.census()).await;
            tokio::time::sleep(took * PAUSE_FACTOR).await;
        }
    }

    async fn census(&self) -> Result<(), StoreError> {
        self.table.lock().begin_census();
        let most = self.context.limits.tracked_addresses;
        let (mut counted, mut from) = (BySender::<Usage>::default(), None);
        loop {
            let page = self
                .store
                .blobs
                .sender_page(from)
                .await
                .inspect_err(|error| self.context.store_failed("census", error))?;
            for (_, sender, usage) in page.counts {
                counted.entry(sender).and_modify(|sum| *sum = *sum + usage).or_insert(usage);
            }
            if counted.len() > most {
                keep_heaviest(&mut counted, most / 2, |_, usage| usage.bytes);
            }
            from = page.next;
            if from.is_none() {
                self.table.lock().end_census(counted, Instant::now());
                return Ok(());
            }
        }
    }
}
