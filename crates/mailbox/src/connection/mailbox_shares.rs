//! Stores a blob within its sender's share of the mailbox, so that a few heavy senders never shut out the others.
//!
//! Two rules depend on what a sender has waiting: the keys of one address have a single share, and the last tenth of a
//! mailbox is shared by the rule of [`fair_share`](waystation_domain::fair_share). Reading that from the store would
//! delay every blob. So a put first assumes the worst about its sender, and only a blob that finds no room on those
//! terms is decided by the store's exact counts.

use std::sync::Arc;

use tokio::sync::Mutex;

use super::address_share::{AddressShare, Writer};
use crate::context::Context;
use crate::local_store::LocalStore;
use crate::session::Turn;
use waystation_domain::address::AddressKey;
use waystation_domain::mailbox::{MailboxKey, Quota, QuotaExceeded, SenderKey, Usage, charge};
use waystation_store::{NewBlob, Put, StoreError, Tail};

/// The shares of all mailboxes in this node's store.
pub struct MailboxShares {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    addresses: AddressShare,
    /// Keeps two puts from deciding on the same counts. The locks are striped by the first byte of the mailbox's key.
    deciding: [Mutex<()>; 256],
}

impl MailboxShares {
    pub fn new(context: &Arc<Context>, store: &Arc<LocalStore>) -> Self {
        let (addresses, deciding) = (AddressShare::new(context.config.ttl), std::array::from_fn(|_| Mutex::new(())));
        Self { context: context.clone(), store: store.clone(), addresses, deciding }
    }

    /// Writes a blob to the store, in order with the connection's other blobs. If `from` is given, the blob counts
    /// against that address's share of the mailbox. A stored blob is durable on return.
    pub async fn put(
        &self,
        from: Option<AddressKey>,
        blob: NewBlob,
        quota: Quota,
        turn: Turn,
    ) -> (Result<Put, StoreError>, Option<Tail>) {
        let writer = from.filter(|_| has_shares(&quota)).map(|from| (from, blob.mailbox));
        let fits = self.begin(writer, &blob, &quota);
        let cautious = only_if(fits, self.context.fair(quota, Usage::MAX));
        // Nothing may wait before this put, except in `Turn::prepare`: the store keeps the order in which puts start.
        let attempt = self.store.blobs.put_in_order(&blob, cautious, self.context.moment(), turn.is_held()).await;
        self.end(writer.filter(|_| fits), &blob, matches!(attempt, Ok(Some((Put::Stored(_), _)))));
        match attempt {
            Ok(Some((put, tail))) => (Ok(put), tail),
            Ok(None) => {
                turn.wait().await;
                (Box::pin(self.put_by_counts(writer, blob, quota)).await, None)
            }
            Err(error) => (Err(error), None),
        }
    }

    async fn put_by_counts(&self, writer: Option<Writer>, blob: NewBlob, quota: Quota) -> Result<Put, StoreError> {
        let blobs = &self.store.blobs;
        // A put searches only a part of the mailbox for expired blobs, and the sweep finds the rest.
        self.store.sweeps.request();
        if !has_shares(&quota) {
            return blobs.put(blob, quota, self.context.moment()).await;
        }
        let _deciding = self.deciding[usize::from(blob.mailbox.0[0])].lock().await;
        let before = blobs.mailbox_usage(blob.mailbox).await?;
        let put = self.decide(writer, &blob, quota, before).await?;
        if !put.lacks_room_in_mailbox() {
            return Ok(put);
        }
        // The counts included expired blobs, which the refused put has deleted.
        let after = blobs.mailbox_usage(blob.mailbox).await?;
        if after.blobs < before.blobs { self.decide(writer, &blob, quota, after).await } else { Ok(put) }
    }

    /// Reads what the blob's sender has in a mailbox that holds `mailbox`, and stores the blob if both rules allow it.
    async fn decide(
        &self,
        writer: Option<Writer>,
        blob: &NewBlob,
        quota: Quota,
        mailbox: Usage,
    ) -> Result<Put, StoreError> {
        let fair = self.context.fair(quota, self.held(writer, blob.mailbox, blob.from).await?);
        let fits = !fair.is_mailbox_exceeded(mailbox.plus(charge(blob.body.len()))) && self.begin(writer, blob, &quota);
        let put = self.store.blobs.put(blob.clone(), only_if(fits, quota), self.context.moment()).await;
        self.end(writer.filter(|_| fits), blob, matches!(put, Ok(Put::Stored(_))));
        put
    }

    /// Returns the limit of a mailbox that a blob of `charge` bytes would exceed, if any.
    pub async fn exceeded(
        &self,
        from: Option<AddressKey>,
        mailbox: MailboxKey,
        sender: SenderKey,
        charge: u64,
    ) -> Result<Option<QuotaExceeded>, StoreError> {
        let _deciding = self.deciding[usize::from(mailbox.0[0])].lock().await;
        let held = self.held(from.map(|from| (from, mailbox)), mailbox, sender).await?;
        let all = self.store.blobs.mailbox_usage(mailbox).await?.plus(charge);
        let quota = self.context.quota();
        let is_unfair = self.context.fair(quota, held).is_mailbox_exceeded(all);
        let exceeded = quota.exceeded_by(all, held.plus(charge), Usage::default());
        // The counts include expired blobs, which must be gone when the sender asks again.
        Ok(exceeded.or(is_unfair.then_some(QuotaExceeded::Sender)).inspect(|_| self.store.sweeps.request()))
    }

    /// Reads what a sender and the other keys of its address have in a mailbox. The caller must hold `deciding`.
    async fn held(&self, writer: Option<Writer>, mailbox: MailboxKey, sender: SenderKey) -> Result<Usage, StoreError> {
        let snapshot = writer.map(|writer| (writer, self.addresses.snapshot(writer)));
        let mut keys = snapshot.as_ref().map(|(_, count)| count.keys.to_vec()).unwrap_or_default();
        if !keys.contains(&sender) {
            keys.push(sender);
        }
        let usages = self.store.blobs.sender_usage(mailbox, keys).await?;
        if let Some((writer, count)) = &snapshot {
            self.addresses.correct(*writer, count, &usages);
        }
        Ok(usages.into_iter().sum())
    }

    fn begin(&self, writer: Option<Writer>, blob: &NewBlob, quota: &Quota) -> bool {
        writer.is_none_or(|writer| self.addresses.begin(writer, blob.from, charge(blob.body.len()), quota))
    }

    fn end(&self, writer: Option<Writer>, blob: &NewBlob, is_stored: bool) {
        if let Some(writer) = writer {
            self.addresses.end(writer, blob.from, charge(blob.body.len()), is_stored);
        }
    }
}

fn has_shares(quota: &Quota) -> bool {
    quota.sender_blobs.or(quota.sender_bytes).is_some()
}

/// Returns a quota without any share, unless the blob `fits`. The store is asked even for a blob that does not, because
/// the repeat of a stored message must still be answered `Stored`.
fn only_if(fits: bool, quota: Quota) -> Quota {
    if fits { quota } else { Quota { sender_blobs: Some(0), ..quota } }
}
