//! Durably records the purges that this node's store has applied, so that they can be resent to stores that missed
//! them. All recorded times are by this store's clock.
//!
//! Each mailbox has one record, which holds the latest purge of each [author](crate::author). Keeping only the
//! latest purge overall would not do: a stranger's purge could replace the rightful owner's, and later turn out to be
//! void. The record's value begins with the latest purge, which is the only one that older releases read.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future, stream};
use prost::Message;

use super::steps::Clocks;
use crate::MAX_PURGE_AUTHORS;
use crate::context::Context;
use crate::nodes::convert;
use waystation_cluster::proto::MailPurge;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_store::{Applied, Record, RecordKind, Records, StoreError, Write};

/// The number of records that are read, and resent to another node or cluster, at a time. It is a quarter of the
/// concurrent requests that a federated cluster allows each caller.
pub const PAGE: usize = 64;

/// Maximum number of records: some 40 MiB. Beyond it, a purge fails unless all stores confirm it.
pub const MAX_KEPT: usize = 1 << 17;

pub const PREFIX: &[u8] = RecordKind::Purge.prefix().as_bytes();

/// The mailboxes that one purge empties.
#[derive(Debug, Clone, Copy)]
pub enum Subject<'a> {
    Mailbox(MailboxKey),
    /// The mailboxes of all devices of this client.
    Devices(&'a str),
}

impl<'a> Subject<'a> {
    /// Returns the mailboxes that a purge applies to, or `None` if it specifies none.
    pub fn of(purge: &'a MailPurge) -> Option<Self> {
        match purge.devices_of.as_str() {
            "" => convert::mailbox_from(&purge.mailbox).map(Self::Mailbox),
            client => Some(Self::Devices(client)),
        }
    }

    /// Returns a purge of these mailboxes with all other fields empty.
    pub(super) fn purge(self) -> MailPurge {
        match self {
            Self::Mailbox(mailbox) => MailPurge { mailbox: convert::mailbox(&mailbox), ..MailPurge::default() },
            Self::Devices(client) => MailPurge { devices_of: client.to_owned(), ..MailPurge::default() },
        }
    }

    fn key(self) -> Bytes {
        match self {
            Self::Mailbox(mailbox) => [PREFIX, b"mailbox/", hex::encode(mailbox.0).as_bytes()].concat().into(),
            Self::Devices(client) => [PREFIX, b"devices/", client.as_bytes()].concat().into(),
        }
    }
}

/// The earlier purges in a record. They are appended to the encoded latest purge, under a field number that `MailPurge`
/// reserves, so that older releases skip them.
#[derive(Clone, PartialEq, Message)]
struct Earlier {
    #[prost(message, repeated, tag = "15")]
    purges: Vec<MailPurge>,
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

    /// Reads all records, a page at a time.
    pub fn pages(&self) -> BoxStream<'_, Result<Vec<(Bytes, Record)>, StoreError>> {
        let pages = stream::try_unfold(None, move |mut after| async move {
            Ok(self.records.next_page(PREFIX, &mut after, PAGE).await?.map(|page| (page, after)))
        });
        pages.boxed()
    }

    /// Records a purge, unless the same or a later purge by its author is already recorded. Returns false if that needs
    /// a new record and there are already [`MAX_KEPT`].
    pub async fn add(&self, subject: Subject<'_>, purge: &MailPurge) -> Result<bool, StoreError> {
        let key = subject.key();
        loop {
            let expected = self.records.get(&key, time::now()).await?.map(|record| record.value);
            let mut purges = expected.as_ref().map(decode).unwrap_or_default();
            if purges.iter().any(|known| known.author == purge.author && covers(known, purge)) {
                return Ok(true);
            }
            if expected.is_none() && self.kept.fetch_add(1, Ordering::Relaxed) >= MAX_KEPT {
                self.context.metrics.drop_one("mailbox", "purges_kept");
                return Ok(false);
            }
            purges.retain(|known| known.author != purge.author);
            // A purge without an author is never void, so it is the last to be evicted.
            purges.sort_by_key(|known| known.author.is_some());
            purges.truncate(MAX_PURGE_AUTHORS - 1);
            purges.insert(0, MailPurge { your_until_ms: 0, pass_on: false, ..purge.clone() });
            let write = Write::PutIf { key: key.clone(), expected, record: self.encode(purges) };
            if self.records.apply(vec![write], time::now()).await? == Applied::Done {
                return Ok(true);
            }
        }
    }

    /// Recounts the records. This is needed regularly, because records expire without updating the count.
    pub async fn count(&self) -> Result<(), StoreError> {
        let count = self.pages().try_fold(0, |count, page| future::ok(count + page.len())).await?;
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

/// Whether the recorded purge `known` makes `other` redundant, because it is the same purge or a later one.
///
/// Purges are ordered by their times, which are both by this node's clock. Epochs come from any node's clock, so they
/// only identify a purge. A recorded time in the future stems from a wrong clock, and does not count as later.
pub fn covers(known: &MailPurge, other: &MailPurge) -> bool {
    known.epoch == other.epoch || (other.until_ms..=time::now().0).contains(&known.until_ms)
}
