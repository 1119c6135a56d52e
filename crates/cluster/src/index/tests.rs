//! A seeded model of a cluster that uses the index as the services do, while nodes join, die, pause and lose sight of
//! each other, and links lose frames. `INDEX_SEEDS` sets the number of runs.

mod limits;
mod network;

use std::collections::{BTreeMap, BTreeSet};

use super::state::Candidates;
use super::topic::{Entry, Topic, Topics};
use network::{NODES, Network};
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::{KeyHash, weight};

const KEYS: u64 = 6;
const STEPS: usize = 1_500;

/// What a node does with the result of a look-up.
#[derive(Debug)]
enum Lookup {
    /// It asks the nodes for blobs.
    Visit(u64),
    /// It tells the nodes of a blob.
    Store(u64),
    /// It has the nodes confirm that they have all its frames, for this registration of a vault.
    Register(u64, u64),
    /// It calls a vault absent at all other nodes. These registrations were complete when it began.
    Request(u64, Vec<(NodeRun, u64)>),
    /// The test compares the result with the truth.
    Probe(Topic, u64),
}

/// A frame of a service.
#[derive(Debug)]
enum Message {
    Holds(u64),
    Waiting(u64),
    Registered(u64, u64),
}

#[derive(Default)]
struct Model {
    network: Network<Lookup, Message>,
    random: (u64, u64),
    /// The keys of the blobs on the disk of each node.
    blobs: [BTreeSet<u64>; NODES],
    /// The mailboxes that have a session at a node, each with the nodes that have reported blobs to it.
    sessions: [BTreeMap<u64, BTreeSet<usize>>; NODES],
    /// The vaults at a node, each with the number of its registration and the nodes that must find it.
    vaults: [BTreeMap<u64, (u64, BTreeSet<NodeRun>)>; NODES],
    /// The names that are bound on the disk of each node.
    bindings: [BTreeSet<u64>; NODES],
    /// For each name, the run that has bound it and the nodes that it saw. Others are cut off, and may bind it too.
    binders: BTreeMap<u64, (NodeRun, Vec<NodeRun>)>,
    /// Nodes that look-ups have left out: without any, a run would prove nothing.
    left_out: usize,
}

fn hash(key: u64) -> KeyHash {
    KeyHash::of(&[&key.to_be_bytes()])
}

impl Model {
    fn below(&mut self, limit: u64) -> u64 {
        self.random.1 += 1;
        weight(KeyHash(self.random.0), KeyHash(self.random.1)) % limit
    }

    fn node(&mut self) -> usize {
        self.below(NODES as u64) as usize
    }

    fn set(&mut self, node: usize, topic: Topic, key: u64, value: u64) {
        let is_urgent = self.below(2) == 0;
        self.network.with(node, |state, io| state.update(Entry::new(topic, hash(key)), |_| value, is_urgent, io));
    }

    fn look_up(&mut self, node: usize, topic: Topic, key: u64, lookup: Lookup) {
        // Each probe asks for the other topic too, in the same frame.
        let other = if topic == Topic::Blobs { Topic::Presence } else { Topic::Blobs };
        let second = matches!(lookup, Lookup::Probe(..)).then(|| (other.into(), Lookup::Probe(other, key)));
        self.network.with(node, |state, io| state.look_up_both(hash(key), (topic.into(), lookup), second, io));
        self.react();
    }

    /// Carries out what follows from look-ups that have ended, frames that have arrived, and new links.
    fn react(&mut self) {
        for (node, lookup, found) in std::mem::take(&mut self.network.ended) {
            self.lookup_ended(node, lookup, &found);
        }
        for (from, to, message) in std::mem::take(&mut self.network.arrived) {
            match message {
                Message::Holds(key) if self.blobs[to].contains(&key) => {
                    self.network.send(to, from, Message::Waiting(key))
                }
                Message::Holds(_) => {}
                Message::Waiting(key) => {
                    self.sessions[to].get_mut(&key).into_iter().for_each(|holders| holders.extend([from]))
                }
                Message::Registered(key, number) => {
                    let vault = self.vaults[from].get_mut(&key).filter(|vault| vault.0 == number);
                    vault.into_iter().for_each(|vault| vault.1.extend([self.network.run(to)]));
                }
            }
        }
        for (node, other) in std::mem::take(&mut self.network.linked) {
            self.sessions[node].keys().for_each(|key| self.network.send(node, other, Message::Holds(*key)));
        }
    }

    fn lookup_ended(&mut self, node: usize, lookup: Lookup, found: &Candidates) {
        let seen = self.network.seen_by(node);
        self.left_out += seen.len() - found.nodes.len();
        let mut tell = |message: &dyn Fn() -> Message| {
            found.nodes.iter().for_each(|run| self.network.send(node, network::slot(run), message()));
        };
        match lookup {
            Lookup::Visit(key) => tell(&|| Message::Holds(key)),
            Lookup::Store(key) => tell(&|| Message::Waiting(key)),
            Lookup::Register(key, number) => {
                tell(&|| Message::Registered(key, number));
                if let Some(vault) = self.vaults[node].get_mut(&key).filter(|vault| vault.0 == number) {
                    vault.1.extend(seen.into_iter().filter(|run| !found.nodes.contains(run)));
                }
            }
            Lookup::Request(key, homes) => {
                for (home, number) in homes.iter().filter(|(home, _)| seen.contains(home)) {
                    let is_present = self.vaults[network::slot(home)].get(&key).is_some_and(|vault| vault.0 == *number);
                    assert!(!is_present || found.nodes.contains(home), "node {node} misses the vault {key} at {home}");
                }
            }
            Lookup::Probe(topic, key) => {
                let has = |other: usize| match topic {
                    Topic::Blobs => self.blobs[other].contains(&key),
                    _ => self.vaults[other].contains_key(&key),
                };
                let exact: Vec<_> = seen.into_iter().filter(|run| has(network::slot(run))).collect();
                assert_eq!(found.nodes, exact, "{topic:?} of {key}, at node {node} of a settled cluster");
            }
        }
    }

    fn client_step(&mut self) {
        let (node, key) = (self.node(), self.below(KEYS));
        match self.below(8) {
            0 => {
                self.blobs[node].insert(key);
                self.set(node, Topic::Blobs, key, 1);
                self.look_up(node, Topic::Subscriptions, key, Lookup::Store(key));
            }
            1 if self.sessions[node].remove(&key).is_some() => self.set(node, Topic::Subscriptions, key, 0),
            1 => {
                self.sessions[node].insert(key, BTreeSet::new());
                self.set(node, Topic::Subscriptions, key, 1);
                self.look_up(node, Topic::Blobs, key, Lookup::Visit(key));
            }
            2 if self.vaults[node].remove(&key).is_some() => self.set(node, Topic::Presence, key, 0),
            2 => {
                let number = self.random.1;
                self.vaults[node].insert(key, (number, BTreeSet::new()));
                self.set(node, Topic::Presence, key, 1);
                self.look_up(node, Topic::Presence, key, Lookup::Register(key, number));
            }
            3 => {
                let name = self.below(200);
                self.bind(node, name);
            }
            4 if self.blobs[node].remove(&key) => self.set(node, Topic::Blobs, key, 0),
            _ => {
                let me = self.network.run(node);
                let complete = |home: usize| {
                    let (number, must_find) = self.vaults[home].get(&key)?;
                    must_find.contains(&me).then(|| (self.network.run(home), *number))
                };
                let homes = (0..NODES).filter_map(complete).collect();
                self.look_up(node, Topic::Presence, key, Lookup::Request(key, homes));
            }
        }
    }

    /// The first owner of a name binds it if the second and all unsettled nodes answer that they have no binding.
    fn bind(&mut self, node: usize, name: u64) {
        let (view, me) = (self.network.view(node), self.network.run(node));
        let mut asked: Vec<_> = view.owners(hash(name)).map(|owner| owner.run.clone()).collect();
        if asked.remove(0) != me {
            return;
        }
        self.network
            .with(node, |state, _| asked.extend(state.unsettled(Topic::Bindings.into()).map(|m| m.run.clone())));
        let all_answer = asked.iter().all(|run| self.network.flush(node, run));
        self.react();
        if !all_answer || asked.iter().chain([&me]).any(|run| self.bindings[network::slot(run)].contains(&name)) {
            return;
        }
        let seen = self.network.seen_by(node);
        if let Some((binder, its_view)) = self.binders.insert(name, (me.clone(), seen.clone())) {
            assert!(!(seen.contains(&binder) && its_view.contains(&me)), "{binder} and {me} both bind the name {name}");
        }
        for owner in view.owners(hash(name)) {
            self.bindings[network::slot(&owner.run)].insert(name);
        }
    }

    /// A node reads its store into the index, and hands its bindings over if it reaches all owners.
    fn upkeep(&mut self, node: usize) {
        for key in self.blobs[node].clone() {
            self.set(node, Topic::Blobs, key, 1);
        }
        self.network.with(node, |state, _| state.set_ready(Topics::STORED, true));
        let view = self.network.view(node);
        if view.others().all(|other| self.network.flush(node, &other.run)) {
            for name in self.bindings[node].clone() {
                view.owners(hash(name)).for_each(|owner| self.bindings[network::slot(&owner.run)].extend([name]));
            }
            self.network.with(node, |state, _| state.set_ready(Topics::HANDED_OVER, true));
        }
        self.react();
    }

    fn fault(&mut self) {
        let (node, other) = (self.node(), self.node());
        match self.below(7) {
            0 => {
                self.network.restart(node);
                (self.sessions[node], self.vaults[node]) = Default::default();
                if self.below(2) == 0 {
                    self.bindings[node].clear();
                }
            }
            1 => self.network.see(node, |slot| slot != other),
            // All nodes lose sight of one, or the cluster splits in two.
            2 => (0..NODES).for_each(|one| self.network.see(one, |slot| (slot == other) == (one == other))),
            3 => (0..NODES).for_each(|one| self.network.see(one, |slot| (slot < other) == (one < other))),
            4 => self.network.cut(node, other),
            5 => self.network.stall(node),
            _ => self.network.toggle_draining(node),
        }
    }

    /// Gives all nodes one view and working links, and lets all frames arrive.
    fn heal(&mut self) {
        self.network.resume();
        (0..NODES).for_each(|node| self.network.see(node, |_| true));
        for _ in 0..4 {
            self.settle();
            (0..NODES).for_each(|node| self.upkeep(node));
        }
        self.settle();
    }

    fn settle(&mut self) {
        for node in 0..NODES {
            self.deliver();
            self.network.tick(node);
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        loop {
            self.react();
            let links = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
            if links.filter(|(from, to)| self.network.advance(*from, *to)).count() == 0 {
                return;
            }
        }
    }

    fn step(&mut self) {
        let (node, other) = (self.node(), self.node());
        match self.below(200) {
            0..2 => self.fault(),
            2 => self.heal(),
            3..7 => self.network.see(node, |_| true),
            7..12 => self.upkeep(node),
            12..24 => self.network.tick(node),
            24..70 => self.client_step(),
            70..90 => (0..NODES).for_each(|to| _ = self.network.advance(node, to)),
            _ => _ = self.network.advance(node, other),
        }
        self.react();
    }

    fn check_at_rest(&mut self) {
        self.heal();
        for (node, key) in (0..NODES).flat_map(|node| (0..KEYS).map(move |key| (node, key))) {
            if let Some(reported) = self.sessions[node].get(&key) {
                let missed =
                    (0..NODES).find(|at| *at != node && self.blobs[*at].contains(&key) && !reported.contains(at));
                assert_eq!(missed, None, "the holder of a blob that the session of {key} at node {node} never gets");
            }
            for topic in [Topic::Blobs, Topic::Presence] {
                self.look_up(node, topic, key, Lookup::Probe(topic, key));
            }
        }
        self.settle();
        assert!((0..NODES).all(|node| !self.network.with(node, |state, _| state.is_busy())), "a timer runs at rest");
    }
}

#[test]
#[ignore = "slow"]
fn no_blob_vault_or_binding_is_missed_whatever_happens_to_nodes_and_links() {
    let seeds = std::env::var("INDEX_SEEDS").map_or(100, |seeds| seeds.parse().unwrap());
    let mut left_out = 0;
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut model = Model { random: (hash(seed).0, 0), ..Model::default() };
        model.heal();
        for _ in 0..4 {
            (0..STEPS / 4).for_each(|_| model.step());
            left_out += std::mem::take(&mut model.left_out);
            model.check_at_rest();
            model.left_out = 0;
        }
    }
    assert!(left_out as u64 > 50 * seeds, "look-ups left out only {left_out} nodes");
}

#[test]
fn a_million_entries_are_handed_over_in_bounded_pages_and_take_less_than_100_bytes_each() {
    const ENTRIES: usize = 1_000_000;
    let mut model = Model::default();
    model.network.see(0, |slot| slot == 0);
    model.network.with(0, |state, io| {
        let entry = |n| Entry::new(Topic::Blobs, KeyHash(weight(KeyHash(n), KeyHash(0))));
        (0..ENTRIES as u64).for_each(|n| state.update(entry(n), |_| 1, false, io));
    });
    model.heal();
    let sum = |model: &mut Model, of: fn(&super::State<Lookup>) -> usize| -> usize {
        (0..NODES).map(|node| model.network.with(node, |state, _| of(state))).sum()
    };
    assert_eq!(sum(&mut model, |state| state.unsettled(Topics::ON_EVERY_NODE).count()), 0);
    assert!(sum(&mut model, |state| state.len()) > ENTRIES * 3 / 2);
    assert!(model.network.most_queued <= 9 * 2 * super::state::PAGE, "{} entries at once", model.network.most_queued);
    let bytes = sum(&mut model, |state| state.bytes()) / ENTRIES;
    println!("{bytes} bytes for each entry, at its node and its owner together");
    assert!(bytes <= 100, "{bytes} bytes");
}
