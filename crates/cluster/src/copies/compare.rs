//! Runs the [comparison](crate::comparison) with a federated cluster, and answers those of other clusters.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::send::Sender;
use super::{Copies, SPREAD_TIME};
use crate::comparison::{BATCH_ROWS, Comparison, Direction, Other, PAGE, decode};
use crate::federation_api::Caller;
use crate::links::pending_requests;
use crate::proto::{CompareRows, RowsCompared, frame::Body, reply};
use crate::purges::PURGES;
use crate::replicated_records::{Reach, SharedKind};
use waystation_store::{Record, RecordKind, StoreError};

/// Minimum time between two comparisons over one link.
const MIN_INTERVAL: Duration = Duration::from_secs(10);

/// How long a key range stays [reserved](Reservations) for one caller, and the most ranges that are reserved at once.
const RESERVATION: Duration = Duration::from_secs(2);
const MAX_RESERVATIONS: usize = 256;

/// The key prefixes of the rows that decide who has access, which every store keeps. Blocks come before bindings,
/// because they include the releases of names.
pub(super) fn access_prefixes() -> [Bytes; 2] {
    [SharedKind::Block.prefix(), RecordKind::Binding.prefix().into()]
}

/// The key prefixes of the rows that are copied. Clients' records come last, because bindings say who may change them.
fn prefixes() -> Vec<Bytes> {
    let copied = SharedKind::ALL.iter().filter(|kind| kind.rules().reach == Reach::Copied).map(|kind| kind.prefix());
    access_prefixes().into_iter().chain(copied.filter(|prefix| !access_prefixes().contains(prefix))).collect()
}

/// Whether a request only compares purges. Any caller may send purges, whether its cluster is listed or not.
pub(super) fn compares_purges(request: &CompareRows) -> bool {
    request.after.starts_with(PURGES) && !request.fetches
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
            for prefix in prefixes() {
                Comparison::with_cluster(&self.copies.rows, prefix, Direction::Send).run(self).await?;
            }
            self.queue.close_gap(gap);
            self.remote.heard.has_compared.store(true, Ordering::Relaxed);
            if self.has_repaired.swap(false, Ordering::Relaxed) {
                sleep(SPREAD_TIME).await;
            }
            self.send_batch(Vec::new(), true).await?;
            self.copies.metrics.federation.comparisons.inc();
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Repeats one request of a comparison until it is answered.
    pub async fn compare(&self, request: CompareRows, on_failure: impl Fn()) -> RowsCompared {
        let compared = |reply| if let reply::Body::RowsCompared(compared) = reply { Some(compared) } else { None };
        self.ask_until_answered(Body::CompareRows(request), compared, on_failure).await
    }
}

#[async_trait]
impl Other for Sender {
    type Error = StoreError;

    async fn ask(&self, request: CompareRows) -> Result<RowsCompared, StoreError> {
        Ok(self.compare(request, || ()).await)
    }

    async fn send(&self, rows: Vec<(Bytes, Record)>) -> Result<(), StoreError> {
        self.has_repaired.store(true, Ordering::Relaxed);
        self.send_rows(rows.into_iter().filter_map(decode).collect()).await
    }
}

impl Copies {
    /// Compares a page of a caller's rows with this node's store. Replies "busy" if the page differs and another caller
    /// has reserved its range.
    pub(super) async fn answer_compare(&self, caller: Caller, page: CompareRows) -> Result<reply::Body, StoreError> {
        let known = if page.fetches { access_prefixes().into() } else { prefixes() };
        let prefix = known.into_iter().chain([PURGES.into()]).find(|prefix| page.after.starts_with(prefix));
        let Some(prefix) = prefix.filter(|_| page.fingerprints.len() <= PAGE) else {
            // A later release may copy more kinds of rows. Reporting the page as equal keeps it from sending them.
            let equal = RowsCompared { is_equal: true, ..RowsCompared::default() };
            return Ok(reply::Body::RowsCompared(equal));
        };
        let compared = self.rows.answer(&prefix, &page, |_| true).await?;
        let reserves = compared.unknown.len() > BATCH_ROWS && prefix != PURGES;
        let is_admitted = page.fetches
            || compared.is_equal
            || self.reservations.lock().admit(caller, &page, reserves, Instant::now());
        Ok(if is_admitted { reply::Body::RowsCompared(compared) } else { pending_requests::busy() })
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
