//! Purge requests of clients. A client without access deletes nothing and gets counts of zero.

use std::sync::Arc;

use super::{Connections, Request};
use crate::mailbox::session::{MailboxKind, Outcome, frame_as};
use crate::store::StoreError;
use crate::wire::vauchi::outgoing::RelayPayload;
use crate::wire::vauchi::payload::PurgeRequest;

impl Connections {
    /// Handles a purge request, and answers with the numbers of deleted items.
    pub(super) fn purge(self: &Arc<Self>, request: Request<'_>, purge: PurgeRequest) {
        let this = self.clone();
        let session = request.session.clone();
        let id = request.id.to_owned();
        request.run(true, async move {
            let zero_if_failed = |deleted: Result<u64, StoreError>| {
                deleted.unwrap_or_else(|error| {
                    this.context.store_failed("purge", &error);
                    0
                })
            };
            let blobs_deleted = match session.may_read(MailboxKind::Blobs).await {
                true => zero_if_failed(this.purges.purge(session.blobs).await),
                false => 0,
            };
            let device_sync_deleted = match purge.include_device_sync && session.may_read(MailboxKind::Devices).await {
                true => zero_if_failed(this.purges.purge_devices(&session.who.client_id).await),
                false => 0,
            };
            let proof = purge.recovery_key_hash.filter(|_| purge.include_recovery_proofs);
            let recovery_proofs_deleted = match proof {
                Some(hash) => zero_if_failed(this.purge_proof(&session, hash).await.map(u64::from)),
                None => 0,
            };
            let counts = RelayPayload::PurgeResponse { blobs_deleted, device_sync_deleted, recovery_proofs_deleted };
            Outcome::answer(frame_as(&id, counts))
        });
    }
}
