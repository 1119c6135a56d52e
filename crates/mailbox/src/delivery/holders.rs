//! Exchanges with the holders what became of their blobs: which are acknowledged already, and which were delivered.
//! Retries holders that do not answer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::{Delivery, RETRY, Recipient, Stop};
use crate::acks::KnownMessages;
use crate::session::{
    ExpectedAck, Holder, Location, MailboxKind, PendingAck, PendingMarks, QueuedMarks, Receipts, Session,
};
use waystation_cluster::links::AskError;
use waystation_cluster::purges::Subject;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, MessageKey};
use waystation_platform::time;
use waystation_store::{MAX_MESSAGES, StoredBlob};

/// Age from which a stored copy may belong to a message that was acknowledged on another node: the other nodes are
/// asked before it is delivered. Blobs that came since the connection began are delivered without that delay.
const OLD: Duration = Duration::from_secs(1);

/// The same age on a node that is behind with its work, where asking about late blobs would make all others later.
/// Purges count as recent for longer than this.
const OLD_WHEN_BEHIND: Duration = Duration::from_secs(3);

/// How many marks a node that is behind leaves unconfirmed before a delivery waits for their holder. The client's
/// acknowledgments are late then, because they wait behind its own new blobs.
const MARKS_WHEN_BEHIND: usize = 16;

/// How the delivery marks of a batch are sent to other holders. A mark tells a holder that a blob has reached the
/// client, so that the holder sends the receipt `Delivered`.
pub(super) enum Marks {
    /// Send the marks, and wait for the holder's reply.
    Answered,
    /// The marks need no reply, because the holder keeps receipts in order by itself.
    MayBeUnanswered,
    /// Like `MayBeUnanswered`, but first wait briefly for this acknowledgment, which makes the mark unnecessary.
    Delayed(ExpectedAck),
}

impl Delivery {
    /// Returns for how long a new blob needs no questions to other nodes.
    pub(super) fn max_age(&self) -> Duration {
        if self.context.throttle.is_behind() { OLD_WHEN_BEHIND } else { OLD }
    }

    /// Looks up tombstones and other copies of the blobs in the batch that may have been acknowledged or purged on
    /// another connection. Fails with [`Stop::Stale`] while a live node has yet to say which purges it knows.
    pub(super) async fn known_messages(
        self: &Arc<Self>,
        to: Recipient<'_>,
        batch: &[(Holder, StoredBlob)],
    ) -> Result<KnownMessages, Stop> {
        let (now, max_age) = (time::now(), self.max_age());
        let old =
            batch.iter().map(|(_, blob)| blob.position.id).filter(|id| is_old(*id, to.session.opened, now, max_age));
        let old: Vec<_> = old.map(BlobId::message).collect();
        if old.is_empty() {
            return Ok(KnownMessages::default());
        }
        // The erasure of a key covers its routing tokens, also those that the erasing node did not know.
        let who = &to.session.who;
        let subjects = [to.subject(), Subject::Devices(&who.client_id)];
        let count = if to.kind == MailboxKind::Blobs && who.key.is_some() && who.has_token() { 2 } else { 1 };
        // A node that is alone looks up the tombstones that others have left here.
        let known = self.acks.look_up(to.mailbox, old, &subjects[..count]).await?;
        if known.may_be_purged {
            let holders: BTreeSet<_> = batch.iter().map(|(holder, _)| *holder).collect();
            holders.into_iter().for_each(|holder| self.leave_out(to.session, to.kind, holder));
            return Err(Stop::Stale);
        }
        Ok(known)
    }

    /// Waits for the new links to the holders that were left out for lack of one, and then fails with [`Stop::Stale`],
    /// because their blobs may belong before the batch. A node's drain is no outage, so it must not change the order.
    pub(super) async fn await_links(&self, to: Recipient<'_>) -> Result<(), Stop> {
        let relinking = std::mem::take(&mut to.session.delivery.lock().relinking);
        for (cluster, store) in &relinking {
            self.context.cluster.federation.await_link(cluster).await;
            to.session.delivery.lock().add_holder(Some(&Location::Federated(cluster.clone(), store.clone())), to.kind);
        }
        if relinking.is_empty() { Ok(()) } else { Err(Stop::Stale) }
    }

    /// Deletes a copy of a message that is already acknowledged.
    pub(super) fn delete_copy(
        self: &Arc<Self>,
        to: Recipient<'_>,
        holder: Holder,
        message: MessageKey,
        receipts: Receipts,
    ) {
        // A purge is on its way to the other holders, and its client is told how many blobs it has deleted there.
        if holder != Holder::Here && self.purges.is_recent(&to.mailbox) {
            return;
        }
        self.context.metrics.mailbox.copies_deleted.inc();
        let this = self.clone();
        let session = to.session.clone();
        let mailbox = to.mailbox;
        let ack = PendingAck { kind: to.kind, message, receipts };
        self.context.supervisor.spawn_quiet(async move {
            // If this fails, the copy is deleted when the next delivery finds it.
            match holder {
                Holder::Here => drop(this.store.acknowledge(mailbox, message).await),
                Holder::Other(_) => drop(this.nodes.acknowledge_at(&session, holder, ack).await),
            }
        });
    }

    /// Marks blobs as delivered at the nodes that store them. Each node then sends receipts to the senders.
    pub(super) async fn mark_delivered(
        self: &Arc<Self>,
        to: Recipient<'_>,
        mut sent: Vec<(Holder, MessageKey)>,
        marks: Marks,
    ) {
        let needs_answer = matches!(marks, Marks::Answered);
        if let Marks::Delayed(ack) = marks
            && ack.arrives().await
        {
            return;
        }
        // The sort is stable: blobs of one holder keep their order.
        sent.sort_by_key(|(holder, _)| *holder);
        // Acknowledgments wait for this lock, so that a sender gets `Delivered` before `ReceivedByRecipient`.
        let _delivered = to.session.delivered.lock().await;
        let of_holder = sent.chunk_by(|(a, _), (b, _)| a == b);
        join_all(of_holder.map(async |part| {
            let messages: Vec<_> = part.iter().map(|(_, message)| *message).collect();
            match part[0].0 {
                Holder::Here => {
                    // The blob is marked with its acknowledgment, or when it is sent again. While the disk is full, the
                    // blobs behind it are still delivered, and none is delivered twice.
                    if let Err(error) = self.acks.mark_delivered(to.mailbox, messages).await {
                        self.context.store_failed("delivered", &error);
                    }
                }
                holder => {
                    let is_marked = self.mark_in_background(to.session, holder, &messages)
                        || self.mark_next(to.session, holder, &messages, needs_answer).await;
                    if !is_marked {
                        self.leave_out(to.session, to.kind, holder);
                    }
                }
            }
        }))
        .await;
    }

    /// Queues delivery marks for a distant holder, so that the delivery need not wait for the round trip. Returns false
    /// if they cannot be queued, and the caller must send them itself.
    fn mark_in_background(self: &Arc<Self>, session: &Arc<Session>, holder: Holder, messages: &[MessageKey]) -> bool {
        let queued = session.delivery.lock().queue_marks(holder, messages);
        if queued == QueuedMarks::First {
            self.context.until_stopped(self.clone().send_queued_marks(session.clone(), holder));
        }
        queued != QueuedMarks::Refused
    }

    async fn send_queued_marks(self: Arc<Self>, session: Arc<Session>, holder: Holder) {
        let next = || session.delivery.lock().take_queued_marks(holder);
        while let Some(marks) = next() {
            let marked = join_all(marks.chunks(MAX_MESSAGES).map(|part| self.mark_at(&session, holder, part))).await;
            if marked.contains(&false) {
                self.leave_out(&session, MailboxKind::Blobs, holder);
            }
        }
    }

    /// Like [`Delivery::mark_at`], but asks for no reply if the holder has confirmed all earlier marks, because the
    /// client's acknowledgment usually makes the reply unnecessary. Until the acknowledgment arrives, the marks count
    /// as unconfirmed. The next call then waits for a reply, so marks cannot pile up at the holder.
    async fn mark_next(&self, session: &Session, holder: Holder, messages: &[MessageKey], needs_answer: bool) -> bool {
        let unconfirmed = session.delivery.lock().pending_marks(holder).map_or(0, |pending| pending.count());
        let allowed = if self.context.throttle.is_behind() { MARKS_WHEN_BEHIND } else { 0 };
        if needs_answer || unconfirmed > allowed || session.delivery.lock().is_distant(holder) {
            let earlier = session.delivery.lock().pending_marks(holder).map(PendingMarks::take).unwrap_or_default();
            let all = [&earlier, messages].concat();
            // Marks that do not fit into one request are dropped. Their blobs are marked when they are acknowledged.
            return self.mark_at(session, holder, &all[all.len().saturating_sub(MAX_MESSAGES)..]).await;
        }
        if let Some(pending) = session.delivery.lock().pending_marks(holder) {
            pending.add(messages);
        }
        self.nodes.send_marks(session, holder, messages).is_ok()
    }

    /// Retries the delivery marks that a holder has not confirmed; false if it did not answer.
    pub(super) async fn flush_marks(&self, session: &Session, holder: Holder) -> bool {
        let has_marks = session.delivery.lock().pending_marks(holder).is_some_and(|pending| pending.count() > 0);
        if !has_marks || !session.may_read_now(MailboxKind::Blobs) {
            return true;
        }
        let _delivered = session.delivered.lock().await;
        let marks = session.delivery.lock().pending_marks(holder).map(PendingMarks::take).unwrap_or_default();
        self.mark_at(session, holder, &marks).await
    }

    /// Marks messages as delivered at another node. Marks that fail are retried before the next page is read from it.
    /// Returns false if the node did not answer or was busy, and must be retried. For other errors, such as a full
    /// disk, it returns true: the node's blobs are still delivered.
    async fn mark_at(&self, session: &Session, holder: Holder, messages: &[MessageKey]) -> bool {
        let Err(error) = self.nodes.mark_delivered(session, holder, messages).await else { return true };
        tracing::debug!(?holder, %error, "could not mark blobs as delivered on the node that stores them; will retry");
        if let Some(pending) = session.delivery.lock().pending_marks(holder) {
            pending.add(messages);
        }
        !error.is_silence() && error != AskError::Busy
    }

    /// Skips a holder that has failed, and retries it with exponential backoff. The backoff ends early if the holder
    /// announces a blob, or a link comes up.
    pub(super) fn leave_out(self: &Arc<Self>, session: &Arc<Session>, kind: MailboxKind, holder: Holder) {
        self.context.metrics.mailbox.failed_pulls.inc();
        let mut state = session.delivery.lock();
        if let Some(Location::Federated(cluster, store)) = state.location(holder)
            && self.context.cluster.federation.is_relinking(&cluster)
        {
            state.relinking.insert((cluster, store));
        }
        state.interrupted(kind, holder);
        let Some((failures, backoff_id)) = state.failed(holder) else { return };
        drop(state);
        let delay = RETRY.0.saturating_mul(1 << failures.min(10)).min(RETRY.1);
        let (this, session) = (self.clone(), session.clone());
        self.context.until_stopped(async move {
            drop(tokio::time::timeout(delay, this.retry_now.notified()).await);
            if !session.channel.outbox.is_closed() && session.delivery.lock().end_backoff(holder, backoff_id) {
                this.wake(&session);
            }
        });
    }
}

/// Whether a blob's message may have been acknowledged elsewhere: it was stored before the connection or in its first
/// second, or has waited beyond `max_age`. A blob whose time is over a second ahead counts too: its node's clock
/// differs, so its age is unknown.
fn is_old(id: BlobId, opened: Millis, now: Millis, max_age: Duration) -> bool {
    id.time() <= opened.plus(OLD) || !is_fresh(id, now, max_age)
}

/// Whether a blob's timestamp, which comes from its holder's clock, is neither too old nor over a second ahead.
pub(super) fn is_fresh(id: BlobId, now: Millis, max_age: Duration) -> bool {
    now.since(id.time()) <= max_age && id.time().since(now) <= OLD
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::Stamp;

    #[test]
    fn acknowledgments_are_looked_up_for_blobs_that_are_old_or_from_a_wrong_clock() {
        let id = |millis: u64| BlobId::new(Stamp::new(millis << 12).unwrap(), MessageKey::of("s", "r", "m"));
        let (opened, now) = (Millis(0), Millis(1_000_000));
        let old = [998_999, 999_000, 1_001_000, 1_001_001].map(|at| is_old(id(at), opened, now, OLD));
        assert_eq!(old, [true, false, false, true]);
        assert_eq!([996_999, 997_000].map(|at| is_old(id(at), opened, now, OLD_WHEN_BEHIND)), [true, false]);
        let opened = Millis(998_500);
        assert_eq!([999_499, 999_500, 999_501].map(|at| is_old(id(at), opened, now, OLD)), [true, true, false]);
    }
}
