//! Prevents the delivery of purged blobs from a holder that has missed the purge, for example because it was down.
//!
//! A blob's timestamp comes from its holder's clock, so only the holder can tell for certain whether the blob predates
//! a purge. This node therefore never filters blobs itself. If a blob may predate a purge that this node knows, the
//! node sends the purge to the holder, and then reads the pages again.

use std::sync::Arc;

use futures::future::join_all;

use super::{Delivery, Recipient, Stop};
use crate::session::{Holder, Holders};
use waystation_cluster::proto::MailPurge;
use waystation_domain::clock::Millis;
use waystation_store::{StoreError, StoredBlob};

impl Delivery {
    /// Checks a batch against the mailbox's recorded purges. If a holder may have missed one, sends it the purge and
    /// fails with [`Stop::Stale`]. Usually this costs one read of a record and no request.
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
            Err(stalled) => return self.check_while_stalled(to, batch, stalled.last_answer),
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
        join_all(unpurged_holders(to, batch, &purge).into_iter().map(|holder| self.send_purge(to, holder, &purge)))
            .await;
        Err(Stop::Stale)
    }

    /// Checks a batch while this node's database is stalled and the purge records cannot be read. It assumes the worst
    /// case, a purge at the time of the database's last answer. Newer blobs are delivered, and the holders of older
    /// blobs are retried later.
    fn check_while_stalled(
        self: &Arc<Self>,
        to: Recipient<'_>,
        batch: &[(Holder, StoredBlob)],
        last_answer: Millis,
    ) -> Result<(), Stop> {
        let waiting = unpurged_holders(to, batch, &MailPurge { until_ms: last_answer.0, ..MailPurge::default() });
        waiting.iter().for_each(|holder| self.leave_out(to.session, to.kind, *holder));
        if waiting.is_empty() { Ok(()) } else { Err(Stop::Stale) }
    }

    /// Returns the latest purge that may apply to a blob in the batch, and that the blob's holder has not confirmed.
    pub(super) async fn missed_purge(
        &self,
        to: Recipient<'_>,
        batch: &[(Holder, StoredBlob)],
    ) -> Result<Option<MailPurge>, StoreError> {
        self.purges.latest(to.subject(), |purge| !unpurged_holders(to, batch, purge).is_empty()).await
    }

    /// Sends a purge to a holder and records its confirmation. A holder that does not confirm is retried after a
    /// backoff.
    async fn send_purge(self: &Arc<Self>, to: Recipient<'_>, holder: Holder, purge: &MailPurge) {
        let is_applied = match self.nodes.holder(to.session, holder) {
            Some((remote, store)) => self.purges.send(&remote, Some(&store), purge).await.is_ok(),
            None => false,
        };
        match is_applied {
            true => to.session.delivery.lock().purge_applied(to.kind, holder, purge.epoch),
            false => self.leave_out(to.session, to.kind, holder),
        }
    }
}

/// Returns the holders that have not confirmed a purge, and have a blob in the batch that may predate it.
fn unpurged_holders(to: Recipient<'_>, batch: &[(Holder, StoredBlob)], purge: &MailPurge) -> Holders {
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
