//! Uploads, downloads and deletes attachments, through reconnects.
//!
//! Transfers share one connection and take [turns](Turn): the next one begins to send its requests as soon as the one
//! before has sent its last, so the line stays full between two files.

use std::collections::VecDeque;
use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::dialer::Dialer;
use super::error::{ClientError, TransferError};
use super::pipeline::{Answer, Pipeline, Request, Shared};
use super::session::ttl_secs;
use waystation_crypto::identity::ClientId;
use waystation_wire::attachment::{AttachmentId, CHUNK_BYTES, MAX_CHUNKS, OVERHEAD_BYTES, Pointer, USUAL_CHUNK_BYTES};
use waystation_wire::vauchi::payload::{
    AttachmentFetch, AttachmentFinish, AttachmentRelease, AttachmentStore, AttachmentWithdraw, ClientPayload,
};

/// A smaller chunk takes this much of the window, which limits the number of requests.
const MIN_CHUNK_BYTES: usize = 32 << 10;

/// A client's access to attachments. Clones share the connection, which ends with the last of them.
#[derive(Debug, Clone)]
pub struct Transfers {
    requests: mpsc::UnboundedSender<Request>,
    shared: watch::Sender<Shared>,
    turns: Arc<Mutex<()>>,
    stop: Arc<DropGuard>,
}

/// The right to send the requests for chunks, which transfers get in the order in which they have asked for it.
pub type Turn = OwnedMutexGuard<()>;

/// A request whose answer has not been taken. Dropping it gives the request up.
#[derive(Debug)]
struct Asked {
    answer: oneshot::Receiver<Answer>,
    bytes: usize,
    shared: watch::Sender<Shared>,
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.shared.send_modify(|shared| shared.reserved -= self.bytes);
    }
}

/// Takes the answer to the oldest request, and never returns if there is none. Cancel-safe.
async fn oldest_answer(asked: &mut VecDeque<Asked>) -> Answer {
    let Some(oldest) = asked.front_mut() else { return pending().await };
    let answer = (&mut oldest.answer).await.unwrap_or(Err(TransferError::Broken(ClientError::Closed)));
    asked.pop_front();
    answer
}

impl Transfers {
    /// Uses the relay and the key of `dialer`, and connects at the first request.
    #[must_use]
    pub fn new(dialer: &Dialer) -> Self {
        let (dialer, (terms, window)) = (dialer.for_another_connection(), Default::default());
        let shared = watch::Sender::new(Shared { dialer, terms, connections: 0, window, reserved: 0 });
        let ((requests, received), stop) = (mpsc::unbounded_channel(), CancellationToken::new());
        tokio::spawn(Pipeline::new(shared.clone()).run(received, stop.clone()));
        Self { requests, shared, turns: Arc::default(), stop: stop.drop_guard().into() }
    }

    /// Returns a dialer that knows the node of the latest connection.
    #[must_use]
    pub fn dialer(&self) -> Dialer {
        self.shared.borrow().dialer.clone()
    }

    /// Waits until more than `earlier` connections have been opened, and returns their number.
    pub(super) async fn connected_after(&self, earlier: u64) -> u64 {
        self.shared.subscribe().wait_for(|shared| shared.connections > earlier).await.map_or(0, |it| it.connections)
    }

    /// Waits until the earlier transfers have sent all their requests for chunks.
    pub async fn turn(&self) -> Turn {
        self.turns.clone().lock_owned().await
    }

    /// Returns the size of a new attachment's chunks, and the largest file that the node takes.
    pub async fn limits(&self) -> Result<(u32, u64), TransferError> {
        oldest_answer(&mut [self.request(None, 0, Duration::MAX)].into()).await?;
        let terms = &self.shared.borrow().terms;
        let room = terms.blob_bytes.unwrap_or(usize::MAX).saturating_sub(OVERHEAD_BYTES);
        let chunk_bytes = u32::try_from(room).unwrap_or(u32::MAX).clamp(*CHUNK_BYTES.start(), USUAL_CHUNK_BYTES);
        Ok((chunk_bytes, terms.attachment_bytes.unwrap_or(u64::MAX).min(MAX_CHUNKS * u64::from(chunk_bytes))))
    }

    /// Stores sealed chunks, each with its index, until their channel closes. `on_stored` is called for each in order.
    pub async fn store(
        &self,
        id: AttachmentId,
        mut chunks: mpsc::Receiver<(u32, Vec<u8>)>,
        mut turn: Option<Turn>,
        expires_at: Option<Instant>,
        mut on_stored: impl FnMut(),
    ) -> Result<(), TransferError> {
        let (mut is_open, mut asked, patience) = (true, VecDeque::new(), self.retry_for());
        while is_open || !asked.is_empty() {
            tokio::select! {
                biased;
                stored = oldest_answer(&mut asked) => stored.map(|_| on_stored())?,
                chunk = async { self.room().await; chunks.recv().await }, if is_open => {
                    let Some((index, chunk)) = chunk else {
                        is_open = false;
                        drop(turn.take());
                        continue;
                    };
                    let (bytes, ttl_secs, ciphertext) = (chunk.len(), ttl_secs(expires_at), chunk.into());
                    let store = AttachmentStore { attachment_id: id.0, index: index.into(), ttl_secs, ciphertext };
                    asked.push_back(self.request_chunk(ClientPayload::AttachmentStore(store), bytes, patience));
                }
            }
        }
        Ok(())
    }

    /// Ends an upload if all its chunks are found. The relay keeps it until these recipients have released it. A store
    /// that does not answer is awaited for the time of `patience`.
    pub async fn finish(
        &self,
        file: &Pointer,
        recipients: &[ClientId],
        expires_at: Option<Instant>,
        patience: Duration,
    ) -> Result<(), TransferError> {
        let (began, retry_for) = (Instant::now(), self.retry_for());
        loop {
            let (recipient_ids, chunks) = (recipients.iter().map(|to| to.0).collect(), Some(file.chunks().into()));
            let finish =
                AttachmentFinish { attachment_id: file.id.0, recipient_ids, chunks, ttl_secs: ttl_secs(expires_at) };
            match self.ask(ClientPayload::AttachmentFinish(finish), patience.min(retry_for)).await {
                Err(TransferError::Refused { reason, .. }) if reason == "not_found" || reason == "unavailable" => {
                    return Err(TransferError::Incomplete);
                }
                Err(TransferError::Refused { may_pass: true, .. } | TransferError::Broken(_))
                    if began.elapsed() < retry_for => {}
                ended => return ended,
            }
        }
    }

    /// Fails unless the relay has the first chunk of one of this client's attachments.
    pub async fn find(&self, id: AttachmentId) -> Result<(), TransferError> {
        let began = Instant::now();
        loop {
            let fetch = AttachmentFetch { owner_id: self.own_id().0, attachment_id: id.0, index: 0 };
            match self.ask(ClientPayload::AttachmentFetch(fetch), Duration::ZERO).await {
                // The chunk is there, but does not fit a frame of Noise.
                Err(TransferError::Refused { reason, .. }) if reason == "too_large" => return Ok(()),
                Err(TransferError::Refused { reason, may_pass: true })
                    if reason == "rate_limited" && began.elapsed() < self.retry_for() => {}
                other => return other,
            }
        }
    }

    /// Deletes one of this client's attachments, whether it is finished or not.
    pub async fn withdraw(&self, id: AttachmentId) -> Result<(), TransferError> {
        let withdraw = AttachmentWithdraw { attachment_id: id.0 };
        self.ask(ClientPayload::AttachmentWithdraw(withdraw), self.retry_for()).await
    }

    /// Releases one of this client's attachments for a recipient who could not be told of it.
    pub async fn release_for(&self, id: AttachmentId, recipient: ClientId) -> Result<(), TransferError> {
        let owner_id = self.own_id().0;
        let release = AttachmentRelease { owner_id, attachment_id: id.0, recipient_id: Some(recipient.0) };
        self.ask(ClientPayload::AttachmentRelease(release), self.retry_for()).await
    }

    /// Says that this client has fetched or declined an attachment. The caller retries a refusal.
    pub async fn release(&self, owner: ClientId, id: AttachmentId) -> Result<(), TransferError> {
        let release = AttachmentRelease { owner_id: owner.0, attachment_id: id.0, recipient_id: None };
        match self.ask(ClientPayload::AttachmentRelease(release), Duration::ZERO).await {
            // The relay keeps nothing for this client, for example because the sender has not listed it.
            Err(TransferError::Refused { may_pass: false, .. }) => Ok(()),
            other => other,
        }
    }

    /// Starts to fetch the chunks of a file that have these indices. A failure that may pass is retried for the first
    /// time in `patience` at the first chunk, and for the second at the others.
    pub fn download<'a>(
        &'a self,
        owner: ClientId,
        pointer: &'a Pointer,
        chunks: Range<u32>,
        patience: [Duration; 2],
    ) -> Download<'a> {
        let patience = patience.map(|time| time.min(self.retry_for()));
        Download { transfers: self, owner, pointer, unasked: chunks, asked: VecDeque::new(), patience, turn: None }
    }

    /// Closes the connection. All later requests fail, also those of the clones.
    pub async fn close(&self) {
        self.stop.token().cancel();
        self.requests.closed().await;
    }

    fn own_id(&self) -> ClientId {
        self.shared.borrow().dialer.identity.id()
    }

    fn retry_for(&self) -> Duration {
        self.shared.borrow().dialer.retry_for()
    }

    /// Waits until the window has room for another chunk.
    async fn room(&self) {
        drop(self.shared.subscribe().wait_for(|shared| shared.window.has_room(shared.reserved)).await);
    }

    async fn ask(&self, request: ClientPayload<'static>, patience: Duration) -> Result<(), TransferError> {
        oldest_answer(&mut [self.request(Some(request), 0, patience)].into()).await.map(drop)
    }

    fn request_chunk(&self, payload: ClientPayload<'static>, bytes: usize, patience: Duration) -> Asked {
        self.request(Some(payload), bytes.max(MIN_CHUNK_BYTES), patience)
    }

    fn request(&self, payload: Option<ClientPayload<'static>>, bytes: usize, patience: Duration) -> Asked {
        let (answer, answered) = oneshot::channel();
        self.shared.send_modify(|shared| shared.reserved += bytes);
        // If the connection is closed, the missing answer says so.
        drop(self.requests.send(Request { payload, bytes, patience, answer }));
        Asked { answer: answered, bytes, shared: self.shared.clone() }
    }
}

/// The chunks of one file, in their order.
#[derive(Debug)]
pub struct Download<'a> {
    transfers: &'a Transfers,
    owner: ClientId,
    pointer: &'a Pointer,
    /// The indices of the chunks that follow those in `asked`.
    unasked: Range<u32>,
    asked: VecDeque<Asked>,
    patience: [Duration; 2],
    /// The download's turn, which it ends once it has asked for all its chunks.
    pub turn: Option<Turn>,
}

impl Download<'_> {
    /// Returns the verified data of the next chunk.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, TransferError> {
        let Self { transfers, owner, pointer, unasked, asked, patience: [patience, later], turn } = self;
        let next = unasked.start - asked.len() as u32;
        let chunk = loop {
            turn.take_if(|_| Range::is_empty(unasked));
            if Range::is_empty(unasked) && asked.is_empty() {
                return Ok(None);
            }
            tokio::select! {
                biased;
                () = transfers.room(), if !Range::is_empty(unasked) => {
                    let (index, bytes) = (unasked.start.into(), pointer.bytes_in(unasked.start));
                    let fetch = AttachmentFetch { owner_id: owner.0, attachment_id: pointer.id.0, index };
                    let patience = std::mem::replace(patience, *later);
                    asked.push_back(transfers.request_chunk(ClientPayload::AttachmentFetch(fetch), bytes, patience));
                    unasked.start += 1;
                }
                chunk = oldest_answer(asked) => break chunk?,
            }
        };
        let data = pointer.open(next, &chunk).ok_or(TransferError::Altered)?;
        let observer = transfers.shared.borrow().dialer.observer.clone();
        observer.progress(pointer.offset(next + 1), Some(pointer.size));
        Ok(Some(data))
    }

    /// Ends the download after the chunks that are on their way.
    pub fn wind_down(&mut self) {
        self.unasked.end = self.unasked.start;
    }
}
