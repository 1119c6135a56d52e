//! Anti-entropy between clusters: finds the rows of this node's store that a federated cluster lacks, and sends them.
//!
//! Like the comparison between nodes, this reads all rows and needs no cursor. The connection may have high latency and
//! little bandwidth, so several pages are in flight at a time, and each page is first compared by a single digest. Only
//! if the digests differ does the sender list a fingerprint for each row, and then send the rows that the other cluster
//! does not know.

use std::collections::{HashSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::send::Sender;
use super::{BATCH_ROWS, Copies, SPREAD_TIME};
use crate::claims::bindings;
use crate::federation_api::Caller;
use crate::links::pending_requests;
use crate::proto::{CompareRows, RowsCompared, SharedRecord, frame::Body, reply, row::Row};
use crate::replicated_records;
use waystation_domain::placement::KeyHash;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, StoreError};

/// The number of rows in a page, and the number of pages in flight.
const PAGE: usize = 1_024;
const MAX_PAGES: usize = 8;

/// Most pages of its own store that a node reads to answer one page of a caller. Rows that it has not found by then are
/// reported as unknown.
const MAX_READS: usize = 8;

/// Minimum time between two comparisons over one link.
const MIN_INTERVAL: Duration = Duration::from_secs(10);

/// How long a key range stays [reserved](Reservations) for one caller, and the most ranges that are reserved at once.
const RESERVATION: Duration = Duration::from_secs(2);
const MAX_RESERVATIONS: usize = 256;

/// The key prefixes of the rows that are copied. Bindings come first, because they decide who may change the records.
fn prefixes() -> Vec<Bytes> {
    let records = replicated_records::COPIED.map(replicated_records::prefix_of_kind);
    std::iter::once(RecordKind::Binding.prefix().into()).chain(records).collect()
}

/// Hashes a row's key and value. Clusters exchange this hash, so the formula must never change.
fn fingerprint((key, record): &(Bytes, Record)) -> u64 {
    KeyHash::of(&[key, &record.value]).0
}

/// Combines the fingerprints of a page into one value that does not depend on their order.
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
    /// Compares the stores whenever the queue reports a gap, and then tells the other cluster that it has all rows.
    /// Returns only if the store fails.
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
            sleep(MIN_INTERVAL).await;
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

    /// Compares the rows in the key range from `after` (exclusive) to `until`, and sends those that the other cluster
    /// lacks. Returns their number.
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
    /// Compares a page of a caller's rows with this node's store. Replies "busy" if the page differs and another caller
    /// has reserved its range.
    pub(super) async fn answer_compare(&self, caller: Caller, page: CompareRows) -> Result<reply::Body, StoreError> {
        let prefix = prefixes().into_iter().find(|prefix| page.after.starts_with(prefix));
        let Some(prefix) = prefix.filter(|_| page.fingerprints.len() <= PAGE) else {
            // A later release may copy more kinds of rows. Reporting the page as equal keeps it from sending them.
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

    /// Reads the fingerprints of this store's rows in the caller's key range, from at most [`MAX_READS`] pages.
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

/// The key ranges for which a caller is currently sending many rows, so that other callers wait. All nodes of all other
/// clusters compare their stores with a new cluster at the same time, and each would otherwise send everything.
#[derive(Default)]
pub struct Reservations(VecDeque<Reservation>);

struct Reservation {
    caller: Caller,
    after: Vec<u8>,
    until: Vec<u8>,
    ends: Instant,
}

impl Reservations {
    /// Returns false if another caller has reserved an overlapping range. Otherwise, if `reserves` is set and there is
    /// room, it reserves the range for `caller`.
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
