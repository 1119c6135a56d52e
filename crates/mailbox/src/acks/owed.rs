//! Acknowledgments that are *owed* to a store or a federated cluster, because it may have the blob and has not
//! answered.
//!
//! This is the only place that repeats an acknowledgment. Each is a durable record until its target has confirmed it,
//! or the blob has expired. The records are of the same kind as tombstones, so they are handed on like these when nodes
//! come and go, and every node that has one sends it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use prost::Message;

use super::{Acks, Requester};
use crate::local_store::Target;
use crate::nodes::{Ack, AckResult, ack_result};
use waystation_cluster::links::AskError;
use waystation_cluster::proto::{MailAck, SharedRecord};
use waystation_cluster::replicated_records::SharedKind;
use waystation_cluster::roll::{DOWN, Roll};
use waystation_domain::digest;
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_store::{StoreError, Write};

/// Retry delays, from first to longest, after a target has failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// The number of acknowledgments that are sent to one target at a time.
pub(super) const PARALLEL: usize = 32;

impl Acks {
    /// Returns the targets that may have a message which none in the roll knew. Returns none if the quota of tombstones
    /// is used up.
    pub async fn unconfirmed(
        &self,
        mailbox: MailboxKey,
        roll: &Roll<AckResult>,
        by: Requester,
    ) -> Result<Vec<Target>, StoreError> {
        let owed = self.context.cluster.roll.owed(roll).await?;
        if !owed.is_empty()
            && let Err(exceeded) = self.quota.check(mailbox, by)
        {
            self.context.metrics.refuse(&self.context.metrics.mailbox.tombstones_refused, &exceeded, None);
            return Ok(Vec::new());
        }
        Ok(owed)
    }

    /// Owes an acknowledgment to these targets. Durable on return.
    pub async fn owe(&self, ack: Ack<'_>, targets: &[Target]) -> Result<(), StoreError> {
        try_join_all(targets.iter().map(async |target| {
            let tombstone = self.tombstone(ack);
            let (id, value) = (prefix(target) + &tombstone.id, ack.encode().encode_to_vec().into());
            self.context.cluster.records.merge(&SharedRecord { id, value, tag: String::new(), ..tombstone }).await?;
            self.owed.request(target.clone());
            Ok::<_, StoreError>(())
        }))
        .await
        .map(drop)
    }

    /// Sends a target what it is owed, because its link is new.
    pub fn send_owed_to(&self, target: Target) {
        self.owed.restart(target);
    }

    /// Sends what is owed, until the node stops. At each interval it looks for records that other nodes have written,
    /// which takes no frame unless there are any.
    pub async fn keep_sending(self: &Arc<Self>, interval: Duration) {
        let look = async {
            loop {
                let cluster = &self.context.cluster;
                let (view, in_doubt) = (cluster.nodes(), cluster.roll.now().in_doubt);
                let stores = view.stores().map(|member| Target::Store(member.store.clone()));
                let clusters = cluster.federation.linked_clusters().into_iter().map(Target::Cluster);
                stores.filter(|it| !in_doubt.contains(it)).chain(clusters).for_each(|it| self.owed.request(it));
                time::next_tick(interval).await;
            }
        };
        let send = |target: Target| async move {
            let sent = self.send_owed(&target).await;
            sent.inspect_err(|error| self.context.store_failed("forward", error)).unwrap_or(false)
        };
        tokio::join!(self.owed.run(RETRY, send), look);
    }

    /// Returns false if the target must be tried again. One that is down gets its turn with its next link.
    async fn send_owed(self: &Arc<Self>, target: &Target) -> Result<bool, StoreError> {
        let prefix = [&SharedKind::Tombstone.prefix(), prefix(target).as_bytes()].concat();
        let (roll, mut after, mut is_done) = (&self.context.cluster.roll, None, true);
        while roll.route(target).is_some()
            && let Some(page) = self.store.records.next_page(&prefix, &mut after, PARALLEL).await?
        {
            let results = join_all(page.iter().map(|(_, row)| self.send_record(target, row.value.clone()))).await;
            // A store with a loss may still get the blob back, with its volume or from a backup.
            let is_in_doubt = roll.now().in_doubt.contains(target);
            let confirmed =
                page.into_iter().zip(&results).filter(|(_, it)| it.as_ref().is_ok_and(|known| *known || !is_in_doubt));
            let deletes = confirmed.map(|((key, _), _)| Write::Delete { key }).collect();
            self.store.records.apply(deletes, time::now()).await.map(drop)?;
            // Any other error concerns its own message only.
            if results.iter().any(|result| result.as_ref().is_err_and(AskError::is_silence)) {
                return Ok(false);
            }
            is_done &= results.iter().all(Result::is_ok);
        }
        Ok(is_done)
    }

    /// Sends the acknowledgment in a record. Returns false if the target does not know the message.
    async fn send_record(self: &Arc<Self>, target: &Target, record: Bytes) -> Result<bool, AskError> {
        let failed = |error: StoreError| AskError::Failed(error.to_string());
        let ack = SharedRecord::decode(record).and_then(|record| MailAck::decode(record.value)).unwrap_or_default();
        let Some(ack) = Ack::decode(&ack) else { return Ok(true) };
        // The author had no right to the mailbox, so the target must keep the blob for the key that owns the name.
        if self.is_void(ack.author).await.map_err(failed)? {
            return Ok(true);
        }
        let result = match target {
            Target::Store(store) if *store == self.context.cluster.store => self.acknowledge(ack).await.map_err(failed),
            _ => self.send(target, ack).await,
        };
        result.map(AckResult::is_known)
    }

    pub(super) async fn send(&self, target: &Target, ack: Ack<'_>) -> Result<AckResult, AskError> {
        let to = self.context.cluster.roll.route(target).ok_or(DOWN)?;
        ack_result(self.nodes.ask(&to, ack.request()).await)
    }
}

/// The beginning of the ids of a target's records. The id of a tombstone has only hexadecimal digits.
fn prefix(target: &Target) -> String {
    format!("owed/{}/", hex::encode(&digest(&[&target.encode()])[..8]))
}
