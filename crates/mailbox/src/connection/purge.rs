//! Handles clients' requests to purge their mailboxes.
//!
//! If another key owns the client's name, nothing is deleted: the client gets counts of zero, or a refusal if it has
//! the extension `answers`. A purge succeeds once every store has applied it, or once it is durably recorded for the
//! stores that have not. Otherwise the answer is `Failed`, so that the client retries.

use std::sync::Arc;

use super::{Connections, Request};
use crate::author;
use crate::purges::{PurgeError, Subject};
use crate::refusal::BlobRefusal;
use crate::session::{MailboxKind, Outcome, Session, frame_as};
use waystation_observe::work::Work;
use waystation_store::StoreError;
use waystation_wire::vauchi::outgoing::RelayPayload;
use waystation_wire::vauchi::payload::PurgeRequest;

impl Connections {
    /// Handles a purge request, and answers with the numbers of deleted items.
    pub(super) fn purge(self: &Arc<Self>, request: Request<'_>, purge: PurgeRequest) {
        let this = self.clone();
        let session = request.session.clone();
        let id = request.id.to_owned();
        request.run(true, async move {
            match this.purge_all(&session, purge).await {
                Ok(counts) => Outcome::answer(frame_as(&id, counts)),
                Err(why) => this.failed(&session, &id, why),
            }
        });
    }

    async fn purge_all(&self, session: &Session, purge: PurgeRequest) -> Result<RelayPayload<'static>, BlobRefusal> {
        let blobs_deleted = self.purge_mailboxes(session, MailboxKind::Blobs).await?;
        let device_sync_deleted = match purge.include_device_sync {
            true => self.purge_mailboxes(session, MailboxKind::Devices).await?,
            false => 0,
        };
        let recovery_proofs_deleted = match purge.recovery_key_hash.filter(|_| purge.include_recovery_proofs) {
            Some(hash) => self.purge_proof(session, hash).await.map_err(|error| self.purge_failed(&error))?.into(),
            None => 0,
        };
        self.context.metrics.work.served(Work::Records);
        Ok(RelayPayload::PurgeResponse { blobs_deleted, device_sync_deleted, recovery_proofs_deleted })
    }

    async fn purge_mailboxes(&self, session: &Session, kind: MailboxKind) -> Result<u64, BlobRefusal> {
        match session.require_access(kind).await {
            Err(BlobRefusal::Unproven) if !session.wants_answers() => return Ok(0),
            access => access?,
        }
        let subject = match kind {
            MailboxKind::Blobs => Subject::Mailbox(session.blobs),
            MailboxKind::Devices => Subject::Devices(&session.who.client_id),
        };
        self.purges.purge(subject, author::of(session, kind)).await.map_err(|error| match error {
            PurgeError::Store(error) => self.purge_failed(&error),
            PurgeError::NotKept => BlobRefusal::PurgeNotKept,
        })
    }

    fn purge_failed(&self, error: &StoreError) -> BlobRefusal {
        self.context.store_failed("purge", error);
        self.context.metrics.work.failed(Work::Records, error);
        BlobRefusal::StoreFailed
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use serde_json::Value;

    use super::*;
    use crate::connection::tests::connections;
    use crate::context::tests::context;
    use crate::parts::Parts;
    use crate::session::Pipeline;
    use crate::session::tests::session;
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Records};

    /// Purges both of a session's mailboxes at a node with `room` bytes for records, and returns the answer. `decide`
    /// sets the access to the mailbox `kind`; access to the other mailbox is granted.
    async fn answer(room: usize, kind: MailboxKind, decide: fn(&Session, MailboxKind) -> bool) -> Value {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(room));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let connections = connections(&Parts::new(context(records.clone()), &blobs, &records));
        let (session, mut pipeline) = (Arc::new(session(1, None, None)), Pipeline::default());
        session.grant(if kind == MailboxKind::Blobs { MailboxKind::Devices } else { MailboxKind::Blobs });
        decide(&session, kind);
        let purge = PurgeRequest { include_device_sync: true, include_recovery_proofs: false, recovery_key_hash: None };
        connections.purge(
            Request {
                session: &session,
                pipeline: &mut pipeline,
                throttle: &connections.context.throttle,
                id: "p",
                bytes: 1,
            },
            purge,
        );
        let frame = pipeline.next().await.unwrap().answer.unwrap();
        serde_json::from_slice::<Value>(&frame[4..]).unwrap()["payload"].take()
    }

    #[tokio::test]
    async fn a_purge_fails_while_access_is_unknown_and_deletes_nothing_when_it_is_denied() {
        for kind in [MailboxKind::Blobs, MailboxKind::Devices] {
            let unknown = answer(1 << 20, kind, Session::mark_unknown).await;
            assert!(unknown["status"] == "Failed" && unknown["message_id"] == "p", "{unknown}");
            assert_eq!(answer(1 << 20, kind, Session::deny).await["type"], "PurgeResponse");
        }
    }

    #[tokio::test]
    async fn a_purge_fails_when_the_store_does() {
        assert_eq!(answer(0, MailboxKind::Blobs, Session::grant).await["status"], "Failed");
    }
}
