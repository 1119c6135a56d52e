//! Merges the mailboxes of a store that this node had before into its present one: first the tombstones and forwarding
//! entries, and then the blobs.
//!
//! A blob is deleted in the former store, if at all, only once the present one has it durably, or knows that it is
//! acknowledged, purged or expired. So the merge may end at any moment, and be repeated.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::try_join_all;

use super::neighbours::BATCH;
use super::receive::Arrival;
use super::{Offload, codec};
use crate::local_store::Target;
use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, Stamp};
use waystation_store::{Import, MAX_MESSAGES, Mailboxes, StoreError, TransferBlob};

/// What becomes of the blobs in the former store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Originals {
    /// Each is deleted once it is merged.
    Deleted,
    /// The former store is only read.
    Kept,
}

impl Offload {
    /// See [`MailboxService::move_blobs_in`](crate::MailboxService::move_blobs_in).
    pub fn move_in<'a>(
        &'a self,
        former: &'a dyn Mailboxes,
        originals: Originals,
        report: &'a mut (dyn FnMut(u64) + Send),
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.move_entries_in(former).await?;
            // The erasure of an attachment's owner is found among the belongings.
            self.store.complete_belongings().await?;
            let devices = self.store.devices().await?;
            let mut after = None;
            let mut last = Stamp::default();
            loop {
                let mut oldest = former.oldest(after, u8::MAX, BATCH, self.context.moment()).await?;
                let now = self.context.moment().now;
                let mut moved = HashMap::<MailboxKey, Vec<MessageKey>>::new();
                for TransferBlob { mailbox, position, .. } in &mut oldest.blobs {
                    position.id = codec::not_ahead(position.id, now, &mut last).unwrap_or(position.id);
                    moved.entry(*mailbox).or_default().push(position.id.message());
                }
                let count = oldest.blobs.len() as u64;
                let client = |blob: &TransferBlob| devices.get(&blob.mailbox).map(|(client, _)| client.as_str());
                try_join_all(oldest.blobs.into_iter().map(|blob| self.move_one_in(client(&blob), blob))).await?;
                if originals == Originals::Deleted {
                    // Without a tombstone: the messages are not acknowledged.
                    let at = self.context.moment();
                    let delete = |(mailbox, messages)| former.ack(mailbox, messages, at, Duration::ZERO);
                    try_join_all(moved.into_iter().map(delete)).await?;
                }
                report(count);
                after = oldest.next;
                if after.is_none() {
                    self.store.moves.set_changed();
                    let cluster = &self.context.cluster;
                    return cluster.roll.seen.forget(&(&cluster.me.node).into()).await;
                }
            }
        })
    }

    async fn move_entries_in(&self, former: &dyn Mailboxes) -> Result<(), StoreError> {
        let mut after = None;
        loop {
            let tombstones = former.tombstones(after, MAX_MESSAGES, self.context.moment()).await?;
            let Some(last) = tombstones.last() else { break };
            after = Some(*last);
            self.import_tombstones(tombstones).await?;
        }
        let mut after = None;
        loop {
            let entries = former.forwarding_entries(None, after, MAX_MESSAGES, self.context.moment()).await?;
            let Some((mailbox, last)) = entries.last() else { return Ok(()) };
            after = Some((*mailbox, last.id.message()));
            // If the present store has the blob, such an entry becomes a tombstone, which passes nothing on.
            for (mailbox, entry) in &entries {
                if let Some(target) = Target::decode(&entry.destination).filter(|_| entry.ack_pending) {
                    self.owe_acks(&target, vec![(*mailbox, entry.id)]).await?;
                }
            }
            self.import_forwarding_entries(entries).await?;
        }
    }

    /// `client`: the owner of the device, for a device mailbox.
    async fn move_one_in(&self, client: Option<&str>, blob: TransferBlob) -> Result<(), StoreError> {
        let arrival = Arrival { blob, client: client.map(str::to_owned), spared_by: Vec::new() };
        let _importing = self.purges.importing.read().await;
        if self.is_purged(&arrival).await? {
            return Ok(());
        }
        // Its sender was told that the blob is stored, so no quota applies.
        match self.store_arrival(&arrival, Quota::UNLIMITED).await? {
            Some(Import::Refused(full)) => Err(StoreError::Write { detail: format!("no room ({full:?})") }),
            _ => Ok(()),
        }
    }
}
