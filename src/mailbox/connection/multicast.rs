//! Expands a multicast into ordinary blobs. Each is a request of its own, with its own answer, quota and receipts.

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;

use super::blobs::Upload;
use super::{Connections, Request};
use crate::mailbox::MAX_NAME_BYTES;
use crate::mailbox::refusal::{BlobRefusal, FrameRefusal};
use crate::mailbox::session::Outcome;
use crate::runtime::budget::Direction;
use crate::wire::vauchi::multicast::MAX_RECIPIENTS;
use crate::wire::vauchi::payload::{EncryptedUpdate, MulticastUpdate};

/// A copy is made only when those before it that are still in progress have no more than this many bytes.
const EXPANSION_BYTES: usize = 256 << 10;

/// The memory that a copy takes while it waits, rounded up.
const WAITING_BYTES: usize = 2048;

impl Connections {
    pub(super) fn multicast(self: &Arc<Self>, mut request: Request<'_>, update: &MulticastUpdate<'_>) {
        self.context.metrics.mailbox.multicasts.inc();
        let MulticastUpdate { recipients, sender_id, ttl_secs, wake, .. } = update;
        if recipients.len() > MAX_RECIPIENTS {
            return self.refuse(request, BlobRefusal::Recipients);
        }
        let chains: Vec<_> = recipients.iter().map(|to| request.chain(&to.recipient_id, to.chain)).collect();
        let mut names = recipients.iter().flat_map(|to| [&to.recipient_id, &to.message_id]).chain(sender_id);
        if names.any(|name| name.len() > MAX_NAME_BYTES) {
            return self.refuse(request, BlobRefusal::Name);
        }
        let (Some(copies), Some((prefixes, body))) = (NonZeroU32::new(recipients.len() as u32), update.split()) else {
            return self.ignore(request, FrameRefusal::Malformed);
        };
        let permits = match self.rates.check_multicast(request.session, copies) {
            Ok(permits) => permits.get() as usize,
            Err(limited) => return request.drop_with(limited),
        };
        let Request { session, pipeline, bytes, .. } = request;
        for (number, ((to, chained), prefix)) in (1..).zip(recipients.iter().zip(chains).zip(prefixes)) {
            // The frame stays in memory until its last copy is made.
            let bytes = WAITING_BYTES + if number == permits { bytes } else { 0 };
            let request = Request { session, pipeline, id: &to.message_id, bytes };
            if number > permits
                && let Err(limited) = self.rates.check_copy(session)
            {
                request.drop_with(limited);
                continue;
            }
            let copy = EncryptedUpdate {
                recipient_id: to.recipient_id.clone(),
                sender_id: sender_id.clone(),
                ciphertext: body.clone(),
                ttl_secs: *ttl_secs,
                wake: *wake,
                chain: to.chain,
            };
            let upload = Upload::new(&request, copy, self.context.quota(), chained);
            self.store_copy(request, prefix, upload);
        }
    }

    fn store_copy(self: &Arc<Self>, request: Request<'_>, prefix: Bytes, mut upload: Upload) {
        let (this, session) = (self.clone(), request.session.clone());
        session.hold_receipts(upload.id.clone());
        let turn = request.pipeline.next_turn();
        request.run(false, async move {
            let bytes = prefix.len() + upload.blob.body.len();
            turn.prepare(turn.wait_behind(EXPANSION_BYTES / bytes.max(1))).await;
            // The store makes a second copy of the contents.
            let _charge = session.channel.outbox.account().charge(Direction::Incoming, 2 * bytes);
            upload.blob.body = [prefix, upload.blob.body].concat().into();
            // Each copy has used up a rate, and a group with many full mailboxes must not lose its connection.
            Outcome { is_charged: false, ..Box::pin(this.store_in_turn(&session, upload, turn)).await }
        });
    }
}
