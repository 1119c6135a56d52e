//! Detectors in a simulated network, with a simulated clock.

use std::collections::VecDeque;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The step of the clock, and the time that a datagram takes.
const STEP: Duration = Duration::from_millis(10);

const SECOND: Duration = Duration::from_secs(1);

/// The time in which all nodes know of a death: the time-out, and the ticks of a watcher and of another node.
const DETECTION: Duration = Duration::from_millis(2300);

struct Node {
    detector: Detector,
    inbox: VecDeque<(usize, Heartbeat)>,
    /// The process does not run before this time.
    runs_from: Millis,
    /// How long the process waits for the CPU after each time that it has run, in milliseconds.
    waits: Range<u64>,
    verdicts: Vec<Verdict>,
}

/// The nodes are in the ring in the order of their numbers.
struct Cluster {
    nodes: Vec<Node>,
    now: Millis,
    /// Datagrams from the first node of a pair to the second are lost.
    cuts: BTreeSet<(usize, usize)>,
    loss: f64,
    random: StdRng,
    sent: usize,
    /// Each change of a verdict: by which node, about which, and the new verdict.
    changes: Vec<(usize, usize, Verdict)>,
}

fn key(node: usize) -> u64 {
    node as u64 + 1
}

fn address(node: usize) -> SocketAddr {
    ([127, 0, 0, 1], node as u16).into()
}

impl Cluster {
    fn starting(size: usize) -> Self {
        let node = |me| {
            let mut detector = Detector::new(key(me), address(me), Millis(0));
            (0..size).filter(|n| *n != me).for_each(|n| detector.learn(key(n), address(n), Millis(0)));
            let verdicts = vec![Verdict::Dead; size];
            Node { detector, inbox: VecDeque::new(), runs_from: Millis(0), waits: 0..1, verdicts }
        };
        let (nodes, random) = ((0..size).map(node).collect(), StdRng::seed_from_u64(1));
        Self { nodes, now: Millis(0), cuts: BTreeSet::new(), loss: 0.0, random, sent: 0, changes: Vec::new() }
    }

    fn at_rest(size: usize) -> Self {
        let mut cluster = Self::starting(size);
        cluster.run(3 * SECOND);
        assert!(cluster.is_complete());
        (cluster.sent, cluster.changes) = (0, Vec::new());
        cluster
    }

    fn run(&mut self, time: Duration) {
        let end = self.now.plus(time);
        while self.now < end {
            self.now = self.now.plus(STEP);
            let sent: Vec<_> = (0..self.nodes.len()).map(|node| self.step(node)).collect();
            for (from, actions) in sent.into_iter().enumerate() {
                for action in actions {
                    let Action::Send(to, heartbeat) = action else { continue };
                    self.sent += 1;
                    if !self.cuts.contains(&(from, to.port().into())) && !self.random.random_bool(self.loss) {
                        self.nodes[usize::from(to.port())].inbox.push_back((from, heartbeat));
                    }
                }
            }
        }
    }

    fn step(&mut self, me: usize) -> Vec<Action> {
        let (Node { detector, inbox, runs_from, waits, verdicts }, now) = (&mut self.nodes[me], self.now);
        if now < *runs_from {
            return Vec::new();
        }
        *runs_from = Millis(now.0 + self.random.random_range(waits.clone()));
        inbox.drain(..).for_each(|(from, heartbeat)| detector.receive(address(from), &heartbeat, now));
        if detector.next_tick(false, now) <= now {
            detector.tick(now);
        }
        if detector.take_changed() {
            for (other, before) in verdicts.iter_mut().enumerate() {
                let verdict = detector.verdict(key(other)).unwrap_or(Verdict::Live);
                if std::mem::replace(before, verdict) != verdict && other != me {
                    self.changes.push((me, other, verdict));
                }
            }
            let live = verdicts.iter().enumerate().filter(|(_, verdict)| **verdict == Verdict::Live);
            detector.set_summary(live.map(|(node, _)| 1 << node).sum());
        }
        detector.take_actions()
    }

    fn pause(&mut self, node: usize, time: Duration) {
        self.nodes[node].runs_from = self.now.plus(time);
    }

    fn kill(&mut self, node: usize) {
        self.pause(node, Duration::MAX);
    }

    fn cut(&mut self, one: Range<usize>, other: Range<usize>) {
        self.cuts.extend(one.flat_map(|a| other.clone().flat_map(move |b| [(a, b), (b, a)])));
    }

    fn is_complete(&self) -> bool {
        self.nodes.iter().all(|node| node.verdicts.iter().all(|verdict| *verdict == Verdict::Live))
    }

    /// The pairs in which the first node has given the second this verdict, in order.
    fn given(&self, verdict: Verdict) -> Vec<(usize, usize)> {
        let mut pairs: Vec<_> = self.changes.iter().filter(|c| c.2 == verdict).map(|c| (c.0, c.1)).collect();
        pairs.sort_unstable();
        pairs
    }

    fn assert_rests(&mut self) {
        self.run(2 * SECOND);
        self.sent = 0;
        self.run(5 * HEARTBEAT_INTERVAL);
        assert_eq!(self.sent, 5 * 2 * self.nodes.len());
    }
}

/// All pairs of different nodes with one from each range, in order.
fn pairs(first: Range<usize>, second: Range<usize>) -> Vec<(usize, usize)> {
    first.flat_map(|a| second.clone().map(move |b| (a, b))).filter(|(a, b)| a != b).collect()
}

#[test]
fn a_node_at_rest_sends_two_heartbeats_an_interval_in_a_cluster_of_any_size() {
    for size in [3, 30] {
        Cluster::at_rest(size).assert_rests();
    }
}

#[test]
fn all_nodes_know_of_a_death_after_two_seconds_and_none_after_one_and_a_half() {
    for (size, phase) in [(2, 0), (3, 100), (10, 250), (10, 390), (30, 10)] {
        let mut cluster = Cluster::at_rest(size);
        cluster.run(Duration::from_millis(phase));
        cluster.kill(0);
        cluster.run(SECOND * 3 / 2);
        assert_eq!(cluster.changes, [], "{size} nodes");
        cluster.run(DETECTION - SECOND * 3 / 2);
        assert_eq!(cluster.given(Verdict::Dead), pairs(1..size, 0..1));
    }
}

#[test]
fn nodes_that_die_with_their_watchers_are_found_as_soon() {
    let mut cluster = Cluster::at_rest(20);
    (0..12).for_each(|node| cluster.kill(node));
    cluster.run(DETECTION + INTERVAL);
    assert_eq!(cluster.given(Verdict::Dead), pairs(12..20, 0..12));
}

#[test]
fn a_short_stall_is_no_death_even_during_a_roll_call() {
    for delay in 0..10 {
        let mut cluster = Cluster::at_rest(10);
        cluster.kill(0);
        cluster.run(REST_INTERVAL * delay);
        cluster.pause(5, Duration::from_millis(1400));
        cluster.run(6 * SECOND);
        assert_eq!(cluster.given(Verdict::Dead), pairs(1..10, 0..1), "{delay}");
    }
}

#[test]
fn a_paused_node_declares_nobody_dead_and_sees_each_node_that_declared_it_dead_join_again() {
    let mut cluster = Cluster::at_rest(10);
    cluster.pause(0, 5 * SECOND);
    cluster.run(6 * SECOND);
    assert_eq!(cluster.given(Verdict::Dead), pairs(1..10, 0..1));
    assert_eq!(cluster.given(Verdict::Rejoining), pairs(0..1, 1..10));
    assert!(cluster.is_complete());
    cluster.assert_rests();
}

#[test]
fn a_node_that_died_during_a_pause_is_not_revived_by_its_waiting_heartbeats() {
    let mut cluster = Cluster::at_rest(6);
    cluster.pause(0, 5 * SECOND);
    cluster.run(SECOND);
    cluster.kill(1);
    cluster.run(12 * SECOND);
    assert!(cluster.given(Verdict::Live).iter().all(|(by, about)| *about != 1 || *by == 0), "{:?}", cluster.changes);
    assert_eq!(cluster.nodes[0].verdicts[1], Verdict::Dead);
}

#[test]
fn nodes_that_reach_each_other_only_through_a_third_stay_live() {
    for (size, cut_off) in [(3, 1..2), (10, 1..2), (10, 1..9), (10, 2..10)] {
        let mut cluster = Cluster::at_rest(size);
        cluster.cut(0..1, cut_off);
        cluster.run(20 * SECOND);
        assert_eq!(cluster.changes, []);
        cluster.cuts.clear();
        cluster.assert_rests();
    }
}

#[test]
fn a_node_joins_through_a_third() {
    let mut cluster = Cluster::starting(10);
    cluster.cut(0..1, 1..5);
    cluster.run(3 * SECOND);
    assert!(cluster.is_complete());
}

#[test]
fn halves_lose_each_other_and_meet_again_with_one_change_each() {
    let mut cluster = Cluster::at_rest(12);
    cluster.cut(0..6, 6..12);
    cluster.run(DETECTION + INTERVAL);
    let across = [pairs(0..6, 6..12), pairs(6..12, 0..6)].concat();
    assert_eq!(cluster.given(Verdict::Dead), across);
    cluster.run(10 * SECOND);
    cluster.cuts.clear();
    cluster.run(SECOND);
    assert_eq!(cluster.given(Verdict::Live), across);
    assert_eq!(cluster.given(Verdict::Rejoining), []);
    cluster.assert_rests();
}

#[test]
fn a_node_that_receives_nothing_has_nobody_declared_dead_by_the_others() {
    let mut cluster = Cluster::at_rest(10);
    cluster.cuts.extend(pairs(1..10, 0..1));
    cluster.run(20 * SECOND);
    assert!(cluster.given(Verdict::Dead).iter().all(|(by, about)| *by == 0 || *about == 0));
    cluster.cuts.clear();
    cluster.run(2 * SECOND);
    assert!(cluster.is_complete());
}

#[test]
fn a_node_that_sends_nothing_learns_that_it_was_declared_dead() {
    let mut cluster = Cluster::at_rest(5);
    cluster.cuts.extend(pairs(0..1, 1..5));
    cluster.run(5 * SECOND);
    cluster.cuts.clear();
    cluster.run(2 * SECOND);
    let lost: BTreeSet<_> = cluster.changes.iter().filter(|c| c.0 == 0 && c.2 != Verdict::Live).map(|c| c.1).collect();
    assert_eq!(lost, (1..5).collect());
    assert!(cluster.is_complete());
}

#[test]
fn the_loss_of_a_fifth_of_all_datagrams_kills_nobody() {
    let mut cluster = Cluster::at_rest(10);
    cluster.loss = 0.2;
    cluster.run(60 * SECOND);
    assert_eq!(cluster.changes, []);
}

#[test]
fn starved_nodes_form_a_cluster_and_declare_nobody_dead() {
    let mut cluster = Cluster::starting(30);
    // A node waits for the CPU for longer than the time-out again and again.
    cluster.nodes.iter_mut().for_each(|node| node.waits = 100..3000);
    cluster.run(120 * SECOND);
    assert!(cluster.is_complete());
    assert_eq!(cluster.given(Verdict::Dead), []);
}

#[test]
fn a_starved_node_still_learns_of_a_death() {
    let mut cluster = Cluster::at_rest(3);
    cluster.nodes[1].waits = 300..600;
    cluster.run(10 * SECOND);
    cluster.kill(0);
    cluster.run(5 * SECOND);
    assert_eq!(cluster.given(Verdict::Dead), [(2, 0)]);
    cluster.run(120 * SECOND);
    assert_eq!(cluster.given(Verdict::Dead), [(1, 0), (2, 0)]);
}

#[test]
fn a_replayed_heartbeat_keeps_nobody_live() {
    let mut cluster = Cluster::at_rest(2);
    let recorded = cluster.nodes[0].detector.heartbeat(key(1));
    cluster.kill(0);
    for _ in 0..30 {
        cluster.nodes[1].inbox.push_back((0, recorded.clone()));
        cluster.run(INTERVAL);
    }
    assert_eq!(cluster.changes, [(1, 0, Verdict::Dead)]);
}

impl Cluster {
    /// Starts the last node anew. Returns whether it finds that node 0 runs too, and how long that takes.
    fn ask_newcomer(&mut self) -> (bool, Duration) {
        let (me, begun) = (self.nodes.len() - 1, self.now);
        let node = &mut self.nodes[me];
        node.detector = Detector::new(key(me), address(me), begun);
        (0..me).for_each(|other| node.detector.learn(key(other), address(other), begun));
        node.inbox.clear();
        node.runs_from = begun;
        loop {
            self.run(STEP);
            if let Some(runs) = self.nodes[me].detector.runs_too(key(0), self.now) {
                return (runs, self.now.since(begun));
            }
        }
    }

    /// Three nodes at rest, and a fourth that has not started.
    fn before_newcomer() -> Self {
        let mut cluster = Self::starting(4);
        cluster.kill(3);
        cluster.run(3 * SECOND);
        cluster
    }
}

#[test]
fn a_newcomer_finds_a_node_that_runs_although_it_stalls_or_only_others_reach_it() {
    assert!(Cluster::before_newcomer().ask_newcomer().0);
    let mut stalled = Cluster::before_newcomer();
    stalled.pause(0, Duration::from_millis(800));
    assert!(stalled.ask_newcomer().0);
    let mut hidden = Cluster::before_newcomer();
    hidden.cut(0..1, 3..4);
    assert!(hidden.ask_newcomer().0);
}

#[test]
fn a_newcomer_never_takes_a_dead_node_for_one_that_runs_and_waits_only_if_it_has_just_died() {
    for dead_for in (0..30).map(|tenths| SECOND * tenths / 10) {
        let mut cluster = Cluster::before_newcomer();
        cluster.kill(0);
        cluster.run(dead_for);
        let (runs, took) = cluster.ask_newcomer();
        let most = if dead_for > DETECTION { SECOND * 4 / 5 } else { SECOND + SECOND / 5 };
        assert!(!runs && took <= most, "dead for {dead_for:?}: {runs} after {took:?}");
    }
}

#[test]
fn a_run_that_was_replaced_is_not_called_and_is_live_again_if_it_calls() {
    let mut cluster = Cluster::at_rest(2);
    cluster.pause(1, 10 * SECOND);
    cluster.run(4 * SECOND);
    cluster.nodes[0].detector.replace(key(1));
    cluster.sent = 0;
    cluster.run(4 * SECOND);
    assert_eq!(cluster.sent, 0);
    cluster.run(5 * SECOND);
    assert!(cluster.is_complete());
}
