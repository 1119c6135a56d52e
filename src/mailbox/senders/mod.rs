//! Shares the store among its senders, by their quotas and by the rule of [`fair_share`].
//!
//! | file | content |
//! |---|---|
//! | `table` | what each sender holds and sends |
//! | `purge` | deletes the blobs of one sender |

mod purge;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::context::Context;
use super::local_store::LocalStore;
use super::session::{Origin, Turn};
use crate::domain::fair_share;
use crate::domain::mailbox::{SenderKey, Usage};
use crate::runtime::rounds::{Round, Rounds};
use crate::store::StoreError;
use table::{BySender, Table, keep_heaviest};

pub use table::SenderInfo;

/// How long a blob or an operator waits for a census. A store that takes longer is judged by the one before.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(1);

/// After a census, the next waits this many times as long as it took.
const PAUSE_FACTOR: u32 = 4;

/// A census runs at least this often, so that senders are forgotten once their blobs have gone.
const CENSUS_INTERVAL: Duration = Duration::from_secs(3600);

/// In a shared store, a sender is counted anew whenever it has stored one of this many parts of its limit here.
const PARTS: u64 = 32;

/// The senders of this node's store.
pub struct Senders {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    table: Mutex<Table>,
    censuses: Rounds,
}

/// How far one blob may fill the store. It counts for its sender until this is dropped, and stays if it `is_stored`.
pub struct Share<'a> {
    /// The most that the store may hold with this blob; zero if the sender's own quota is used up.
    pub ceiling: u64,
    pub is_stored: bool,
    senders: &'a Senders,
    sender: SenderKey,
    charge: u64,
}

impl Share<'_> {
    /// Whether a lighter sender could have stored the blob in a store of this `limit`.
    pub fn would_fit(&self, limit: u64) -> bool {
        self.ceiling < limit && self.senders.table.lock().used + self.charge <= limit
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.senders.table.lock().end(self.sender, self.charge, self.is_stored);
    }
}

impl Senders {
    pub fn new(context: &Arc<Context>, store: &Arc<LocalStore>) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            store: store.clone(),
            table: Mutex::default(),
            censuses: Rounds::default(),
        })
    }

    /// Returns the share for a new blob. It waits only if the blob may have to be refused.
    pub async fn share(&self, sender: SenderKey, origin: Origin, charge: u64, now: Instant, turn: &Turn) -> Share<'_> {
        let fits = |table: &Table| {
            let ceiling = self.ceiling(table, sender, &origin, charge);
            table.used + table.pending + charge <= ceiling && !self.may_hold_more(table, sender, &origin, charge)
        };
        if !fits(&self.table.lock()) {
            let refresh = async {
                turn.wait().await;
                if self.usage().await.is_ok() && !fits(&self.table.lock()) {
                    self.store.make_room().await;
                    self.censuses.refresh(Duration::ZERO, CENSUS_TIMEOUT).await;
                }
            };
            turn.prepare(Box::pin(refresh)).await;
        }
        let mut table = self.table.lock();
        let ceiling = self.ceiling(&table, sender, &origin, charge);
        table.begin(sender, origin, charge, now);
        Share { ceiling, is_stored: false, senders: self, sender, charge }
    }

    fn ceiling(&self, table: &Table, sender: SenderKey, origin: &Origin, charge: u64) -> u64 {
        let terms = self.context.terms.load();
        let (limit, held) = (terms.quota.total_bytes, table.held_by(sender));
        if origin.subject.is_some() && terms.subject_bytes.is_some_and(|quota| held + charge > quota) {
            return 0;
        }
        if !terms.is_fair {
            return limit;
        }
        let room = table.disk.map_or(limit, |disk| disk.min(limit));
        // Keys are free, so their address counts too. It may go further than one key, because it has neighbours.
        let of_address = if origin.subject.is_some() { 0 } else { table.held_at(origin.address).min(room / 20) };
        match held.max(of_address) {
            0 => limit,
            weight => fair_share::ceiling(room, weight).max(1),
        }
    }

    /// Whether it matters that the table lacks blobs: those from before the start, or those stored by other nodes.
    fn may_hold_more(&self, table: &Table, sender: SenderKey, origin: &Origin, charge: u64) -> bool {
        let terms = self.context.terms.load();
        let room = table.disk.unwrap_or(u64::MAX).min(terms.quota.total_bytes);
        let tenth = (terms.is_fair && table.used + charge > fair_share::ceiling(room, room)).then_some(room / 10);
        let Some(limit) = terms.subject_bytes.filter(|_| origin.subject.is_some()).into_iter().chain(tenth).min()
        else {
            return false;
        };
        self.censuses.last().is_none()
            || (self.context.cluster.is_store_shared() && table.uncounted(sender) + charge > limit / PARTS)
    }

    /// Asks the store how much it holds.
    pub async fn usage(&self) -> Result<Usage, StoreError> {
        let usage = self.store.blobs.usage().await?;
        let disk = self.store.blobs.spare_bytes().map(|spare| usage.bytes + spare);
        let mut table = self.table.lock();
        (table.used, table.disk) = (usage.bytes, disk);
        Ok(usage)
    }

    /// Returns the heaviest senders, and the census that has counted them.
    pub async fn heaviest(&self, most: usize) -> (Vec<SenderInfo>, Option<Round>) {
        self.censuses.refresh(Duration::ZERO, CENSUS_TIMEOUT).await;
        (self.table.lock().heaviest(most), self.censuses.last())
    }

    /// Takes each census that is asked for. It never returns.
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
