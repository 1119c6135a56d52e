//! Compares two stores directly, without a link between them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::replicated_records::SharedKind;
use waystation_store::MemoryRecords;

const KIND: SharedKind = SharedKind::Subscription;

/// Two stores, and counts of what has passed between them.
struct Pair {
    own: Arc<Rows>,
    other: Arc<Rows>,
    requests: AtomicUsize,
    rows: AtomicUsize,
    /// The number of the request that fails.
    failing: usize,
}

async fn put(rows: &Rows, record: &SharedRecord) {
    let key = [&KIND.prefix(), record.id.as_bytes()].concat().into();
    rows.store.put(key, Record::lasting(record.encode_to_vec()), time::now()).await.unwrap();
}

async fn store(numbers: impl IntoIterator<Item = &usize>) -> Arc<Rows> {
    let rows = Rows::new(Arc::new(MemoryRecords::new(1 << 26)));
    for number in numbers {
        put(&rows, &SharedRecord { kind: KIND.into(), id: format!("{number:06}"), ..SharedRecord::default() }).await;
    }
    rows
}

async fn count(rows: &Rows) -> usize {
    let (mut count, mut after) = (0, None);
    while let Some(page) = rows.store.next_page(&KIND.prefix(), &mut after, PAGE).await.unwrap() {
        count += page.len();
    }
    count
}

impl Pair {
    async fn new(own: &BTreeSet<usize>, other: &BTreeSet<usize>, failing: usize) -> Self {
        Self { own: store(own).await, other: store(other).await, requests: 0.into(), rows: 0.into(), failing }
    }

    async fn copy(&self, rows: impl Iterator<Item = Option<Row>>, to: &Rows) -> Result<(), CompareError> {
        for row in rows {
            let Some(Row::Replicated(record)) = row else { panic!("{row:?}") };
            self.rows.fetch_add(1, Ordering::Relaxed);
            put(to, &record).await;
        }
        Ok(())
    }
}

#[async_trait]
impl Other for Pair {
    type Error = CompareError;

    async fn ask(&self, request: CompareRows) -> Result<RowsCompared, CompareError> {
        if self.requests.fetch_add(1, Ordering::Relaxed) == self.failing {
            return Err(AskError::TimedOut.into());
        }
        Ok(self.other.answer(&KIND.prefix(), &request, |_| true).await?)
    }

    async fn send(&self, rows: Vec<(Bytes, Record)>) -> Result<(), CompareError> {
        self.copy(rows.into_iter().map(decode), &self.other).await
    }

    async fn merge(&self, fetched: RowsCompared) -> Result<(), CompareError> {
        self.copy(fetched.rows.into_iter().map(|row| row.row), &self.own).await
    }
}

#[tokio::test]
async fn exactly_the_rows_that_differ_are_exchanged() {
    let numbers = |step: usize| (0..3 * PAGE).step_by(step).collect::<BTreeSet<_>>();
    let sets = [BTreeSet::new(), numbers(1), numbers(2), numbers(700), (PAGE..4 * PAGE).collect()];
    for (own, other) in sets.iter().flat_map(|own| sets.iter().map(move |other| (own, other))) {
        let (lacking_there, lacking_here) = (own.difference(other).count(), other.difference(own).count());
        for direction in [Direction::Send, Direction::Fetch, Direction::Both] {
            let pair = Pair::new(own, other, usize::MAX).await;
            Comparison::with_node(&pair.own, KIND.prefix(), direction).run(&pair).await.unwrap();
            let sent = if direction == Direction::Fetch { 0 } else { lacking_there };
            let fetched = if direction == Direction::Send { 0 } else { lacking_here };
            let found = (count(&pair.own).await, count(&pair.other).await, pair.rows.load(Ordering::Relaxed));
            assert_eq!(found, (own.len() + fetched, other.len() + sent, sent + fetched), "{direction:?}");
        }
    }
}

#[tokio::test]
async fn equal_stores_take_one_request_for_each_page_also_if_one_fails() {
    let numbers = (0..5 * PAGE).collect();
    let pair = Pair::new(&numbers, &numbers, 3).await;
    let mut comparison = Comparison::with_node(&pair.own, KIND.prefix(), Direction::Send);
    assert!(comparison.run(&pair).await.is_err());
    comparison.run(&pair).await.unwrap();
    assert_eq!((pair.requests.load(Ordering::Relaxed), pair.rows.load(Ordering::Relaxed)), (5 + 1, 0));
}

#[test]
fn a_batch_is_bounded_in_rows_and_in_bytes() {
    let sizes = |bytes: usize, count: usize| {
        let row = Row::Replicated(SharedRecord { value: vec![0; bytes].into(), ..SharedRecord::default() });
        batches(vec![row; count]).iter().map(Vec::len).collect::<Vec<_>>()
    };
    assert_eq!(sizes(1, BATCH_ROWS + 1), [BATCH_ROWS, 1]);
    assert_eq!(sizes(BATCH_BYTES / 4, 9), [4, 4, 1]);
}
