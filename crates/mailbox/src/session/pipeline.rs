//! Request pipeline of one connection: runs requests in parallel, so that they share group commits of the store, and
//! yields their results in the order of arrival.
//!
//! Blobs are stored in that order too: requests start in it, and the store applies puts in the order in which they
//! start. Their [`Turn`] keeps it if one has to wait.
//!
//! The connection's own task polls the requests. It is awake for them anyway, and a second task would cost two more
//! scheduler turns for each message.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{MaybeDone, maybe_done};
use futures::{FutureExt, Stream};
use tokio::sync::Notify;

use super::Inline;
use super::background::Background;
use super::chains::{Chained, Chains, Place};
use crate::refusal::BlobRefusal;
use waystation_domain::mailbox::{BlobPosition, MailboxKey, SenderKey};

/// Maximum number of requests in progress on one connection; at the limit it stops reading.
const WINDOW: usize = 64;

/// Maximum bytes of the frames of these requests.
const WINDOW_BYTES: usize = 4 << 20;

/// The blob that a request has stored, if any.
pub type Stored = Option<Announcement>;

/// The information that is needed to notify the recipient of a newly stored blob.
#[derive(Debug)]
pub struct Announcement {
    pub mailbox: MailboxKey,
    pub position: BlobPosition,
    pub inline: Option<Inline>,
    /// The lifetime that the sender has asked for.
    pub lifetime: Option<Duration>,
    /// The sender, if the blob may cause a push.
    pub waker: Option<SenderKey>,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// Frame of the answer.
    pub answer: Option<Bytes>,
    /// Whether the answer is a refusal that counts against the connection's budget of refusals.
    pub is_charged: bool,
    /// Whether the session holds receipts back until this answer is queued.
    pub holds_receipts: bool,
    /// The blob's recipients are notified after the answer is queued, unless it has to wait.
    pub stored: Stored,
}

impl Outcome {
    /// A result that is only an answer.
    pub fn answer(frame: Bytes) -> Self {
        Self { answer: Some(frame), ..Self::default() }
    }
}

/// Resolves to the result and the length of the request's frame.
type Work = Pin<Box<dyn Future<Output = (Outcome, usize)> + Send>>;

struct Job {
    /// Whether it runs exclusively: it starts after all earlier requests have ended, and delays all later ones.
    exclusive: bool,
    work: Work,
}

/// The turn of a request that stores a blob, among those of its connection.
pub struct Turn {
    /// Number of earlier requests of the connection.
    number: usize,
    order: Arc<Order>,
    place: Option<Place>,
}

/// Shared by the pipeline and its requests.
#[derive(Default)]
struct Order {
    /// Whether a request does work that must precede its put. Meanwhile no other starts.
    is_preparing: AtomicBool,
    /// Whether a blob was not stored at its first attempt. Until all running requests have ended, no other starts, and
    /// blobs are stored one after the other.
    is_held: Arc<AtomicBool>,
    /// Number of requests that have ended.
    ended: AtomicUsize,
    has_ended: Notify,
}

impl Order {
    fn may_start(&self) -> bool {
        !self.is_preparing.load(Ordering::Relaxed) && !self.is_held.load(Ordering::Relaxed)
    }
}

impl Turn {
    /// Makes this the turn of a chained blob, if it is one.
    #[must_use]
    pub fn in_chain(self, chained: Option<&Chained>) -> Self {
        Self { place: chained.map(|chained| chained.place.clone()), ..self }
    }

    /// Fails if the blob's chain is broken. Call this before a put, with no wait in between.
    pub fn check_chain(&self) -> Result<(), BlobRefusal> {
        if self.place.as_ref().is_some_and(Place::is_behind_break) { Err(BlobRefusal::OutOfOrder) } else { Ok(()) }
    }

    /// Does work that must precede the put. A request waits for nothing else before it.
    pub async fn prepare<T>(&self, work: impl Future<Output = T>) -> T {
        self.order.is_preparing.store(true, Ordering::Relaxed);
        let done = work.await;
        self.order.is_preparing.store(false, Ordering::Relaxed);
        done
    }

    /// The flag for [`Mailboxes::put_in_order`](waystation_store::Mailboxes::put_in_order).
    pub fn is_held(&self) -> Arc<AtomicBool> {
        self.order.is_held.clone()
    }

    /// Waits until all earlier requests have ended.
    pub async fn wait(&self) {
        self.wait_behind(0).await;
    }

    /// Waits until at most this many earlier requests are left.
    pub async fn wait_behind(&self, requests: usize) {
        // They end in the task that polls this, so no notification is missed.
        while self.order.ended.load(Ordering::Relaxed) + requests < self.number {
            self.order.has_ended.notified().await;
        }
    }
}

/// Unfinished requests of one connection, as a stream of their results. It ends whenever no request is left.
#[derive(Default)]
pub struct Pipeline {
    /// Requests that have not started.
    queue: VecDeque<Job>,
    /// Started requests, in order. Each run of the task polls all of them. `FuturesOrdered` would poll only those that
    /// were woken, but wake the task once more whenever these were all.
    running: VecDeque<MaybeDone<Work>>,
    /// Whether the started request runs exclusively.
    exclusive: bool,
    /// Number of unfinished requests, including started ones.
    jobs: usize,
    bytes: usize,
    /// Whether there is no room, for the future that waits for it.
    is_full: Option<Arc<AtomicBool>>,
    /// `None` until the first blob.
    order: Option<Arc<Order>>,
    /// Is set while the node has too many unfinished requests.
    pub one_at_a_time: bool,
    pub background: Background,
    pub chains: Chains,
}

impl Pipeline {
    /// Adds a request whose frame has this many bytes. It starts when the pipeline is polled.
    pub fn push(&mut self, exclusive: bool, bytes: usize, work: impl Future<Output = Outcome> + Send + 'static) {
        let work = Box::pin(work.map(move |outcome| (outcome, bytes)));
        self.jobs += 1;
        self.bytes += bytes;
        self.queue.push_back(Job { exclusive, work });
    }

    /// Holds all later answers back until the requests that are in the background have ended.
    pub fn wait_for_background(&mut self) {
        if let Some(ended) = self.background.barrier() {
            self.push(false, 0, ended.map(|()| Outcome::default()));
        }
    }

    /// Takes the blobs that are stored while their answers wait behind a slower request, except those for `own`
    /// mailbox, whose client expects `Stored` first. Their recipients need not wait.
    pub fn take_stored(&mut self, own: MailboxKey) -> impl Iterator<Item = Announcement> {
        let outcomes = self.running.iter_mut().filter_map(|work| Pin::new(work).output_mut());
        outcomes.filter_map(move |(outcome, _)| outcome.stored.take_if(|stored| stored.mailbox != own))
    }

    /// Whether no request is left, in the pipeline or in the background.
    pub fn is_settled(&self) -> bool {
        self.is_idle() && self.background.is_idle()
    }

    /// Returns the turn of the next request.
    pub fn next_turn(&mut self) -> Turn {
        let order = self.order.get_or_insert_default().clone();
        Turn { number: order.ended.load(Ordering::Relaxed) + self.jobs, order, place: None }
    }

    pub fn has_room(&self) -> bool {
        self.jobs < (if self.one_at_a_time { 1 } else { WINDOW }) && self.bytes < WINDOW_BYTES
    }

    /// Waits until the pipeline, which is full, has room. To be polled after the pipeline, which wakes the task.
    pub fn wait_for_room(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let is_full = self.is_full.get_or_insert_default().clone();
        is_full.store(true, Ordering::Relaxed);
        poll_fn(move |_| if is_full.load(Ordering::Relaxed) { Poll::Pending } else { Poll::Ready(()) })
    }

    pub fn is_idle(&self) -> bool {
        self.jobs == 0
    }

    /// Frees the memory if no request is left: most connections are idle.
    pub fn shrink(&mut self) {
        if self.is_idle() {
            (self.queue, self.running, self.order) = (VecDeque::new(), VecDeque::new(), None);
            self.chains.settle();
        }
    }
}

impl Stream for Pipeline {
    type Item = Outcome;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Outcome>> {
        if self.is_idle() {
            return Poll::Ready(None);
        }
        let this = &mut *self;
        let running = &mut this.running;
        let is_done = |work: &mut MaybeDone<Work>| matches!(work, MaybeDone::Done(_));
        if !running.front_mut().is_some_and(is_done) {
            for work in running.iter_mut() {
                let _ = work.poll_unpin(context);
            }
        }
        if let Some(order) = this.order.as_deref().filter(|_| running.is_empty()) {
            order.is_held.store(false, Ordering::Relaxed);
        }
        // This comes last: above, the work before a put may have ended, for which the next requests wait. A put that
        // has timed out can still set `is_held`, which must not stop a pipeline that nothing would wake.
        while !this.exclusive
            && (running.is_empty() || this.order.as_deref().is_none_or(Order::may_start))
            && let Some(Job { exclusive, work }) = this.queue.pop_front_if(|next| !next.exclusive || running.is_empty())
        {
            this.exclusive = exclusive;
            let mut work = maybe_done(work);
            // Its first steps decide whether the next one may start.
            let _ = work.poll_unpin(context);
            running.push_back(work);
        }
        let Some(MaybeDone::Done((outcome, bytes))) = running.pop_front_if(is_done) else { return Poll::Pending };
        this.exclusive = false;
        this.jobs -= 1;
        this.bytes -= bytes;
        if let Some(Order { ended, has_ended, .. }) = this.order.as_deref() {
            ended.fetch_add(1, Ordering::Relaxed);
            has_ended.notify_waiters();
        }
        if let Some(is_full) = &this.is_full {
            is_full.store(!this.has_room(), Ordering::Relaxed);
        }
        Poll::Ready(Some(outcome))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use futures::StreamExt;
    use parking_lot::Mutex;
    use tokio::sync::oneshot;

    use super::*;

    fn answer_with(text: &'static str) -> Outcome {
        Outcome::answer(Bytes::from_static(text.as_bytes()))
    }

    /// Runs a pipeline until it is idle, and returns the answers.
    async fn answers(pipeline: &mut Pipeline) -> Vec<Bytes> {
        pipeline.map(|done| done.answer.unwrap()).collect().await
    }

    #[tokio::test]
    async fn work_overlaps_and_is_answered_in_order() {
        let mut pipeline = Pipeline::default();
        let (finish, finished) = oneshot::channel::<()>();
        pipeline.push(false, 1, async move {
            finished.await.unwrap();
            answer_with("first")
        });
        // Ends the first request, which would never finish if this one did not run beside it.
        pipeline.push(false, 1, async move {
            finish.send(()).unwrap();
            answer_with("second")
        });
        assert!(!pipeline.is_idle());
        assert_eq!(answers(&mut pipeline).await, ["first", "second"]);
        assert!(pipeline.is_idle());
    }

    #[tokio::test]
    async fn a_blob_is_announced_once_although_its_answer_waits() {
        let (mut pipeline, (finish, finished)) = (Pipeline::default(), oneshot::channel::<()>());
        pipeline.push(false, 1, finished.map(|_| Outcome::default()));
        let [own, other] = ["own", "other"].map(MailboxKey::blobs);
        for mailbox in [own, other] {
            let position = BlobPosition { rank: 0, id: "00000000-0000-7000-8000-000000000001".parse().unwrap() };
            let stored = Some(Announcement { mailbox, position, inline: None, lifetime: None, waker: None });
            pipeline.push(false, 1, async { Outcome { stored, ..Outcome::default() } });
        }
        assert!(futures::poll!(pipeline.next()).is_pending());
        assert_eq!(Vec::from_iter(pipeline.take_stored(own).map(|stored| stored.mailbox)), [other]);
        finish.send(()).unwrap();
        let later: Vec<_> = pipeline.map(|outcome| outcome.stored.map(|stored| stored.mailbox)).collect().await;
        assert_eq!(later, [None, Some(own), None]);
    }

    #[tokio::test]
    async fn an_exclusive_request_waits_for_earlier_ones_and_delays_later_ones() {
        let mut pipeline = Pipeline::default();
        let log = Arc::new(Mutex::new(Vec::new()));
        for (text, exclusive) in [("a", false), ("b", true), ("c", false)] {
            let log = log.clone();
            pipeline.push(exclusive, 1, async move {
                log.lock().push((text, "begins"));
                tokio::task::yield_now().await;
                log.lock().push((text, "ends"));
                answer_with(text)
            });
        }
        assert_eq!(answers(&mut pipeline).await, ["a", "b", "c"]);
        let expected = ["a", "b", "c"].map(|text| [(text, "begins"), (text, "ends")]).concat();
        assert_eq!(*log.lock(), expected);
    }

    #[tokio::test]
    async fn the_next_request_starts_once_the_work_before_a_put_is_done() {
        let mut pipeline = Pipeline::default();
        let ((start, mut started), (prepare, prepared)) = (oneshot::channel::<()>(), oneshot::channel::<()>());
        pipeline.push(false, 1, std::future::pending());
        let turn = pipeline.next_turn();
        pipeline.push(false, 1, async move {
            turn.prepare(prepared).await.unwrap();
            answer_with("second")
        });
        pipeline.push(false, 1, async move {
            start.send(()).unwrap();
            answer_with("third")
        });
        assert!(futures::poll!(pipeline.next()).is_pending() && started.try_recv().is_err());
        prepare.send(()).unwrap();
        assert!(futures::poll!(pipeline.next()).is_pending() && started.try_recv().is_ok());
    }

    #[tokio::test]
    async fn a_full_pipeline_has_room_again_once_a_request_is_done() {
        for bytes in [1, WINDOW_BYTES] {
            let mut pipeline = Pipeline::default();
            while pipeline.has_room() {
                pipeline.push(false, bytes, async { answer_with("done") });
            }
            let mut room = Box::pin(pipeline.wait_for_room());
            assert!(futures::poll!(&mut room).is_pending());
            let full = if bytes == 1 { WINDOW } else { 1 };
            assert_eq!(answers(&mut pipeline).await.len(), full);
            assert!(futures::poll!(&mut room).is_ready() && pipeline.has_room() && pipeline.is_idle());
        }
    }

    #[tokio::test]
    async fn memory_is_given_back_only_once_all_work_is_over() {
        let mut pipeline = Pipeline::default();
        let ((finish, finished), turn) = (oneshot::channel::<()>(), pipeline.next_turn());
        pipeline.push(false, 1, async move {
            turn.prepare(finished).await.unwrap();
            answer_with("done")
        });
        assert!(futures::poll!(pipeline.next()).is_pending());
        pipeline.shrink();
        finish.send(()).unwrap();
        assert_eq!(answers(&mut pipeline).await, ["done"]);
        pipeline.shrink();
        assert!(pipeline.running.capacity() == 0 && pipeline.order.is_none());
    }

    #[test]
    fn a_request_in_progress_does_not_wake_its_task() {
        #[derive(Default)]
        struct Wakes(AtomicUsize);

        impl Wake for Wakes {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }

        let (mut pipeline, wakes) = (Pipeline::default(), Arc::new(Wakes::default()));
        pipeline.push(false, 1, std::future::pending());
        assert!(pipeline.poll_next_unpin(&mut Context::from_waker(&wakes.clone().into())).is_pending());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
    }
}
