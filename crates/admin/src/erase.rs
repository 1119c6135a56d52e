//! Implements `waystation admin erase`, which deletes a user's blobs and records in every store and federated cluster.
//! The user is given by a public key in hex or Base64, by a peer id, or by the id of a mailbox. The mailbox service
//! does the work, and this module lists the nodes that have not confirmed it in the response. It does the
//! same for the purge of a single mailbox.

use tonic::Status;

use super::client::{key_in, mailbox_id};
use super::proto::purge_mailbox_request::Mailbox;
use super::proto::{EraseResponse, PurgeMailboxRequest, PurgeMailboxResponse};
use super::service::Service;
use super::sessions;
use waystation_cluster::roll::Roll;
use waystation_domain::principal::Principal;
use waystation_domain::spelling::unquoted;
use waystation_mailbox::MAX_NAME_BYTES;

impl Service {
    pub(super) async fn erase_user(&self, id: &str) -> Result<EraseResponse, Status> {
        let id = unquoted(id);
        if !(1..=MAX_NAME_BYTES).contains(&id.len()) {
            return Err(Status::invalid_argument(format!("the id must have 1 to {MAX_NAME_BYTES} bytes")));
        }
        // Erase a key in lower-case hex, as clients write it, and also as typed. The relay compares the ids of
        // mailboxes as text, so a sender may have filled a second mailbox under the other spelling.
        let key = key_in(id);
        // A key stands for all names that are bound to it, which a new or restored region does not know yet.
        let cluster = &self.parts.cluster;
        if key.is_some() && cluster.federation.is_federated() && cluster.claims.is_new().await {
            return Err(Status::aborted("this region has not caught up yet: try again, or erase in another region"));
        }
        let usual = key.map_or_else(|| id.to_owned(), hex::encode);
        let (mut response, mut roll) = (EraseResponse::default(), Roll::<()>::default());
        for (name, key) in [(&*usual, key)].into_iter().chain((usual != id).then_some((id, None))) {
            let erased =
                self.parts.mailbox.erase(name, key).await.map_err(|error| Status::aborted(error.to_string()))?;
            response.names += erased.names;
            response.blobs += erased.blobs;
            roll.add_missing(erased.roll);
        }
        Ok(EraseResponse { failures: self.failures_in(&roll), ..response })
    }

    pub(super) async fn empty_mailbox(&self, request: &PurgeMailboxRequest) -> Result<PurgeMailboxResponse, Status> {
        let ((mailbox, _), mut is_bound) = (sessions::mailbox(request)?, false);
        let purged = self.parts.mailbox.purge_everywhere(mailbox).await;
        let purged = purged.map_err(|error| Status::aborted(error.to_string()))?;
        let failures = self.failures_in(&purged.roll);
        if let Some(Mailbox::RoutingId(id)) = &request.mailbox {
            for name in [Principal::mailbox_client(&mailbox_id(id)), Principal::mailbox_token(id)] {
                let key = self.parts.cluster.claims.key_here(&name).await;
                is_bound |= key.map_err(|error| Status::aborted(error.to_string()))?.is_some();
            }
        }
        Ok(PurgeMailboxResponse { deleted: purged.blobs, hash: hex::encode(mailbox.0), is_bound, failures })
    }
}
