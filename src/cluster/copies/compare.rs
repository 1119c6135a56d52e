//! Finds the rows of this node's store that a federated cluster lacks, and sends them.
//!
//! As between nodes, this reads all rows and relies on no record of what was sent before. The line may be long and
//! narrow, so several pages are under way at a time, and a page costs only a digest unless the two stores differ in it.

use std::collections::{HashSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::send::Sender;
use super::{BATCH_ROWS, Copies, SPREAD_TIME};
use crate::cluster::claims::bindings;
use crate::cluster::federation_api::Caller;
use crate::cluster::links::pending_requests;
use crate::cluster::proto::{CompareRows, RowsCompared, SharedRecord, frame::Body, reply, row::Row};
use crate::cluster::replicated_records;
use crate::domain::placement::KeyHash;
use crate::runtime::time;
use crate::store::{Record, RecordKind, StoreError};

/// Rows that are compared at a time, and how many such pages are under way.
const PAGE: usize = 1_024;
const MAX_PAGES: usize = 8;

/// Most pages that a node reads for one of the caller's. It reports the rows that it has not found by then as unknown.
const MAX_READS: usize = 8;

/// The least time between two comparisons over one link.
const PAUSE: Duration = Duration::from_secs(10);

/// How long other callers wait for one that is sending many rows of a range, and how many such ranges are remembered.
const RESERVATION: Duration = Duration::from_secs(2);
const MAX_RESERVATIONS: usize = 256;

/// The prefixes of the rows that are copied. Bindings come first, because they protect the others.
fn prefixes() -> Vec<Bytes> {
    let records = replicated_records::COPIED.map(replicated_records::prefix_of_kind);
    std::iter::once(RecordKind::Binding.prefix().into()).chain(records).collect()
}

/// It is on the wire, so it never changes.
fn fingerprint((key, record): &(Bytes, Record)) -> u64 {
    KeyHash::of(&[key, &record.value]).0
}

fn digest(fingerprints: impl IntoIterator<Item = u64>) -> u64 {
    fingerprints.into_iter().fold(0, u64::wrapping_add)
}

fn decode((key, record): (Bytes, Record)) -> Option<Row> {
    match bindings::parse(&key, &record) {
        Some((name, binding)) => Some(Row::Binding(bindings::bound(&name, &binding))),
        None => SharedRecord::decode(record.value).ok().map(Row::Replicated),
    }
}

impl Sender {
    /// Compares the stores whenever the other cluster may lack rows, and tells it when it has all.
    pub async fn close_gaps(&self) -> Result<Infallible, StoreError> {
        loop {
            let Some(gap) = self.queue.open_gap() else {
                self.queue.has_gap.notified().await;
                continue;
            };
            let mut sent = 0;
            for prefix in prefixes() {
                sent += self.compare(&prefix).await?;
            }
            self.queue.close_gap(gap);
            if sent > 0 {
                sleep(SPREAD_TIME).await;
            }
            self.send_batch(Vec::new(), true).await?;
            self.copies.metrics.federation.comparisons.inc();
            sleep(PAUSE).await;
        }
    }

    /// Sends the rows with this prefix that the other cluster lacks, and returns their number.
    async fn compare(&self, prefix: &Bytes) -> Result<usize, StoreError> {
        let pages = stream::try_unfold(prefix.clone(), |after| async move {
            let page = self.copies.store.scan(prefix, Some(&after), PAGE, time::now()).await?;
            let until = page.last().map(|(key, _)| key.clone());
            Ok::<_, StoreError>(until.map(|until| ((after, until.clone(), page), until)))
        });
        let compared = pages.map_ok(|(after, until, page)| self.compare_page(after, until, page));
        let mut compared = compared.try_buffer_unordered(MAX_PAGES).boxed();
        let mut all = 0;
        while let Some(sent) = compared.next().await {
            all += sent?;
        }
        Ok(all)
    }

    async fn compare_page(&self, after: Bytes, until: Bytes, page: Vec<(Bytes, Record)>) -> Result<usize, StoreError> {
        let ask = |request| {
            self.ask(Body::CompareRows(request), |reply| match reply {
                reply::Body::RowsCompared(compared) => Some(compared),
                _ => None,
            })
        };
        let fingerprints: Vec<_> = page.iter().map(fingerprint).collect();
        let range =
            CompareRows { after, until, digest: digest(fingerprints.iter().copied()), fingerprints: Vec::new() };
        if ask(range.clone()).await.is_equal {
            return Ok(0);
        }
        let unknown: HashSet<_> = ask(CompareRows { fingerprints, ..range }).await.unknown.into_iter().collect();
        let lacking: Vec<_> =
            (0..).zip(page).filter(|(at, _)| unknown.contains(at)).filter_map(|(_, row)| decode(row)).collect();
        let count = lacking.len();
        self.send(lacking).await.map(|()| count)
    }
}

impl Copies {
    /// Compares a page of a caller's rows with the store of this node.
    pub(super) async fn answer_compare(&self, caller: Caller, page: CompareRows) -> Result<reply::Body, StoreError> {
        let prefix = prefixes().into_iter().find(|prefix| page.after.starts_with(prefix));
        let Some(prefix) = prefix.filter(|_| page.fingerprints.len() <= PAGE) else {
            // A later release may copy more kinds of rows, of which this one wants none.
            return Ok(reply::Body::RowsCompared(RowsCompared { is_equal: true, unknown: Vec::new() }));
        };
        let own = self.fingerprints(&prefix, &page).await?;
        let unknown: Vec<u32> =
            (0..).zip(&page.fingerprints).filter(|(_, print)| !own.contains(print)).map(|(at, _)| at).collect();
        let is_equal = digest(own) == page.digest;
        if !is_equal && !self.reservations.lock().admit(caller, &page, unknown.len() > BATCH_ROWS, Instant::now()) {
            return Ok(pending_requests::busy());
        }
        Ok(reply::Body::RowsCompared(RowsCompared { is_equal, unknown }))
    }

    async fn fingerprints(&self, prefix: &[u8], range: &CompareRows) -> Result<HashSet<u64>, StoreError> {
        let mut found = HashSet::new();
        let mut after = range.after.clone();
        for _ in 0..MAX_READS {
            let page = self.store.scan(prefix, Some(&after), PAGE, time::now()).await?;
            found.extend(page.iter().filter(|(key, _)| *key <= range.until).map(fingerprint));
            let Some((last, _)) = page.last().filter(|(last, _)| *last < range.until) else { break };
            after = last.clone();
        }
        Ok(found)
    }
}

/// The ranges of which callers are sending many rows. All nodes of all other clusters compare their stores with a new
/// cluster at the same time, and would otherwise each send it everything.
#[derive(Default)]
pub struct Reservations(VecDeque<Reservation>);

struct Reservation {
    caller: Caller,
    after: Vec<u8>,
    until: Vec<u8>,
    ends: Instant,
}

impl Reservations {
    /// Returns false if another caller is sending rows of this range. Otherwise it may reserve the range for this one.
    fn admit(&mut self, caller: Caller, range: &CompareRows, reserves: bool, now: Instant) -> bool {
        while self.0.pop_front_if(|oldest| oldest.ends <= now).is_some() {}
        if self.0.iter().any(|other| other.caller != caller && range.until > other.after && range.after < other.until) {
            return false;
        }
        if reserves && self.0.len() < MAX_RESERVATIONS {
            let (after, until) = (range.after.to_vec(), range.until.to_vec());
            self.0.push_back(Reservation { caller, after, until, ends: now + RESERVATION });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_callers_wait_a_moment_for_a_range_that_one_is_sending() {
        let range = |after: &'static str, until: &'static str| CompareRows {
            after: after.into(),
            until: until.into(),
            ..CompareRows::default()
        };
        let (mut reservations, now) = (Reservations::default(), Instant::now());
        assert!(reservations.admit(Caller(1), &range("b", "d"), true, now));
        assert!(!reservations.admit(Caller(2), &range("a", "c"), false, now));
        assert!(reservations.admit(Caller(2), &range("d", "e"), false, now));
        assert!(reservations.admit(Caller(1), &range("c", "e"), false, now));
        assert!(reservations.admit(Caller(2), &range("a", "c"), false, now + RESERVATION));
        assert!((0..2 * MAX_RESERVATIONS).all(|_| reservations.admit(Caller(1), &range("a", "b"), true, now)));
        assert_eq!(reservations.0.len(), MAX_RESERVATIONS);
    }
}
