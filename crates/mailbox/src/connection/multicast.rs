//! Expands a multicast, a single frame that lists up to 128 recipients, into one ordinary blob for each of them.
//!
//! Each of these *copies* is a separate request, with its own answer, quota and receipts. All copies together may be
//! 128 times as large as the frame, so the contents of a copy are assembled only shortly before it is stored.

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;

use super::blobs::Upload;
use super::{Connections, Request};
use crate::MAX_NAME_BYTES;
use crate::refusal::{BlobRefusal, FrameRefusal};
use crate::session::Outcome;
use waystation_runtime::budget::Direction;
use waystation_wire::vauchi::multicast::MAX_RECIPIENTS;
use waystation_wire::vauchi::payload::{EncryptedUpdate, MulticastUpdate};

/// A copy is assembled only when the earlier copies that are still in progress add up to at most this many bytes.
const EXPANSION_BYTES: usize = 256 << 10;

impl Connections {
    /// Checks a multicast and its rate limits, and adds one request for each recipient to the connection's pipeline.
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
            Err(limited) => return request.fail_with(limited.into()),
        };
        let Request { session, pipeline, throttle, bytes, .. } = request;
        throttle.charge(recipients.len() - 1);
        for (number, ((to, chained), prefix)) in (1..).zip(recipients.iter().zip(chains).zip(prefixes)) {
            // The frame stays in memory until the last copy is assembled, so the pipeline counts its size with a late
            // copy. That is the last of the first `permits` copies, because the rate limit may still refuse any after
            // it, and a refused copy would release the memory at once.
            let bytes = if number == permits { bytes } else { 0 };
            let request = Request { session, pipeline, throttle, id: &to.message_id, bytes };
            if number > permits
                && let Err(limited) = self.rates.check_copy(session)
            {
                request.fail_with(limited.into());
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
            let upload = self.upload(&request, copy, prefix.len(), self.context.quota(), chained);
            self.store_copy(request, prefix, upload);
        }
    }

    /// Adds a request that waits for its turn, joins the recipient's `prefix` to the shared body, and stores the
    /// result.
    fn store_copy(self: &Arc<Self>, request: Request<'_>, prefix: Bytes, mut upload: Upload) {
        let (this, session) = (self.clone(), request.session.clone());
        session.hold_receipts(upload.id.clone());
        let turn = request.pipeline.next_turn();
        request.run(false, async move {
            let bytes = prefix.len() + upload.blob.body.len();
            turn.prepare(turn.wait_behind(EXPANSION_BYTES / bytes.max(1))).await;
            // The size is charged twice, because the store duplicates the contents in memory while it writes them.
            let charge = session.channel.outbox.account().charge(Direction::Incoming, 2 * bytes);
            upload.blob.body = [prefix, upload.blob.body].concat().into();
            let storing = Box::pin(this.store_in_turn(&session, upload, turn));
            let _unfinished = this.context.throttle.begin(size_of_val(&*storing) + 2 * bytes - charge.bytes());
            // A refused copy does not count against the refusal limit. It has already counted against the message rate,
            // and a sender must not be disconnected because many members of its group have full mailboxes.
            Outcome { is_charged: false, ..storing.await }
        });
    }
}
