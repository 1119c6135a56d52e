//! Calls that wait for a connection. Those of one kind join one batch, in the order in which they came.
//!
//! No call waits for others to join: a batch holds what has arrived while the connections were busy.

use std::any::Any;
use std::collections::VecDeque;
use std::pin::pin;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_postgres::Row;

use super::call::Call;
use super::failure::Failure;

/// Most blobs, messages or keys in a batch, unless one call has more.
pub const BATCH_ITEMS: usize = 256;

/// Most bytes in a batch, unless one call has more.
pub const BATCH_BYTES: usize = 4 << 20;

/// Most calls in a queue: more than a connection serves in the time for which they may wait.
pub const QUEUE_CALLS: usize = 16_384;

/// Most bytes in a queue. A blob shares its memory with its caller, as long as that waits.
pub const QUEUE_BYTES: usize = 128 << 20;

/// A call that is sent together with others of its type.
pub trait Request: Sized + Send + Sync + 'static {
    type Answer: Send + 'static;

    /// Its share of [`BATCH_ITEMS`].
    fn items(&self) -> usize;

    /// The bytes that it holds, if they may be many.
    fn bytes(&self) -> usize {
        0
    }

    /// The function that serves a batch.
    fn call(batch: &[Self]) -> Call<'_>;

    /// Turns the rows of that function into one answer for each request.
    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Self::Answer>, Failure>;

    /// Is called if its batch has failed, before the next one begins.
    fn failed(&self) {}
}

/// A call that is a batch of its own.
impl Request for Call<'static> {
    type Answer = Vec<Row>;

    fn items(&self) -> usize {
        BATCH_ITEMS
    }

    fn call(batch: &[Self]) -> Call<'_> {
        batch[0].clone()
    }

    fn answers(_: &[Self], rows: Vec<Row>) -> Result<Vec<Vec<Row>>, Failure> {
        Ok(vec![rows])
    }
}

/// Requests of one type, whichever it is, and their callers.
pub(super) trait Requests: Any + Send + Sync {
    fn call(&self) -> Call<'_>;

    /// Answers all callers.
    fn finish(self: Box<Self>, rows: Result<Vec<Row>, Failure>);
}

struct Of<R: Request> {
    requests: Vec<R>,
    callers: Vec<oneshot::Sender<Result<R::Answer, Failure>>>,
}

impl<R: Request> Requests for Of<R> {
    fn call(&self) -> Call<'_> {
        R::call(&self.requests)
    }

    fn finish(self: Box<Self>, rows: Result<Vec<Row>, Failure>) {
        let mut answers = rows.and_then(|rows| R::answers(&self.requests, rows)).map(Vec::into_iter);
        if answers.is_err() {
            self.requests.iter().for_each(R::failed);
        }
        for caller in self.callers {
            let answer = match &mut answers {
                Ok(answers) => answers.next().ok_or_else(|| Failure::malformed("number of rows")),
                Err(failure) => Err(failure.clone()),
            };
            // The caller may have stopped waiting.
            drop(caller.send(answer));
        }
    }
}

pub(super) struct Batch {
    pub(super) requests: Box<dyn Requests>,
    /// When its first call came.
    pub(super) since: Instant,
    pub(super) calls: usize,
    pub(super) bytes: usize,
    items: usize,
}

impl Batch {
    fn is_of<R: Request>(&self) -> bool {
        (&*self.requests as &dyn Any).is::<Of<R>>()
    }
}

pub(super) struct Queue {
    state: Mutex<State>,
    has_changed: Notify,
    queued: Gauge,
}

#[derive(Default)]
struct State {
    batches: VecDeque<Batch>,
    calls: usize,
    bytes: usize,
    is_closed: bool,
}

impl Queue {
    pub(super) fn new(queued: Gauge) -> Self {
        Self { state: Mutex::default(), has_changed: Notify::new(), queued }
    }

    /// Adds a request behind all others of its type, unless the queue is full.
    pub(super) fn push<R: Request>(
        &self,
        request: R,
    ) -> Result<oneshot::Receiver<Result<R::Answer, Failure>>, Failure> {
        let items = request.items().max(1);
        let bytes = request.bytes();
        let mut state = self.state.lock();
        if state.calls >= QUEUE_CALLS || state.bytes + bytes > QUEUE_BYTES {
            return Err(Failure::queue_full());
        }
        (state.calls, state.bytes) = (state.calls + 1, state.bytes + bytes);
        self.queued.inc();
        let (caller, answer) = oneshot::channel();
        if let Some(last) = state.batches.iter_mut().rev().find(|batch| batch.is_of::<R>())
            && last.items + items <= BATCH_ITEMS
            && last.bytes + bytes <= BATCH_BYTES
            && let Some(of) = (&mut *last.requests as &mut dyn Any).downcast_mut::<Of<R>>()
        {
            of.requests.push(request);
            of.callers.push(caller);
            (last.calls, last.items, last.bytes) = (last.calls + 1, last.items + items, last.bytes + bytes);
        } else {
            let requests = Box::new(Of { requests: vec![request], callers: vec![caller] });
            state.batches.push_back(Batch { requests, since: Instant::now(), calls: 1, items, bytes });
            self.has_changed.notify_one();
        }
        Ok(answer)
    }

    /// Waits for the oldest batch. `None` once the queue is closed and empty.
    pub(super) async fn pop(&self) -> Option<Batch> {
        loop {
            let mut has_changed = pin!(self.has_changed.notified());
            has_changed.as_mut().enable();
            {
                let mut state = self.state.lock();
                if let Some(batch) = state.batches.pop_front() {
                    (state.calls, state.bytes) = (state.calls - batch.calls, state.bytes - batch.bytes);
                    self.queued.dec_by(batch.calls as i64);
                    return Some(batch);
                }
                if state.is_closed {
                    return None;
                }
            }
            has_changed.await;
        }
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.has_changed.notify_waiters();
    }
}
