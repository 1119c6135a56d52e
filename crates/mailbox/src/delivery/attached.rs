//! The fast path for a recipient that is online: delivers blobs that arrived [attached](Attached) to their
//! announcement, without reading a page from their holder.
//!
//! Attached blobs are used only if reading the holder would certainly give the same result. In case of doubt they are
//! dropped, and the holder is read as usual.

use std::sync::Arc;

use super::holders::{Marks, is_fresh};
use super::memory::admit_attached;
use super::{Delivery, Recipient, Stop};
use crate::session::{Attached, Holder, Location, MailboxKind};
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_store::StoredBlob;

impl Delivery {
    /// Like [`Delivery::blob_stored`], but sends the blob along with the announcement.
    pub fn attach(self: &Arc<Self>, mailbox: MailboxKey, attached: Attached) {
        // Only a page tells the reader where earlier blobs of the mailbox have moved.
        if self.store.moves.targets.contains_key(&mailbox) {
            return self.blob_stored(mailbox, attached.blob.position, false);
        }
        self.wake_all_with(mailbox, None, &attached);
        self.nodes.announce_attached(mailbox, attached);
    }

    /// Hands an attached blob to this node's sessions of a mailbox, and wakes them. `location` is the blob's store, or
    /// `None` for this node's store.
    pub fn wake_all_with(self: &Arc<Self>, mailbox: MailboxKey, location: Option<&Location>, attached: &Attached) {
        for session in self.sessions.of(&mailbox) {
            // Device messages are never delivered as attached blobs. A federated cluster may attach one anyway, because
            // a device message of version zero looks like an ordinary blob to it.
            if session.kind_of(&mailbox) == MailboxKind::Devices {
                return self.wake_all(mailbox, location, Some(attached.blob.position), false);
            }
            // Do not give the blob to a session that will not deliver it, or it would stay in memory.
            let reads = !session.who.send_only && session.may_read_now(MailboxKind::Blobs);
            match admit_attached(&session, attached).filter(|_| reads) {
                Some(attached) => session.delivery.lock().add_attached(location, &attached),
                None => drop(session.delivery.lock().add_holder(location, MailboxKind::Blobs)),
            }
            self.wake(&session);
        }
    }

    /// Delivers the session's attached blobs if no other blob has to come first. Otherwise drops them, and marks their
    /// holders to be read.
    pub(super) async fn deliver_attached(self: &Arc<Self>, to: Recipient<'_>) -> Result<(), Stop> {
        let (mut batch, is_next) = to.session.delivery.lock().take_attached();
        if batch.is_empty() {
            return Ok(());
        }
        let is_usable = is_next
            && self.has_all_consents(to, &batch).await
            && self.is_still_deliverable(to, &batch)
            && !self.may_predate_purge(to, &batch).await;
        let sent = if is_usable { self.send_attached(to, &mut batch).await } else { Ok(()) };
        let mut state = to.session.delivery.lock();
        if is_usable && sent.is_ok() {
            self.context.metrics.mailbox.attached.inc_by(batch.len() as u64);
            batch.iter().for_each(|(holder, blob)| state.advance(to.kind, *holder, blob.position));
        } else {
            batch.iter().for_each(|(holder, _)| state.interrupted(to.kind, *holder));
        }
        sent
    }

    /// Sends a batch of attached blobs. If the batch is a single blob, its delivery mark may wait for the
    /// acknowledgment.
    async fn send_attached(
        self: &Arc<Self>,
        to: Recipient<'_>,
        batch: &mut [(Holder, StoredBlob)],
    ) -> Result<(), Stop> {
        let ack = match batch {
            [(_, lone)] => to.session.delivery.lock().expect_ack(lone.position.id.message()),
            _ => None,
        };
        self.send_batch(to, batch, ack.map_or(Marks::MayBeUnanswered, Marks::Delayed)).await
    }

    /// Whether every federated cluster with a blob in the batch has confirmed that no other key owns the mailbox there.
    async fn has_all_consents(&self, to: Recipient<'_>, batch: &[(Holder, StoredBlob)]) -> bool {
        for (holder, _) in batch {
            if !self.nodes.has_consent_of(to.session, to.kind, *holder).await {
                return false;
            }
        }
        true
    }

    /// Whether the batch has a blob from a federated cluster, and may predate a purge. The caller then reads a page
    /// instead. A page carries its holder's clock, which usually settles the question in fewer round trips than
    /// resending the purge.
    async fn may_predate_purge(&self, to: Recipient<'_>, batch: &[(Holder, StoredBlob)]) -> bool {
        let is_distant = batch.iter().any(|(holder, _)| to.session.delivery.lock().is_distant(*holder));
        is_distant && !matches!(self.missed_purge(to, batch).await, Ok(None))
    }

    /// Whether the blobs cannot have been purged or have expired since they were announced. Each blob must be young
    /// enough that this node would still remember a purge of it, and its holder must be readable.
    fn is_still_deliverable(&self, to: Recipient<'_>, batch: &[(Holder, StoredBlob)]) -> bool {
        let now = time::now();
        let is_readable = |holder| holder == Holder::Here || self.nodes.readable_holder(to.session, holder).is_some();
        batch.iter().all(|(holder, blob)| is_fresh(blob.position.id, now, self.max_age()) && is_readable(*holder))
            && !self.purges.may_be_recent(&to.mailbox)
    }
}

#[cfg(test)]
mod tests;
