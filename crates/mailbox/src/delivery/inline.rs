//! The fast path for a recipient that is online: delivers blobs that arrived [inline](Inline) with their
//! announcement, without reading a page from their holder.
//!
//! Inline blobs are used only if reading the holder would certainly give the same result. In case of doubt they are
//! dropped, and the holder is read as usual.

use std::sync::Arc;

use super::holders::{Marks, is_fresh};
use super::memory::admit_inline;
use super::{Delivery, Recipient, Stop};
use crate::author;
use crate::session::{Holder, Inline, Location, MailboxKind, Session};
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_store::StoredBlob;

impl Delivery {
    /// Like [`Delivery::blob_stored`], but sends the blob along with the announcement.
    pub fn attach(self: &Arc<Self>, mailbox: MailboxKey, inline: Inline) {
        // Only a page tells the reader where earlier blobs of the mailbox have just moved.
        if !self.store.moves.recent(&mailbox).is_empty() {
            return self.blob_stored(mailbox, inline.blob.position, false);
        }
        self.wake_all_with(mailbox, None, &inline);
        self.nodes.announce_inline(mailbox, inline);
    }

    /// Hands an inline blob to this node's sessions of a mailbox, and wakes them. `location` is the blob's store, or
    /// `None` for this node's store.
    pub fn wake_all_with(self: &Arc<Self>, mailbox: MailboxKey, location: Option<&Location>, inline: &Inline) {
        for session in self.sessions.of(&mailbox) {
            // Device messages are never delivered as inline blobs. A federated cluster may inline one anyway, because
            // a device message of version zero looks like an ordinary blob to it.
            if session.kind_of(&mailbox) == MailboxKind::Devices {
                return self.wake_all(mailbox, location, Some(inline.blob.position), false);
            }
            // Do not give the blob to a session that will not deliver it, or it would stay in memory.
            let reads = !session.who.send_only
                && session.may_read_now(MailboxKind::Blobs)
                && (location.is_none() || self.is_sure_of_owner(&session, inline));
            match admit_inline(&session, inline).filter(|_| reads) {
                Some(inline) => session.delivery.lock().add_inline(location, &inline),
                None => drop(session.delivery.lock().add_holder(location, MailboxKind::Blobs)),
            }
            self.wake(&session);
        }
    }

    /// Whether the holder of an inline blob would give it to this session too. The holder may have a binding that has
    /// not arrived here yet, which it checks only when it is asked for a page.
    fn is_sure_of_owner(&self, session: &Session, inline: &Inline) -> bool {
        author::is_beyond_doubt(session, MailboxKind::Blobs)
            || (!inline.is_for_key && self.context.cluster.claims.has_all())
    }

    /// Delivers the session's inline blobs if no other blob has to come first. Otherwise drops them, and marks their
    /// holders to be read.
    pub(super) async fn deliver_inline(self: &Arc<Self>, to: Recipient<'_>) -> Result<(), Stop> {
        let (mut batch, is_next) = to.session.delivery.lock().take_inline();
        if batch.is_empty() {
            return Ok(());
        }
        let is_usable = is_next
            && self.has_all_consents(to, &batch).await
            && self.is_still_deliverable(to, &batch)
            && !self.may_predate_purge(to, &batch).await;
        let sent = if is_usable { self.send_inline(to, &mut batch).await } else { Ok(()) };
        let mut state = to.session.delivery.lock();
        if is_usable && sent.is_ok() {
            self.context.metrics.mailbox.inline.inc_by(batch.len() as u64);
            batch.iter().for_each(|(holder, blob)| state.advance(to.kind, *holder, blob.position));
        } else {
            batch.iter().for_each(|(holder, _)| state.interrupted(to.kind, *holder));
        }
        sent
    }

    /// Sends a batch of inline blobs. If the batch is a single blob, its delivery mark may wait for the
    /// acknowledgment.
    async fn send_inline(self: &Arc<Self>, to: Recipient<'_>, batch: &mut [(Holder, StoredBlob)]) -> Result<(), Stop> {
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
    /// enough that this node would still remember a purge of it, and its holder must be live.
    fn is_still_deliverable(&self, to: Recipient<'_>, batch: &[(Holder, StoredBlob)]) -> bool {
        let now = time::now();
        let is_live = |holder| holder == Holder::Here || self.nodes.holder(to.session, holder).is_some();
        batch.iter().all(|(holder, blob)| is_fresh(blob.position.id, now, self.max_age()) && is_live(*holder))
            && !self.purges.may_be_recent(&to.mailbox)
    }
}

#[cfg(test)]
mod tests;
