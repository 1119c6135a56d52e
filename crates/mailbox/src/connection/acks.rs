//! Acknowledgments of clients. They delete the message whatever their status, and get no answer.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::{Connections, Request};
use crate::acks::Requester;
use crate::author;
use crate::local_store::Target;
use crate::nodes::{Ack, AckResult};
use crate::session::{Holder, Location, MailboxKind, Outcome, PendingAck, Receipts, Session};
use waystation_domain::address::AddressKey;
use waystation_domain::mailbox::{BlobId, MailboxKey};
use waystation_observe::work::Work;
use waystation_platform::backoff::Backoff;
use waystation_security::quota::Permit;
use waystation_store::StoreError;
use waystation_wire::vauchi::payload::ClientPayload;

/// Retry delays, from first to longest, for an acknowledgment that the store failed to write.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// Tolerance for ids from nodes whose clock is ahead of this node's.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// Polling interval while a session waits for a permit to query all nodes.
const PERMIT_PAUSE: Duration = Duration::from_millis(50);

/// Maximum number of acknowledgments, of all clients together, that run in the background. Further ones run in their
/// connection's pipeline, where they delay later answers.
const MAX_BACKGROUND: usize = 8192;

/// The groups by which background acknowledgments are counted and limited.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AckShare {
    Session(u64),
    Address(AddressKey),
    All,
}

/// Whether the answer to a message tells the client that all its earlier acknowledgments have been processed.
pub fn confirms_acks(payload: &ClientPayload<'_>) -> bool {
    use ClientPayload::{
        AccountRevoked, Acknowledgment, DeviceSyncAck, DeviceSyncMessage, EncryptedUpdate, MulticastUpdate,
    };
    !matches!(
        payload,
        EncryptedUpdate(_)
            | MulticastUpdate(_)
            | DeviceSyncMessage(_)
            | AccountRevoked(_)
            | Acknowledgment(_)
            | DeviceSyncAck(_)
    )
}

impl Connections {
    /// Handles the acknowledgment of a blob, or of a message to the session's device. Later messages of the client are
    /// answered only after the message is deleted, except that `Stored` waits for no federated cluster.
    pub(super) fn acknowledge(self: &Arc<Self>, request: Request<'_>, kind: MailboxKind, id: &str, received: bool) {
        let (Ok(id), Some(mailbox)) = (id.parse::<BlobId>(), request.session.mailbox(kind)) else {
            self.context.metrics.mailbox.acknowledged_nothing.inc();
            return;
        };
        let this = self.clone();
        let session = request.session.clone();
        let background =
            self.background_permit(&session, kind, id).map(|permit| (permit, request.pipeline.background.enter()));
        request.run(false, async move {
            if session.may_read(kind).await {
                let ack = PendingAck { kind, message: id.message(), receipts: session.receipts_for(kind, received) };
                match background {
                    Some(guards) => this.context.clone().supervisor.spawn_quiet(async move {
                        this.delete_all(&session, mailbox, id, ack).await;
                        drop(guards);
                    }),
                    None => this.delete_all(&session, mailbox, id, ack).await,
                }
            }
            Outcome::default()
        });
    }

    /// Returns a permit to run an acknowledgment in the background, so that later answers need not wait for a federated
    /// cluster. Returns `None` if all copies of the message are in this cluster, or if a limit is reached.
    fn background_permit(&self, session: &Session, kind: MailboxKind, id: BlobId) -> Option<Permit<AckShare>> {
        if !self.context.cluster.federation.is_federated() || session.delivery.lock().is_near(kind, id.message()) {
            return None;
        }
        let limits = [
            (AckShare::Session(session.number), MAX_BACKGROUND / 8, ()),
            (AckShare::Address(session.address), MAX_BACKGROUND / 2, ()),
            (AckShare::All, MAX_BACKGROUND, ()),
        ];
        self.background_acks.take(1, limits).ok()
    }

    /// Deletes all copies of a message, in every store that may have one.
    async fn delete_all(&self, session: &Session, mailbox: MailboxKey, id: BlobId, ack: PendingAck) {
        if ack.receipts != Receipts::None {
            // Waits until `Delivered` receipts in progress are sent: they come before `ReceivedByRecipient`.
            drop(session.delivered.lock().await);
        }
        let holders = session.delivery.lock().acknowledge(ack.kind, ack.message);
        let (deleted, unconfirmed) = match self.delete_sent(session, mailbox, ack, &holders).await {
            Some(outcome) => outcome,
            None => self.delete_unknown(session, mailbox, id, ack).await,
        };
        if !unconfirmed.is_empty() {
            let author = author::of(session, ack.kind);
            let write = || self.acks.write_tombstone(Ack::new(mailbox, ack, author.as_ref()), &unconfirmed);
            self.retry(session, write).await;
        }
        if deleted == 0 {
            self.context.metrics.mailbox.acknowledged_nothing.inc();
        }
    }

    /// Deletes a message at the holders that delivered it to this session, or have other copies of it. Returns the
    /// number of deleted copies, and the stores that did not confirm. Returns `None` if all deny knowing the message,
    /// as one does that has restarted without its volume.
    async fn delete_sent(
        &self,
        session: &Session,
        mailbox: MailboxKey,
        mut ack: PendingAck,
        holders: &[Holder],
    ) -> Option<(u64, Vec<Target>)> {
        let (mut deleted, mut is_known, mut silent) = (0, false, Vec::new());
        // One after the other: the sender gets receipts from the first that has the message, and none from the others.
        // This node is the first, so that its copy is not delivered again while another node does not answer.
        for holder in holders.iter().copied() {
            let result = match holder {
                Holder::Here => Some(self.delete_here(session, mailbox, ack).await),
                Holder::Other(_) => self.delete_at(session, holder, ack).await,
            };
            let Some(result) = result else {
                silent.extend(session.delivery.lock().location(holder).map(|location| match location {
                    Location::Store(store) => Target::Store(store),
                    Location::Federated(cluster, _) => Target::Cluster(cluster),
                }));
                continue;
            };
            deleted += result.deleted;
            is_known |= result.is_known();
            // A holder without a tombstone has moved its copy, and the receipts come from the new holder.
            if result.has_tombstone {
                ack.receipts = Receipts::None;
            }
        }
        (is_known || !silent.is_empty()).then_some((deleted, silent))
    }

    /// Deletes a message that was delivered on another connection or long ago, so its holder is not known here. Returns
    /// the number of deleted copies and, if no store knew the message, the stores that may have a copy and did not
    /// confirm.
    async fn delete_unknown(
        &self,
        session: &Session,
        mailbox: MailboxKey,
        id: BlobId,
        ack: PendingAck,
    ) -> (u64, Vec<Target>) {
        let likely = session.delivery.lock().may_have_sent(ack.kind, id);
        let here = self.delete_here(session, mailbox, ack).await;
        let results = join_all(likely.iter().map(|holder| self.delete_at(session, *holder, ack))).await;
        let known = results.into_iter().flatten().fold(here, AckResult::and);
        // An expired message needs no query to the other nodes.
        if known.is_known() || self.context.moment().is_expired(id.time()) {
            return (known.deleted, Vec::new());
        }
        self.wait_for_query(session).await;
        let author = author::of(session, ack.kind);
        let ask = || self.nodes.acknowledge_everywhere(Ack::new(mailbox, ack, author.as_ref()));
        let roll = self.context.cluster.roll.retry_after_pause(ask, |roll| AckResult::of(roll).is_known()).await;
        let result = AckResult::of(&roll);
        // A message that came after the session began was delivered to this session, if to any.
        let now = self.context.moment().now;
        let may_have_been_sent = id.time() <= session.opened.plus(CLOCK_TOLERANCE)
            || (id.time() <= now.plus(CLOCK_TOLERANCE) && !likely.is_empty());
        if result.is_known() || !may_have_been_sent {
            return (result.deleted, Vec::new());
        }
        let by = Requester::of(session);
        let unconfirmed = self.retry(session, || self.acks.unconfirmed(mailbox, &roll, by)).await;
        (0, unconfirmed.unwrap_or_default())
    }

    /// Waits for a permit to query all nodes, if there are others. Returns early if the connection has closed.
    async fn wait_for_query(&self, session: &Session) {
        while self.nodes.has_remotes() && !session.queries.check() && !session.channel.outbox.is_closed() {
            tokio::time::sleep(PERMIT_PAUSE).await;
        }
    }

    /// Deletes a message at another holder, and returns the result; `None` if it does not answer.
    async fn delete_at(&self, session: &Session, holder: Holder, ack: PendingAck) -> Option<AckResult> {
        let ask = || self.nodes.acknowledge_at(session, holder, ack);
        self.context.cluster.roll.retry_after_pause(ask, Option::is_some).await
    }

    async fn delete_here(&self, session: &Session, mailbox: MailboxKey, ack: PendingAck) -> AckResult {
        let author = author::of(session, ack.kind);
        let result = self.retry(session, || self.acks.acknowledge(Ack::new(mailbox, ack, author.as_ref())));
        result.await.unwrap_or_default()
    }

    /// Retries a store write until it succeeds or the connection closes.
    async fn retry<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        session: &Session,
        attempt: impl Fn() -> F,
    ) -> Option<T> {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            let outcome = attempt().await;
            self.context.metrics.work.record(Work::Acknowledgments, &outcome);
            match outcome {
                Ok(done) => return Some(done),
                Err(error) => self.context.store_failed("acknowledgment", &error),
            }
            if session.channel.outbox.is_closed() {
                return None;
            }
            backoff.wait().await;
        }
    }
}
