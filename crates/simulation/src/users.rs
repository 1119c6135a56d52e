//! What users do with their mailboxes, and what a stranger tries.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::connection::{Connection, Frame, PATIENCE, new_id};
use crate::history::{self, Answer, Message};
use crate::plan::{Habit, pick};
use crate::trace::{self, About};
use crate::world::{Session, World, has_faults, linger, random_time};

/// A request without an answer so far.
enum Request {
    /// A message, and the one before it in its chain.
    Blob(usize, Option<usize>),
    /// Its answer confirms the acknowledgments of these messages.
    Ping(Vec<usize>),
    Purge(usize),
}

/// One connection of a user.
struct Visit<'a> {
    world: &'a World,
    user: usize,
    connection: Connection,
    number: usize,
    open: BTreeMap<String, Request>,
    /// The messages that have arrived and are not acknowledged yet, with the ids of their blobs.
    unacknowledged: Vec<(usize, String)>,
    /// When the user has asked for the backlog, until the relay says that it has ended.
    asked: Option<Duration>,
    is_complete: bool,
}

/// Connects, sends and reads until the faults end.
pub async fn live(world: Rc<World>, user: usize) {
    let (mut unanswered, next_node) = (Vec::new(), &world.users[user].next_node);
    // Such a user goes wherever a fault begins or ends, and leaves mail waiting.
    let is_restless = rand::random_ratio(2, 5);
    while has_faults() {
        if let Some(mut visit) = Visit::begin(&world, user).await {
            visit.stay(std::mem::take(&mut unanswered), is_restless).await;
            unanswered = visit.end();
        }
        tokio::select! {
            () = linger(0..=pick(&[500, 500, 5_000, 30_000]) * u64::from(next_node.get().is_none())) => {}
            node = world.next_change(), if is_restless => next_node.set(Some(node)),
        }
    }
}

/// Reads and acknowledges everything. Returns once a backlog is complete and the acknowledgments are confirmed.
pub async fn empty_mailbox(world: &World, user: usize) {
    loop {
        if let Some(mut visit) = Visit::begin(world, user).await {
            let is_done = visit.read_backlog().await.is_some() && visit.is_complete;
            visit.end();
            if is_done {
                return;
            }
        }
        sleep(Duration::from_secs(3)).await;
    }
}

/// Tries to read and purge the mailboxes of others: without a proof, or with a key of its own.
pub async fn intrude(world: Rc<World>) {
    let stranger = world.plan.users;
    while has_faults() {
        let victim = rand::random_range(0..stranger);
        let id = &world.users[victim].id;
        // A name that nobody has bound yet is anybody's.
        let is_old = |it: &Message| it.stored.is_some_and(|stored| stored.time + Duration::from_secs(3) < trace::now());
        let is_bound = world.history.borrow().messages.iter().any(|message| message.to == victim && is_old(message));
        let attempt = async {
            let mut connection = match rand::random() {
                true => Connection::open(&world, stranger, json!({ "routing_token": id })).await?,
                false => {
                    let mut connection = Connection::dial(&world, stranger).await?;
                    connection.ask(Connection::handshake(id), &[]).await?;
                    connection
                }
            };
            let node = connection.node;
            trace::note(About::User(stranger), format_args!("a stranger poses as u{victim} at {}", world.name(node)));
            let session = Session { node, opened: trace::now(), delivered: [].into() };
            while let Ok(frame) = timeout(Duration::from_secs(4), connection.next()).await {
                if let Some(blob) = Some(frame?).filter(|frame| frame.text("type") == "EncryptedUpdate") {
                    world.check_delivery(stranger, &session, &blob.contents);
                }
            }
            connection.ask(json!({ "type": "PurgeRequest" }), &[]).await
        };
        if is_bound {
            attempt.await;
        }
        linger(500..=4_000).await;
    }
}

impl<'a> Visit<'a> {
    async fn begin(world: &'a World, user: usize) -> Option<Self> {
        let opened = trace::now();
        let connection = Connection::open(world, user, json!({})).await?;
        let node = connection.node;
        world.users[user].session.replace(Some(Session { node, opened, delivered: [].into() }));
        world.history.borrow_mut().connections += 1;
        let number = world.history.borrow().connections;
        let (open, unacknowledged) = Default::default();
        let this =
            Self { world, user, connection, number, open, unacknowledged, asked: Some(opened), is_complete: false };
        this.note(format_args!("connects to {}", world.name(node)));
        Some(this)
    }

    /// Returns the messages that have no answer.
    fn end(self) -> Vec<usize> {
        self.note("leaves");
        self.world.users[self.user].session.take();
        self.open
            .into_values()
            .filter_map(|it| if let Request::Blob(number, _) = it { Some(number) } else { None })
            .collect()
    }

    async fn stay(&mut self, unanswered: Vec<usize>, is_restless: bool) -> Option<()> {
        for number in unanswered.into_iter().filter(|_| rand::random()) {
            self.world.history.borrow_mut().messages[number].is_repeated = true;
            self.send(number, None, None).await?;
        }
        let end = Instant::now() + random_time(500..=pick(&[3_000, 20_000, 70_000]));
        // Some clients acknowledge at once, some later, and some leave everything where it is.
        let (is_prompt, acknowledges) = pick(&[(true, true), (true, true), (false, true), (false, false)]);
        let (is_prompt, acknowledges) = (is_prompt && !is_restless, acknowledges && !is_restless);
        let (world, mut next) = (self.world, Instant::now() + random_time(0..=3_000));
        let mut change = pin!(world.next_change());
        // Some ask again and again while their backlog is incomplete, and so meet the moment at which that changes.
        let is_insistent = rand::random();
        while Instant::now() < end && has_faults() {
            tokio::select! {
                frame = self.connection.next() => self.handle(frame?),
                () = sleep_until(next) => {
                    next += random_time(500..=6_000);
                    self.act(acknowledges).await?;
                }
                () = linger(100..=1_000), if is_insistent && self.asked.is_none() && !self.is_complete => {
                    self.ask_for_backlog().await?;
                }
                node = &mut change, if is_restless => {
                    if world.plan.has(Habit::Purge) && rand::random() {
                        self.purge().await?;
                        self.await_answers().await?;
                    }
                    world.users[self.user].next_node.set(rand::random_ratio(2, 3).then_some(node));
                    return None;
                }
            }
            if is_prompt {
                self.acknowledge().await?;
            }
        }
        // Some wait for their answers, and some just go.
        if rand::random() { self.await_answers().await } else { None }
    }

    async fn act(&mut self, acknowledges: bool) -> Option<()> {
        let plan = &self.world.plan;
        match rand::random_range(0..20) {
            0 | 1 if plan.has(Habit::Purge) => self.purge().await,
            2 if plan.has(Habit::Refuse) && !self.unacknowledged.is_empty() => {
                let (number, blob) = self.unacknowledged[0].clone();
                let sender = self.world.history.borrow().messages[number].from;
                self.note(format_args!("refuses u{sender}"));
                self.world.history.borrow_mut().refusals.insert((self.user, sender));
                self.connection.send(&new_id(), json!({ "type": "RefuseSender", "blob_id": blob }), &[]).await
            }
            3..=5 if self.asked.is_none() => self.ask_for_backlog().await,
            6..=9 if acknowledges => self.acknowledge().await,
            _ => {
                let (to, is_chained, mut last) = (rand::random_range(0..plan.users), rand::random::<bool>(), None);
                for _ in 0..pick(&[1, 1, 2, 4, 10]) {
                    let number = self.compose(to);
                    let chain = is_chained.then_some(if last.is_some() { "continue" } else { "start" });
                    self.send(number, chain, last).await?;
                    last = is_chained.then_some(number);
                }
                Some(())
            }
        }
    }

    async fn ask_for_backlog(&mut self) -> Option<()> {
        self.note("asks for the backlog again");
        self.asked = Some(trace::now());
        self.connection.send(&new_id(), json!({ "type": "CatchUp" }), &[]).await
    }

    async fn purge(&mut self) -> Option<()> {
        self.note("purges");
        let purge = self.world.history.borrow_mut().begin_purge(self.user, false);
        self.request(json!({ "type": "PurgeRequest" }), Request::Purge(purge)).await
    }

    fn compose(&self, to: usize) -> usize {
        let messages = &mut self.world.history.borrow_mut().messages;
        let bytes = pick(&[20, 2_000, 24_000, 60_000]);
        messages.push(Message {
            from: self.user,
            to,
            bytes,
            connection: self.number,
            sent: trace::now(),
            ..Message::default()
        });
        messages.len() - 1
    }

    async fn send(&mut self, number: usize, chain: Option<&str>, follows: Option<usize>) -> Option<()> {
        let Message { from, to, bytes, .. } = self.world.history.borrow().messages[number];
        let (id, users, node) = (format!("m{number}"), &self.world.users, self.world.name(self.connection.node));
        trace::note(
            About::Message(number),
            format_args!("u{from} sends {id} of {bytes} bytes to u{to} through {node}"),
        );
        self.open.insert(id.clone(), Request::Blob(number, follows));
        let (to, from) = (&users[to].id, &users[from].id);
        let payload = json!({ "type": "EncryptedUpdate", "recipient_id": to, "sender_id": from, "chain": chain });
        self.connection.send(&id, payload, &history::contents(number, bytes)).await
    }

    async fn acknowledge(&mut self) -> Option<()> {
        let mut numbers = Vec::new();
        for (number, blob) in std::mem::take(&mut self.unacknowledged) {
            trace::note(About::Message(number), format_args!("u{} acknowledges m{number}", self.user));
            self.world.history.borrow_mut().messages[number].is_acknowledged = true;
            let payload = json!({ "type": "Acknowledgment", "message_id": blob, "status": "ReceivedByRecipient" });
            self.connection.send(&new_id(), payload, &[]).await?;
            numbers.push(number);
        }
        if numbers.is_empty() {
            Some(())
        } else {
            self.request(json!({ "type": "Ping" }), Request::Ping(numbers)).await
        }
    }

    async fn request(&mut self, payload: serde_json::Value, request: Request) -> Option<()> {
        let id = new_id();
        self.open.insert(id.clone(), request);
        self.connection.send(&id, payload, &[]).await
    }

    async fn read_backlog(&mut self) -> Option<()> {
        while self.asked.is_some() {
            let frame = timeout(PATIENCE, self.connection.next()).await.ok()??;
            self.handle(frame);
        }
        self.acknowledge().await?;
        self.await_answers().await
    }

    async fn await_answers(&mut self) -> Option<()> {
        while !self.open.is_empty() {
            let frame = timeout(PATIENCE, self.connection.next()).await.ok()??;
            self.handle(frame);
        }
        Some(())
    }

    fn handle(&mut self, frame: Frame) {
        let (world, user) = (self.world, self.user);
        let Some(session) = &mut *world.users[user].session.borrow_mut() else { return };
        match frame.text("type") {
            "EncryptedUpdate" => {
                let number = history::number_in(&frame.contents).unwrap_or_default();
                trace::note(About::Message(number), format_args!("u{user} gets m{number}"));
                if let Some(number) = world.check_delivery(user, session, &frame.contents) {
                    world.history.borrow_mut().messages[number].delivered.get_or_insert_with(trace::now);
                    session.delivered.insert(number, trace::now());
                    self.unacknowledged.push((number, frame.id));
                }
            }
            "CaughtUp" => {
                self.is_complete = frame.payload["complete"] == true;
                self.note(format_args!(
                    "has {} backlog",
                    if self.is_complete { "a complete" } else { "an incomplete" }
                ));
                if let Some(asked) = self.asked.take().filter(|_| self.is_complete) {
                    world.check_backlog(user, session, asked);
                }
            }
            "Acknowledgment" if matches!(frame.text("status"), "Stored" | "Failed") => {
                self.answered(frame.text("message_id"), frame.text("reason"));
            }
            "Pong" | "PurgeResponse" => self.answered(&frame.id, ""),
            _ => {}
        }
    }

    /// `refusal` is empty if the request has succeeded.
    fn answered(&mut self, id: &str, refusal: &str) {
        let (world, node) = (self.world, self.connection.node);
        let answer = refusal.is_empty().then(|| Answer { time: trace::now(), node });
        let outcome = if refusal.is_empty() { "done" } else { refusal };
        match self.open.remove(id) {
            Some(Request::Blob(number, follows)) => {
                trace::note(About::Message(number), format_args!("{} answers {id}: {outcome}", world.name(node)));
                if refusal == "node_full" {
                    world.check_full(node, number);
                }
                follows.filter(|_| answer.is_some()).into_iter().for_each(|last| world.check_chain(number, last));
                let stored = &mut world.history.borrow_mut().messages[number].stored;
                *stored = stored.or(answer);
            }
            Some(Request::Ping(numbers)) => {
                for number in numbers {
                    trace::note(About::Message(number), format_args!("the acknowledgment of m{number}: {outcome}"));
                    let confirmed = &mut world.history.borrow_mut().messages[number].confirmed;
                    *confirmed = confirmed.or(answer);
                }
            }
            Some(Request::Purge(purge)) => {
                self.note(format_args!("hears of the purge: {outcome}"));
                world.history.borrow_mut().end_purge(purge, answer.map(|answer| answer.node));
            }
            None => {}
        }
    }

    fn note(&self, text: impl std::fmt::Display) {
        trace::note(About::User(self.user), format_args!("u{} {text}", self.user));
    }
}
