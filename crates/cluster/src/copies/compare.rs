//! Anti-entropy between clusters: finds the rows of this node's store that a federated cluster lacks, and sends them.
//!
//! Like the comparison between nodes, this reads all rows and needs no cursor. The connection may have high latency and
//! little bandwidth, so several pages are in flight at a time, and each page is first compared by a single digest. Only
//! if the digests differ does the sender list a fingerprint for each row, and then send the rows that the other cluster
//! does not know.

use std::collections::{HashSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt, future, stream};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::send::{Sender, TIMEOUT};
use super::{BATCH_ROWS, Copies, SPREAD_TIME};
use crate::claims::bindings;
use crate::federation_api::{Caller, ClusterName, PurgeHandler};
use crate::links::pending_requests;
use crate::proto::{CompareRows, RowsCompared, SharedRecord, frame::Body, reply, row::Row};
use crate::replicated_records::{self, BLOCK, prefix_of_kind};
use waystation_domain::placement::KeyHash;
use waystation_platform::time;
use waystation_store::{Record, RecordKind, StoreError};

/// The number of rows in a page, and the number of pages in flight.
pub(super) const PAGE: usize = 1_024;
pub(super) const MAX_PAGES: usize = 8;

/// The key prefix of the records of purges and erasures.
pub(super) const PURGES: &[u8] = RecordKind::Purge.prefix().as_bytes();

/// Most pages of its own store that a node reads to answer one page of a caller. Rows that it has not found by then are
/// reported as unknown.
const MAX_READS: usize = 8;

/// Minimum time between two comparisons over one link.
const MIN_INTERVAL: Duration = Duration::from_secs(10);

/// How long a key range stays [reserved](Reservations) for one caller, and the most ranges that are reserved at once.
const RESERVATION: Duration = Duration::from_secs(2);
const MAX_RESERVATIONS: usize = 256;

/// The key prefixes of the rows that decide who has access, which every store keeps. Blocks come before bindings,
/// because they include the releases of names.
pub(super) fn access_prefixes() -> [Bytes; 2] {
    [prefix_of_kind(BLOCK), RecordKind::Binding.prefix().into()]
}

/// The key prefixes of the rows that are copied. Clients' records come last, because bindings say who may change them.
fn prefixes() -> Vec<Bytes> {
    let records = replicated_records::COPIED.into_iter().filter(|kind| *kind != BLOCK);
    access_prefixes().into_iter().chain(records.map(prefix_of_kind)).collect()
}

/// Whether a request only compares purges. Any caller may send purges, whether its cluster is listed or not.
pub(super) fn compares_purges(request: &CompareRows) -> bool {
    request.after.starts_with(PURGES) && !request.fetches
}

/// Combines the fingerprints of a page into one value that does not depend on their order.
fn digest<'a>(fingerprints: impl IntoIterator<Item = &'a u64>) -> u64 {
    fingerprints.into_iter().copied().fold(0, u64::wrapping_add)
}

pub(super) fn decode((key, record): (Bytes, Record)) -> Option<Row> {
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
            self.remote.heard.has_compared.store(true, Ordering::Relaxed);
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
        let compared = self.copies.pages(prefix.clone()).map_ok(|page| async move {
            let lacking = page.lacking(|request| self.ask_to_compare(request).map(Some)).await;
            let lacking: Vec<_> = lacking.into_iter().filter_map(decode).collect();
            let count = lacking.len();
            self.send(lacking).await.map(|()| count)
        });
        compared.try_buffer_unordered(MAX_PAGES).boxed().try_fold(0, |all, sent| future::ok(all + sent)).await
    }

    pub async fn ask_to_compare(&self, request: CompareRows) -> RowsCompared {
        self.ask(Body::CompareRows(request), compared_in).await
    }
}

fn compared_in(reply: reply::Body) -> Option<RowsCompared> {
    if let reply::Body::RowsCompared(compared) = reply { Some(compared) } else { None }
}

/// The rows of this store in one range of keys.
pub(super) struct Page {
    /// The request that compares the range by its digest.
    pub range: CompareRows,
    pub fingerprints: Vec<u64>,
    rows: Vec<(Bytes, Record)>,
}

impl Page {
    /// Returns the rows that the other cluster lacks, or all rows if `ask` gets no usable reply.
    async fn lacking<F>(self, ask: impl Fn(CompareRows) -> F) -> Vec<(Bytes, Record)>
    where
        F: Future<Output = Option<RowsCompared>>,
    {
        let Self { range, fingerprints, rows } = self;
        if rows.is_empty() {
            return rows;
        }
        let compared = match ask(range.clone()).await {
            Some(by_digest) if !by_digest.is_equal => ask(CompareRows { fingerprints, ..range }).await,
            other => other,
        };
        let Some(compared) = compared else { return rows };
        let unknown: HashSet<_> = compared.unknown.into_iter().collect();
        (0..).zip(rows).filter(|(at, _)| unknown.contains(at)).map(|(_, row)| row).collect()
    }
}

impl Copies {
    /// Finds the records of purges that a cluster lacks, a page at a time. An older release cannot compare purges, and
    /// so seems to lack all of them.
    pub fn lacking_purges<'a>(
        &'a self,
        cluster: &'a ClusterName,
    ) -> BoxStream<'a, Result<Vec<(Bytes, Record)>, StoreError>> {
        let ask = move |request| async move {
            let client = self.federation.client.get().filter(|client| client.takes_copies(cluster) == Some(true))?;
            let reply = client.ask(cluster, None, Body::CompareRows(request), TIMEOUT).await.ok()?;
            compared_in(reply).filter(|compared| compared.knows_purges)
        };
        self.pages(PURGES.into()).map_ok(move |page| page.lacking(ask).map(Ok)).try_buffer_unordered(MAX_PAGES).boxed()
    }

    /// Reads the rows with this prefix. The last page is empty, and covers all keys after the last row.
    pub(super) fn pages(&self, prefix: Bytes) -> BoxStream<'_, Result<Page, StoreError>> {
        let pages = stream::try_unfold(Some((prefix.clone(), prefix)), move |next| async move {
            let Some((prefix, after)) = next else { return Ok(None) };
            let rows = self.store.scan(&prefix, Some(&after), PAGE, time::now()).await?;
            let last = rows.last().map(|(key, _)| key.clone());
            // Keys are UTF-8, in which the byte 0xff does not occur.
            let until = last.clone().unwrap_or_else(|| [&prefix[..], &[0xff]].concat().into());
            let fingerprints: Vec<_> = rows.iter().map(|row| self.fingerprint(row)).collect();
            let range = CompareRows { after, until, digest: digest(&fingerprints), ..CompareRows::default() };
            Ok(Some((Page { range, fingerprints, rows }, last.map(|last| (prefix, last)))))
        });
        pages.boxed()
    }

    /// Hashes a row's key and value. Clusters exchange this hash, so the formula must never change.
    pub(super) fn fingerprint(&self, (key, record): &(Bytes, Record)) -> u64 {
        match self.purge_handler(key) {
            Some(purges) => KeyHash::of(&[key, &purges.identify(&record.value).to_be_bytes()]).0,
            None => KeyHash::of(&[key, &record.value]).0,
        }
    }

    /// The handler of the record with this key, if it is the record of a purge.
    pub(super) fn purge_handler(&self, key: &[u8]) -> Option<Arc<dyn PurgeHandler>> {
        key.starts_with(PURGES).then(|| self.federation.purges.get())?
    }

    /// Compares a page of a caller's rows with this node's store. Replies "busy" if the page differs and another caller
    /// has reserved its range.
    pub(super) async fn answer_compare(&self, caller: Caller, page: CompareRows) -> Result<reply::Body, StoreError> {
        let reply = |compared| Ok(reply::Body::RowsCompared(RowsCompared { knows_purges: true, ..compared }));
        let prefix = prefixes().into_iter().chain([PURGES.into()]).find(|prefix| page.after.starts_with(prefix));
        let Some(prefix) = prefix.filter(|_| page.fingerprints.len() <= PAGE) else {
            // A later release may copy more kinds of rows. Reporting the page as equal keeps it from sending them.
            return reply(RowsCompared { is_equal: true, ..RowsCompared::default() });
        };
        if page.fetches {
            return reply(self.answer_fetch(&prefix, &page).await?);
        }
        let own = self.fingerprints(&prefix, &page).await?;
        let unknown: Vec<u32> =
            (0..).zip(&page.fingerprints).filter(|(_, print)| !own.contains(print)).map(|(at, _)| at).collect();
        let is_equal = digest(&own) == page.digest;
        let reserves = unknown.len() > BATCH_ROWS && prefix != PURGES;
        if !is_equal && !self.reservations.lock().admit(caller, &page, reserves, Instant::now()) {
            return Ok(pending_requests::busy());
        }
        reply(RowsCompared { is_equal, unknown, ..RowsCompared::default() })
    }

    /// Reads the fingerprints of this store's rows in the caller's key range, from at most [`MAX_READS`] pages.
    async fn fingerprints(&self, prefix: &[u8], range: &CompareRows) -> Result<HashSet<u64>, StoreError> {
        let mut found = HashSet::new();
        let mut after = range.after.clone();
        for _ in 0..MAX_READS {
            let page = self.store.scan(prefix, Some(&after), PAGE, time::now()).await?;
            found.extend(page.iter().filter(|(key, _)| *key <= range.until).map(|row| self.fingerprint(row)));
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
