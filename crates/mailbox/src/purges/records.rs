//! Durably records the purges that this node's store has applied, so that they can be resent to stores that missed
//! them. All recorded times are by this store's clock.
//!
//! Each mailbox has one record, which holds the latest purge of each [author](crate::author). Keeping only the
//! latest purge overall would not do: a stranger's purge could replace the rightful owner's, and later turn out to be
//! void. For the same reason an erasure stays beside later purges, which do less. The record's value begins with the
//! latest purge.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use prost::Message;

use super::steps::Clocks;
use crate::MAX_PURGE_AUTHORS;
use crate::context::Context;
use waystation_cluster::belongings;
use waystation_cluster::proto::MailPurge;
use waystation_cluster::purges::{PURGES, Subject};
use waystation_domain::clock::Millis;
use waystation_platform::time;
use waystation_store::{Applied, Record, Records, StoreError};

/// A store takes this many records however small or full it is: some 40 MiB.
pub const MIN_KEPT: usize = 1 << 17;

/// Beyond that, it takes one record for so many bytes of its storage quota, while its disk has room. If it takes no
/// more, a purge fails unless all stores confirm it.
const QUOTA_PER_RECORD: u64 = 1 << 10;

/// The earlier purges in a record. They are appended to the encoded latest purge, under a field number that `MailPurge`
/// reserves, so a record with one purge is simply that purge.
#[derive(Clone, PartialEq, Message)]
struct Earlier {
    #[prost(message, repeated, tag = "15")]
    purges: Vec<MailPurge>,
}

/// The epochs in a record, which are several times as quick to decode as its purges.
#[derive(Clone, PartialEq, Message)]
struct Epochs {
    #[prost(uint64, tag = "4")]
    latest: u64,
    #[prost(message, repeated, tag = "15")]
    earlier: Vec<Self>,
}

pub struct PurgeRecords {
    context: Arc<Context>,
    records: Arc<dyn Records>,
    /// The approximate number of records, which [`PurgeRecords::count`] corrects.
    pub(super) kept: AtomicUsize,
}

impl PurgeRecords {
    pub fn new(context: &Arc<Context>, records: Arc<dyn Records>) -> Self {
        Self { context: context.clone(), records, kept: AtomicUsize::new(0) }
    }

    /// Returns the purges of these mailboxes, the latest first, in one read.
    pub async fn of(&self, subject: Subject<'_>) -> Result<Vec<MailPurge>, StoreError> {
        let record = self.records.get(&subject.key(), time::now()).await?;
        Ok(record.map(|record| decode(&record.value)).unwrap_or_default())
    }

    /// Records a purge, unless the same or a later purge by its author is already recorded. Returns false if that needs
    /// a new record and there is no room for one.
    pub async fn add(&self, subject: Subject<'_>, purge: &MailPurge) -> Result<bool, StoreError> {
        let key = subject.key();
        loop {
            let expected = self.records.get(&key, time::now()).await?.map(|record| record.value);
            let mut purges = expected.as_ref().map(decode).unwrap_or_default();
            if purges.iter().any(|known| known.author == purge.author && covers(known, purge)) {
                return Ok(true);
            }
            if expected.is_none() && !self.has_room(self.kept.fetch_add(1, Ordering::Relaxed)) {
                self.context.metrics.drop_one("mailbox", "purges_kept");
                return Ok(false);
            }
            let does_more = |known: &MailPurge| match (known.erases, purge.erases) {
                (false, true) => known.until_ms > purge.until_ms,
                (erased, erases) => erased && !erases,
            };
            purges.retain(|known| known.author != purge.author || does_more(known));
            // A purge without an author is never void, so it is the last to be evicted.
            purges.sort_by_key(|known| known.author.is_some());
            purges.truncate(MAX_PURGE_AUTHORS - 1);
            purges.insert(0, MailPurge { your_until_ms: 0, pass_on: false, ..purge.clone() });
            let writes = belongings::replace(key.clone(), expected, self.encode(purges));
            if self.records.apply(writes, time::now()).await? == Applied::Done {
                return Ok(true);
            }
        }
    }

    fn has_room(&self, kept: usize) -> bool {
        kept < MIN_KEPT
            || ((kept as u64) < self.context.quota().total_bytes / QUOTA_PER_RECORD && self.records.admits(0, false))
    }

    /// Recounts the records. This is needed regularly, because records expire without updating the count.
    pub async fn count(&self) -> Result<(), StoreError> {
        let mut count = 0;
        self.context.cluster.rows.for_each(PURGES, |_| count += 1).await?;
        self.kept.store(count, Ordering::Relaxed);
        Ok(())
    }

    fn encode(&self, mut purges: Vec<MailPurge>) -> Record {
        // Save the clock's origin, so that `decode` can detect that the clock was set back. A shared store saves none,
        // because each of its nodes has a different origin.
        let origin = if self.context.cluster.is_store_shared() { 0 } else { Clocks::read().origin.0 };
        purges.iter_mut().for_each(|purge| purge.clock_origin_ms = origin);
        purges.sort_by_key(|purge| Reverse(purge.until_ms));
        let mut purges = purges.into_iter();
        let latest = purges.next().unwrap_or_default();
        let value = [latest.encode_to_vec(), Earlier { purges: purges.collect() }.encode_to_vec()].concat();
        // The record may expire once all blobs that its purges could delete have expired.
        Record::until(value, Millis(latest.until_ms).plus(self.context.config.ttl))
    }
}

/// Decodes the purges in a record's value, the latest first. Their times are corrected if the clock has been set back
/// since they were recorded.
pub fn decode(value: &Bytes) -> Vec<MailPurge> {
    let earlier = Earlier::decode(value.clone()).unwrap_or_default().purges;
    let purges = MailPurge::decode(value.clone()).into_iter().chain(earlier).take(MAX_PURGE_AUTHORS);
    let clocks = Clocks::read();
    let correct = |purge: MailPurge| {
        let until_ms = clocks.correct(Millis(purge.until_ms), Millis(purge.clock_origin_ms)).0;
        MailPurge { until_ms, clock_origin_ms: 0, ..purge }
    };
    purges.filter(|purge| Subject::of(purge).is_some()).map(correct).collect()
}

/// Adds up the epochs of the purges in a record's value.
pub fn sum_of_epochs(value: &[u8]) -> u64 {
    let Epochs { latest, earlier } = Epochs::decode(value).unwrap_or_default();
    earlier.iter().fold(latest, |sum, purge| sum.wrapping_add(purge.latest))
}

/// Whether the recorded purge `known` makes `other` redundant, because it is the same purge or a later one. Only an
/// erasure covers an erasure.
///
/// Purges are ordered by their times, which are both by this node's clock. Epochs come from any node's clock, so they
/// only identify a purge. A recorded time in the future stems from a wrong clock, and does not count as later.
pub fn covers(known: &MailPurge, other: &MailPurge) -> bool {
    (known.erases || !other.erases)
        && (known.epoch == other.epoch || (other.until_ms..=time::now().0).contains(&known.until_ms))
}
