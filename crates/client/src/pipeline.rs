//! The task that owns a connection for attachments alone, so that no message queues behind their chunks. It connects on
//! demand, carries the requests of several transfers at once, and closes when it has been idle.
//!
//! Every request is safe to repeat at any node, so one stays in the queue until it has succeeded, has run out of
//! patience, or is no longer awaited. Small requests pass the chunks that are not sent yet. A file can therefore be
//! finished while the next one waits for room at the relay. Chunks are stored as one chain, or those of a later file
//! could take the room for which an earlier one waits.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::dialer::Dialer;
use super::error::{About, ClientError, Error, Refusal};
use super::outbox::Outbox;
use super::reasons::Reason;
use super::session::Session;
use super::window::Window;
use waystation_platform::backoff::Backoff;
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::payload::{Chain, ClientPayload};
use waystation_wire::vauchi::reply::{self, Reply, Terms};

/// The bounds of the pause after a refusal that gives no time itself.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(15);

/// The least time between two changes of the node after a refusal, which the next node may well repeat.
const MOVE_INTERVAL: Duration = Duration::from_secs(10);

/// A request counts as failing once this many connections have broken while it was waiting for its answer.
const MAX_BREAKS: u32 = 5;

/// The connection is closed after this long without a request, unless a transfer has only paused.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The chunk of a fetch, or no bytes for any other request that has succeeded.
pub(super) type Answer = Result<Bytes, Error>;

#[derive(Debug)]
pub(super) struct Request {
    /// `None` only asks for a connection.
    pub(super) payload: Option<ClientPayload<'static>>,
    /// The size of the chunk that it stores or fetches, or else zero.
    pub(super) bytes: usize,
    /// How long a failure that may pass is retried.
    pub(super) patience: Duration,
    pub(super) answer: oneshot::Sender<Answer>,
}

/// What the task shares with its users.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// The terms of the latest connection.
    pub(super) terms: Terms,
    pub(super) window: Window,
    /// The bytes of the chunks whose answers the users have yet to take.
    pub(super) reserved: usize,
}

struct Queued {
    request: Request,
    /// The time of its first refusal, and the time of its next attempt.
    refused: Option<(Instant, Instant)>,
    breaks: u32,
}

pub(super) struct Pipeline {
    dialer: Dialer,
    outbox: Outbox,
    shared: watch::Sender<Shared>,
    /// Each transfer that has not ended holds a clone.
    pub(super) users: Arc<()>,
    /// The time at which an idle task starts afresh.
    reset_at: Option<Instant>,
    session: Option<Session>,
    /// The requests that have not ended, beginning with those in flight.
    queue: VecDeque<Queued>,
    /// For each request in flight, when it was sent and how many bytes were in flight with it. Their message ids count
    /// up from `first_id`.
    sent: VecDeque<(Instant, usize)>,
    first_id: usize,
    /// The end of the wait after `rate_limited`, which also holds for the requests that follow one that is given up.
    paused_until: Option<Instant>,
    backoff: Backoff,
    may_move_at: Instant,
}

impl Pipeline {
    pub(super) fn new(dialer: Dialer, outbox: Outbox, shared: watch::Sender<Shared>) -> Self {
        Self {
            dialer,
            outbox,
            shared,
            users: Arc::default(),
            reset_at: None,
            session: None,
            queue: VecDeque::new(),
            sent: VecDeque::new(),
            first_id: 0,
            paused_until: None,
            backoff: Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF),
            may_move_at: Instant::now(),
        }
    }

    /// Serves requests until `stop` is cancelled, and then closes the connection.
    pub(super) async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>, stop: CancellationToken) {
        while stop.run_until_cancelled(self.step(&mut requests)).await.is_some() {}
        // Chunks that are still on their way would delay the closing handshake.
        if let Some(session) = self.session.filter(|_| self.sent.is_empty()) {
            session.close().await;
        }
    }

    /// Sends what is due, and then handles one new request, one reply or one failure.
    async fn step(&mut self, requests: &mut mpsc::UnboundedReceiver<Request>) {
        self.tidy();
        if self.session.is_none() && self.next_is_due() {
            return self.connect().await;
        }
        if let Err(error) = self.fill_window() {
            return self.lose_session(error);
        }
        let now = Instant::now();
        if !self.queue.is_empty() {
            self.reset_at = Some(now + IDLE_TIMEOUT);
        } else if self.reset_at.take_if(|at| *at <= now).is_some() {
            return self.reset().await;
        }
        let wake_at = if self.queue.is_empty() { self.reset_at } else { self.next_attempt().filter(|at| *at > now) };
        if let Some(session) = &mut self.session {
            session.expect_answer(!self.sent.is_empty());
        }
        let reply = async {
            match &mut self.session {
                Some(session) => session.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            Some(request) = requests.recv() => {
                let arrived = [request].into_iter().chain(std::iter::from_fn(|| requests.try_recv().ok()));
                self.queue.extend(arrived.map(|request| Queued { request, refused: None, breaks: 0 }));
                self.reset_at = Some(Instant::now() + IDLE_TIMEOUT);
            }
            reply = reply => match reply {
                Ok(reply) => self.take(reply),
                Err(error) => self.lose_session(error),
            },
            () = sleep_until(wake_at.unwrap_or(self.may_move_at)), if wake_at.is_some() => {}
        }
    }

    /// Drops the requests that nobody awaits, and moves the small ones ahead.
    fn tidy(&mut self) {
        let mut chunks = self.queue.iter().take(self.sent.len()).filter(|it| it.request.bytes > 0).peekable();
        if chunks.peek().is_some() && chunks.all(|it| it.request.answer.is_closed()) {
            // These chunks would delay everything that follows.
            self.session = None;
            self.rewind();
        }
        let mut unsent = Vec::from_iter(self.queue.drain(self.sent.len()..));
        unsent.retain(|it| !it.request.answer.is_closed());
        unsent.sort_by_key(|it| it.request.bytes > 0);
        self.queue.extend(unsent);
    }

    /// Returns the time for which the next request has to wait, if any.
    fn next_attempt(&self) -> Option<Instant> {
        self.queue.get(self.sent.len())?.refused.map(|(_, at)| at).max(self.paused_until)
    }

    fn next_is_due(&self) -> bool {
        self.queue.len() > self.sent.len() && self.next_attempt().is_none_or(|at| at <= Instant::now())
    }

    /// Opens a connection, unless nobody awaits the requests any more.
    async fn connect(&mut self) {
        let wishes = Handshake { send_only: true, ..Handshake::default() };
        let connected = tokio::select! {
            connected = self.dialer.connect(&wishes) => connected,
            _ = join_all(self.queue.iter_mut().map(|it| it.request.answer.closed())) => return,
        };
        self.reset_at = Some(Instant::now() + IDLE_TIMEOUT);
        match connected {
            Ok(session) => {
                self.shared.send_modify(|shared| shared.terms = session.terms.clone());
                self.session = Some(session);
            }
            Err(gave_up) => self.fail_all(&gave_up),
        }
    }

    /// Closes the idle connection, and gives the next transfer the whole time for retries.
    async fn reset(&mut self) {
        if Arc::strong_count(&self.users) > 1 {
            self.reset_at = Some(Instant::now() + IDLE_TIMEOUT);
            return;
        }
        self.dialer.progressed();
        self.backoff.reset();
        self.rewind();
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }

    fn fill_window(&mut self) -> Result<(), ClientError> {
        let window = self.shared.borrow().window;
        let mut in_flight = self.queue.iter().take(self.sent.len()).map(|it| it.request.bytes).sum();
        while self.next_is_due()
            && let Some(session) = &mut self.session
        {
            let (index, request) = (self.sent.len(), &self.queue[self.sent.len()].request);
            let Some(mut payload) = request.payload.clone() else {
                self.queue.remove(index).into_iter().for_each(|it| drop(it.request.answer.send(Ok(Bytes::new()))));
                continue;
            };
            if request.bytes > 0 && !window.has_room(in_flight) {
                break;
            }
            if let ClientPayload::AttachmentStore(chunk) = &mut payload {
                let stores = |it: &Queued| matches!(it.request.payload, Some(ClientPayload::AttachmentStore(_)));
                chunk.chain = Some(if self.queue.range(..index).any(stores) { Chain::Continue } else { Chain::Start });
            }
            session.send_as(&(self.first_id + index).to_string(), payload, window.is_wide())?;
            in_flight += request.bytes;
            self.sent.push_back((Instant::now(), in_flight));
        }
        Ok(())
    }

    /// Handles a reply if it is the answer to the oldest request.
    fn take(&mut self, reply: Reply) {
        let is_awaited = |id: &str| !self.sent.is_empty() && id.parse() == Ok(self.first_id);
        match reply {
            Reply::AttachmentChunk { message_id, data } if is_awaited(&message_id) => self.succeeded(data),
            Reply::Answer { message_id, refusal: None } if is_awaited(&message_id) => self.succeeded(Bytes::new()),
            // A frame that the node cannot read is refused with an empty id.
            Reply::Answer { message_id, refusal: Some(refusal) }
                if is_awaited(&message_id) || (message_id.is_empty() && !self.sent.is_empty()) =>
            {
                self.refused(&refusal);
            }
            _ => {}
        }
    }

    fn succeeded(&mut self, data: Bytes) {
        if let (Some(session), Some(&(sent_at, in_flight))) = (&self.session, self.sent.front())
            && self.queue[0].request.bytes > 0
        {
            self.shared.send_modify(|shared| shared.window.answered(in_flight, sent_at.elapsed(), session.round_trip));
            self.backoff.reset();
        }
        self.dialer.progressed();
        self.end_oldest(Ok(data));
    }

    /// Schedules another attempt at the oldest request, or gives it up.
    fn refused(&mut self, refusal: &reply::Refusal) {
        let (now, Some(oldest)) = (Instant::now(), self.queue.front_mut()) else { return };
        let (retry_after, refusal) = (refusal.retry_after, Refusal::new(refusal, About::Attachment));
        let (reason, is_full) = (&refusal.reason, refusal.reason.is_full());
        // The chunk before this one was given up.
        if reason.name() == "out_of_order" {
            return self.rewind();
        }
        let may_move = self.may_move_at <= now && self.dialer.nodes() > 1;
        let moves = may_move && matches!(reason, Reason::NodeFull | Reason::Unavailable);
        self.paused_until = retry_after.filter(|_| *reason == Reason::RateLimited).map(|wait| now + wait);
        let since = oldest.refused.map_or(now, |(since, _)| since);
        let waits = refusal.may_pass && (!is_full || moves || self.dialer.options.waits_for_room);
        let error = Error::Refused(refusal);
        if !waits || now - since >= oldest.request.patience {
            self.end_oldest(Err(error));
        } else {
            let retry_at = now + retry_after.filter(|_| !is_full).unwrap_or_else(|| self.backoff.next(1.0));
            if oldest.refused.replace((since, retry_at)).is_none() {
                self.dialer.warn_once(format!("waiting, because {error}"));
            }
            self.rewind();
        }
        if moves {
            self.outbox.distrust();
            self.dialer.move_on(&ClientError::Closed);
            (self.session, self.may_move_at) = (None, now + MOVE_INTERVAL);
            self.rewind();
        }
    }

    fn lose_session(&mut self, error: ClientError) {
        self.session = None;
        self.outbox.distrust();
        self.rewind();
        let Some(oldest) = self.queue.front_mut() else { return };
        oldest.breaks += 1;
        if let Err(gave_up) = self.dialer.lost(&error) {
            self.fail_all(&gave_up);
        } else if oldest.breaks >= MAX_BREAKS && self.dialer.has_failed_for(oldest.request.patience) {
            self.end_oldest(Err(Error::Broken(format!("the connection keeps breaking: {error}"))));
        }
    }

    fn fail_all(&mut self, gave_up: &Error) {
        self.queue.drain(..).for_each(|it| drop(it.request.answer.send(Err(gave_up.clone()))));
    }

    fn end_oldest(&mut self, answer: Answer) {
        self.first_id += usize::from(self.sent.pop_front().is_some());
        if let Some(oldest) = self.queue.pop_front() {
            drop(oldest.request.answer.send(answer));
        }
    }

    /// Takes back the requests in flight. They get new ids, so their old answers are ignored. A single chunk then tries
    /// whether the trouble has passed.
    fn rewind(&mut self) {
        self.first_id += self.sent.drain(..).len();
        self.shared.send_modify(|shared| shared.window = Window::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_to_retry_outlasts_a_request_that_is_given_up() {
        let dialer = crate::dialer::tests::failing();
        let (retry_for, begun) = (dialer.options.retry_for, Instant::now());
        let mut pipeline = Pipeline::new(dialer.clone(), Outbox::new(dialer), watch::Sender::default());
        let [first, second] = [(); 2].map(|()| {
            let (answer, answered) = oneshot::channel();
            let request = Request { payload: None, bytes: 0, patience: Duration::ZERO, answer };
            pipeline.queue.push_back(Queued { request, refused: None, breaks: 0 });
            answered
        });
        pipeline.refused(&reply::Refusal { reason: "rate_limited".to_owned(), retry_after: Some(3 * retry_for) });
        first.await.unwrap().unwrap_err();
        tokio::spawn(pipeline.run(mpsc::unbounded_channel().1, CancellationToken::new()));
        second.await.unwrap().unwrap_err();
        assert!(begun.elapsed() >= 4 * retry_for, "it has dialed during the wait");
    }
}
