//! Keeps blobs of other stores from being delivered if this node knows a purge that their holder has missed.
//!
//! Only the holder can tell whether a blob came before a purge, because its clock has dated the blob. So this node never
//! hides one. If a blob may be older than the purge, it sends the holder that purge, and reads the pages again.

use std::sync::Arc;

use futures::future::join_all;

use super::{Delivery, Recipient, Stop};
use crate::cluster::proto::MailPurge;
use crate::domain::clock::Millis;
use crate::mailbox::purges::Subject;
use crate::mailbox::session::{Holder, Holders, MailboxKind};
use crate::store::{StoreError, StoredBlob};

impl Delivery {
    /// Fails with [`Stop::Stale`] if the batch may have purged blobs. Usually this reads one record and sends nothing.
    pub(super) async fn check_purges(
        self: &Arc<Self>,
        to: Recipient<'_>,
        batch: &[(Holder, StoredBlob)],
    ) -> Result<(), Stop> {
        if batch.iter().all(|(holder, _)| *holder == Holder::Here) {
            return Ok(());
        }
        let found = match self.context.cluster.unless_stalled(self.missed_purge(to, batch)).await {
            Ok(found) => found,
            Err(stalled) => return self.check_dates(to, batch, stalled.last_answer),
        };
        let purge = match found {
            Ok(Some(purge)) => purge,
            Ok(None) => return Ok(()),
            // A damaged record must not hold up the mailbox for good.
            Err(error) if error.is_damage() => {
                self.context.store_failed("purges", &error);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        join_all(suspects(to, batch, &purge).into_iter().map(|holder| self.send_purge(to, holder, &purge))).await;
        Err(Stop::Stale)
    }

    /// Stands in for the records while this node's database does not answer. The node can have known of no purge after
    /// the last answer, so later blobs pass, and the holders of earlier ones wait.
    fn check_dates(
        self: &Arc<Self>,
        to: Recipient<'_>,
        batch: &[(Holder, StoredBlob)],
        last_answer: Millis,
    ) -> Result<(), Stop> {
        let waiting = suspects(to, batch, &MailPurge { until_ms: last_answer.0, ..MailPurge::default() });
        waiting.iter().for_each(|holder| self.leave_out(to, *holder));
        if waiting.is_empty() { Ok(()) } else { Err(Stop::Stale) }
    }

    /// Returns the latest purge that may still have to delete a blob of the batch.
    pub(super) async fn missed_purge(
        &self,
        to: Recipient<'_>,
        batch: &[(Holder, StoredBlob)],
    ) -> Result<Option<MailPurge>, StoreError> {
        let subject = match to.kind {
            MailboxKind::Blobs => Subject::Mailbox(to.mailbox),
            MailboxKind::Devices => Subject::Devices(&to.session.who.client_id),
        };
        self.purges.latest(subject, |purge| !suspects(to, batch, purge).is_empty()).await
    }

    async fn send_purge(self: &Arc<Self>, to: Recipient<'_>, holder: Holder, purge: &MailPurge) {
        let is_applied = match self.nodes.holder(to.session, holder) {
            Some((remote, store)) => self.purges.send(&remote, Some(&store), purge).await.is_ok(),
            None => false,
        };
        match is_applied {
            true => to.session.delivery.lock().purge_applied(to.kind, holder, purge.epoch),
            false => self.leave_out(to, holder),
        }
    }
}

/// Returns the holders of those blobs in a batch that the purge may still have to delete.
fn suspects(to: Recipient<'_>, batch: &[(Holder, StoredBlob)], purge: &MailPurge) -> Holders {
    let state = to.session.delivery.lock();
    let mut holders = Holders::new();
    for (holder, blob) in batch {
        let (time, until) = (blob.position.id.time(), Millis(purge.until_ms));
        if !holders.contains(holder) && state.may_be_purged(to.kind, *holder, time, (until, purge.epoch)) {
            holders.push(*holder);
        }
    }
    holders
}
