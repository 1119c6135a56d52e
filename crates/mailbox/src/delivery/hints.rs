//! Forwarding hints: finds out which clusters store the blobs of a mailbox that this cluster has offloaded. A new
//! session then waits for all clusters, and clients that have asked for it are told to fetch the blobs there.

use std::collections::HashSet;

use bytes::Bytes;

use super::Delivery;
use crate::local_store::Target;
use crate::nodes::convert;
use crate::session::{MailboxKind, Session, frame};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{MailHint, MailHinted, MailHints, frame::Body, reply};
use waystation_cluster::roll::Whom;
use waystation_domain::mailbox::MailboxKey;
use waystation_store::StoreError;
use waystation_wire::vauchi::outgoing::{Hint, RelayPayload};

/// Maximum number of hints that one node returns for a mailbox. Blobs without a hint are delivered as usual.
const MAX_HINTS: usize = 1000;

/// Size of the frame without its hints, in bytes.
const FRAME_BYTES: usize = 512;

/// Size of a hint without its URL, in bytes, rounded up.
const HINT_BYTES: usize = 128;

impl Delivery {
    /// Collects the hints for a session's mailbox from all stores of this cluster, if the session has a use for them.
    pub(super) async fn find_hints(&self, session: &Session) -> MailHinted {
        let cluster = &self.context.cluster;
        let is_useful = session.who.accept_hints || (cluster.federation.is_federated() && !session.who.send_only);
        if !is_useful || !session.may_read(MailboxKind::Blobs).await {
            return MailHinted::default();
        }
        let elsewhere = async {
            let question = Body::MailHints(MailHints { mailbox: convert::mailbox(&session.blobs) });
            let nodes = cluster.index.nodes_with(Topic::Blobs | Topic::Tombstones, session.blobs.into()).await;
            self.nodes.ask_all(Whom::StoresOf(&nodes), &question).await
        };
        let (here, elsewhere) = tokio::join!(cluster.unless_stalled(self.hints_here(session.blobs)), elsewhere);
        let here = here.ok().and_then(|here| here.inspect_err(|error| self.context.store_failed("hints", error)).ok());
        let mut all = here.unwrap_or_default();
        for (_, answer) in elsewhere.answered {
            if let reply::Body::MailHinted(hinted) = answer {
                all.hints.extend(hinted.hints);
                all.clusters.extend(hinted.clusters);
            }
        }
        all
    }

    /// Excludes the hinted blobs from the delivery of a session that accepts hints. Returns the frame with the hints,
    /// to be sent after the delivered blobs.
    pub(super) fn leave_to_client(session: &Session, hints: &[MailHint]) -> Option<Bytes> {
        if !session.who.accept_hints {
            return None;
        }
        let mut bytes = FRAME_BYTES;
        let fitting = hints.iter().filter_map(|hint| Some((convert::blob_id_from(&hint.id)?, hint)));
        let fitting = fitting.take_while(|(_, hint)| {
            bytes += HINT_BYTES + hint.relay_url.len();
            bytes <= session.channel.limit()
        });
        let hints: Vec<_> = fitting.map(|(id, hint)| (id, id.to_string(), hint)).collect();
        if hints.is_empty() {
            return None;
        }
        let messages: HashSet<_> = hints.iter().map(|(id, ..)| id.message()).collect();
        session.delivery.lock().leave_to_client(messages);
        let hints: Vec<_> = hints
            .iter()
            .map(|(_, id, hint)| Hint { blob_id: id, relay_url: &hint.relay_url, expires_at_secs: hint.ends_ms / 1000 })
            .collect();
        Some(frame(RelayPayload::ForwardingHints(&hints)))
    }

    pub async fn answer_hints(&self, asked: &MailHints) -> Result<reply::Body, StoreError> {
        Ok(reply::Body::MailHinted(match convert::mailbox_from(&asked.mailbox) {
            Some(mailbox) => self.hints_here(mailbox).await?,
            None => MailHinted::default(),
        }))
    }

    /// Returns hints for the blobs that this node's store has moved to clusters with a public URL. If it has moved any
    /// of the mailbox, or has been given offloaded blobs, it names all clusters, because any of them may have earlier
    /// blobs of the same senders.
    async fn hints_here(&self, mailbox: MailboxKey) -> Result<MailHinted, StoreError> {
        let mut hinted = MailHinted::default();
        let Some(federation) = self.context.federation() else { return Ok(hinted) };
        let (mut is_spread, moved) =
            tokio::try_join!(self.store.has_offloaded_blobs(), self.store.moved_blobs(mailbox, MAX_HINTS))?;
        for entry in moved {
            let Some(cluster) = Target::cluster_in(&entry.destination).filter(|_| !entry.ack_pending) else {
                continue;
            };
            let (id, ends_ms) = (Bytes::copy_from_slice(&entry.id.to_bytes()), entry.expires.0);
            hinted.hints.extend(federation.public_url(&cluster).map(|relay_url| MailHint { id, relay_url, ends_ms }));
            is_spread = true;
        }
        if is_spread {
            hinted.clusters = federation.all_clusters().iter().map(|cluster| cluster.0.to_string()).collect();
        }
        Ok(hinted)
    }
}
