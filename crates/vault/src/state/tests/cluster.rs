//! Simulates a cluster and one vault in a single thread: nodes with a state each, links that lose frames, and a clock
//! that the test sets.
//!
//! All pending events (a frame at the head of a link, a lookup, a client that reads) are in [`Cluster::choices`], and
//! the test picks the next one. Only time causes events by itself.

mod clients;
mod federation;
mod network;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::state::{Context, Effect, LookupResult, VaultState};
use waystation_cluster::proto::frame::Body;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::RequestId;
use waystation_domain::principal::Liveness;
use waystation_wire::dcp::envelope::RecordId;

use super::support::{GRACE, Node, START, number_of, remote};
use clients::{AgentSockets, VaultSockets};
use federation::{Federation, REMOTE_OFFSET};
use network::{Ask, Item};

/// Most effects of one event, in addition to those of each record: far more than the state machine needs.
const EFFECTS_ALLOWED: usize = 24;

/// A pending event.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Choice {
    /// The arrival of the frame at the head of the link from the first node to the second.
    Link(usize, usize),
    /// The completion of the task of that number.
    Task(usize),
}

/// A lookup that runs in the background of a node.
#[derive(Debug, Clone)]
enum Task {
    Locate { node: usize, anew: bool },
    AskFederation { node: usize },
}

/// A node and its environment.
struct Host {
    node: Node,
    /// The nodes in its view, itself included.
    view: BTreeSet<usize>,
    /// Its entry in presence.
    held: Option<(Epoch, Liveness)>,
    /// Dead nodes that had the vault, and when this node noticed their death.
    lost: Vec<(usize, Millis)>,
    timers: Vec<Millis>,
    kept: Vec<(Millis, RequestId, RecordId)>,
    indexed: BTreeSet<String>,
}

/// The nodes, links and clients.
pub struct Cluster {
    pub now: Millis,
    hosts: BTreeMap<usize, Host>,
    /// The presence entries of dead nodes.
    dead_holders: BTreeMap<usize, (Epoch, Liveness)>,
    /// Pending notices of deaths: when, at which node, and which node has died.
    notices: Vec<(Millis, usize, usize)>,
    links: BTreeMap<(usize, usize), VecDeque<Item>>,
    federation: Federation,
    /// Broken links; frames sent meanwhile wait.
    down: BTreeSet<(usize, usize)>,
    /// Whether no link has ever broken.
    links_held: bool,
    asks: BTreeMap<u64, Ask>,
    next_ask: u64,
    tasks: Vec<Task>,
    next_epoch: u64,
    next_socket: u64,
    /// Whether the agents ask the vault to sign instead of to read.
    pub signs: bool,
    pub vaults: VaultSockets,
    pub agents: AgentSockets,
    /// A log of all events, for the message of a failed test.
    pub log: Vec<String>,
}

impl Cluster {
    pub fn new(nodes: usize) -> Self {
        let view: BTreeSet<usize> = (0..nodes).collect();
        let host = |number| Host {
            node: Node { alone: nodes == 1, ..Node::new(number) },
            view: view.clone(),
            held: None,
            lost: Vec::new(),
            timers: Vec::new(),
            kept: Vec::new(),
            indexed: BTreeSet::new(),
        };
        Self {
            now: START,
            hosts: view.iter().map(|number| (*number, host(*number))).collect(),
            dead_holders: BTreeMap::new(),
            notices: Vec::new(),
            links: BTreeMap::new(),
            federation: Federation::default(),
            down: BTreeSet::new(),
            links_held: true,
            asks: BTreeMap::new(),
            next_ask: 1,
            tasks: Vec::new(),
            next_epoch: START.0 << 16,
            next_socket: 1,
            signs: false,
            vaults: VaultSockets::default(),
            agents: AgentSockets::default(),
            log: Vec::new(),
        }
    }

    /// The live nodes.
    pub fn live(&self) -> Vec<usize> {
        self.hosts.keys().copied().collect()
    }

    /// Calls `action` with the vault's state at a node, and carries out the effects.
    fn call<R>(&mut self, at: usize, action: impl FnOnce(&mut VaultState, &mut Context<'_>) -> R) -> Option<R> {
        let host = self.hosts.get_mut(&at)?;
        host.node.now = self.now;
        let records = host.node.metrics.vault.records.get() as usize;
        let (result, mut effects) = host.node.apply(action);
        let (mut seen, mut rounds) = (0, 0);
        while !effects.is_empty() {
            seen += effects.len();
            rounds += 1;
            let allowed = EFFECTS_ALLOWED + 8 * records;
            assert!(seen <= allowed && rounds < 8, "{seen} effects of one event in {rounds} rounds: {effects:?}");
            let mut more = Vec::new();
            for effect in effects {
                self.execute(at, effect, &mut more);
            }
            effects = more;
        }
        Some(result)
    }

    fn execute(&mut self, at: usize, effect: Effect, more: &mut Vec<Effect>) {
        if !matches!(effect, Effect::IndexRequest(_) | Effect::UnindexRequest(_) | Effect::NotifyPhones(..)) {
            self.log.push(format!("{} node {at}: {}", self.clock(), describe(&effect)));
        }
        let now = self.now;
        let Some(host) = self.hosts.get_mut(&at) else { return };
        match effect {
            Effect::SendFrame(to, body) => {
                if let Body::Deliver(deliver) = &body {
                    assert_eq!(deliver.hops, 1, "forwarded more than once: {deliver:?}");
                }
                let sent = if let Remote::Node(node) = &to {
                    let to = number_of(node);
                    assert_ne!(to, at, "a node sends to itself: {body:?}");
                    self.send(at, to, body)
                } else {
                    self.send_to_federation(at, &to, body)
                };
                if let Err(body) = sent
                    && let Some(host) = self.hosts.get_mut(&at)
                {
                    more.extend(host.node.call(|state, context| state.handle_send_failed(&to, &body, context)));
                }
            }
            // Links refuse frames only to nodes that have died.
            Effect::RetryFrame(..) => {}
            // This one is only counted.
            Effect::RecordTimeout(_) => {}
            // Requests must end without this shortcut too.
            Effect::OfferAnswer(..) => {}
            Effect::AskFederation => self.tasks.push(Task::AskFederation { node: at }),
            Effect::LocateVault { anew } => self.tasks.push(Task::Locate { node: at, anew }),
            Effect::FindAnswer(request, id) => self.find(at, request, id),
            Effect::HoldPresence(epoch, liveness) => host.held = Some((epoch, liveness)),
            Effect::ReleasePresence(epoch) => {
                if host.held.is_some_and(|(held, _)| held <= epoch) {
                    host.held = None;
                }
            }
            Effect::SetTimer(after) => host.timers.push(now.plus(after)),
            Effect::IndexRequest(request) => drop(host.indexed.insert(request.to_string())),
            Effect::UnindexRequest(request) => drop(host.indexed.remove(request.as_str())),
            Effect::NotifyPhones(..) => {}
            Effect::KeepAnswer(request, id, until) | Effect::KeepTombstone(request, id, until) => {
                host.kept.push((until, request, id));
            }
            Effect::ShareTombstone(request, id) => {
                if let Some(other) = host.view.iter().find(|other| **other != at).map(|other| remote(*other)) {
                    more.extend(host.node.call(|state, context| state.send_tombstone(&request, id, other, context)));
                }
            }
        }
    }

    /// The pending events, always in the same order.
    fn choices(&self) -> Vec<Choice> {
        let links = self.links.iter().filter(|(link, queue)| !queue.is_empty() && !self.down.contains(link));
        let links = links.map(|((from, to), _)| Choice::Link(*from, *to));
        let tasks = (0..self.tasks.len()).filter(|task| self.can_run(&self.tasks[*task])).map(Choice::Task);
        links.chain(tasks).collect()
    }

    /// Runs one of the pending events. Returns false if there is none.
    pub fn step(&mut self, pick: usize) -> bool {
        let choices = self.choices();
        if choices.is_empty() {
            return false;
        }
        match choices[pick % choices.len()] {
            Choice::Link(from, to) => self.arrive(from, to),
            Choice::Task(number) => self.perform(number),
        }
        true
    }

    /// Runs events until none is pending.
    pub fn settle(&mut self) {
        for steps in 0.. {
            assert!(steps < 20_000, "the cluster does not come to rest:\n{}", self.log_text());
            if !self.step(steps) {
                if self.asks.is_empty() && self.down.is_empty() {
                    self.agents.mark_stable();
                }
                return;
            }
        }
    }

    /// A lookup completes only when every node in the view has replied.
    fn can_run(&self, task: &Task) -> bool {
        let Task::Locate { node, anew } = task else { return true };
        let Some(host) = self.hosts.get(node) else { return true };
        let silent = host.view.iter().any(|other| !self.hosts.contains_key(other));
        !silent || self.found(*node, *anew).is_some()
    }

    fn perform(&mut self, number: usize) {
        let (node, anew) = match self.tasks.remove(number) {
            Task::Locate { node, anew } => (node, anew),
            Task::AskFederation { node } => return self.ask_federation(node),
        };
        let found = self.found(node, anew);
        self.call(node, |state, context| {
            let result = match found {
                // If two nodes both only wait for the vault, neither may send its requests to the other.
                Some((_, Liveness::Waiting, _)) if state.is_waiting() => LookupResult::Absent,
                Some((.., result)) => result,
                None => LookupResult::Absent,
            };
            state.handle_located(result, context);
        });
    }

    /// The result of a presence lookup by `requester`: the holder of the highest rank. Without `anew`, it may be a dead
    /// node.
    fn found(&self, requester: usize, anew: bool) -> Option<(Epoch, Liveness, LookupResult)> {
        let host = self.hosts.get(&requester)?;
        let at = |number: usize, (epoch, liveness): (Epoch, Liveness)| {
            (liveness, epoch, LookupResult::At(remote(number), liveness, epoch))
        };
        let others = self.hosts.iter().filter(|(number, _)| **number != requester && host.view.contains(number));
        let holders = others.filter_map(|(number, other)| Some(at(*number, other.held?)));
        let unnoticed = self
            .dead_holders
            .iter()
            .filter(|(number, _)| !anew && host.view.contains(number))
            .map(|(n, held)| at(*n, *held));
        let best = holders.chain(unnoticed).max_by_key(|(liveness, epoch, _)| (*liveness, *epoch));
        if let Some((liveness, epoch, result)) = best {
            return Some((epoch, liveness, result));
        }
        let until = host.lost.iter().map(|(_, at)| at.plus(GRACE)).max().filter(|until| *until > self.now)?;
        Some((Epoch::default(), Liveness::Live, LookupResult::Lost(until.since(self.now))))
    }

    /// Advances the clock by steps of a quarter of a second: timers fire, deaths are noticed, requests expire.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now.plus(time);
        while self.now < end {
            self.now = end.min(self.now.plus(Duration::from_millis(250)));
            self.link_clusters();
            self.notice_deaths();
            self.end_asks();
            for at in self.live() {
                let now = self.now;
                let Some(host) = self.hosts.get_mut(&at) else { continue };
                let due = host.timers.iter().filter(|timer| **timer <= now).count();
                host.timers.retain(|timer| *timer > now);
                let (over, kept): (Vec<_>, Vec<_>) = host.kept.drain(..).partition(|(until, ..)| *until <= now);
                host.kept = kept;
                for _ in 0..due {
                    self.call(at, VaultState::handle_timer);
                }
                self.call(at, VaultState::expire);
                for (_, request, id) in over {
                    self.call(at, |state, context| state.forget(&request, id, context));
                    self.call(at, |state, context| state.remove_tombstone(&request, id, context));
                }
            }
        }
    }

    /// Kills a node with all its sockets. The other nodes notice that after `delays`.
    pub fn kill(&mut self, at: usize, delays: &[Duration]) {
        let Some(host) = self.hosts.remove(&at) else { return };
        self.agents.stable_since = None;
        self.log.push(format!("{} node {at} dies", self.clock()));
        if let Some(held) = host.held {
            self.dead_holders.insert(at, held);
        }
        self.break_links_of(at);
        self.links.retain(|(from, to), _| *from != at && *to != at);
        self.lose_answers(at);
        self.lose_stored(at);
        self.asks.retain(|_, ask| ask.requester != at);
        let others = self.hosts.iter().filter(|(_, host)| host.view.contains(&at)).map(|(other, _)| other);
        for (other, delay) in others.zip(delays.iter().cycle()) {
            self.notices.push((self.now.plus(*delay), *other, at));
        }
        self.vaults.node_died(at);
        self.agents.node_died(at);
    }

    fn notice_deaths(&mut self) {
        let now = self.now;
        let (due, later) = self.notices.drain(..).partition(|(at, ..)| *at <= now);
        self.notices = later;
        let due: Vec<(Millis, usize, usize)> = due;
        for (_, at, dead) in due {
            let Some(host) = self.hosts.get_mut(&at) else { continue };
            host.view.remove(&dead);
            host.node.alone = host.view.len() == 1;
            if self.dead_holders.contains_key(&dead) {
                host.lost.push((dead, now));
            }
            self.log.push(format!("{} node {at} notices that node {dead} is dead", self.clock()));
            self.call(at, |state, context| state.handle_node_lost(&remote(dead), context));
            self.forget_asked(at, dead);
        }
    }

    /// For every node: bytes and open bytes, and the numbers of all, open and undelivered records.
    pub fn counters(&self) -> Vec<[i64; 5]> {
        self.hosts.values().map(|host| host.node.counters()).collect()
    }

    /// Number of pending timers, lookups, questions and frames, and of index entries.
    pub fn leftovers(&self) -> usize {
        let of_hosts = |host: &Host| host.timers.len() + host.kept.len() + host.indexed.len();
        self.hosts.values().map(of_hosts).sum::<usize>()
            + self.tasks.len()
            + self.asks.len()
            + self.links.values().map(VecDeque::len).sum::<usize>()
    }

    /// Whether every node would drop the vault's state.
    pub fn is_forgotten(&self) -> bool {
        self.hosts.values().all(|host| host.node.state.is_idle(self.now))
    }

    pub fn clock(&self) -> String {
        format!("{:>7.2}", self.now.since(START).as_secs_f64())
    }

    /// The log of all events.
    pub fn log_text(&self) -> String {
        self.log.join("\n")
    }
}

/// Formats an effect in one line.
fn describe(effect: &Effect) -> String {
    match effect {
        Effect::SendFrame(to, body) => format!("to {to:?}: {}", network::describe(body)),
        other => format!("{other:?}"),
    }
}
