//! The comparison that repairs key bindings, replicated records and purges, between nodes as between clusters. All
//! three are called *rows* here.
//!
//! A node reads its rows a page at a time, and first compares each page with the other store by a single digest. Only
//! if the digests differ does it list a fingerprint for each row, and then sends or fetches the rows that one side
//! lacks. Both sides read all their rows. In exchange, nothing depends on a log or a cursor, which a restored backup
//! would silently invalidate.

use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use siphasher::sip::SipHasher13;
use tokio::time::Instant;

use crate::claims::binding;
use crate::links::{AskError, Links};
use crate::pace::Pace;
use crate::proto::{self, CompareRows, RowsCompared, SharedRecord, frame::Body, reply, row::Row};
use crate::purges::{PURGES, PurgeHandler};
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_platform::time;
use waystation_runtime::hash::{HashMap, HashSet};
use waystation_runtime::slot::Slot;
use waystation_store::{Record, Records, StoreError};

/// The number of rows in a page.
pub(crate) const PAGE: usize = 1_024;

/// Timeout for another node to compare or store a page.
pub const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of pages in flight to a federated cluster, which hides the round trip. Another node gets one at a time.
const DISTANT_PAGES: usize = 8;

/// Most rows of its own that a node reads to answer one page. Rows that it has not found by then count as unknown.
const MAX_READ: usize = 8 * PAGE;

/// A batch ends when it reaches this many rows or bytes. Batches are small because other frames queue behind them.
pub(crate) const BATCH_ROWS: usize = 256;
pub(crate) const BATCH_BYTES: usize = 32 << 10;

/// Why a comparison has stopped early.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    /// This node's store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The other side has not answered, or has failed.
    #[error(transparent)]
    Other(#[from] AskError),
    /// The view has changed, so that the comparison is no longer needed.
    #[error("the cluster has changed")]
    Outdated,
}

/// Which side a comparison repairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// The other store gets the rows that it lacks.
    Send,
    /// This store gets the rows that it lacks.
    Fetch,
    /// Both do.
    Both,
}

/// The other side of a comparison, and what is done with the rows that differ.
#[async_trait]
pub trait Other: Sync {
    /// Why a step has failed.
    type Error: From<StoreError> + Send;

    /// Whether both stores should have all rows. Otherwise their digests never match, and are not tried.
    const KEEPS_ALL: bool = true;

    /// Sends a request.
    async fn ask(&self, request: CompareRows) -> Result<RowsCompared, Self::Error>;

    /// Whether the other store should have the row with this key.
    fn keeps(&self, _key: &[u8]) -> bool {
        true
    }

    /// Sends rows that the other store lacks.
    async fn send(&self, rows: Vec<(Bytes, Record)>) -> Result<(), Self::Error>;

    /// Stores the rows that were fetched.
    async fn merge(&self, _fetched: RowsCompared) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// This node's store, as comparisons and other background work read it.
pub struct Rows {
    pub(crate) store: Arc<dyn Records>,
    /// The handler of the records of purges, which is empty until the mailbox service has started.
    pub purges: Slot<dyn PurgeHandler>,
    /// The pace of comparisons with other nodes, and of all other readings of the whole store.
    pub pace: Pace,
}

/// One comparison of the rows with a prefix. After a failure, it goes on with the page that has failed.
pub struct Comparison<'a> {
    rows: &'a Rows,
    prefix: Bytes,
    direction: Direction,
    /// See [`Rows::fingerprints`].
    salt: u64,
    pages_in_flight: usize,
    /// The key up to which the stores have been compared.
    position: Bytes,
}

/// The rows of this store in one range of keys.
struct Page {
    after: Bytes,
    until: Bytes,
    rows: Vec<(Bytes, Record)>,
    begun: Instant,
}

impl<'a> Comparison<'a> {
    /// Prepares a comparison with another node of this cluster.
    #[must_use]
    pub fn with_node(rows: &'a Rows, prefix: Bytes, direction: Direction) -> Self {
        Self { salt: rand::random::<u64>() | 1, pages_in_flight: 1, ..Self::with_cluster(rows, prefix, direction) }
    }

    /// Prepares a comparison with a federated cluster.
    #[must_use]
    pub fn with_cluster(rows: &'a Rows, prefix: Bytes, direction: Direction) -> Self {
        Self { rows, position: prefix.clone(), prefix, direction, salt: 0, pages_in_flight: DISTANT_PAGES }
    }

    /// The key up to which the stores have been compared.
    pub(crate) fn position(&self) -> Bytes {
        self.position.clone()
    }

    /// Compares the pages that are left.
    ///
    /// # Errors
    /// When this node's store or a step of `other` fails.
    pub async fn run<O: Other>(&mut self, other: &O) -> Result<(), O::Error> {
        let (this, mut position) = (&*self, self.position());
        let pages = stream::try_unfold(Some(this.position()), move |after| this.read_page(after));
        let compared = pages.err_into().map_ok(move |page| async move {
            let (begun, rests) = (page.begun, this.pages_in_flight == 1 && page.rows.len() == PAGE);
            let until = this.compare_page(page, other).await?;
            if rests {
                this.rows.pace.rest(begun).await;
            }
            Ok(until)
        });
        let compared = compared.try_buffered(this.pages_in_flight).boxed().map_ok(|until| position = until);
        let result = compared.try_collect().await;
        self.position = position;
        result
    }

    /// Reads the page that follows a key. The last page is empty, and covers all keys after the last row.
    async fn read_page(&self, after: Option<Bytes>) -> Result<Option<(Page, Option<Bytes>)>, StoreError> {
        let (Some(after), begun) = (after, Instant::now()) else { return Ok(None) };
        let rows = self.rows.store.scan(&self.prefix, Some(&after), PAGE, time::now()).await?;
        let last = rows.last().map(|(key, _)| key.clone());
        // Keys are UTF-8, in which the byte 0xff does not occur.
        let until = last.clone().unwrap_or_else(|| [&self.prefix[..], &[0xff]].concat().into());
        Ok(Some((Page { after, until, rows, begun }, last)))
    }

    /// Repairs one page, and returns the key at which it ends.
    async fn compare_page<O: Other>(&self, page: Page, other: &O) -> Result<Bytes, O::Error> {
        let Page { after, until, mut rows, .. } = page;
        let fingerprints = self.rows.fingerprints(&rows, self.salt);
        let (digest, salt) = (digest(&fingerprints), self.salt);
        let range = CompareRows { after, until: until.clone(), digest, salt, ..CompareRows::default() };
        if O::KEEPS_ALL && !rows.is_empty() && other.ask(range.clone()).await?.is_equal {
            return Ok(until);
        }
        let (request, mut fetches) = (CompareRows { fingerprints, ..range }, self.direction != Direction::Send);
        if self.direction != Direction::Fetch && !rows.is_empty() {
            let compared = other.ask(request.clone()).await?;
            let unknown: HashSet<_> = compared.unknown.into_iter().collect();
            rows = (0..).zip(rows).filter(|(at, _)| unknown.contains(at)).map(|(_, row)| row).collect();
            fetches &= !compared.has_no_others;
            // This takes a hash of the key, so it is checked only for the rows that differ.
            rows.retain(|(key, _)| other.keeps(key));
            if !rows.is_empty() {
                other.send(rows).await?;
            }
        }
        if fetches {
            self.fetch(CompareRows { fetches: true, ..request }, other).await?;
        }
        Ok(until)
    }

    /// Fetches the rows in a range that this store lacks, which may be many pages.
    async fn fetch<O: Other>(&self, mut request: CompareRows, other: &O) -> Result<(), O::Error> {
        loop {
            let begun = Instant::now();
            let fetched = other.ask(request.clone()).await?;
            let resume_after = fetched.resume_after.clone();
            if !fetched.rows.is_empty() || !fetched.purges.is_empty() {
                other.merge(fetched).await?;
            }
            if resume_after <= request.after {
                break;
            }
            // A store that keeps all rows is of little use until it has them, so only the others rest here.
            if !O::KEEPS_ALL {
                self.rows.pace.rest(begun).await;
            }
            // The next rows may have arrived meanwhile, from another store or because this one has sent them.
            let own = self.rows.store.scan(&self.prefix, Some(&resume_after), PAGE, time::now()).await?;
            (request.after, request.fingerprints) = (resume_after, self.rows.fingerprints(&own, self.salt));
        }
        Ok(())
    }
}

impl Rows {
    pub(crate) fn new(store: Arc<dyn Records>) -> Arc<Self> {
        Arc::new(Self { store, purges: Slot::default(), pace: Pace::default() })
    }

    /// Passes all rows with a prefix to `visit`, at the node's pace.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn for_each(&self, prefix: &[u8], mut visit: impl FnMut(&Record)) -> Result<(), StoreError> {
        let (mut after, mut begun) = (None, Instant::now());
        while let Some(page) = self.store.next_page(prefix, &mut after, PAGE).await? {
            page.iter().for_each(|(_, row)| visit(row));
            if page.len() == PAGE {
                self.pace.rest(begun).await;
            }
            begun = Instant::now();
        }
        Ok(())
    }

    /// Answers a request for a range that begins with `prefix`. No row outside that prefix is read. `keeps` says
    /// whether the other store should have the row with a key.
    pub(crate) async fn answer(
        &self,
        prefix: &[u8],
        range: &CompareRows,
        keeps: impl Fn(&[u8]) -> bool,
    ) -> Result<RowsCompared, StoreError> {
        // All keys in the range share the beginning of its two ends, so a narrow range reads no rows beyond that.
        let common = range.after.iter().zip(&range.until).take_while(|(one, other)| one == other).count();
        let prefix = range.after.get(..common).filter(|common| common.starts_with(prefix)).unwrap_or(prefix);
        match range.fetches {
            true => self.answer_fetch(prefix, range, keeps).await,
            false => self.answer_page(prefix, range, keeps).await,
        }
    }

    async fn answer_page(
        &self,
        prefix: &[u8],
        range: &CompareRows,
        keeps: impl Fn(&[u8]) -> bool,
    ) -> Result<RowsCompared, StoreError> {
        let mut unknown: HashMap<u64, u32> = range.fingerprints.iter().copied().zip(0..).collect();
        let (mut after, mut read, mut sum, mut has_others) = (Some(range.after.clone()), 0, 0, false);
        while let Some(from) = after.as_ref().filter(|_| read < MAX_READ) {
            // The stores are usually about equal, so that few rows are left after the first page.
            let limit = if read == 0 { PAGE } else { PAGE / 8 };
            let mut page = self.store.scan(prefix, Some(from), limit, time::now()).await?;
            after = page.last().map(|(key, _)| key.clone()).filter(|last| *last < range.until);
            page.truncate(page.partition_point(|(key, _)| *key <= range.until));
            for ((key, _), print) in page.iter().zip(self.fingerprints(&page, range.salt)) {
                sum = print.wrapping_add(sum);
                if unknown.remove(&print).is_none() {
                    has_others = has_others || keeps(key);
                }
            }
            read += page.len();
        }
        let (is_equal, has_no_others) = (sum == range.digest, after.is_none() && !has_others);
        Ok(RowsCompared { is_equal, has_no_others, unknown: unknown.into_values().collect(), ..Default::default() })
    }

    /// Returns up to a page of the rows in a range that the other side lacks.
    async fn answer_fetch(
        &self,
        prefix: &[u8],
        range: &CompareRows,
        keeps: impl Fn(&[u8]) -> bool,
    ) -> Result<RowsCompared, StoreError> {
        let known: HashSet<_> = range.fingerprints.iter().collect();
        let mut reply = RowsCompared::default();
        let page = self.store.scan(prefix, Some(&range.after), PAGE, time::now()).await?;
        for (print, row) in self.fingerprints(&page, range.salt).into_iter().zip(page) {
            if row.0 > range.until {
                reply.resume_after.clear();
            }
            if row.0 > range.until || reply.purges.len() >= PAGE {
                break;
            }
            reply.resume_after = row.0.clone();
            if !known.contains(&print) && keeps(&row.0) {
                match self.purge_handler(&row.0) {
                    Some(purges) => reply.purges.extend(purges.export(&row.1.value).await?),
                    None => reply.rows.push(proto::Row { row: decode(row) }),
                }
            }
        }
        Ok(reply)
    }

    /// Hashes the key and the value of each row. Stores exchange these hashes, so the formula must never change. Nodes
    /// use a random `salt` as the key of a hash that is several times as fast as the SHA-256 which clusters use.
    fn fingerprints(&self, rows: &[(Bytes, Record)], salt: u64) -> Vec<u64> {
        let purges = rows.first().and_then(|(key, _)| self.purge_handler(key));
        let fingerprint = |(key, record): &(Bytes, Record)| {
            let purges = purges.as_ref().map(|purges| purges.identify(&record.value).to_be_bytes());
            let value = purges.as_ref().map_or(&record.value[..], |purges| purges);
            if salt == 0 {
                return KeyHash::of(&[key, value]).0;
            }
            let mut hasher = SipHasher13::new_with_keys(salt, key.len() as u64);
            hasher.write(key);
            hasher.write(value);
            hasher.finish()
        };
        rows.iter().map(fingerprint).collect()
    }

    /// The handler of the record with this key, if it is the record of a purge.
    fn purge_handler(&self, key: &[u8]) -> Option<Arc<dyn PurgeHandler>> {
        key.starts_with(PURGES).then(|| self.purges.get())?
    }
}

/// Sends a request of a comparison to another node.
///
/// # Errors
/// [`AskError`], after `timeout` at the latest.
pub async fn ask_node(
    links: &Links,
    node: &NodeRun,
    request: CompareRows,
    timeout: Duration,
) -> Result<RowsCompared, AskError> {
    match links.ask(node, Body::CompareRows(request), timeout).await? {
        reply::Body::RowsCompared(compared) => Ok(compared),
        _ => Err(AskError::Failed("unexpected reply".to_owned())),
    }
}

/// Combines the fingerprints of a page into one value that does not depend on their order.
fn digest(fingerprints: &[u64]) -> u64 {
    fingerprints.iter().copied().fold(0, u64::wrapping_add)
}

/// Decodes a stored key binding or replicated record for the wire.
pub(crate) fn decode((key, record): (Bytes, Record)) -> Option<Row> {
    match binding::parse(&key, &record) {
        Some((name, binding)) => Some(Row::Binding(binding::bound(&name, &binding))),
        None => SharedRecord::decode(record.value).ok().map(Row::Replicated),
    }
}

/// Splits rows into batches that are bounded by [`BATCH_ROWS`] and [`BATCH_BYTES`].
pub(crate) fn batches(rows: impl IntoIterator<Item = Row>) -> Vec<Vec<Row>> {
    let mut batches: Vec<(usize, Vec<Row>)> = Vec::new();
    for row in rows {
        match batches.last_mut().filter(|(bytes, batch)| *bytes < BATCH_BYTES && batch.len() < BATCH_ROWS) {
            Some((bytes, batch)) => {
                *bytes += row.encoded_len();
                batch.push(row);
            }
            None => batches.push((row.encoded_len(), vec![row])),
        }
    }
    batches.into_iter().map(|(_, batch)| batch).collect()
}

#[cfg(test)]
mod tests;
