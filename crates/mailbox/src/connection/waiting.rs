//! Lets the requests of a client that cannot be told to retry wait for its rate, or for memory.
//!
//! Vauchi's client writes an update for each contact, forgets them all, and closes without reading an answer. Its
//! kernel then discards whatever it has not sent yet. So the node goes on reading and keeps the frames itself, and they
//! outlive the connection. A node that drains or stops handles them at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::answers::id_to_echo;
use super::overload::{SHORT_FRAME_BYTES, completes};
use super::rates::Limited;
use super::{Connections, Request};
use crate::context::Context;
use crate::refusal::BlobRefusal;
use crate::session::{Pipeline, Session};
use waystation_domain::fair_share;
use waystation_observe::refusals::{Refusal, SettingId};
use waystation_runtime::hash::HashMap;
use waystation_runtime::protocol::Rest;
use waystation_security::limiter::DigestKey;
use waystation_security::quota::{Permit, Quota};
use waystation_security::subject::Subject;
use waystation_wire::vauchi::incoming::{Salvaged, type_of};
use waystation_wire::vauchi::payload::ClientPayload;

/// The least that a frame counts for against the limits of its client and its user, so that these also limit how long a
/// frame waits.
const MIN_FRAME_BYTES: usize = 8 << 10;

/// The most that may wait for one client, and for one address or subject. A client's 1,024 frames take 17 minutes at
/// the default rate.
const CLIENT_BYTES: usize = 8 << 20;
const USER_BYTES: usize = 32 << 20;

/// The most memory for all that waits.
const NODE_BYTES: usize = 256 << 20;

/// The memory of a connection's session and task, which stay while its frames wait.
const CONNECTION_BYTES: usize = 8 << 10;

/// The setting that limits the memory of unfinished requests, and of the waiting room.
const MEMORY: SettingId = SettingId::of("RELAY_TRANSIT_BYTES");

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Share {
    Client(DigestKey),
    User(DigestKey),
    Node,
}

/// How long a request has to wait, and for which limit.
#[derive(Clone, Copy)]
pub struct Delay {
    time: Duration,
    limit: SettingId,
}

/// The waiting requests of all connections.
pub struct WaitingRoom {
    /// The lengths of the queues of each client and user, in bytes with [`MIN_FRAME_BYTES`].
    queues: Quota<Share>,
    /// The memory that each user and the node take.
    memory: Quota<Share>,
    memory_limit: usize,
    /// For each client, the end of the requests that its last connection has left behind, and the limit that they wait
    /// for.
    left: Mutex<HashMap<DigestKey, (End, SettingId)>>,
}

type End = Shared<oneshot::Receiver<()>>;

/// The waiting requests of one connection.
pub struct Waiting {
    frames: VecDeque<Frame>,
    /// Ends when the first frame may be tried.
    pause: Option<BoxFuture<'static, ()>>,
    /// The limit that the first frame waits for.
    limit: SettingId,
    /// The memory of the connection, once a frame has waited.
    memory: Option<Permit<Share>>,
    /// Resolves when `_alive` is dropped.
    end: End,
    _alive: oneshot::Sender<()>,
}

struct Frame {
    bytes: Bytes,
    _place: Permit<Share>,
    _memory: Permit<Share>,
}

/// What a frame has found no room in.
enum Full {
    Queue,
    Memory,
}

impl Waiting {
    fn after(pause: BoxFuture<'static, ()>, limit: SettingId) -> Box<Self> {
        let (_alive, end) = oneshot::channel();
        Box::new(Self { frames: VecDeque::new(), pause: Some(pause), limit, memory: None, end: end.shared(), _alive })
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Resolves when no request waits any more.
    pub fn ended(&self) -> BoxFuture<'static, ()> {
        self.end.clone().map(drop).boxed()
    }
}

impl WaitingRoom {
    pub fn new(context: &Context) -> Self {
        let memory_limit = NODE_BYTES.min(context.budget.limit() / 2);
        Self { queues: Quota::default(), memory: Quota::default(), memory_limit, left: Mutex::default() }
    }

    /// Notes that a client has left with these requests waiting. Call [`Self::forget`] after they have ended.
    pub fn leave(&self, client: DigestKey, waiting: &Waiting) {
        self.left.lock().insert(client, (waiting.end.clone(), waiting.limit));
    }

    /// Forgets a client, unless it has left further requests since.
    pub fn forget(&self, client: DigestKey) {
        let mut left = self.left.lock();
        if left.get(&client).is_some_and(|(end, _)| end.clone().now_or_never().is_some()) {
            left.remove(&client);
        }
    }

    /// Puts a new connection behind what its client has left, so that a later update does not pass an earlier one.
    pub fn behind(&self, client: DigestKey) -> Option<Box<Waiting>> {
        self.left.lock().get(&client).map(|(end, limit)| Waiting::after(end.clone().map(drop).boxed(), *limit))
    }

    /// Adds a frame to those of a connection.
    fn admit(&self, session: &Session, waiting: &mut Waiting, frame: &[u8]) -> Result<(), Full> {
        let subject = session.who.subject.as_ref().map(Subject::key);
        let user = Share::User(subject.unwrap_or_else(|| DigestKey::of_address(session.address)));
        let queues =
            [(Share::Client(session.bucket), CLIENT_BYTES, Full::Queue), (user.clone(), USER_BYTES, Full::Queue)];
        let _place = self.queues.take(frame.len().max(MIN_FRAME_BYTES), queues)?;
        if waiting.memory.is_none() {
            waiting.memory = Some(self.take_memory(&user, CONNECTION_BYTES)?);
        }
        let _memory = self.take_memory(&user, frame.len() + size_of::<Frame>())?;
        // The frame may be a small part of the socket's buffer, all of which it would keep in memory.
        waiting.frames.push_back(Frame { bytes: Bytes::copy_from_slice(frame), _place, _memory });
        Ok(())
    }

    fn take_memory(&self, user: &Share, bytes: usize) -> Result<Permit<Share>, Full> {
        let ceiling = fair_share::ceiling(self.memory_limit as u64, self.memory.used(user) as u64) as usize;
        self.memory.take(bytes, [(user.clone(), usize::MAX, Full::Memory), (Share::Node, ceiling, Full::Memory)])
    }
}

impl Connections {
    /// Handles a new frame, or keeps it if it has to wait, or an earlier one does. Acknowledgments pass those that wait.
    pub(super) fn accept(
        self: &Arc<Self>,
        session: &Arc<Session>,
        pipeline: &mut Pipeline,
        waiting: &mut Option<Box<Waiting>>,
        frame: &Bytes,
        retry_after: Option<Duration>,
    ) {
        session.touch();
        self.context.metrics.mailbox.received.inc();
        let passes = || frame.len() <= SHORT_FRAME_BYTES && type_of(frame).is_some_and(|kind| completes(&kind));
        let waiting = match waiting {
            Some(waiting) if !passes() => waiting,
            _ => {
                let Some(delay) = self.handle(session, pipeline, frame, retry_after) else { return };
                waiting.get_or_insert_with(|| Waiting::after(self.pause(delay.time), delay.limit))
            }
        };
        let Err(full) = self.waiting_room.admit(session, waiting, frame) else { return };
        let setting = match full {
            Full::Memory if self.waiting_room.memory_limit < NODE_BYTES => MEMORY.name(),
            Full::Memory | Full::Queue => waiting.limit.name(),
        };
        self.context.report_drop(setting, format_args!("messages are dropped, because no more may wait for {setting}"));
        let id = Salvaged::from_frame(frame).message_id;
        let throttle = &self.context.throttle;
        self.refuse(
            Request { session, pipeline, throttle, id: id_to_echo(&id), bytes: 0 },
            BlobRefusal::TooManyWaiting,
        );
    }

    /// Charges the request of a client that cannot be told to retry, or returns how long it has to wait first.
    pub(super) fn delay_of(&self, session: &Session, bytes: usize, payload: &ClientPayload<'_>) -> Option<Delay> {
        if session.wants_answers() {
            return None;
        }
        let delay = match self.lacks_memory(bytes, payload) {
            Some(time) => Delay { time, limit: MEMORY },
            None => {
                let Limited { why, retry_after } = self.rates.check(session, payload).err()?;
                Delay { time: retry_after, limit: why.settings()[0] }
            }
        };
        (!self.context.is_draining() && !self.context.supervisor.token().is_cancelled()).then_some(delay)
    }

    /// Starts the requests whose wait is over, and returns whether there were any. If some are left, either their pause
    /// or the pipeline wakes the task.
    pub(super) fn resume(
        self: &Arc<Self>,
        session: &Arc<Session>,
        pipeline: &mut Pipeline,
        all: &mut Option<Box<Waiting>>,
        context: &mut task::Context<'_>,
    ) -> bool {
        let mut has_started = false;
        while let Some(waiting) = all
            && pipeline.has_room()
            && waiting.pause.as_mut().is_none_or(|pause| pause.poll_unpin(context).is_ready())
        {
            waiting.pause = None;
            let Some(frame) = waiting.frames.front().filter(|_| !self.has_been_blocked(session)) else {
                *all = None;
                break;
            };
            if let Some(delay) = self.handle(session, pipeline, &frame.bytes, None) {
                waiting.pause = Some(self.pause(delay.time));
                waiting.limit = delay.limit;
            } else {
                waiting.frames.pop_front();
                has_started = true;
            }
        }
        has_started
    }

    /// Ends after `wait`, or earlier if the node drains, stops, or learns of a block.
    fn pause(&self, wait: Duration) -> BoxFuture<'static, ()> {
        let Rest { at_most, until } = self.context.alarm.rest(wait);
        tokio::time::timeout(at_most, until.cancelled_owned()).map(drop).boxed()
    }

    /// The connection may have closed, so nothing else would stop its requests.
    fn has_been_blocked(&self, session: &Session) -> bool {
        let (blocks, who) = (self.context.cluster.blocklist(), &session.who);
        self.is_blocked(who.key) || blocks.has_address(who.address) || blocks.has(DigestKey(session.sender.0))
    }
}
