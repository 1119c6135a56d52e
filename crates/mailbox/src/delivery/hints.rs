//! Forwarding hints: tells clients that requested it which clusters store their moved blobs, so that they fetch them
//! there.

use std::collections::HashSet;

use bytes::Bytes;

use super::Delivery;
use crate::nodes::{NODE_TIMEOUT, convert};
use crate::session::{MailboxKind, Session, frame};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{MailHint, MailHinted, MailHints, frame::Body, reply};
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
    /// Collects the hints for a session that accepts them, and excludes their blobs from its delivery. Returns the
    /// frame with the hints, to be sent after the delivered blobs.
    pub(super) async fn hints(&self, session: &Session) -> Option<Bytes> {
        if !session.who.accept_hints || !session.may_read(MailboxKind::Blobs).await {
            return None;
        }
        let mut hints = self.hints_here(session.blobs).await.unwrap_or_else(|error| {
            self.context.store_failed("hints", &error);
            Vec::new()
        });
        let question = Body::MailHints(MailHints { mailbox: convert::mailbox(&session.blobs) });
        let nodes = self.context.cluster.index.nodes_with(Topic::Blobs | Topic::Tombstones, session.blobs.into()).await;
        for (_, answer) in self.context.cluster.ask_stores_of(&nodes, &question, NODE_TIMEOUT).await {
            if let Ok(reply::Body::MailHinted(hinted)) = answer {
                hints.extend(hinted.hints);
            }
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
        let hints = match convert::mailbox_from(&asked.mailbox) {
            Some(mailbox) => self.hints_here(mailbox).await?,
            None => Vec::new(),
        };
        Ok(reply::Body::MailHinted(MailHinted { hints }))
    }

    /// Returns hints for the blobs of a mailbox that this node moved to clusters with a public URL.
    async fn hints_here(&self, mailbox: MailboxKey) -> Result<Vec<MailHint>, StoreError> {
        let Some(federation) = self.context.federation() else { return Ok(Vec::new()) };
        let moved = self.store.moved_blobs(mailbox, MAX_HINTS).await?;
        let hints = moved.into_iter().filter(|entry| !entry.ack_pending).filter_map(|entry| {
            let relay_url = federation.public_url(&convert::destination_from(&entry.destination)?)?;
            Some(MailHint { id: Bytes::copy_from_slice(&entry.id.to_bytes()), relay_url, ends_ms: entry.expires.0 })
        });
        Ok(hints.collect())
    }
}
