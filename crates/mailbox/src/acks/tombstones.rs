//! Looks up in all stores whether messages are acknowledged or purged, and where copies of the others are stored.
//! Writes tombstones for copies on nodes that cannot be reached. Such a tombstone is a replicated record whose tag is
//! the mailbox, and whose value is the [author](crate::author) of the acknowledgment, if it has one.

use std::collections::HashSet;
use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use super::Acks;
use crate::local_store::Target;
use crate::nodes::{Ack, Remote, convert};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{MailAuthor, MailDone, SharedRecord, reply};
use waystation_cluster::purges::Subject;
use waystation_cluster::replicated_records::SharedKind;
use waystation_cluster::stall::Stalled;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey};
use waystation_platform::time;
use waystation_store::{MessageState, StoreError};

/// Timeout and retry delay for replicating a tombstone to its owner nodes. The timeout outlasts the removal of a killed
/// node from the view, even on a busy machine.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Acknowledged messages, and copies of the others.
#[derive(Debug, Default)]
pub struct KnownMessages {
    /// Messages that are acknowledged or purged, as far as any node remembers.
    pub acknowledged: HashSet<MessageKey>,
    /// Positions of stored copies of the others, by store; `None` is that of this node. A session takes those before its
    /// cursors for delivered, so copies that have moved to their store and still wait for delivery are left out.
    pub copies: Vec<(Option<StoreId>, BlobPosition)>,
    /// Whether a live node may know a purge of these messages, and has not told this one yet.
    pub may_be_purged: bool,
}

impl From<KnownMessages> for MailDone {
    /// Omits which node stores a copy: to the requester, this node stands for all nodes behind it.
    fn from(known: KnownMessages) -> Self {
        let messages = known.acknowledged.into_iter().map(convert::message).collect();
        let waiting = known.copies.into_iter().map(|(_, position)| convert::position(position)).collect();
        Self { messages, waiting }
    }
}

impl Acks {
    /// Looks up messages in all stores, after this node has [learnt](crate::purges::Purges::learn) what it has missed
    /// of the purges of `subjects`.
    pub async fn look_up(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        subjects: &[Subject<'_>],
    ) -> Result<KnownMessages, StoreError> {
        // A node that knows an acknowledgment may not answer again when the look-up is repeated.
        let acknowledged = Mutex::new(HashSet::new());
        let look_up = || async {
            let known = self.look_up_elsewhere(mailbox, &messages).await;
            acknowledged.lock().extend(known.acknowledged);
            // This comes second, because the replies may have arrived on new streams.
            (known.copies, !self.purges.learn(subjects).await)
        };
        // Nodes that are missing from the view are not asked, so after a pause no result is certain.
        let (mut copies, may_be_purged) = self.context.cluster.roll.retry_after_pause(look_up, |_| false).await;
        let here = self.context.cluster.unless_stalled(self.look_up_here(mailbox, messages)).await;
        let here = here.unwrap_or_else(|_| Ok(KnownMessages::default()))?;
        acknowledged.lock().extend(here.acknowledged);
        copies.extend(here.copies);
        Ok(KnownMessages { acknowledged: acknowledged.into_inner(), copies, may_be_purged })
    }

    /// Looks up messages in the other stores. A copy may be delivered twice if a live node or its database does not
    /// answer.
    async fn look_up_elsewhere(&self, mailbox: MailboxKey, messages: &[MessageKey]) -> KnownMessages {
        let ask = |run: NodeRun| {
            let question = convert::known_request(mailbox, messages);
            async move {
                match self.nodes.ask(&Remote::Node(run.clone()), question).await {
                    Ok(reply::Body::MailDone(done)) => Some(done),
                    Err(error) if Stalled::is_cause_of(&error) => Some(MailDone::default()),
                    // Treat a silent node as knowing nothing, so that it delays the client no longer than a dead node
                    // would.
                    _ => self.context.cluster.links.is_silent(&run).then(MailDone::default),
                }
            }
            .boxed()
        };
        let mut known = KnownMessages::default();
        let stores = self.stores_that_know(mailbox).await;
        for (store, answer) in self.context.cluster.roll.insist(&stores, ask).await {
            known.acknowledged.extend(convert::messages_from(&answer.messages));
            let positions = answer.waiting.iter().filter_map(convert::position_from);
            known.copies.extend(positions.map(|position| (Some(store.clone()), position)));
        }
        known
    }

    /// The other stores that may have blobs or tombstones of a mailbox.
    async fn stores_that_know(&self, mailbox: MailboxKey) -> Vec<StoreId> {
        let cluster = &self.context.cluster;
        let tag = hex::encode(mailbox.0);
        if cluster.nodes().other_stores().next().is_none() {
            return Vec::new();
        }
        let (mut nodes, tagged) = tokio::join!(
            cluster.index.nodes_with(Topic::Blobs | Topic::Tombstones, mailbox.into()),
            cluster.records.nodes_with_tag(SharedKind::Tombstone, &tag)
        );
        nodes.extend(tagged);
        cluster.nodes().other_stores_of(&nodes).map(|member| member.store.clone()).collect()
    }

    pub async fn look_up_here(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
    ) -> Result<KnownMessages, StoreError> {
        let shared = &self.context.cluster.records;
        let states = self.store.blobs.message_states(mailbox, messages.clone(), self.context.moment()).await?;
        let has_replicated = shared.count_tagged_here(SharedKind::Tombstone, &hex::encode(mailbox.0)).await? > 0;
        self.classify(mailbox, messages, states, has_replicated).await
    }

    /// Like [`Acks::look_up_here`], but uses only reads by key, which PostgreSQL can batch for many mailboxes into one
    /// statement.
    pub async fn look_up_each(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
    ) -> Result<KnownMessages, StoreError> {
        let states = self.store.blobs.message_states(mailbox, messages.clone(), self.context.moment()).await?;
        self.classify(mailbox, messages, states, true).await
    }

    /// Sorts messages into acknowledged ones and live copies, from their states in the store and their replicated
    /// tombstones. The tombstones are read only if the mailbox may have any (`has_replicated`).
    async fn classify(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        states: Vec<MessageState>,
        has_replicated: bool,
    ) -> Result<KnownMessages, StoreError> {
        let mut found = KnownMessages::default();
        let tombstones = if has_replicated {
            try_join_all(messages.iter().map(|message| self.has_tombstone(mailbox, *message))).await?
        } else {
            vec![false; messages.len()]
        };
        for ((message, state), has_tombstone) in messages.into_iter().zip(states).zip(tombstones) {
            match state {
                MessageState::Live(position) if !has_tombstone => {
                    found.copies.extend((!self.store.is_out_of_order(&mailbox, position)).then_some((None, position)));
                }
                MessageState::Absent | MessageState::Forwarded if !has_tombstone => {}
                // A void deletion does not count as an acknowledgment. The blob may have moved to another store, which
                // still keeps it for the key that owns the name.
                MessageState::Tombstone if self.is_deletion_void(mailbox, message).await? => {}
                MessageState::Absent | MessageState::Forwarded | MessageState::Live(_) | MessageState::Tombstone => {
                    found.acknowledged.insert(message);
                }
            }
        }
        Ok(found)
    }

    /// Whether a message was deleted from this node's store by a client that had no right to the mailbox.
    pub async fn is_deletion_void(&self, mailbox: MailboxKey, message: MessageKey) -> Result<bool, StoreError> {
        self.is_void(self.author_of(mailbox, message).await?.as_ref()).await
    }

    /// Whether this node has a replicated tombstone of a message that is not void.
    pub async fn has_tombstone(&self, mailbox: MailboxKey, message: MessageKey) -> Result<bool, StoreError> {
        match self.context.cluster.records.fetch_here(SharedKind::Tombstone, &record_id(mailbox, message)).await? {
            Some(record) => Ok(!self.is_void(author_in(record).as_ref()).await?),
            None => Ok(false),
        }
    }

    /// Saves the author of the acknowledgment of a blob that has moved to another store. The author goes into a
    /// separate record, because the store's forwarding entry has no field for it.
    pub(super) async fn keep_author(&self, ack: Ack<'_>) -> Result<(), StoreError> {
        if ack.author.is_some() {
            self.context.cluster.records.merge(&self.tombstone(ack)).await?;
        }
        Ok(())
    }

    /// Returns the author of a message's deletion from this node's store. If the message has no tombstone record, this
    /// assumes that the latest purge deleted it. A wrong guess at worst causes a copy to be delivered again.
    pub async fn author_of(&self, mailbox: MailboxKey, message: MessageKey) -> Result<Option<MailAuthor>, StoreError> {
        match self.context.cluster.records.fetch_here(SharedKind::Tombstone, &record_id(mailbox, message)).await? {
            Some(record) => Ok(author_in(record)),
            None => self.purges.last_author(mailbox).await,
        }
    }

    pub(super) fn tombstone(&self, Ack { mailbox, message, author, .. }: Ack<'_>) -> SharedRecord {
        SharedRecord {
            kind: SharedKind::Tombstone.into(),
            id: record_id(mailbox, message),
            tag: hex::encode(mailbox.0),
            value: author.map(Message::encode_to_vec).unwrap_or_default().into(),
            // The higher version wins, so rank tombstones by how rarely they are void: no author, then an author with a
            // proven key, then one without.
            version: author.map_or(3, |author| if author.key.is_empty() { 1 } else { 2 }),
            // The copies have expired by then.
            expires_ms: time::now().plus(self.context.config.ttl).0,
        }
    }

    /// [Owes](super::owed) an acknowledgment to holders that cannot delete their copies now, and writes a replicated
    /// tombstone, which prevents the delivery of these meanwhile. Durable here on return, and on the owners of the
    /// tombstone unless an owner is live and does not answer. `holders` do not count as owners.
    pub async fn write_tombstone(&self, ack: Ack<'_>, holders: &[Target]) -> Result<(), StoreError> {
        self.owe(ack, holders).await?;
        let (record, holders) =
            (self.tombstone(ack), Vec::from_iter(holders.iter().filter_map(Target::store).cloned()));
        self.context.metrics.mailbox.tombstones_written.inc();
        let begun = Instant::now();
        let store = || self.context.cluster.records.store_without(&record, &holders);
        while !self.context.cluster.roll.retry_after_pause(store, |_| false).await? && begun.elapsed() < WRITE_TIMEOUT {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }
}

fn author_in(tombstone: SharedRecord) -> Option<MailAuthor> {
    MailAuthor::decode(tombstone.value).ok().filter(|author| !author.name.is_empty())
}

fn record_id(mailbox: MailboxKey, message: MessageKey) -> String {
    format!("{}{}", hex::encode(mailbox.0), hex::encode(message.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::tests::memory;
    use crate::context::tests::{context, context_in};
    use crate::parts::Parts;
    use waystation_cluster::Cluster;
    use waystation_domain::mailbox::{Quota, SenderKey};
    use waystation_observe::metrics::Metrics;
    use waystation_runtime::supervisor::Supervisor;
    use waystation_store::Put;

    #[tokio::test]
    async fn a_copy_that_has_moved_here_is_listed_only_once_it_is_delivered() {
        let (blobs, records) = memory();
        let Parts { context, store, acks, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let blob = crate::attachments::blob(MailboxKey::blobs("r"), 0, SenderKey([1; 16]), "moved".into(), None);
        let (mailbox, message, put) = (blob.mailbox, blob.message, blobs.put(blob, Quota::UNLIMITED, context.moment()));
        let Ok(Put::Stored(id)) = put.await else { panic!("not stored") };
        store.add_out_of_order(mailbox, BlobPosition { rank: 0, id });
        assert_eq!(acks.look_up_here(mailbox, vec![message]).await.unwrap().copies, []);
        store.mark_delivered(mailbox, vec![message]).await.unwrap();
        assert_eq!(acks.look_up_here(mailbox, vec![message]).await.unwrap().copies.len(), 1);
    }

    #[tokio::test]
    async fn a_look_up_does_not_spend_its_retries_on_a_silent_node() {
        let (cluster, silent) = Cluster::with_silent_node().await;
        let context = context_in(cluster, Metrics::new(), Supervisor::new());
        let (blobs, records) = memory();
        let Parts { acks, .. } = Parts::new(context, &blobs, &records);
        let mailbox = MailboxKey::blobs("r");
        assert_eq!(acks.stores_that_know(mailbox).await, [StoreId::from(&silent.node)]);
        acks.look_up(mailbox, vec![MessageKey::of("s", "r", "m")], &[]).await.unwrap();
        assert!(!acks.context.cluster.roll.is_unresponsive(&silent), "the look-up has retried until its time was up");
    }
}
