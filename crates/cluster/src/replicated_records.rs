//! Replicated records: small durable records that every node can find, such as pairing claims.
//!
//! A record is stored on the node that wrote it and at its [home](Home), which is usually the two owner nodes of its
//! id. A look-up by id asks this node and the owners, and all other nodes if none of them has it; a look-up by tag asks
//! the nodes that the index lists for it. Nodes that share a store count as one, and never ask each other.
//!
//! | file | content |
//! |---|---|
//! | `kinds` | the kinds of records, and the rules of each |
//! | `write` | stores a record, and merges two versions of it |
//! | `lists`, `proof` | the values that those rules look into |
//! | `removal` | removes records when a user is erased or a name is released |
//! | `repair` | sends other stores the records that they lack |
//! | `blocks`, `releases` | the records by which operators ban a client and take a name from its key |
//! | `address_keys` | the keys under which blocks and refusals name an address |
//! | `filter`, `tags` | what lets a look-up skip stores |

mod address_keys;
mod blocks;
mod filter;
mod kinds;
pub mod lists;
pub mod proof;
mod releases;
mod removal;
mod repair;
mod tags;
mod write;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message;

use crate::comparison::Rows;
use crate::context::Context;
use crate::links::Answer;
use crate::proto::{FetchShared, SharedFound, SharedRecord, frame::Body, reply};
use crate::view::{Member, View};
pub use blocks::{Blocks, MAX_BLOCKS};
use filter::Filter;
pub use filter::PUSHES;
pub use kinds::{Home, Merge, Reach, Removal, Room, Rules, SharedKind};
pub use releases::{MAX_RELEASES, Release};
pub use repair::GRACE;
use repair::Repairs;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_platform::time;
use waystation_security::seal::Seal;
use waystation_store::{Record, RecordKind, Records, StoreError};
pub(crate) use write::merged;

/// Prefixes of the keys of records, and of their index by tag.
const PREFIX: &str = RecordKind::Replicated.prefix();
const TAG_PREFIX: &str = RecordKind::Tag.prefix();

/// Time-out for another node to store or find records.
const NODE_TIMEOUT: Duration = Duration::from_millis(750);

/// Most repetitions of a look-up after a pause of this process, and the time between two. Together they take longer
/// than the other nodes are waited for. A limit on the time would end look-ups that began before the pause.
const MAX_RETRIES: u32 = 80;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Most records of one tag in one node's reply.
pub const MAX_TAGGED: usize = 100;

/// Records that are read or sent at a time, and the pause between two pages of a count.
const PAGE: usize = 200;
const PAUSE: Duration = Duration::from_millis(20);

/// Is called with a record once this node's store has it.
type Observer = Box<dyn Fn(&SharedRecord) + Send + Sync>;

/// A node's replicated records. Clones share them.
#[derive(Clone)]
pub struct ReplicatedRecords {
    /// The blocks that operators have set.
    pub blocks: Arc<Blocks>,
    me: NodeRun,
    context: Arc<Context>,
    records: Arc<dyn Records>,
    rows: Arc<Rows>,
    repairs: Arc<Repairs>,
    filter: Arc<Filter>,
    observer: Arc<OnceLock<Observer>>,
    /// What the keys of addresses are sealed with.
    seals: Arc<OnceLock<Vec<Seal>>>,
}

impl ReplicatedRecords {
    /// Keeps this node's copies in the store of `rows`.
    #[must_use]
    pub(super) fn new(me: NodeRun, context: Arc<Context>, rows: Arc<Rows>) -> Self {
        Self {
            me,
            context,
            records: rows.store.clone(),
            rows,
            repairs: Arc::default(),
            blocks: Arc::default(),
            filter: Arc::default(),
            observer: Arc::default(),
            seals: Arc::default(),
        }
    }

    /// Calls `observer` with each record that is announced, or that another node sends. Only the first call has an
    /// effect.
    pub fn observe(&self, observer: impl Fn(&SharedRecord) + Send + Sync + 'static) {
        self.observer.get_or_init(|| Box::new(observer));
    }

    fn tell_observer(&self, record: &SharedRecord) {
        if let Some(observer) = self.observer.get() {
            observer(record);
        }
    }

    /// Finds the record of that kind and id on any node. After a pause of this process, it asks again until the other
    /// nodes are back: the caller may replace what it finds.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn fetch(&self, kind: SharedKind, id: &str) -> Result<Option<SharedRecord>, StoreError> {
        Ok(self.look_up(kind, id).await?.0)
    }

    /// Like [`ReplicatedRecords::fetch`]. Also returns whether all nodes that were asked have answered.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn look_up(&self, kind: SharedKind, id: &str) -> Result<(Option<SharedRecord>, bool), StoreError> {
        let hash = hash(kind.name(), id);
        let query = by_id(kind, id);
        let mut retries = 0;
        // A node that has answered may be missing at the next attempt.
        let mut newest = None;
        loop {
            let view = self.context.view();
            let here = self.read(&row(kind.name(), id)).await?;
            let asked = self.context.links.ask_each(elsewhere(&view, view.owners(hash)), &query, NODE_TIMEOUT);
            let (mut found, mut all_answered) = collect(asked).await;
            found.extend(here);
            if found.is_empty() {
                let others =
                    view.other_stores().filter(|node| !view.owners(hash).any(|owner| owner.store == node.store));
                let (theirs, others_answered) =
                    collect(self.context.links.ask_each(others, &query, NODE_TIMEOUT)).await;
                (found, all_answered) = (theirs, all_answered && others_answered);
            }
            newest = found.into_iter().chain(newest).reduce(|known, other| merged(&known, &other));
            if !self.must_retry(&mut retries, &view, all_answered).await {
                return Ok((newest, all_answered));
            }
        }
    }

    /// Fetches the record of that kind and id from all live nodes and stores the newest version here. Also returns
    /// whether all of them answered, and none is missing in the view because this process was paused.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn fetch_from_all(&self, kind: SharedKind, id: &str) -> Result<(Option<SharedRecord>, bool), StoreError> {
        let view = self.context.view();
        let (found, all_answered) =
            collect(self.context.links.ask_each(view.other_stores(), &by_id(kind, id), NODE_TIMEOUT)).await;
        let is_complete = all_answered && !self.context.pauses.misses(&view, time::monotonic());
        for record in found.iter().filter(|record| record.kind == kind && record.id == id) {
            self.merge(record).await?;
        }
        Ok((self.fetch_here(kind, id).await?, is_complete))
    }

    /// This node's own copy of the record of that kind and id.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn fetch_here(&self, kind: SharedKind, id: &str) -> Result<Option<SharedRecord>, StoreError> {
        self.read(&row(kind.name(), id)).await
    }

    /// Counts the records of that kind on this node, up to `most`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn count_here(&self, kind: SharedKind, most: usize) -> Result<usize, StoreError> {
        Ok(self.records.scan(&kind.prefix(), None, most, time::now()).await?.len())
    }

    /// The ids of this node's records of that kind that begin with `prefix`, up to `most`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn ids_here(&self, kind: SharedKind, prefix: &str, most: usize) -> Result<Vec<String>, StoreError> {
        let rows = self.records.scan(&row(kind.name(), prefix), None, most, time::now()).await?;
        Ok(rows.iter().filter_map(|(_, row)| Some(decode(row)?.id)).collect())
    }

    /// Whether this node is the first owner of the record of that kind and id.
    #[must_use]
    pub fn is_first_owner(&self, kind: SharedKind, id: &str) -> bool {
        self.context.view.borrow().owners(hash(kind.name(), id)).next().is_some_and(|owner| owner.run == self.me)
    }

    /// Counts the records of that kind of which this node is the first owner and for which `counts` holds. So no record
    /// counts at two nodes. Pauses between pages to leave the disk to other work.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn count_owned(
        &self,
        kind: SharedKind,
        counts: impl Fn(&SharedRecord) -> bool,
    ) -> Result<usize, StoreError> {
        let mut count = 0;
        let mut after = None;
        while let Some(page) = self.records.next_page(&kind.prefix(), &mut after, PAGE).await? {
            let records = page.iter().filter_map(|(_, row)| decode(row));
            count += records.filter(|record| counts(record) && self.is_first_owner(kind, &record.id)).count();
            tokio::time::sleep(PAUSE).await;
        }
        Ok(count)
    }

    /// Passes all of this node's records of that kind to `visit`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn for_each_here(&self, kind: SharedKind, mut visit: impl FnMut(SharedRecord)) -> Result<(), StoreError> {
        let mut after = None;
        while let Some(page) = self.records.next_page(&kind.prefix(), &mut after, usize::MAX).await? {
            page.iter().filter_map(|(_, row)| decode(row)).for_each(&mut visit);
        }
        Ok(())
    }

    /// The records of that kind and tag on all nodes: the newest version of each, ordered by id.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn fetch_tagged(&self, kind: SharedKind, tag: &str) -> Result<Vec<SharedRecord>, StoreError> {
        let query = Body::FetchShared(FetchShared { kind: kind.into(), id: String::new(), tag: tag.to_owned() });
        let mut found = self.tagged_here(kind.name(), tag).await?;
        let mut retries = 0;
        loop {
            let nodes = self.nodes_with_tag(kind, tag).await;
            let view = self.context.view();
            let asked = self.context.links.ask_each(view.other_stores_of(&nodes), &query, NODE_TIMEOUT);
            let (theirs, all_answered) = collect(asked).await;
            found.extend(theirs);
            found.sort_by(|a, b| (&a.id, b.version).cmp(&(&b.id, a.version)));
            found.dedup_by(|next, kept| next.id == kept.id);
            if !self.must_retry(&mut retries, &view, all_answered).await {
                return Ok(found);
            }
        }
    }

    /// Counts the unexpired records of that kind and tag on this node, up to [`MAX_TAGGED`].
    ///
    /// # Errors
    /// When the store fails.
    pub async fn count_tagged_here(&self, kind: SharedKind, tag: &str) -> Result<usize, StoreError> {
        self.count_tagged_up_to(kind, tag, MAX_TAGGED).await
    }

    /// Like [`ReplicatedRecords::count_tagged_here`], up to `most`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn count_tagged_up_to(&self, kind: SharedKind, tag: &str, most: usize) -> Result<usize, StoreError> {
        let (prefix, mut after, mut count) = (tag_prefix(kind.name(), tag), None, 0);
        while count < most
            && let Some(page) = self.records.next_page(&prefix, &mut after, most - count).await?
        {
            count += page.len();
        }
        Ok(count)
    }

    /// Whether this node has an unexpired record of that kind and id.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn is_here(&self, kind: SharedKind, id: &str) -> Result<bool, StoreError> {
        Ok(self.records.get(&row(kind.name(), id), time::now()).await?.is_some())
    }

    /// Replies to another node's look-up with this node's own records.
    pub(crate) async fn answer_fetch(self, query: FetchShared) -> Result<reply::Body, StoreError> {
        let records = match query.id.as_str() {
            "" => self.tagged_here(&query.kind, &query.tag).await?,
            id => self.read(&row(&query.kind, id)).await?.into_iter().collect(),
        };
        Ok(reply::Body::Shared(SharedFound { records }))
    }

    async fn read(&self, key: &[u8]) -> Result<Option<SharedRecord>, StoreError> {
        Ok(self.records.get(key, time::now()).await?.as_ref().and_then(decode))
    }

    async fn tagged_here(&self, kind: &str, tag: &str) -> Result<Vec<SharedRecord>, StoreError> {
        let prefix = tag_prefix(kind, tag);
        let mut found = Vec::new();
        for (key, _) in self.records.scan(&prefix, None, MAX_TAGGED, time::now()).await? {
            if let Ok(id) = std::str::from_utf8(&key[prefix.len()..]) {
                found.extend(self.read(&row(kind, id)).await?);
            }
        }
        Ok(found)
    }

    /// Whether to repeat a look-up, because this process was paused a moment ago: some nodes did not answer, or are
    /// missing in `view`. Counts that in `retries`, and returns after the time between two attempts.
    async fn must_retry(&self, retries: &mut u32, view: &View, all_answered: bool) -> bool {
        let must_retry =
            *retries < MAX_RETRIES && self.context.pauses.must_retry(view, !all_answered, time::monotonic());
        if must_retry {
            *retries += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        must_retry
    }
}

/// Those of these nodes that have another store than this one.
fn elsewhere<'a>(view: &'a View, nodes: impl Iterator<Item = &'a Member>) -> impl Iterator<Item = &'a Member> {
    nodes.filter(|node| !view.shares_store(node))
}

/// Collects the records in these answers. Also returns whether each node answered.
async fn collect(mut answers: BoxStream<'static, Answer>) -> (Vec<SharedRecord>, bool) {
    let mut records = Vec::new();
    let mut complete = true;
    while let Some((_, answer)) = answers.next().await {
        match answer {
            Ok(reply::Body::Shared(found)) => records.extend(found.records),
            _ => complete = false,
        }
    }
    (records, complete)
}

fn by_id(kind: SharedKind, id: &str) -> Body {
    Body::FetchShared(FetchShared { kind: kind.into(), id: id.to_owned(), tag: String::new() })
}

/// The hash that decides which nodes own the record of that kind and id.
#[must_use]
pub fn hash(kind: &str, id: &str) -> KeyHash {
    KeyHash::of(&[b"shared", kind.as_bytes(), id.as_bytes()])
}

fn row(kind: &str, id: &str) -> Bytes {
    format!("{PREFIX}{kind}/{id}").into()
}

fn tag_prefix(kind: &str, tag: &str) -> Bytes {
    // The length of the tag keeps a scan for tag "a" from finding records with tag "a/b".
    format!("{TAG_PREFIX}{kind}/{}/{tag}/", tag.len()).into()
}

fn decode(row: &Record) -> Option<SharedRecord> {
    SharedRecord::decode(row.value.clone()).ok()
}
