//! Handles the requests with which clients upload, fetch, release and withdraw [attachments](crate::attachments).

use std::future::poll_fn;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::answers::refusal_with_reason;
use super::blobs::PutOptions;
use super::{Connections, Request};
use crate::attachments::{MAX_RECIPIENTS, Manifest, blob};
use crate::purges::{PurgeError, Subject};
use crate::refusal::BlobRefusal;
use crate::session::{Chained, Outcome, Session, Turn};
use waystation_domain::mailbox::attachment::{MANIFEST_RANK, MAX_CHUNKS};
use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota};
use waystation_platform::time;
use waystation_runtime::budget::Direction;
use waystation_store::NewBlob;
use waystation_wire::vauchi::extensions::Failure;
use waystation_wire::vauchi::outgoing::RelayPayload;
use waystation_wire::vauchi::payload::{
    AttachmentFetch, AttachmentFinish, AttachmentRelease, AttachmentStore, AttachmentWithdraw,
};

/// The bytes that encryption may add to each chunk without counting against the size of the file.
const CHUNK_OVERHEAD: usize = 128;

/// Maximum size of a chunk. A fetch reserves this much memory, because it learns the real size only from the store.
const MAX_CHUNK_BYTES: usize = (1 << 20) + CHUNK_OVERHEAD;

/// The number of chunks that one connection reads at once, which hides the round trip to their holder.
const PARALLEL_FETCHES: usize = 8;

/// The number of downloads for which a session remembers the holder of the last chunk.
const MAX_DOWNLOADS: usize = 16;

impl Connections {
    pub(super) fn store_chunk(
        self: &Arc<Self>,
        request: Request<'_>,
        chunk: AttachmentStore,
        chained: Option<Chained>,
    ) {
        self.with_key(request, false, |this, session, owner, turn| async move {
            let AttachmentStore { attachment_id, index, ttl_secs, ciphertext, .. } = chunk;
            let limit = this.context.terms.load().attachment_bytes;
            if limit == 0 {
                return Err(BlobRefusal::AttachmentsOff);
            }
            // The earlier chunks may be in other stores, so they are taken to be as large as this one. The quota stops
            // a sender whose chunks get ever smaller, and has a margin for the overhead of each chunk.
            let data = ciphertext.len().saturating_sub(CHUNK_OVERHEAD) as u64;
            if ciphertext.len() > MAX_CHUNK_BYTES || index >= MAX_CHUNKS {
                return Err(BlobRefusal::ChunkSize);
            }
            if (index + 1) * data > limit {
                return Err(BlobRefusal::AttachmentSize);
            }
            let quota = limit + limit / 16 + MAX_CHUNK_BYTES as u64;
            let attachment = MailboxKey::attachment(&owner, &attachment_id);
            let chunk = blob(attachment, index + 1, session.sender, ciphertext, this.attachment_lifetime(ttl_secs));
            // A database keeps the order of puts only within one attachment.
            if index == 0 && chained.is_some() {
                turn.prepare(turn.wait()).await;
            }
            this.put_in_attachment(&session, chunk, Some(quota), turn.in_chain(chained.as_ref())).await?;
            chained.into_iter().for_each(Chained::stored);
            Ok(())
        });
    }

    pub(super) fn finish_attachment(self: &Arc<Self>, request: Request<'_>, finish: AttachmentFinish) {
        self.with_key(request, true, |this, session, owner, turn| async move {
            match finish.recipient_ids.len() {
                0 => return Err(BlobRefusal::Name),
                1..=MAX_RECIPIENTS => {}
                _ => return Err(BlobRefusal::Recipients),
            }
            let attachment = MailboxKey::attachment(&owner, &finish.attachment_id);
            this.attachments.check_upload(attachment, finish.chunks.unwrap_or(1)).await?;
            let (sender, lifetime, ttl) =
                (session.sender, this.attachment_lifetime(finish.ttl_secs), this.context.config.ttl);
            let recipients = finish.recipient_ids.iter().map(|id| MessageKey::of_release(attachment, id)).collect();
            let manifest = Manifest { sender, expires: time::now().plus(lifetime.unwrap_or(ttl).min(ttl)), recipients };
            let manifest = blob(attachment, MANIFEST_RANK, sender, manifest.encode(), lifetime);
            this.put_in_attachment(&session, manifest, None, turn).await?;
            this.context.metrics.mailbox.attachments.inc();
            Ok(())
        });
    }

    /// Returns the shorter of the lifetimes that the sender and the operator have set, if any.
    fn attachment_lifetime(&self, ttl_secs: Option<NonZeroU64>) -> Option<Duration> {
        let asked = ttl_secs.map(|seconds| Duration::from_secs(seconds.get()));
        asked.into_iter().chain(self.context.terms.load().attachment_ttl).min()
    }

    /// Stores a chunk or a manifest within the sender's share of the store. Of the limits of a mailbox, only `bytes`
    /// applies.
    async fn put_in_attachment(
        &self,
        session: &Session,
        blob: NewBlob,
        bytes: Option<u64>,
        turn: Turn,
    ) -> Result<(), BlobRefusal> {
        let quota = Quota { bytes, total_bytes: self.context.quota().total_bytes, ..Quota::UNLIMITED };
        let options = PutOptions { wakes: false, ..PutOptions::new(quota) };
        let stored = match self.put(session.who.origin(), blob, options, turn).await {
            Err(BlobRefusal::MailboxFull | BlobRefusal::MailboxBytes) => return Err(BlobRefusal::AttachmentSize),
            // Nothing is stored if the blob has a tombstone.
            put => put?.ok_or(BlobRefusal::NotFound)?,
        };
        self.attachments.list(stored.mailbox).await?;
        self.attachments.delete_if_withdrawn(stored.mailbox).await
    }

    pub(super) fn release_attachment(self: &Arc<Self>, request: Request<'_>, release: AttachmentRelease) {
        self.with_key(request, true, move |this, _, key, _| async move {
            let recipient = release.recipient_id.unwrap_or(key);
            if key != recipient && key != release.owner_id {
                return Err(BlobRefusal::Unproven);
            }
            this.attachments
                .release(MailboxKey::attachment(&release.owner_id, &release.attachment_id), &recipient)
                .await
        });
    }

    /// Purges the attachment's mailbox, which also reaches the stores that are down when they return.
    pub(super) fn withdraw_attachment(self: &Arc<Self>, request: Request<'_>, withdrawn: AttachmentWithdraw) {
        self.with_key(request, true, move |this, _, owner, _| async move {
            let attachment = MailboxKey::attachment(&owner, &withdrawn.attachment_id);
            match this.purges.purge(Subject::Mailbox(attachment), None).await {
                Ok(_) => Ok(()),
                Err(PurgeError::NotKept) => Err(BlobRefusal::PurgeNotKept),
                Err(PurgeError::Store(error)) => Err(this.context.record_refused("purge", &error)),
            }
        });
    }

    /// Runs a request that needs a proven key, and answers `Stored` or `Failed`.
    fn with_key<F: Future<Output = Result<(), BlobRefusal>> + Send + 'static>(
        self: &Arc<Self>,
        request: Request<'_>,
        exclusive: bool,
        work: impl FnOnce(Arc<Self>, Arc<Session>, [u8; 32], Turn) -> F,
    ) {
        let Some(key) = request.session.who.key else { return self.refuse(request, BlobRefusal::Unproven) };
        let (this, session, id) = (self.clone(), request.session.clone(), request.id.to_owned());
        let work = Box::pin(work(this.clone(), session.clone(), key.0, request.pipeline.next_turn()));
        request.run(exclusive, async move { this.outcome_of(&session, &id, work.await.map(|()| None)) });
    }

    /// Sends a chunk to anybody who knows the attachment's id, at the pace at which the client reads.
    pub(super) fn fetch_chunk(self: &Arc<Self>, request: Request<'_>, fetch: AttachmentFetch) {
        if fetch.index >= MAX_CHUNKS {
            return self.refuse(request, BlobRefusal::NotFound);
        }
        let (this, session, id) = (self.clone(), request.session.clone(), request.id.to_owned());
        let turn = request.pipeline.next_turn();
        request.run(false, async move {
            let fetched = Box::pin(this.fetch_in_turn(&session, &id, &fetch, turn)).await;
            fetched.unwrap_or_else(|failure| refusal_with_reason(&id, failure))
        });
    }

    async fn fetch_in_turn(
        &self,
        session: &Session,
        id: &str,
        fetch: &AttachmentFetch,
        turn: Turn,
    ) -> Result<Outcome, Failure> {
        let outbox = &session.channel.outbox;
        // Fetches get their permits in order, so the first of them never waits for memory that a later one holds.
        turn.prepare(turn.wait_behind(PARALLEL_FETCHES - 1)).await;
        if outbox.is_closed() {
            return Ok(Outcome::default());
        }
        let mut permit = turn.prepare(outbox.account().acquire(Direction::Outgoing, MAX_CHUNK_BYTES)).await;
        let attachment = MailboxKey::attachment(&fetch.owner_id, &fetch.attachment_id);
        self.attachments.learn_purges(attachment, &fetch.owner_id).await.map_err(|why| self.count_failure(why))?;
        let chunk = self.read_chunk(session, attachment, fetch.index + 1).await?;
        let payload = RelayPayload::AttachmentChunk { index: fetch.index, ciphertext: &chunk };
        let frame = session.channel.delivery(id, payload, chunk.len());
        let frame = frame.ok_or_else(|| self.count_failure(BlobRefusal::Size))?;
        self.context.metrics.mailbox.attachment_bytes.inc_by(chunk.len() as u64);
        drop(chunk);
        permit.resize(frame.len());
        turn.wait().await;
        poll_fn(|context| outbox.poll_room(context, frame.len())).await;
        Ok(Outcome::answer(frame))
    }

    /// Reads a chunk from the holder of the session's previous one, or else searches for it. Only a search counts
    /// against a rate, because it may ask all regions.
    async fn read_chunk(&self, session: &Session, attachment: MailboxKey, rank: u64) -> Result<Bytes, Failure> {
        let last = session.downloads.lock().iter().find(|(of, _)| *of == attachment).map(|(_, holder)| holder.clone());
        let likely = last.unwrap_or_else(|| self.attachments.here());
        if let Some(chunk) = self.attachments.chunk_at(&likely, attachment, rank).await {
            return Ok(chunk.body);
        }
        self.rates.check_copy(session)?;
        let (chunk, holder) =
            self.attachments.find_chunk(attachment, rank).await.map_err(|why| self.count_failure(why))?;
        let mut downloads = session.downloads.lock();
        downloads.retain(|(of, _)| *of != attachment);
        downloads.insert(0, (attachment, holder));
        downloads.truncate(MAX_DOWNLOADS);
        Ok(chunk.body)
    }
}
