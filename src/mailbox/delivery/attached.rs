//! Delivers blobs that have come [attached](Attached) to their announcement, in place of a page of their holder.

use std::sync::Arc;

use super::holders::{Marks, is_fresh};
use super::memory::admit_attached;
use super::{Delivery, Recipient, Stop};
use crate::domain::mailbox::MailboxKey;
use crate::mailbox::session::{Attached, Holder, Location, MailboxKind};
use crate::runtime::time;
use crate::store::StoredBlob;

impl Delivery {
    /// Like [`Delivery::blob_stored`], and gives the sessions the blob itself.
    pub fn attach(self: &Arc<Self>, mailbox: MailboxKey, attached: Attached) {
        // Earlier blobs of the mailbox may have moved away, and only a page tells its reader where to.
        if !self.store.moves.recent(&mailbox).is_empty() {
            return self.blob_stored(mailbox, attached.blob.position, false);
        }
        self.wake_all_with(mailbox, None, &attached);
        self.nodes.announce_attached(mailbox, attached);
    }

    /// Wakes this node's sessions of a mailbox with a new blob of another store, or of its own (`None`).
    pub fn wake_all_with(self: &Arc<Self>, mailbox: MailboxKey, location: Option<&Location>, attached: &Attached) {
        for session in self.sessions.of(&mailbox) {
            // Another cluster cannot tell a message of version zero to a device from a blob.
            if session.kind_of(&mailbox) == MailboxKind::Devices {
                return self.wake_all(mailbox, location, Some(attached.blob.position), false);
            }
            // A session that gets no deliveries would keep the blob in memory.
            let reads = !session.who.send_only && session.may_read_now(MailboxKind::Blobs);
            match admit_attached(&session, attached).filter(|_| reads) {
                Some(attached) => session.delivery.lock().add_attached(location, &attached),
                None => drop(session.delivery.lock().add_holder(location, MailboxKind::Blobs)),
            }
            self.wake(&session);
        }
    }

    /// Delivers the attached blobs if they are all that the session lacks. Otherwise their holders are read next.
    pub(super) async fn deliver_attached(self: &Arc<Self>, to: Recipient<'_>) -> Result<(), Stop> {
        let (mut batch, is_next) = to.session.delivery.lock().take_attached();
        if batch.is_empty() {
            return Ok(());
        }
        let is_usable = is_next
            && self.has_all_consents(to, &batch).await
            && self.is_as_good_as_a_page(to, &batch)
            && !self.needs_clock(to, &batch).await;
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

    async fn has_all_consents(&self, to: Recipient<'_>, batch: &[(Holder, StoredBlob)]) -> bool {
        for (holder, _) in batch {
            if !self.nodes.has_consent_of(to.session, to.kind, *holder).await {
                return false;
            }
        }
        true
    }

    /// Whether a distant blob may be older than a purge. A page tells its holder's clock, which usually rules that out
    /// in fewer round trips than repeating the purge takes.
    async fn needs_clock(&self, to: Recipient<'_>, batch: &[(Holder, StoredBlob)]) -> bool {
        let is_distant = batch.iter().any(|(holder, _)| to.session.delivery.lock().is_distant(*holder));
        is_distant && !matches!(self.missed_purge(to, batch).await, Ok(None))
    }

    /// A blob may have been purged, or have expired, since it was announced. So it must be younger than the time for
    /// which this node remembers recent purges, and its holder must be one that may be read.
    fn is_as_good_as_a_page(&self, to: Recipient<'_>, batch: &[(Holder, StoredBlob)]) -> bool {
        let now = time::now();
        let is_readable = |holder| holder == Holder::Here || self.nodes.readable_holder(to.session, holder).is_some();
        batch.iter().all(|(holder, blob)| is_fresh(blob.position.id, now) && is_readable(*holder))
            && !self.purges.may_be_recent(&to.mailbox)
    }
}
