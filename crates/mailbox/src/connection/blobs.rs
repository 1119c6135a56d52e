//! Stores the blobs and account revocations that clients send, and announces them to their recipients.
//!
//! A connection may have many blobs in progress at once. Each has a [`Turn`], which makes sure that the blobs are
//! stored in the order in which they arrived.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::binding::UnboundKey;
use super::names::{lower_case, message_key};
use super::room::Wanted;
use super::{Connections, Request};
use crate::MAX_NAME_BYTES;
use crate::local_store::{BlobHeader, Receipt};
use crate::refusal::BlobRefusal;
use crate::refused_senders::Verdict;
use crate::session::{Announcement, Chained, Inline, Origin, Outcome, Session, Stored, Turn, acknowledgment};
use crate::span::{self, Timer};
use waystation_cluster::index::Topic;
use waystation_domain::mailbox::{BlobPosition, MailboxKey, Quota, charge};
use waystation_store::{MAX_TOMBSTONES, NewBlob, Put, StoredBlob};
use waystation_wire::vauchi::incoming::Incoming as Message;
use waystation_wire::vauchi::payload::{AccountRevoked, Chain, EncryptedUpdate, Status};

/// Maximum size of the frame of an account revocation, in bytes. Shipped clients send 400. The stored blob may be four
/// times as long as the frame, because the message is encoded again.
const MAX_REVOCATION_BYTES: usize = 16 << 10;

/// A blob on its way from a session into the store.
pub(super) struct Upload {
    pub id: Arc<str>,
    pub blob: NewBlob,
    /// What a retry has in common with the blob, if that is not its body.
    contents: Option<Vec<u8>>,
    options: PutOptions,
    chained: Option<Chained>,
    /// Why nobody could get the blob.
    refusal: Option<BlobRefusal>,
}

/// How a blob is to be stored.
pub(super) struct PutOptions {
    pub quota: Quota,
    /// Whether the blob may cause a push.
    pub wakes: bool,
    /// When the blob has arrived.
    pub begun: Instant,
    /// The recipient's key, if its mailbox may have to be bound first.
    pub unbound: Option<Box<UnboundKey>>,
}

impl PutOptions {
    pub fn new(quota: Quota) -> Self {
        Self { quota, wakes: true, begun: Instant::now(), unbound: None }
    }
}

impl Connections {
    /// Prepares the blob of a request. `prefix_bytes` will be added to its body before it is stored.
    pub(super) fn upload(
        self: &Arc<Self>,
        request: &Request<'_>,
        update: EncryptedUpdate<'_>,
        prefix_bytes: usize,
        quota: Quota,
        chained: Option<Chained>,
    ) -> Upload {
        let Request { session, id, .. } = *request;
        let recipient = lower_case(&update.recipient_id);
        let blob = NewBlob {
            mailbox: MailboxKey::blobs(&recipient),
            message: message_key(&session.who.routing_id, &recipient, id),
            rank: 0,
            from: session.sender,
            header: BlobHeader::encode(update.sender_id.as_deref().unwrap_or_default()),
            receipt: Receipt::encode(&session.who.routing_id, id),
            body: update.ciphertext,
            lifetime: update.ttl_secs.map(|seconds| Duration::from_secs(seconds.get())),
        };
        let refusal = self.recipients.check(&recipient).err();
        let mut options = PutOptions { wakes: update.wake.unwrap_or(true), ..PutOptions::new(quota) };
        if session.who.to_keys && refusal.is_none() {
            options.unbound = self.unbound_key(&recipient, blob.mailbox);
        }
        // A blob that continues a chain may be refused for the sake of its predecessor.
        if let Some(unbound) = options.unbound.as_mut().filter(|_| update.chain != Some(Chain::Continue)) {
            let charge = charge(prefix_bytes + blob.body.len());
            let wanted =
                Wanted { origin: session.who.origin(), sender: blob.from, mailbox: blob.mailbox, charge, quota };
            self.bind_early(unbound, wanted);
        }
        Upload { id: id.into(), blob, contents: None, options, chained, refusal }
    }

    /// Handles an `EncryptedUpdate`, the message with which a client sends one blob.
    pub(super) fn update(
        self: &Arc<Self>,
        request: Request<'_>,
        update: EncryptedUpdate<'_>,
        chained: Option<Chained>,
    ) {
        if update.sender_id.as_ref().is_some_and(|id| id.len() > MAX_NAME_BYTES) {
            return self.refuse(request, BlobRefusal::Name);
        }
        let upload = self.upload(&request, update, 0, self.context.quota(), chained);
        self.store(request, upload);
    }

    /// Stores an account revocation as a blob whose body is the original message. Its sender gets no receipts.
    pub(super) fn revocation(
        self: &Arc<Self>,
        request: Request<'_>,
        message: &Message<'_>,
        revoked: &AccountRevoked<'_>,
    ) {
        if revoked.sender_id.len() > MAX_NAME_BYTES {
            return self.refuse(request, BlobRefusal::Name);
        }
        if request.bytes > MAX_REVOCATION_BYTES {
            return self.refuse(request, BlobRefusal::RevocationSize);
        }
        let recipient_id = revoked.recipient_id.clone();
        let sender_id = Some(revoked.sender_id.clone());
        let update = EncryptedUpdate { recipient_id, sender_id, ciphertext: message.encode(), ..Default::default() };
        let quota = Quota { bytes: None, sender_bytes: None, ..self.context.quota() };
        let mut upload = self.upload(&request, update, 0, quota, None);
        upload.blob.receipt = Bytes::new();
        // The body has the time of the frame too, which may be another in a retry.
        upload.contents =
            Some([&revoked.timestamp.to_be_bytes(), &revoked.signature[..], revoked.sender_id.as_bytes()].concat());
        self.store(request, upload);
    }

    /// Adds an upload to the connection's pipeline. The blob's receipts are held back until its sender has been
    /// answered.
    fn store(self: &Arc<Self>, request: Request<'_>, upload: Upload) {
        let (this, session) = (self.clone(), request.session.clone());
        session.hold_receipts(upload.id.clone());
        let turn = request.pipeline.next_turn();
        request.run(false, async move { this.store_in_turn(&session, upload, turn).await });
    }

    /// Stores a blob and returns the answer for its sender. A chained blob is refused if its predecessor was not
    /// stored. The caller must have called [`Session::hold_receipts`] for the blob.
    pub(super) async fn store_in_turn(&self, session: &Session, mut upload: Upload, turn: Turn) -> Outcome {
        let turn = turn.in_chain(upload.chained.as_ref());
        let contents = upload.contents.as_deref().unwrap_or(&upload.blob.body);
        upload.blob.message = self.key_with_contents(upload.blob.message, &upload.id, contents);
        let mut put = match upload.refusal.or_else(|| turn.check_chain().err()) {
            Some(why) => Err(why),
            None => self.put(session.who.origin(), upload.blob, upload.options, turn).await,
        };
        if let Ok(Some(Announcement { inline: Some(inline), .. })) = &mut put {
            inline.is_for_key = session.who.to_keys;
        }
        if let Some(chained) = upload.chained.filter(|_| put.is_ok()) {
            chained.stored();
        }
        Outcome { holds_receipts: true, ..self.outcome_of(session, &upload.id, put) }
    }

    /// Returns the answer for the sender of a blob: `Stored` or `Failed`.
    pub(super) fn outcome_of(&self, session: &Session, id: &str, put: Result<Stored, BlobRefusal>) -> Outcome {
        match put {
            Ok(stored) => Outcome { stored, ..Outcome::answer(acknowledgment(id, Status::Stored)) },
            Err(why) => self.failed(session, id, why),
        }
    }

    /// Tells the recipient's sessions on all nodes about a stored blob, and schedules a Web Push in case none of them
    /// acknowledges the blob.
    pub(super) fn announce(&self, stored: Stored) {
        if let Some(Announcement { mailbox, position, inline, lifetime, waker }) = stored {
            match inline {
                Some(inline) => self.delivery.attach(mailbox, inline),
                None => self.delivery.blob_stored(mailbox, position, false),
            }
            if let Some((push, sender)) = self.push.as_ref().zip(waker) {
                push.blob_stored(mailbox, sender, position.id, lifetime);
            }
        }
    }

    /// Stores a blob within all quotas, and updates the metrics. The caller must pass the result to [`Self::announce`].
    pub(super) async fn put(
        &self,
        origin: Origin,
        blob: NewBlob,
        options: PutOptions,
        turn: Turn,
    ) -> Result<Stored, BlobRefusal> {
        let NewBlob { mailbox, rank, lifetime, .. } = blob;
        let PutOptions { quota, mut wakes, begun, unbound } = options;
        if self.refused.may_refuse(&blob, &origin) {
            match turn.prepare(Box::pin(self.refused.verdict(&blob, &origin))).await {
                Verdict::Allowed => {}
                Verdict::Muted => wakes = false,
                // The sender is answered `Stored`, so it does not learn that it is refused.
                Verdict::Refused => {
                    self.context.metrics.mailbox.unwanted.inc();
                    return Ok(None);
                }
            }
        }
        let waker = wakes.then_some(blob.from);
        if let Some((push, sender)) = self.push.as_ref().zip(waker)
            && !push.has_room(mailbox, sender)
        {
            turn.prepare(Box::pin(push.wait_for_room(mailbox, sender))).await?;
        }
        let timer = Timer::start();
        if let Some(sweep) = self.store.backpressure().map(Box::pin) {
            turn.prepare(sweep).await;
        }
        let wanted = Wanted { origin, sender: blob.from, mailbox, charge: charge(blob.body.len()), quota };
        if let Some(unbound) = unbound {
            turn.prepare(Box::pin(self.bind_in_turn(*unbound, &wanted, &turn))).await?;
        }
        let put = self.room.put(&wanted, &blob, turn).await;
        if let Some(timer) = timer {
            span::store(timer, &blob.body, put.as_ref().map(|(put, _)| *put).map_err(|why| *why));
        }
        let metrics = &self.context.metrics.mailbox;
        metrics.store_seconds.observe(begun.elapsed().as_secs_f64());
        // The mailbox is listed before the sender is answered, so that a search which begins after that finds it.
        if matches!(put, Ok((Put::Stored(_) | Put::Duplicate(_), _))) {
            self.store.list(Topic::Blobs, mailbox);
        }
        match put? {
            (Put::Stored(id), tail) => {
                self.context.count_blobs(1, 0);
                // Every acknowledged blob leaves a tombstone. A busy node would reach the limit on tombstones before
                // the next regular sweep, so request one early.
                if (metrics.stored.inc() + 1).is_multiple_of(MAX_TOMBSTONES / 16) {
                    self.store.sweeps.request();
                }
                let (position, NewBlob { header, body, .. }) = (BlobPosition { rank, id }, blob);
                let inline = tail.and_then(|tail| Inline::behind(tail, StoredBlob { position, header, body }));
                Ok(Some(Announcement { mailbox, position, inline, lifetime, waker }))
            }
            // Announce a duplicate too. The first put may have succeeded although the store's reply was lost, in which
            // case the blob was never announced.
            (Put::Duplicate(id), _) => {
                metrics.duplicates.inc();
                Ok(Some(Announcement { mailbox, position: BlobPosition { rank, id }, inline: None, lifetime, waker }))
            }
            (Put::Tombstone, _) => {
                metrics.duplicates.inc();
                Ok(None)
            }
            (Put::Refused(full), _) => Err(full.into()),
        }
    }
}
