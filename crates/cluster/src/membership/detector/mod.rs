//! The failure detector: decides which nodes are live. It does no input or output, and is given the current time.
//!
//! The live nodes form a ring in the order of their keys. At rest a node sends heartbeats to its two neighbours, its
//! *watchers*, and nothing else, so that costs the same in a cluster of any size. When a node falls silent:
//!
//! | silence | step |
//! | --- | --- |
//! | [`SUSPECT_AFTER`] | its watchers probe it, and ask each other about it |
//! | [`ROLL_CALL_AFTER`] | they hold a *roll call*: they probe all nodes, and ask these about those that are silent |
//! | [`TIMEOUT`] | each node that has got no news of it, from it or through any other node, declares it dead |
//!
//! Indirect probes are from SWIM (Das, Gupta and Motivala, 2002): two nodes that cannot reach each other stay in each
//! other's view while a third reaches both. Unlike in SWIM, verdicts are not passed on. Each node probes for itself, so
//! one that receives nothing cannot have others declared dead. The roll call finds nodes that have died together with
//! their watchers. A node that is short of CPU time measures silence by a slower clock ([`local_health`]).
//!
//! Heartbeats tell a node that the sender has declared it dead. It then takes the sender out of its own view for a
//! moment, so that both see the other join again.

mod local_health;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use self::local_health::LocalHealth;
pub use self::record::Verdict;
use self::record::{ABSENT_PROBING, Record};
use crate::gossip::{Heartbeat, MAX_REPORTS, Report};
use waystation_domain::clock::Millis;

/// Interval at which a node gossips while something changes, and probes a node that is silent.
pub const INTERVAL: Duration = Duration::from_millis(100);

/// Interval of ticks at rest. Ticks fall on its multiples, as those of other periodic tasks do.
const REST_INTERVAL: Duration = Duration::from_millis(200);

/// Interval of heartbeats at rest.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);

/// Silence after which a node is probed: a heartbeat is 200 ms overdue.
const SUSPECT_AFTER: Duration = Duration::from_millis(600);

/// Silence after which all nodes are asked.
const ROLL_CALL_AFTER: Duration = Duration::from_secs(1);

/// How long a node must have been probed before that. Replies and the answers of watchers have arrived by then, so one
/// roll call does not cause the next.
const PROBING_BEFORE_ROLL_CALL: Duration = Duration::from_millis(300);

/// Interval at which the questions of a roll call are repeated.
const ROLL_CALL_INTERVAL: Duration = Duration::from_millis(200);

/// Silence after which a node is dead. A node that stalls for this time less [`HEARTBEAT_INTERVAL`] stays live.
pub const TIMEOUT: Duration = Duration::from_secs(2);

/// Shortest time for which a node is probed before it is dead, whatever others report.
const MIN_PROBING: Duration = Duration::from_secs(1);

/// Most unknown nodes with which an exchange of gossip is started at one tick. The others probe again.
const MAX_STRANGERS: usize = 8;

/// Something to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Send(SocketAddr, Heartbeat),
    /// Starts an exchange of the gossip library.
    Gossip(SocketAddr),
}

/// The heartbeat that a node gets at this tick.
#[derive(Default)]
struct Draft {
    is_probe: bool,
    asks_about: BTreeSet<u64>,
}

#[derive(Debug)]
pub struct Detector {
    me: u64,
    address: SocketAddr,
    /// The number of this node's last heartbeat.
    number: u64,
    summary: u64,
    health: LocalHealth,
    others: BTreeMap<u64, Record>,
    next_heartbeat: Millis,
    /// During a roll call: when its questions are repeated.
    roll_call: Option<Duration>,
    /// Whether a node has become live. Others may be back too, as when a partition has healed.
    has_gained: bool,
    has_changed: bool,
    /// The node that was contacted last of those that take turns.
    turn: u64,
    /// Addresses of nodes that have sent heartbeats, and that gossip has not named yet.
    strangers: BTreeSet<SocketAddr>,
    actions: Vec<Action>,
}

impl Detector {
    /// The detector of the node with the key `me`, which has published `address`.
    pub fn new(me: u64, address: SocketAddr, now: Millis) -> Self {
        Self {
            me,
            address,
            number: 0,
            summary: 0,
            health: LocalHealth::new(now),
            others: BTreeMap::new(),
            next_heartbeat: now,
            roll_call: None,
            has_gained: false,
            has_changed: false,
            turn: 0,
            strangers: BTreeSet::new(),
            actions: Vec::new(),
        }
    }

    /// Adds a node that gossip has named, unless it is known.
    pub fn learn(&mut self, key: u64, address: SocketAddr, now: Millis) {
        let time = self.health.time(now);
        self.others.entry(key).or_insert_with(|| Record::new(address, time));
    }

    /// Removes a node that has left, or that gossip has forgotten.
    pub fn forget(&mut self, key: u64) {
        self.others.remove(&key);
    }

    /// Stops looking for a run whose node has a later one. If it has only been paused, it calls the others itself.
    pub fn replace(&mut self, key: u64) {
        if let Some(record) = self.others.get_mut(&key) {
            record.is_replaced = true;
        }
    }

    /// Whether a node runs at the same time as this one, or `None` while that is open. Unlike a verdict, this is never
    /// true of a node that has died just before this one started, and of which the others still have news.
    pub fn runs_too(&mut self, key: u64, now: Millis) -> Option<bool> {
        let time = self.health.time(now);
        let Some(record) = self.others.get(&key) else { return Some(false) };
        if record.is_live() {
            return (record.has_answered || record.heard > record.learned + TIMEOUT).then_some(true);
        }
        // A node with the same summary counts the same nodes as live, so it has declared this one dead.
        let agrees = |other: &Record| other.is_live() && other.has_answered && !other.differs;
        let is_known_dead = record.number == 0 && self.others.values().any(agrees);
        let has_had_time = time >= record.learned.max(record.heard) + ABSENT_PROBING;
        (is_known_dead || has_had_time).then_some(false)
    }

    /// Sets the summary that heartbeats carry. Neighbours whose summaries differ exchange what they know.
    pub fn set_summary(&mut self, summary: u64) {
        self.summary = summary;
    }

    pub fn verdict(&self, key: u64) -> Option<Verdict> {
        self.others.get(&key).map(|record| record.verdict)
    }

    /// The addresses of the other live nodes.
    pub fn live_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.others.values().filter(|record| record.is_live()).map(|record| record.address)
    }

    /// Whether this node is short of CPU time.
    pub fn is_starved(&self) -> bool {
        self.health.is_starved()
    }

    /// Whether a verdict has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// When [`Detector::tick`] is to be called. A caller that `is_busy` gets a tick at each gossip interval.
    pub fn next_tick(&mut self, is_busy: bool, now: Millis) -> Millis {
        let is_probing = || self.others.values().any(|record| record.probing.is_some());
        let is_busy = is_busy || self.has_gained || !self.strangers.is_empty() || is_probing();
        self.health.tick_by(now.next_multiple_of(if is_busy { INTERVAL } else { REST_INTERVAL }))
    }

    /// Contacts an address at which a node may be.
    pub fn contact(&mut self, address: SocketAddr) {
        let probe = Heartbeat { is_probe: true, ..self.heartbeat(0) };
        self.actions.extend([Action::Gossip(address), Action::Send(address, probe)]);
    }

    /// Records a sign of life that is no heartbeat.
    pub fn notice(&mut self, key: u64, now: Millis) {
        let time = self.health.time(now);
        self.hear(key, Duration::ZERO, time);
    }

    /// Handles a heartbeat that came from `address`.
    pub fn receive(&mut self, address: SocketAddr, heartbeat: &Heartbeat, now: Millis) {
        let time = self.health.time(now);
        if heartbeat.from == self.me || !self.accept(address, heartbeat, time) {
            return;
        }
        for answer in heartbeat.answers.iter().take(MAX_REPORTS) {
            if let Some(record) = self.others.get_mut(&answer.node).filter(|record| answer.number > record.number) {
                record.number = answer.number;
                self.hear(answer.node, answer.silence(), time);
            }
        }
        let questions = heartbeat.questions.iter().take(MAX_REPORTS);
        let answers: Vec<_> = questions.filter_map(|question| self.answer(question, time)).collect();
        if heartbeat.is_probe || !answers.is_empty() {
            let reply = Heartbeat { answers, ..self.heartbeat(heartbeat.from) };
            self.actions.push(Action::Send(address, reply));
        }
    }

    /// Records what a heartbeat says about its sender. Returns false if it is a repeat, or was overtaken.
    fn accept(&mut self, address: SocketAddr, heartbeat: &Heartbeat, time: Duration) -> bool {
        let Some(sender) = self.others.get_mut(&heartbeat.from) else {
            // A node that has left sends heartbeats for a moment longer, but no exchange would name it again.
            if heartbeat.is_probe && self.strangers.len() < MAX_STRANGERS {
                self.strangers.insert(address);
            }
            return true;
        };
        if heartbeat.number <= sender.number {
            return false;
        }
        (sender.number, sender.address) = (heartbeat.number, address);
        sender.differs = heartbeat.summary != self.summary;
        if heartbeat.to == self.me {
            (sender.has_answered, sender.deaths_confirmed) = (true, heartbeat.deaths_seen);
            if heartbeat.deaths > std::mem::replace(&mut sender.deaths_seen, heartbeat.deaths) {
                self.has_changed |= sender.rejoin(time);
            }
        }
        self.hear(heartbeat.from, Duration::ZERO, time);
        true
    }

    /// Answers a question if there is news. A node that this one has not heard lately is probed, so that there is news
    /// when the question is repeated.
    fn answer(&mut self, question: &Report, time: Duration) -> Option<Report> {
        let record = self.others.get_mut(&question.node)?;
        let answer = record.answer(question, time);
        if record.suspect(question.silence(), time) {
            self.send(question.node, &Draft { is_probe: true, ..Draft::default() }, time);
        }
        answer
    }

    fn hear(&mut self, key: u64, ago: Duration, time: Duration) {
        if self.others.get_mut(&key).is_some_and(|record| record.hear(ago, time)) {
            (self.has_changed, self.has_gained) = (true, true);
        }
    }

    /// Checks the time-outs, and sends what is due. Heartbeats that have arrived must be received first.
    pub fn tick(&mut self, now: Millis) {
        let late = self.health.tick(now, now.next_multiple_of(REST_INTERVAL));
        let time = self.health.time(now);
        for record in self.others.values_mut() {
            self.has_changed |= record.judge(time);
        }
        let ring = self.ring();
        let mut drafts = BTreeMap::new();
        for key in neighbours(&ring, self.me) {
            if let Some(record) = self.others.get_mut(&key) {
                record.suspect(time.saturating_sub(record.heard), time);
            }
        }
        self.draft_roll_call(&mut drafts, time);
        self.draft_probes(&mut drafts, &ring);
        if now >= self.next_heartbeat {
            self.next_heartbeat = now.next_multiple_of(HEARTBEAT_INTERVAL);
            self.draft_heartbeats(&mut drafts, &ring);
        }
        // After a pause, the replies tell which nodes have declared this one dead.
        if std::mem::take(&mut self.has_gained) || late >= MIN_PROBING {
            let is_wanted = |record: &Record| self.is_missing(record) || (record.is_live() && late >= MIN_PROBING);
            for (key, _) in self.others.iter().filter(|(_, record)| is_wanted(record)) {
                drafts.entry(*key).or_default().is_probe = true;
            }
        }
        drafts.iter().for_each(|(key, draft)| self.send(*key, draft, time));
        self.actions.extend(std::mem::take(&mut self.strangers).into_iter().map(Action::Gossip));
    }

    /// Begins, continues or ends the roll call.
    fn draft_roll_call(&mut self, drafts: &mut BTreeMap<u64, Draft>, time: Duration) {
        let is_overdue = |record: &Record| {
            let is_unanswered = record.probing.is_some_and(|probing| time >= probing.began + PROBING_BEFORE_ROLL_CALL);
            is_unanswered && record.silence(time) >= ROLL_CALL_AFTER
        };
        if !self.others.values().any(is_overdue) {
            self.roll_call = None;
            return;
        }
        if self.roll_call.is_some_and(|next| time < next) {
            return;
        }
        // The nodes that are probed only from now on are asked about next time, if they have not replied by then.
        let silent = self.others.iter().filter(|(_, record)| record.is_live() && record.probing.is_some());
        let silent: BTreeSet<_> = silent.map(|(key, _)| *key).collect();
        let is_first = self.roll_call.replace(time + ROLL_CALL_INTERVAL).is_none();
        for (key, record) in self.others.iter_mut().filter(|(_, record)| record.is_live()) {
            if is_first {
                // It may have fallen silent in the same moment. If it has a live watcher, that one corrects this.
                record.suspect(ROLL_CALL_AFTER, time);
            }
            drafts.entry(*key).or_default().asks_about.extend(&silent);
        }
    }

    /// Probes the nodes that are to be probed, and asks their watchers about them.
    fn draft_probes(&self, drafts: &mut BTreeMap<u64, Draft>, ring: &[u64]) {
        for (key, _) in self.others.iter().filter(|(_, record)| record.probing.is_some()) {
            drafts.entry(*key).or_default().is_probe = true;
            for watcher in neighbours(ring, *key) {
                drafts.entry(watcher).or_default().asks_about.insert(*key);
            }
        }
    }

    /// The heartbeats for the watchers, and one probe for a node that is missing or has not confirmed its death.
    fn draft_heartbeats(&mut self, drafts: &mut BTreeMap<u64, Draft>, ring: &[u64]) {
        for key in neighbours(ring, self.me) {
            let draft = drafts.entry(key).or_default();
            if let Some(record) = self.others.get(&key).filter(|record| record.differs) {
                // One of the two has missed a change of metadata, a death or a return.
                self.actions.push(Action::Gossip(record.address));
                let absent = self.others.iter().filter(|(_, other)| !other.is_live());
                draft.asks_about.extend(absent.map(|(key, _)| *key));
            }
        }
        let in_turn = self.others.range(self.turn..).skip_while(|(key, _)| **key == self.turn);
        let is_due =
            |record: &Record| self.is_missing(record) || (record.is_live() && record.deaths_confirmed < record.deaths);
        if let Some((key, _)) = in_turn.chain(self.others.range(..=self.turn)).find(|(_, record)| is_due(record)) {
            self.turn = *key;
            drafts.entry(*key).or_default().is_probe = true;
        }
    }

    /// Whether a node is not live and may return: it has no later run, and no live node has taken its address.
    fn is_missing(&self, record: &Record) -> bool {
        let is_taken = || record.address == self.address || self.live_addresses().any(|live| live == record.address);
        !record.is_live() && !record.is_replaced && !is_taken()
    }

    /// The keys of the nodes in the ring, this one included, in order.
    fn ring(&self) -> Vec<u64> {
        let mut ring: Vec<_> = self.others.iter().filter(|(_, r)| r.is_live()).map(|(key, _)| *key).collect();
        ring.insert(ring.partition_point(|key| *key < self.me), self.me);
        ring
    }

    fn send(&mut self, to: u64, draft: &Draft, time: Duration) {
        let heartbeat = self.heartbeat(to);
        let Some(record) = self.others.get(&to) else { return };
        let asked = draft.asks_about.iter().filter(|key| **key != to).take(MAX_REPORTS);
        let questions = asked.filter_map(|key| Some(self.others.get(key)?.question(*key, time))).collect();
        let heartbeat = Heartbeat { is_probe: draft.is_probe, questions, ..heartbeat };
        // Its machine may have its first address again.
        if draft.is_probe && record.published != record.address {
            self.actions.push(Action::Send(record.published, heartbeat.clone()));
        }
        self.actions.push(Action::Send(record.address, heartbeat));
    }

    /// The next heartbeat, without questions and answers.
    fn heartbeat(&mut self, to: u64) -> Heartbeat {
        self.number += 1;
        let (deaths, deaths_seen) = self.others.get(&to).map_or((0, 0), |record| (record.deaths, record.deaths_seen));
        let from = self.me;
        let number = self.number;
        let summary = self.summary;
        Heartbeat { from, to, number, summary, deaths, deaths_seen, ..Heartbeat::default() }
    }
}

/// The nodes before and after `key` in `ring`, which need not contain it.
fn neighbours(ring: &[u64], key: u64) -> impl Iterator<Item = u64> {
    let (before, after) = ring.split_at(ring.partition_point(|other| *other < key));
    let mut others = after.iter().chain(before).copied().filter(move |other| *other != key);
    [others.next(), others.next_back()].into_iter().flatten()
}

#[cfg(test)]
mod tests;
