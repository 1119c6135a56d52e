//! Exchanges acknowledgments with the clusters and nodes that store moved blobs: forwards those made here, and fetches
//! those made there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::time::Instant;

use super::Acks;
use crate::ClusterName;
use crate::local_store::Target;
use crate::nodes::{Ack, ack_result, convert, unexpected_reply};
use crate::session::Receipts;
use waystation_cluster::index::Topic;
use waystation_cluster::links::{AskError, LinkRefused};
use waystation_cluster::proto::{frame::Body, reply};
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_store::{ForwardingEntry, MAX_MESSAGES, StoreError};

/// Timeout for a request to a federated cluster.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of concurrent requests to one destination, one for each mailbox.
const MAX_CONCURRENT: usize = 16;

/// An acknowledged message and its mailbox.
type AckedMessage = (MailboxKey, MessageKey);

impl Acks {
    /// Forwards the acknowledgment of a moved blob to the cluster or node that stores it. The acknowledgment is already
    /// durable here.
    pub(super) fn forward(self: &Arc<Self>, ack: Ack<'_>, destination: Bytes) {
        let Ack { mailbox, message, receipts, author } = ack;
        let (this, author) = (self.clone(), author.cloned());
        // If this fails, the next exchange repeats it.
        self.context.until_stopped(async move {
            if this.forward_one(&destination, Ack { mailbox, message, receipts, author: author.as_ref() }).await.is_ok()
                && let Err(error) = this.end_forwarding(vec![(mailbox, message)]).await
            {
                this.context.store_failed("forward", &error);
            }
        });
    }

    /// Exchanges acknowledgments for all blobs that were moved to a federated cluster, or to other nodes of this one
    /// (`None`), until it stops answering. Records of acknowledged messages are replaced by tombstones.
    pub async fn exchange(&self, cluster: Option<&ClusterName>) -> Result<(), StoreError> {
        let destination = cluster.map(|cluster| Target::Cluster(cluster.clone()).encode()).unwrap_or_default();
        let mut after = None;
        let mut open = 0_i64;
        let silent = AtomicBool::new(false);
        loop {
            let begun = Instant::now();
            let part = self.store.blobs.forwarding_entries(None, after, MAX_MESSAGES, self.context.moment()).await?;
            let Some((mailbox, entry)) = part.last() else { break };
            after = Some((*mailbox, entry.id.message()));
            let abroad = part.iter().filter(|(_, entry)| Target::cluster_in(&entry.destination).is_some()).count();
            let acked = self.exchange_part(&destination, part, &silent).await;
            open += (abroad - cluster.map_or(0, |_| acked.len())) as i64;
            self.end_forwarding(acked).await?;
            if silent.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.context.cluster.rows.pace.rest(begun).await;
        }
        self.context.metrics.offload.hints.set(open);
        Ok(())
    }

    /// Returns the messages at a destination that are known to be acknowledged on both sides.
    async fn exchange_part(
        &self,
        destination: &Bytes,
        part: Vec<(MailboxKey, ForwardingEntry)>,
        silent: &AtomicBool,
    ) -> Vec<AckedMessage> {
        let mut asked: BTreeMap<(bool, MailboxKey), Vec<MessageKey>> = BTreeMap::new();
        let cluster = Target::cluster_in(destination);
        for (mailbox, entry) in part.into_iter().filter(|(_, entry)| Target::cluster_in(&entry.destination) == cluster)
        {
            asked.entry((entry.ack_pending, mailbox)).or_default().push(entry.id.message());
        }
        let asked = asked.into_iter().map(|((ack_pending, mailbox), messages)| async move {
            let (acked, is_silent) = match ack_pending {
                // A destination that did not answer one request is not asked again in this pass.
                _ if silent.load(Ordering::Relaxed) => return stream::iter(Vec::new()),
                // The purge reaches the destination by itself, and its client is told how many blobs it deleted there.
                true if self.purges.is_recent(&mailbox) => return stream::iter(Vec::new()),
                true => self.forward_each(destination, messages.into_iter().map(|message| (mailbox, message))).await,
                false => match self.fetch(destination, mailbox, messages).await {
                    Ok(acked) => (acked.into_iter().map(|message| (mailbox, message)).collect(), false),
                    // An error concerns only these messages; requests for others may succeed.
                    Err(error) => (Vec::new(), error.is_silence()),
                },
            };
            silent.fetch_or(is_silent, Ordering::Relaxed);
            stream::iter(acked)
        });
        stream::iter(asked).buffer_unordered(MAX_CONCURRENT).flatten().collect().await
    }

    /// Forwards acknowledgments to a destination until it stops answering. Returns the confirmed messages, and whether
    /// it stopped answering.
    pub async fn forward_each(
        &self,
        destination: &Bytes,
        messages: impl Iterator<Item = AckedMessage>,
    ) -> (Vec<AckedMessage>, bool) {
        let mut confirmed = Vec::new();
        for (mailbox, message) in messages {
            let forwarded = match self.author_of(mailbox, message).await {
                Ok(author) => {
                    let ack = Ack { mailbox, message, receipts: Receipts::None, author: author.as_ref() };
                    self.forward_one(destination, ack).await
                }
                Err(error) => Err(AskError::Failed(error.to_string())),
            };
            match forwarded {
                Ok(()) => confirmed.push((mailbox, message)),
                Err(error) if error.is_silence() => return (confirmed, true),
                // The error concerns this message only.
                Err(error) => tracing::debug!(%error, "could not forward acknowledgment of a moved blob; will retry"),
            }
        }
        (confirmed, false)
    }

    async fn forward_one(&self, destination: &Bytes, ack: Ack<'_>) -> Result<(), AskError> {
        let failed = |error: StoreError| AskError::Failed(error.to_string());
        // The author had no right to the mailbox, so the other store must keep the blob for the key that owns the name.
        if self.is_void(ack.author).await.map_err(failed)? {
            return Ok(());
        }
        match Target::cluster_in(destination) {
            Some(cluster) => ack_result(self.ask(&cluster, ack.request()).await).map(drop),
            // The blob is on another node of this cluster. If no live node knew the message, that one may be away.
            None => {
                let confirmed = self.nodes.acknowledge_in_cluster(ack).await;
                let is_away = !confirmed.result.is_known()
                    && !self.unconfirmed_stores(&confirmed).await.map_err(failed)?.is_empty();
                confirmed.by_all(&self.nodes.other_stores())?;
                if is_away { Err(AskError::Failed("a node that may have the blob is away".to_owned())) } else { Ok(()) }
            }
        }
    }

    /// Asks a federated cluster, or the other stores of this one, which of these messages are acknowledged there.
    async fn fetch(
        &self,
        destination: &Bytes,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
    ) -> Result<Vec<MessageKey>, AskError> {
        let Some(cluster) = Target::cluster_in(destination) else {
            // The entries of a node that is being evacuated end with it.
            if self.context.is_draining() {
                return Ok(Vec::new());
            }
            return Ok(self.look_up_elsewhere(mailbox, &messages).await.acknowledged.into_iter().collect());
        };
        match self.ask(&cluster, convert::known_request(mailbox, &messages)).await? {
            reply::Body::MailDone(known) => {
                let acked = convert::messages_from(&known.messages);
                Ok(acked.into_iter().filter(|message| messages.contains(message)).collect())
            }
            _ => Err(unexpected_reply()),
        }
    }

    async fn ask(&self, cluster: &ClusterName, body: Body) -> Result<reply::Body, AskError> {
        self.context.federation().ok_or(LinkRefused::Gone)?.ask(cluster, None, body, FORWARD_TIMEOUT).await
    }

    async fn end_forwarding(&self, acked: Vec<AckedMessage>) -> Result<(), StoreError> {
        if !acked.is_empty() {
            let memory = self.context.config.dedup_memory;
            self.store.blobs.end_forwarding(acked.clone(), self.context.moment(), memory).await?;
            for (mailbox, _) in acked {
                // A reading of the store may miss an entry that is replaced meanwhile.
                self.store.list(Topic::Tombstones, mailbox);
                self.store.moves.targets.invalidate(&mailbox);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::tests::{bind, context};
    use crate::parts::Parts;
    use crate::purges::Subject;
    use waystation_cluster::proto::MailAuthor;
    use waystation_domain::mailbox::{Quota, SenderKey};
    use waystation_domain::principal::Principal;
    use waystation_store::{ForwardedBlob, Mailboxes, MemoryMailboxes, MemoryRecords, NewBlob, Put, Records};

    #[tokio::test]
    async fn moved_blobs_of_a_purged_mailbox_are_left_to_the_purge_which_counts_them() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, store, purges, acks, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let (purged, other) = (MailboxKey::blobs("purged"), MailboxKey::blobs("other"));
        let message = MessageKey::of("s", "r", "m");
        for mailbox in [purged, other] {
            let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
            let blob =
                NewBlob { mailbox, message, rank: 0, from: SenderKey([1; 16]), header, receipt, body, lifetime: None };
            let put = blobs.put(blob, Quota::UNLIMITED, context.moment()).await;
            let Ok(Put::Stored(id)) = put else { panic!("{put:?}") };
            let moved = vec![ForwardedBlob { mailbox, id, remote_id: id }];
            blobs.forward(moved, Bytes::new(), context.moment()).await.unwrap();
        }
        purges.purge(Subject::Mailbox(purged), None).await.unwrap();
        store.acknowledge(other, message).await.unwrap();
        acks.exchange(None).await.unwrap();
        let open = async |mailbox| store.moved_blobs(mailbox, 1).await.unwrap().len();
        assert_eq!((open(purged).await, open(other).await), (1, 0));
    }

    #[tokio::test]
    async fn moved_blobs_that_a_stranger_has_deleted_are_not_hidden_from_the_owner() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, purges, acks, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let message = MessageKey::of("s", "r", "m");
        for name in ["acknowledged", "purged"] {
            let mailbox = MailboxKey::blobs(name);
            let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
            let blob =
                NewBlob { mailbox, message, rank: 0, from: SenderKey([1; 16]), header, receipt, body, lifetime: None };
            let Ok(Put::Stored(id)) = blobs.put(blob, Quota::UNLIMITED, context.moment()).await else { panic!() };
            let moved = vec![ForwardedBlob { mailbox, id, remote_id: id }];
            blobs.forward(moved, "elsewhere".into(), context.moment()).await.unwrap();
            let author = Some(MailAuthor { name: name.to_owned(), ..MailAuthor::default() });
            let ack = Ack { mailbox, message, receipts: Receipts::None, author: author.as_ref() };
            match name {
                "purged" => assert_eq!(purges.purge(Subject::Mailbox(mailbox), author).await, Ok(0)),
                _ => assert!(acks.acknowledge(ack).await.is_ok()),
            }
            let is_hidden = async || !acks.look_up_here(mailbox, vec![message]).await.unwrap().acknowledged.is_empty();
            assert!(is_hidden().await, "{name}");
            bind(&context, &Principal::mailbox_client(name), 1, 1).await;
            assert!(!is_hidden().await, "{name}");
        }
    }
}
