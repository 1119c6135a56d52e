//! Encodes a blob for delivery to a client, either as one frame or, if the client supports that, split into *parts*.
//!
//! A client receives only complete WebSocket messages. If its connection keeps breaking before a large blob has
//! arrived, it would never get past that blob. With parts, it can resume where the last connection ended.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::context::Context;
use crate::local_store::{BlobHeader, DeviceHeader};
use crate::session::{MailboxKind, Session};
use waystation_store::StoredBlob;
use waystation_wire::vauchi::outgoing::RelayPayload;

/// The size of a part, which takes two seconds at 128 kbit/s.
const PART_BYTES: usize = 32 << 10;

type Frames = SmallVec<Bytes, 1>;

pub(super) fn bytes(frames: &Frames) -> usize {
    frames.iter().map(Bytes::len).sum()
}

/// Returns the frames that deliver a blob, or `None` if the blob is too large for this connection or its header cannot
/// be decoded.
pub(super) fn encode(session: &Session, blob: &StoredBlob, kind: MailboxKind) -> Option<Frames> {
    let id = blob.position.id.to_string();
    let whole = |payload: RelayPayload<'_>| {
        session.channel.delivery(&id, payload, blob.body.len()).map(|frame| SmallVec::from([frame]))
    };
    if kind == MailboxKind::Devices {
        let header = DeviceHeader::decode(&blob.header)?;
        return whole(RelayPayload::DeviceSyncMessage {
            identity_id: &session.who.client_id,
            target_device_id: &header.target_device_id,
            sender_device_id: &header.sender_device_id,
            encrypted_payload: &blob.body,
            version: blob.position.rank,
        });
    }
    let sender_id = &BlobHeader::decode(&blob.header)?.sender_id;
    parts(session, blob, &id, sender_id).or_else(|| {
        whole(RelayPayload::EncryptedUpdate {
            recipient_id: &session.who.routing_id,
            sender_id,
            ciphertext: &blob.body,
        })
    })
}

/// Counts a blob that [`encode`] has no frames for. A client without the extension `answers` cannot be told of it.
pub(super) fn report_skipped(context: &Context, session: &Session) {
    context.metrics.mailbox.undeliverable.inc();
    if !session.wants_answers() {
        let is_noise = session.channel.limit() < session.channel.outbox.limit();
        let limit = if is_noise { "Noise" } else { "RELAY_SEND_QUEUE_BYTES" };
        context.report_drop(limit, format_args!("blobs are not delivered, because they are too large for {limit}"));
    }
}

/// Splits a blob into parts, leaving out those that the client has from an earlier connection. Returns `None` if the
/// blob should be sent as one frame. All parts are queued at once, so they use the memory budget just as one frame
/// would.
fn parts(session: &Session, blob: &StoredBlob, id: &str, sender_id: &str) -> Option<Frames> {
    if !session.who.wants_parts || blob.body.len() <= PART_BYTES {
        return None;
    }
    let total = blob.body.len() as u64;
    let resumed = session.who.resume.filter(|(of, offset)| *of == blob.position.id && *offset < total);
    let start = resumed.map_or(0, |(_, offset)| offset);
    let parts = (start..).step_by(PART_BYTES).zip(blob.body.get(start as usize..)?.chunks(PART_BYTES));
    let frames = parts.map(|(offset, ciphertext)| {
        session.channel.delivery(id, RelayPayload::BlobPart { sender_id, offset, total, ciphertext }, ciphertext.len())
    });
    frames.collect::<Option<Frames>>().filter(|frames| bytes(frames) <= session.channel.outbox.limit() / 2)
}
