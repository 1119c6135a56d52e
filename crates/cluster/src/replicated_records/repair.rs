//! Sends other stores the records that they should keep and lack, and drops the copies that this store no longer needs.
//!
//! Records are divided among the *keepers*: the nodes that own keys, and one that has been away for less than a minute.
//! A restart or a pause therefore moves nothing. After each new link, and when a store may have become the owner of
//! further records, a [comparison](crate::comparison) finds what that store lacks. After a new link, one of the two
//! nodes does that for both, which halves the reading.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::kinds::{Home, Rules, SharedKind};
use super::{PREFIX, ReplicatedRecords, decode, hash};
use crate::belongings;
use crate::comparison::{self, CompareError, Comparison, Direction, Other, PAGE_TIMEOUT, ask_node, batches};
use crate::links::AskError;
use crate::proto::{self, CompareRows, CopyRows, RowsCompared, RowsCopied, SharedRecord};
use crate::proto::{frame::Body, reply, row::Row};
use crate::resync::Resync;
use crate::view::{Member, View};
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::placement::{self, KeyHash, OWNERS};
use waystation_observe::log_limiter;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, StoreError};

/// How long an absent node stays a keeper, and how long a new one must have stayed before others drop their copies.
pub const GRACE: Duration = Duration::from_secs(60);

/// The same for a store that has no record of earlier keepers, and so only waits for the view to fill.
const FIRST_GRACE: Duration = Duration::from_secs(3);

/// Delay before a comparison. A node that returns opens two streams and changes the view, and one comparison serves
/// all.
const DELAY: Duration = Duration::from_millis(500);

/// Backoff (first and longest delay) for repeating a page that has failed.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// Most comparisons that read this store at once.
const MAX_COMPARISONS: usize = 2;

/// The store of each keeper, by the hash with which the node owns keys.
type Keepers = BTreeMap<KeyHash, StoreId>;

/// The state of a node's repairs.
pub(super) struct Repairs {
    keepers: ArcSwap<Keepers>,
    stores: Resync<StoreId>,
    permits: Semaphore,
}

impl Default for Repairs {
    fn default() -> Self {
        Self { keepers: ArcSwap::default(), stores: Resync::default(), permits: Semaphore::new(MAX_COMPARISONS) }
    }
}

/// A node whose store is repaired.
struct Keeper<'a> {
    records: &'a ReplicatedRecords,
    node: &'a Member,
}

impl ReplicatedRecords {
    /// Schedules a comparison with a node whose link is new, because either may have missed records.
    pub(crate) fn link_up(&self, node: &NodeRun) {
        let view = self.context.view.borrow();
        let is_left_to = |node: &Member| view.mine().is_some_and(|mine| repairs_both(node, mine));
        if let Some(node) = view.members.get(&node.node).filter(|node| !is_left_to(node)) {
            self.repairs.stores.request(node.store.clone());
        }
    }

    /// Whether a store should have the record with this key.
    pub(crate) fn is_kept_by(&self, key: &[u8], store: &StoreId) -> bool {
        let name = str::from_utf8(key).ok().and_then(|key| key.strip_prefix(PREFIX)?.split_once('/'));
        let keepers = self.repairs.keepers.load();
        name.is_some_and(|(kind, id)| {
            Rules::of(kind).home == Home::AllNodes || owners(&keepers, kind, id).any(|owner| owner == store)
        })
    }

    /// Repairs the other stores until `views` closes.
    pub(crate) async fn keep_repaired(&self, views: watch::Receiver<Arc<View>>) {
        tokio::select! {
            () = self.follow_keepers(views) => {}
            () = self.repairs.stores.run(BACKOFF, |store| self.repair(store)) => {}
        }
    }

    async fn follow_keepers(&self, mut views: watch::Receiver<Arc<View>>) {
        // Without this record, a node that has just restarted would not know whom it is waiting for.
        let key = Bytes::from(format!("{}keepers", RecordKind::Lease.prefix()));
        let saved = self.records.get(&key, time::now()).await.ok().flatten();
        let saved: Vec<(u64, String)> =
            saved.and_then(|record| serde_json::from_slice(&record.value).ok()).unwrap_or_default();
        let mut settled: Keepers =
            saved.into_iter().filter_map(|(node, store)| Some((KeyHash(node), store.parse().ok()?))).collect();
        let mut known = settled.clone();
        loop {
            let present = keepers_in(&views.borrow_and_update());
            known.extend(present.clone());
            // With two nodes away, some records have lost both their owners, so nobody is waited for.
            self.set_keepers(if known.len() <= present.len() + 1 { &known } else { &present });
            let settle = async {
                sleep(if settled.is_empty() { FIRST_GRACE } else { GRACE }).await;
                known.clone_from(&present);
                self.set_keepers(&present);
                if !settled.is_empty() && present.keys().any(|node| !settled.contains_key(node)) {
                    self.drop_copies(&present).await;
                }
                if settled != present && !self.is_only_store() {
                    let saved: Vec<_> = present.iter().map(|(node, store)| (node.0, store.as_str())).collect();
                    let record = Record::lasting(serde_json::to_vec(&saved).unwrap_or_default());
                    self.records.put(key.clone(), record, time::now()).await.unwrap_or_else(|error| log(&error));
                }
                settled.clone_from(&present);
                std::future::pending().await
            };
            tokio::select! {
                () = settle => {}
                is_open = async { views.wait_for(|view| keepers_in(view) != present).await.is_ok() } => {
                    if !is_open {
                        return;
                    }
                }
            }
        }
    }

    fn is_only_store(&self) -> bool {
        self.context.view.borrow().other_stores().next().is_none()
    }

    /// Begins anew with each store that owns further records now: a new one, or any if a keeper has gone.
    fn set_keepers(&self, keepers: &Keepers) {
        let before = self.repairs.keepers.swap(Arc::new(keepers.clone()));
        let has_lost_one = before.keys().any(|node| !keepers.contains_key(node));
        for (_, store) in keepers.iter().filter(|(node, store)| has_lost_one || before.get(node) != Some(store)) {
            self.repairs.stores.restart(store.clone());
        }
    }

    /// Sends a store the records that it lacks, for as long as it has a live node.
    async fn repair(&self, store: StoreId) -> bool {
        // A node that drains may stop at any moment.
        if self.context.view.borrow().mine().is_some_and(|mine| !mine.info.draining) {
            sleep(DELAY).await;
        }
        self.repairs.stores.cancel(&store);
        let view = self.context.view();
        let fetches = view.mine().zip(view.node_of(&store)).is_some_and(|(mine, node)| repairs_both(mine, node));
        let direction = if fetches { Direction::Both } else { Direction::Send };
        let mut comparison = Comparison::with_node(&self.rows, PREFIX.into(), direction);
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            // The semaphore is never closed.
            let permit = self.repairs.permits.acquire().await;
            let view = self.context.view();
            let Some(node) = view.node_of(&store).filter(|node| !view.shares_store(node)) else { return true };
            match comparison.run(&Keeper { records: self, node }).await {
                Ok(()) => return true,
                Err(CompareError::Store(error)) => log(&error),
                Err(error) => tracing::debug!(%store, %error, "could not compare replicated records; will retry"),
            }
            drop(permit);
            backoff.wait().await;
        }
    }

    /// Drops this store's copies of the records that other stores own, once those have confirmed them.
    async fn drop_copies(&self, keepers: &Keepers) {
        if keepers.len() <= OWNERS || self.is_only_store() {
            return;
        }
        for kind in SharedKind::ALL.iter().filter(|kind| kind.rules().home == Home::Owners) {
            let (mut next, mut backoff) = (Some(kind.prefix()), Backoff::new(BACKOFF.0, GRACE));
            while let Some(after) = &next {
                match self.drop_page(*kind, after, keepers).await {
                    Ok(last) => next = last,
                    Err(error) => {
                        tracing::debug!(%error, "could not hand replicated records over; will retry");
                        backoff.wait().await;
                    }
                }
            }
        }
    }

    /// Drops the copies in the page that follows a key, and returns the key at which that page ends.
    async fn drop_page(
        &self,
        kind: SharedKind,
        after: &[u8],
        keepers: &Keepers,
    ) -> Result<Option<Bytes>, CompareError> {
        let view = self.context.view();
        let is_keeper = |mine: &&Member| keepers.contains_key(&mine.hash);
        let mine = view.mine().filter(is_keeper).ok_or(CompareError::Outdated)?;
        let page = self.records.scan(&kind.prefix(), Some(after), comparison::PAGE, time::now()).await?;
        let (mut offers, mut drops) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (key, stored) in &page {
            let Some(record) = decode(stored) else { continue };
            let stores: Vec<_> = owners(keepers, &record.kind, &record.id).collect();
            if !stores.contains(&&mine.store) {
                stores.into_iter().for_each(|store| offers.entry(store).or_default().push(record.clone()));
                // An expired record stands for a deletion, which could not spare a version that is written meanwhile.
                let gone = Record::until(Bytes::new(), Millis(1));
                drops.push(belongings::replace(key.clone(), Some(stored.value.clone()), gone));
            }
        }
        for (store, records) in offers {
            self.send_records(view.node_of(store).ok_or(CompareError::Outdated)?, records).await?;
        }
        try_join_all(drops.into_iter().map(|writes| self.records.apply(writes, time::now()))).await?;
        Ok(page.last().map(|(key, _)| key.clone()))
    }

    /// Sends records to a node, and waits until they are durable there. Returns the versions that it has instead.
    pub(super) async fn send_records(&self, to: &Member, records: Vec<SharedRecord>) -> Result<Vec<Row>, AskError> {
        let mut kept = Vec::new();
        for batch in batches(records.into_iter().map(Row::Replicated)) {
            let rows = batch.into_iter().map(|row| proto::Row { row: Some(row) }).collect();
            let body = Body::CopyRows(CopyRows { rows, is_complete: false });
            match self.context.links.ask(&to.run, body, PAGE_TIMEOUT).await? {
                reply::Body::RowsCopied(copied) => kept.extend(copied.kept.into_iter().filter_map(|row| row.row)),
                _ => return Err(AskError::Failed("unexpected reply".to_owned())),
            }
        }
        Ok(kept)
    }

    /// Stores the records that another node sends, and replies with those of which this store has another version.
    pub(crate) async fn answer_copy(self, batch: CopyRows) -> Result<reply::Body, StoreError> {
        let offered: Vec<_> = batch.rows.into_iter().filter_map(|row| record_in(row.row?)).collect();
        let mut kept = Vec::new();
        for (offered, stored) in offered.iter().zip(join_all(offered.iter().map(|it| self.receive(it))).await) {
            kept.extend(Some(stored?).filter(|stored| stored != offered).map(Row::Replicated));
        }
        let kept = batches(kept).into_iter().take(1).flatten().map(|row| proto::Row { row: Some(row) }).collect();
        Ok(reply::Body::RowsCopied(RowsCopied { kept }))
    }
}

#[async_trait]
impl Other for Keeper<'_> {
    type Error = CompareError;
    const KEEPS_ALL: bool = false;

    async fn ask(&self, request: CompareRows) -> Result<RowsCompared, CompareError> {
        Ok(ask_node(&self.records.context.links, &self.node.run, request, PAGE_TIMEOUT).await?)
    }

    fn keeps(&self, key: &[u8]) -> bool {
        self.records.is_kept_by(key, &self.node.store)
    }

    async fn send(&self, rows: Vec<(Bytes, Record)>) -> Result<(), CompareError> {
        let records = rows.iter().filter_map(|(_, stored)| decode(stored)).collect();
        let kept: Vec<_> = match self.records.send_records(self.node, records).await {
            // A full disk still takes the later records that remove something, and a look-up finds the others here.
            Err(AskError::Failed(why)) if why == StoreError::DiskFull.to_string() => return Ok(()),
            kept => kept?.into_iter().filter_map(record_in).collect(),
        };
        Ok(try_join_all(kept.iter().map(|record| self.records.merge(record))).await.map(drop)?)
    }

    async fn merge(&self, fetched: RowsCompared) -> Result<(), CompareError> {
        let records: Vec<_> = fetched.rows.into_iter().filter_map(|row| record_in(row.row?)).collect();
        let results = join_all(records.iter().map(|record| self.records.receive(record))).await;
        let failure = results.into_iter().filter_map(Result::err).find(|error| *error != StoreError::DiskFull);
        failure.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Whether the comparisons of `one` node with the `other` repair both stores. That is left to the later run, because a
/// node compares after its start anyway.
fn repairs_both(one: &Member, other: &Member) -> bool {
    let can = |node: &Member| node.info.shared_store.is_none();
    can(one) && can(other) && (one.run.generation, one.hash) > (other.run.generation, other.hash)
}

fn keepers_in(view: &View) -> Keepers {
    view.fit_to_own().map(|node| (node.hash, node.store.clone())).collect()
}

/// The stores that own a record.
fn owners<'a>(keepers: &'a Keepers, kind: &str, id: &str) -> impl Iterator<Item = &'a StoreId> + use<'a> {
    placement::owners(hash(kind, id), keepers.iter().map(|(node, store)| (store, *node)))
}

fn record_in(row: Row) -> Option<SharedRecord> {
    if let Row::Replicated(record) = row { Some(record) } else { None }
}

fn log(error: &StoreError) {
    if let Some(left_out) = log_limiter::once_a_minute("repair records") {
        tracing::error!(%error, left_out, "cannot use the store to repair the replicated records of other nodes");
    }
}

#[cfg(test)]
mod tests;
