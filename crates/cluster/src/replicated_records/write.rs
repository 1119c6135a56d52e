//! Writes replicated records, and merges each with the version that the store has, by the rules of its kind.

use bytes::Bytes;
use futures::StreamExt;
use prost::Message;

use super::kinds::{Home, Merge, Reach, Room, Rules};
use super::lists::{self, StoredToken};
use super::{NODE_TIMEOUT, PREFIX, ReplicatedRecords, TAG_PREFIX, decode, elsewhere, hash, row, tag_prefix, tags};
use crate::belongings;
use crate::federation_api::ClusterName;
use crate::index::Topic;
use crate::proto::{RefusedSender, SharedRecord, StoreShared, frame::Body, reply, row::Row};
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_observe::log_limiter;
use waystation_platform::time;
use waystation_store::{Applied, Record, StoreError, Write};

/// A value of at most this many bytes is a blank, which only marks a removal.
const BLANK_BYTES: usize = 2;

impl ReplicatedRecords {
    /// Stores a record. When this returns it is durable here, and on those nodes of its home that answered.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn store(&self, record: SharedRecord) -> Result<(), StoreError> {
        self.store_without(&record, &[]).await.map(drop)
    }

    /// Like [`ReplicatedRecords::store`], but ignores the stores in `gone`. Returns false if an owner node did not
    /// answer and a retry may help. A node that has long been silent is not worth a retry.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn store_without(&self, record: &SharedRecord, gone: &[StoreId]) -> Result<bool, StoreError> {
        self.store_from(None, record, gone).await
    }

    /// Like [`ReplicatedRecords::store`], for a record that a federated cluster has sent.
    pub(crate) async fn store_copy(&self, record: &SharedRecord, from: &ClusterName) -> Result<(), StoreError> {
        match self.store_from(Some(from), record, &[]).await {
            // A full disk must not hold up the key bindings that follow. The next comparison resends the record.
            Ok(_) | Err(StoreError::DiskFull) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn store_from(
        &self,
        from: Option<&ClusterName>,
        offered: &SharedRecord,
        gone: &[StoreId],
    ) -> Result<bool, StoreError> {
        self.check_room(offered).await?;
        let (record, rules) = (self.merge(offered).await?, Rules::of(&offered.kind));
        if rules.reach == Reach::Copied {
            let except = from.filter(|_| record == *offered);
            self.context.copy_queues.add(|| Row::Replicated(record.clone()), except, time::now());
        }
        if rules.home == Home::AllNodes {
            self.announce(record).await;
            return Ok(true);
        }
        if !record.tag.is_empty() {
            // This confirms that this node is listed for the tag.
            self.nodes_listed(&record.kind, &record.tag).await;
        }
        let view = self.context.view();
        let owners = view.owners_without(hash(&record.kind, &record.id), gone);
        let body = Body::StoreShared(StoreShared { record: Some(record) });
        let mut answers = self.context.links.ask_each(elsewhere(&view, owners), &body, NODE_TIMEOUT);
        let mut all = true;
        while let Some((owner, answer)) = answers.next().await {
            if let Err(error) = answer {
                if let Some(left_out) = log_limiter::once_a_minute("replicate record") {
                    tracing::warn!(
                        %error, kind = offered.kind, left_out,
                        "cannot replicate a record to an owner node; this node keeps its copy"
                    );
                }
                all &= self.context.links.is_silent(&owner);
            }
        }
        Ok(all)
    }

    /// Passes a record that this node has stored to the stores and observers of all live nodes that answer.
    pub async fn announce(&self, record: SharedRecord) {
        self.tell_observer(&record);
        let view = self.context.view();
        let body = Body::StoreShared(StoreShared { record: Some(record) });
        self.context.links.ask_each(view.others(), &body, NODE_TIMEOUT).count().await;
    }

    /// Stores a record that another node sends.
    pub(crate) async fn answer_store(self, offered: StoreShared) -> Result<reply::Body, StoreError> {
        let Some(record) = offered.record else { return Ok(reply::Body::Failed("no record".to_owned())) };
        self.receive(&record).await.map(|_| reply::Body::Done(Default::default()))
    }

    /// Merges a record of another node, and returns the version that this store has afterwards.
    pub(super) async fn receive(&self, record: &SharedRecord) -> Result<SharedRecord, StoreError> {
        self.check_room(record).await?;
        self.merge(record).await.inspect(|stored| self.tell_observer(stored))
    }

    /// See [`Cluster::move_in`](crate::Cluster::move_in).
    pub(crate) async fn move_in(&self, key: &[u8], row: &Record) -> Result<bool, StoreError> {
        if let Some(record) = key.starts_with(PREFIX.as_bytes()).then(|| decode(row)).flatten() {
            return self.merge(&record).await.map(|_| true);
        }
        // A merge writes the index anew.
        Ok(key.starts_with(TAG_PREFIX.as_bytes()))
    }

    /// Merges a record into this node's store only, and returns the version that the store has afterwards. A record
    /// from before the erasure of its user is stored as a blank.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn merge(&self, offered: &SharedRecord) -> Result<SharedRecord, StoreError> {
        let key = row(&offered.kind, &offered.id);
        self.filter.note(offered);
        self.note_address_key(offered);
        if self.blocks.note(offered) {
            self.context.copy_queues.add(|| Row::Replicated(offered.clone()), None, time::now());
        }
        let (stored, blank) = tokio::try_join!(self.records.get(&key, time::now()), self.if_erased(offered))?;
        let (mut stored, offered) = (stored, blank.as_ref().unwrap_or(offered));
        loop {
            let known = stored.as_ref().and_then(decode);
            let record = known.as_ref().map_or_else(|| offered.clone(), |known| merged(known, offered));
            if known.as_ref() == Some(&record) {
                return Ok(record);
            }
            let expires = Millis(record.expires_ms);
            let new = Record::until(record.encode_to_vec(), expires);
            let mut writes = belongings::replace(key.clone(), stored.map(|stored| stored.value), new);
            let outdated = known.filter(|known| known.tag != record.tag);
            writes.extend(outdated.as_ref().and_then(tag_key).map(|key| Write::Delete { key }));
            writes.extend(tag_key(&record).map(|key| Write::Put { key, record: Record::until(Bytes::new(), expires) }));
            if self.records.apply(writes, time::now()).await? == Applied::Done {
                if !record.tag.is_empty() && !self.is_store_shared() {
                    self.context.index.insert_now(Topic::Tags, tags::hash(&tag_prefix(&record.kind, &record.tag)));
                }
                return Ok(record);
            }
            // The write was refused because another version was written meanwhile.
            stored = self.records.get(&key, time::now()).await?;
        }
    }

    /// Fails with [`StoreError::DiskFull`] if a record needs more [room](Room) than its kind may use. Records that do
    /// not grow are always allowed, so that clients can still renew and remove them.
    ///
    /// # Errors
    /// Also when the store fails.
    pub async fn check_room(&self, record: &SharedRecord) -> Result<(), StoreError> {
        let (bytes, room) = (record.value.len(), Rules::of(&record.kind).room);
        if bytes <= BLANK_BYTES || room == Room::Always || self.records.admits(bytes, room == Room::Essential) {
            return Ok(());
        }
        let known = self.read(&row(&record.kind, &record.id)).await?;
        if known.is_some_and(|known| known.value.len() >= bytes) { Ok(()) } else { Err(StoreError::DiskFull) }
    }
}

/// Returns what a store keeps that has the version `known` of a record, and is offered another.
pub(crate) fn merged(known: &SharedRecord, offered: &SharedRecord) -> SharedRecord {
    let is_newer = (offered.version, &offered.value) > (known.version, &known.value);
    let (older, newer) = if is_newer { (known, offered) } else { (offered, known) };
    match Rules::of(&known.kind).merge {
        Merge::Version => if offered.version > known.version { offered } else { known }.clone(),
        _ if known.value == offered.value => newer.clone(),
        Merge::Senders => lists::merge::<RefusedSender>(older, newer.clone()),
        Merge::Tokens => lists::merge::<StoredToken>(older, newer.clone()),
    }
}

/// The key of a record's entry in the index by tag, if it has a tag.
fn tag_key(record: &SharedRecord) -> Option<Bytes> {
    (!record.tag.is_empty()).then(|| [&*tag_prefix(&record.kind, &record.tag), record.id.as_bytes()].concat().into())
}
