//! Uploads, downloads and deletes attachments, one at a time and through reconnects.

use std::ops::Range;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::dialer::Dialer;
use super::error::TransferError;
use super::outbox::ttl_secs;
use super::pipeline::Pipeline;
use waystation_crypto::identity::ClientId;
use waystation_wire::attachment::{AttachmentId, CHUNK_BYTES, MAX_CHUNKS, OVERHEAD_BYTES, Pointer, USUAL_CHUNK_BYTES};
use waystation_wire::vauchi::payload::{
    AttachmentFetch, AttachmentFinish, AttachmentRelease, AttachmentStore, AttachmentWithdraw, ClientPayload,
};

/// A client's access to attachments. Each call gives up whatever an earlier one has left unfinished.
#[derive(Debug)]
pub struct Transfers(Pipeline);

impl Transfers {
    /// Uses the relay and the key of `dialer`, and connects at the first request.
    #[must_use]
    pub fn new(dialer: &Dialer) -> Self {
        Self(Pipeline::new(dialer.requiring("attachments")))
    }

    /// Returns the dialer, which knows a node that has attachments.
    #[must_use]
    pub fn dialer(&self) -> &Dialer {
        &self.0.dialer
    }

    /// Returns the size of a new attachment's chunks, and the largest file that the node takes.
    pub async fn limits(&mut self) -> Result<(u32, u64), TransferError> {
        let terms = &self.0.session().await?.terms;
        let room = terms.blob_bytes.unwrap_or(usize::MAX).saturating_sub(OVERHEAD_BYTES);
        let chunk_bytes = u32::try_from(room).unwrap_or(u32::MAX).clamp(*CHUNK_BYTES.start(), USUAL_CHUNK_BYTES);
        Ok((chunk_bytes, terms.attachment_bytes.unwrap_or(u64::MAX).min(MAX_CHUNKS * u64::from(chunk_bytes))))
    }

    /// Stores sealed chunks, each with its index, until their channel closes. `on_stored` is called for each in turn.
    pub async fn store(
        &mut self,
        id: AttachmentId,
        mut chunks: mpsc::Receiver<(u32, Vec<u8>)>,
        expires_at: Option<Instant>,
        mut on_stored: impl FnMut(),
    ) -> Result<(), TransferError> {
        self.0.clear();
        let (mut is_open, patience) = (true, self.0.dialer.retry_for());
        while is_open || !self.0.is_empty() {
            tokio::select! {
                biased;
                chunk = chunks.recv(), if is_open && self.0.has_room() => match chunk {
                    Some((index, chunk)) => {
                        self.0.begun_here = if index == 0 { Some(id) } else { self.0.begun_here };
                        self.0.push(ClientPayload::AttachmentStore(AttachmentStore {
                            attachment_id: id.0,
                            index: index.into(),
                            ttl_secs: ttl_secs(expires_at),
                            ciphertext: chunk.into(),
                        }));
                    }
                    None => is_open = false,
                },
                stored = self.0.next(patience) => stored.map(|_| on_stored())?,
            }
        }
        Ok(())
    }

    /// Ends an upload if all its chunks are found. The relay keeps it until these recipients have released it. A store
    /// that does not answer is awaited for the time of `patience`.
    pub async fn finish(
        &mut self,
        file: &Pointer,
        recipients: &[ClientId],
        expires_at: Option<Instant>,
        patience: Duration,
    ) -> Result<(), TransferError> {
        let (began, retry_for) = (Instant::now(), self.0.dialer.retry_for());
        loop {
            match self.try_finish(file, recipients, expires_at, patience.min(retry_for)).await {
                Err(TransferError::Refused { reason, .. }) if reason == "not_found" || reason == "unavailable" => {
                    return Err(TransferError::Incomplete);
                }
                Err(TransferError::Refused { may_pass: true, .. } | TransferError::Broken(_))
                    if began.elapsed() < retry_for => {}
                ended => return ended,
            }
        }
    }

    async fn try_finish(
        &mut self,
        file: &Pointer,
        recipients: &[ClientId],
        expires_at: Option<Instant>,
        patience: Duration,
    ) -> Result<(), TransferError> {
        let (recipient_ids, chunks) = (recipients.iter().map(|to| to.0).collect(), Some(file.chunks().into()));
        let finish =
            AttachmentFinish { attachment_id: file.id.0, recipient_ids, chunks, ttl_secs: ttl_secs(expires_at) };
        self.ask(ClientPayload::AttachmentFinish(finish), patience).await?;
        // A node without this feature does not count the chunks. If others may have some, only fetching proves them.
        if !self.0.session().await?.terms.offers("catch_up") && self.0.begun_here != Some(file.id) {
            let mut download = self.download(self.0.dialer.identity.id(), file, 0..file.chunks());
            while download.next(patience).await?.is_some() {}
        }
        Ok(())
    }

    /// Fails unless the relay has the first chunk of one of this client's attachments.
    pub async fn find(&mut self, id: AttachmentId) -> Result<(), TransferError> {
        let fetch = AttachmentFetch { owner_id: self.0.dialer.identity.id().0, attachment_id: id.0, index: 0 };
        match self.ask(ClientPayload::AttachmentFetch(fetch), Duration::ZERO).await {
            // The chunk is there, but does not fit a frame of Noise.
            Err(TransferError::Refused { reason, .. }) if reason == "too_large" => Ok(()),
            other => other,
        }
    }

    /// Deletes one of this client's attachments, whether it is finished or not.
    pub async fn withdraw(&mut self, id: AttachmentId) -> Result<(), TransferError> {
        let withdraw = AttachmentWithdraw { attachment_id: id.0 };
        self.ask(ClientPayload::AttachmentWithdraw(withdraw), self.0.dialer.retry_for()).await
    }

    /// Releases one of this client's attachments for a recipient who could not be told of it.
    pub async fn release_for(&mut self, id: AttachmentId, recipient: ClientId) -> Result<(), TransferError> {
        let owner_id = self.0.dialer.identity.id().0;
        let release = AttachmentRelease { owner_id, attachment_id: id.0, recipient_id: Some(recipient.0) };
        self.ask(ClientPayload::AttachmentRelease(release), self.0.dialer.retry_for()).await
    }

    /// Says that this client has fetched or declined an attachment. The caller retries a refusal.
    pub async fn release(&mut self, owner: ClientId, id: AttachmentId) -> Result<(), TransferError> {
        let release = AttachmentRelease { owner_id: owner.0, attachment_id: id.0, recipient_id: None };
        match self.ask(ClientPayload::AttachmentRelease(release), Duration::ZERO).await {
            // The relay keeps nothing for this client, for example because the sender has not listed it.
            Err(TransferError::Refused { may_pass: false, .. }) => Ok(()),
            other => other,
        }
    }

    /// Starts to fetch the chunks of a file that have these indices.
    pub fn download<'a>(&'a mut self, owner: ClientId, pointer: &'a Pointer, chunks: Range<u32>) -> Download<'a> {
        self.0.clear();
        Download { pipeline: &mut self.0, owner, pointer, next: chunks.start, asked: chunks.start, end: chunks.end }
    }

    /// Closes the connection. A later request opens another.
    pub async fn close(&mut self) {
        self.0.close().await;
    }

    async fn ask(&mut self, request: ClientPayload<'static>, patience: Duration) -> Result<(), TransferError> {
        self.0.clear();
        self.0.push(request);
        self.0.next(patience).await.map(drop)
    }
}

/// The chunks of one file, in their order.
#[derive(Debug)]
pub struct Download<'a> {
    pipeline: &'a mut Pipeline,
    owner: ClientId,
    pointer: &'a Pointer,
    /// The indices of the next chunk to return, of the next one to ask for, and of the one behind the last.
    next: u32,
    asked: u32,
    end: u32,
}

impl Download<'_> {
    /// Returns the verified data of the next chunk. A failure that may pass is retried for the time of `patience`.
    pub async fn next(&mut self, patience: Duration) -> Result<Option<Vec<u8>>, TransferError> {
        if self.next >= self.end {
            return Ok(None);
        }
        while self.asked < self.end && self.pipeline.has_room() {
            let (owner_id, attachment_id, index) = (self.owner.0, self.pointer.id.0, self.asked.into());
            self.pipeline.push(ClientPayload::AttachmentFetch(AttachmentFetch { owner_id, attachment_id, index }));
            self.asked += 1;
        }
        let chunk = self.pipeline.next(patience.min(self.pipeline.dialer.retry_for())).await?;
        let data = self.pointer.open(self.next, &chunk).ok_or(TransferError::Altered)?;
        self.next += 1;
        self.pipeline.dialer.observer.progress(self.pointer.offset(self.next), Some(self.pointer.size));
        Ok(Some(data))
    }

    /// Ends the download after the chunks that are on their way.
    pub fn wind_down(&mut self) {
        self.end = self.asked;
    }
}
