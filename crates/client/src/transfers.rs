//! Uploads, downloads and deletes attachments, through reconnects.
//!
//! Transfers share one connection and take [turns](Turn): the next one begins to send its requests as soon as the one
//! before has sent its last, so the line stays full between two files.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::dialer::Dialer;
use super::error::{Error, Refusal};
use super::expiry::Expiry;
use super::options::Options;
use super::outbox::Outbox;
use super::pipeline::{Answer, Pipeline, Request, Shared};
use super::reasons::Reason;
use waystation_crypto::identity::ClientId;
use waystation_wire::attachment::{AttachmentId, CHUNK_BYTES, MAX_CHUNKS, OVERHEAD_BYTES, Pointer, USUAL_CHUNK_BYTES};
use waystation_wire::vauchi::payload::{
    AttachmentFetch, AttachmentFinish, AttachmentRelease, AttachmentStore, AttachmentWithdraw, ClientPayload,
};

/// A smaller chunk takes this much of the window, which limits the number of requests.
const MIN_CHUNK_BYTES: usize = 32 << 10;

/// How long an upload that was refused waits for the answers to its other chunks.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time that a cleanup gets even if the client is closed.
pub(super) const CLEANUP_GRACE: Duration = Duration::from_secs(3);

/// The time that a cleanup gets at most. By then, the relay deletes an unfinished upload by itself.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(86_400);

/// A client's access to attachments. Clones share the connection, which ends with the last of them.
#[derive(Debug, Clone)]
pub struct Transfers {
    own_id: ClientId,
    pub(super) options: Arc<Options>,
    requests: mpsc::UnboundedSender<Request>,
    shared: watch::Sender<Shared>,
    users: Weak<()>,
    turns: Arc<Mutex<()>>,
    stop: Arc<DropGuard>,
    /// The uploads and cleanups, for which the connection stays open when the client closes.
    pub(super) tasks: TaskTracker,
    /// Cancelled when the client is closed, or when only cleanups still have a clone. Those have no guard.
    pub(super) closing: CancellationToken,
    _closing_guard: Option<Arc<DropGuard>>,
}

/// The right to send the requests for chunks, which transfers get in the order in which they have asked for it.
pub type Turn = OwnedMutexGuard<()>;

/// Keeps the connection open while a transfer pauses.
pub(super) type InUse = Option<Arc<()>>;

/// A request whose answer has not been taken. Dropping it gives the request up.
#[derive(Debug)]
pub(super) struct Asked {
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
pub(super) async fn oldest_answer(asked: &mut VecDeque<Asked>) -> Answer {
    let Some(oldest) = asked.front_mut() else { return pending().await };
    let answer = (&mut oldest.answer).await.unwrap_or(Err(Error::Closed));
    asked.pop_front();
    answer
}

impl Transfers {
    /// Connects at the first request.
    pub(super) fn new(dialer: Dialer, outbox: Outbox) -> Self {
        let (own_id, options, shared) = (dialer.identity.id(), dialer.options.clone(), watch::Sender::default());
        let ((requests, received), stop) = (mpsc::unbounded_channel(), CancellationToken::new());
        let pipeline = Pipeline::new(dialer, outbox, shared.clone());
        let users = Arc::downgrade(&pipeline.users);
        tokio::spawn(pipeline.run(received, stop.clone()));
        let closing = CancellationToken::new();
        Self {
            own_id,
            options,
            requests,
            shared,
            users,
            turns: Arc::default(),
            stop: stop.drop_guard().into(),
            tasks: TaskTracker::new(),
            _closing_guard: Some(closing.clone().drop_guard().into()),
            closing,
        }
    }

    pub(super) fn in_use(&self) -> InUse {
        self.users.upgrade()
    }

    /// Waits until the earlier transfers have sent all their requests for chunks.
    pub async fn turn(&self) -> Turn {
        self.turns.clone().lock_owned().await
    }

    /// Returns the size of a new attachment's chunks, and the largest file that the node takes. Fails if the node would
    /// not keep the attachment until `expiry`.
    pub(super) async fn limits(&self, expiry: Option<Expiry>) -> Result<(u32, u64), Error> {
        oldest_answer(&mut [self.request(None, 0, Duration::MAX)].into()).await?;
        let terms = &self.shared.borrow().terms;
        expiry.map_or(Ok(()), |expiry| expiry.check_attachment(terms))?;
        let room = terms.blob_bytes.unwrap_or(usize::MAX).saturating_sub(OVERHEAD_BYTES);
        let chunk_bytes = u32::try_from(room).unwrap_or(u32::MAX).clamp(*CHUNK_BYTES.start(), USUAL_CHUNK_BYTES);
        Ok((chunk_bytes, terms.attachment_bytes.unwrap_or(u64::MAX).min(MAX_CHUNKS * u64::from(chunk_bytes))))
    }

    /// Stores sealed chunks, each with its index, until their channel closes. `on_stored` is called for each in order.
    pub(super) async fn store(
        &self,
        id: AttachmentId,
        mut chunks: mpsc::Receiver<(u32, Vec<u8>)>,
        mut turn: Option<Turn>,
        expiry: Option<Expiry>,
        mut on_stored: impl FnMut(),
    ) -> Result<(), Error> {
        let (mut is_open, mut asked, patience) = (true, VecDeque::new(), self.options.retry_for);
        while is_open || !asked.is_empty() {
            let is_only_chunk = asked.is_empty();
            tokio::select! {
                biased;
                stored = oldest_answer(&mut asked) => {
                    if matches!(stored, Err(Error::Refused(_))) {
                        // A chunk that is still on its way could be stored after the upload has been withdrawn.
                        let settled = async { while !asked.is_empty() { drop(oldest_answer(&mut asked).await) } };
                        drop(timeout(SETTLE_TIMEOUT, settled).await);
                    }
                    stored.map(|_| on_stored())?;
                }
                chunk = async { self.room(is_only_chunk).await; chunks.recv().await }, if is_open => {
                    let Some((index, chunk)) = chunk else {
                        is_open = false;
                        drop(turn.take());
                        continue;
                    };
                    let bytes = chunk.len();
                    let store = AttachmentStore {
                        attachment_id: id.0,
                        index: index.into(),
                        ttl_secs: expiry.and_then(Expiry::ttl_secs),
                        chain: None,
                        ciphertext: chunk.into(),
                    };
                    asked.push_back(self.request_chunk(ClientPayload::AttachmentStore(store), bytes, patience));
                }
            }
        }
        Ok(())
    }

    /// Ends an upload if all its chunks are found. The relay keeps it until these recipients have released it. A store
    /// that does not answer is awaited for the time of `patience`.
    pub(super) async fn finish(
        &self,
        file: &Pointer,
        recipients: &[ClientId],
        expiry: Option<Expiry>,
        patience: Duration,
    ) -> Result<(), Error> {
        let (began, retry_for) = (Instant::now(), self.options.retry_for);
        loop {
            let finish = AttachmentFinish {
                attachment_id: file.id.0,
                recipient_ids: recipients.iter().map(|to| to.0).collect(),
                chunks: Some(file.chunks().into()),
                ttl_secs: expiry.and_then(Expiry::ttl_secs),
            };
            match self.ask(ClientPayload::AttachmentFinish(finish), patience).await {
                Err(Error::Refused(Refusal { reason: Reason::NotFound | Reason::Unavailable, .. })) => {
                    return Err(Error::ChunksMissing);
                }
                Err(Error::Refused(it)) if it.reason.is_full() && !self.options.waits_for_room => {
                    return Err(Error::Refused(it));
                }
                Err(Error::Refused(Refusal { may_pass: true, .. }) | Error::Broken(_))
                    if began.elapsed() < retry_for => {}
                ended => return ended,
            }
        }
    }

    /// Looks for the first chunk of one of this client's attachments.
    ///
    /// # Errors
    /// Unless the relay has it.
    pub async fn find(&self, id: AttachmentId) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            let fetch = AttachmentFetch { owner_id: self.own_id.0, attachment_id: id.0, index: 0 };
            match self.ask(ClientPayload::AttachmentFetch(fetch), Duration::ZERO).await {
                // The chunk is there, but does not fit a frame of Noise.
                Err(Error::Refused(Refusal { reason: Reason::TooLarge, .. })) => return Ok(()),
                Err(Error::Refused(Refusal { reason: Reason::RateLimited, may_pass: true, .. }))
                    if began.elapsed() < self.options.retry_for => {}
                other => return other,
            }
        }
    }

    /// Deletes one of this client's attachments, whether it is finished or not.
    pub(super) async fn withdraw(&self, id: AttachmentId) -> Result<(), Error> {
        let withdraw = AttachmentWithdraw { attachment_id: id.0 };
        self.ask(ClientPayload::AttachmentWithdraw(withdraw), self.options.retry_for).await
    }

    /// Releases one of this client's attachments for a recipient who could not be told of it.
    pub(super) async fn release_for(&self, id: AttachmentId, recipient: ClientId) -> Result<(), Error> {
        let owner_id = self.own_id.0;
        let release = AttachmentRelease { owner_id, attachment_id: id.0, recipient_id: Some(recipient.0) };
        self.ask(ClientPayload::AttachmentRelease(release), self.options.retry_for).await
    }

    /// Says that this client has fetched or declined an attachment.
    ///
    /// # Errors
    /// If a failure that may pass outlasts `patience`.
    pub async fn release(&self, owner: ClientId, id: AttachmentId, patience: Duration) -> Result<(), Error> {
        let release = AttachmentRelease { owner_id: owner.0, attachment_id: id.0, recipient_id: None };
        match self.ask(ClientPayload::AttachmentRelease(release), patience).await {
            // The relay keeps nothing for this client, for example because the sender has not listed it.
            Err(Error::Refused(Refusal { may_pass: false, .. })) => Ok(()),
            other => other,
        }
    }

    /// Runs requests that free the relay in a task of their own, so that they outlast a caller who stops waiting, and an
    /// outage. The task returns whether they have succeeded.
    pub(super) fn clean_up<F>(&self, requests: impl FnOnce(Self) -> F) -> JoinHandle<bool>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let requests = timeout(CLEANUP_TIMEOUT, requests(Self { _closing_guard: None, ..self.clone() }));
        let grace = sleep(CLEANUP_GRACE);
        let closing = self.closing.clone();
        let options = self.options.clone();
        self.tasks.spawn(async move {
            let ended = tokio::select! {
                ended = requests => ended,
                () = async { grace.await; closing.cancelled().await } => return false,
            };
            if let Ok(Err(error)) = &ended {
                options.observer.warn(&format!("the relay keeps an upload until it expires: {error}"));
            }
            matches!(ended, Ok(Ok(())))
        })
    }

    /// Gives up the uploads, lets them clean up, and closes the connection. All later requests fail, also those of the
    /// clones.
    pub(super) async fn close(&self) {
        self.closing.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.stop.token().cancel();
        self.requests.closed().await;
    }

    /// Waits until the window has room for another chunk. A transfer's only chunk does not wait, because the window may
    /// be full of the chunks of a download that nobody reads.
    pub(super) async fn room(&self, is_only_chunk: bool) {
        drop(self.shared.subscribe().wait_for(|shared| is_only_chunk || shared.window.has_room(shared.reserved)).await);
    }

    async fn ask(&self, request: ClientPayload<'static>, patience: Duration) -> Result<(), Error> {
        oldest_answer(&mut [self.request(Some(request), 0, patience)].into()).await.map(drop)
    }

    pub(super) fn request_chunk(&self, payload: ClientPayload<'static>, bytes: usize, patience: Duration) -> Asked {
        self.request(Some(payload), bytes.max(MIN_CHUNK_BYTES), patience)
    }

    fn request(&self, payload: Option<ClientPayload<'static>>, bytes: usize, patience: Duration) -> Asked {
        let (answer, answered) = oneshot::channel();
        self.shared.send_modify(|shared| shared.reserved += bytes);
        let request = Request { payload, bytes, patience: patience.min(self.options.retry_for), answer };
        if let Err(unsent) = self.requests.send(request) {
            let error = if self.stop.token().is_cancelled() { Error::Closed } else { Error::RuntimeEnded };
            // The receiver is still here.
            drop(unsent.0.answer.send(Err(error)));
        }
        Asked { answer: answered, bytes, shared: self.shared.clone() }
    }
}
