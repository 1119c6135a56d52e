//! Random runs of a cluster with faults: every accepted request must end with an answer or an error, and no request to
//! sign may be repeated.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::cluster::Cluster;
use super::support::{GRACE, TTL};

/// An event of a client, a link, a node or the clock.
#[derive(Debug, Clone)]
enum Op {
    Submit(u8),
    Repeat(u8, usize),
    Post(u8, usize),
    Connect { agent: u8, node: usize, close: bool },
    OpenVault { node: usize, late: bool, polls: bool },
    CloseVault { socket: usize, permanent: bool },
    Answer { request: usize, via: usize },
    Steps(Vec<u8>),
    Settle,
    BreakLink(usize, usize),
    BreakFederationLink(usize),
    RepairLinks,
    Kill(usize, u64),
    Pass(u64),
}

fn op() -> impl Strategy<Value = Op> {
    let agent = || 1u8..4;
    prop_oneof![
        6 => agent().prop_map(Op::Submit),
        2 => (agent(), 0usize..8).prop_map(|(agent, pick)| Op::Repeat(agent, pick)),
        1 => (agent(), 0usize..4).prop_map(|(agent, node)| Op::Post(agent, node)),
        1 => (agent(), 0usize..4, any::<bool>()).prop_map(|(agent, node, close)| Op::Connect { agent, node, close }),
        3 => (0usize..4, prop::bool::weighted(0.2), prop::bool::weighted(0.3))
            .prop_map(|(node, late, polls)| Op::OpenVault { node, late, polls }),
        2 => (0usize..4, prop::bool::weighted(0.2))
            .prop_map(|(socket, permanent)| Op::CloseVault { socket, permanent }),
        4 => (0usize..8, 0usize..4).prop_map(|(request, via)| Op::Answer { request, via }),
        6 => prop::collection::vec(any::<u8>(), 1..6).prop_map(Op::Steps),
        3 => Just(Op::Settle),
        1 => (0usize..4, 0usize..4).prop_map(|(from, to)| Op::BreakLink(from, to)),
        1 => Just(Op::RepairLinks),
        1 => (0usize..4, 0u64..2_000).prop_map(|(node, delay)| Op::Kill(node, delay)),
        3 => prop_oneof![1u64..600, 600u64..5_000].prop_map(Op::Pass),
    ]
}

/// The events of two federated clusters.
fn federated_op() -> impl Strategy<Value = Op> {
    prop_oneof![30 => op(), 1 => (0usize..4).prop_map(Op::BreakFederationLink)]
}

impl Cluster {
    fn perform_op(&mut self, op: &Op) {
        match op {
            Op::Submit(agent) => self.submit(*agent),
            Op::Repeat(agent, pick) => self.repeat(*agent, *pick),
            Op::Post(agent, node) => self.post(*agent, *node),
            Op::Connect { agent, node, close } => self.connect_agent(*agent, *node, *close),
            Op::OpenVault { node, late, polls } => self.open_vault(*node, *late, *polls),
            Op::CloseVault { socket, permanent } => self.close_vault(*socket, *permanent),
            Op::Answer { request, via } => {
                self.vault_answers(*request, *via);
            }
            Op::Steps(picks) => {
                for pick in picks {
                    self.step(usize::from(*pick));
                }
            }
            Op::Settle => self.settle(),
            Op::BreakLink(from, to) => self.break_link(*from, *to),
            Op::BreakFederationLink(node) => self.break_federation_link(*node),
            Op::RepairLinks => self.repair_links(),
            Op::Kill(node, delay) if self.live().len() > 1 => {
                self.kill(*node, &[Duration::from_millis(*delay), Duration::from_millis(2_000 - delay)]);
            }
            Op::Kill(..) => {}
            Op::Pass(millis) => self.pass(Duration::from_millis(*millis)),
        }
        self.vault_reads();
        self.agents_read();
    }

    /// Repairs all links, connects the vault, and has it answer all its requests.
    fn stabilize(&mut self) {
        self.repair_links();
        if !self.vaults.is_connected() {
            let node = self.live()[0];
            self.open_vault(node, false, false);
        }
        let end = self.now.plus(GRACE * 2 + Duration::from_secs(10));
        while self.now < end {
            self.settle();
            self.vault_reads();
            while self.vault_answers(0, usize::MAX) {}
            self.settle();
            self.agents_read();
            self.pass(Duration::from_millis(250));
        }
    }

    /// Closes all sessions of the vault, and lets every request and answer expire.
    fn end_all(&mut self) {
        while self.vaults.is_connected() {
            self.close_vault(0, false);
            self.settle();
        }
        let end = self.now.plus(TTL + GRACE + Duration::from_secs(90));
        while self.now < end {
            self.pass(Duration::from_secs(5));
            self.settle();
        }
    }
}

/// A socket's claim reaches the other node only after the socket has closed and a newer one has opened there.
#[test]
fn a_poll_gives_way_to_a_socket_of_an_older_epoch() {
    let mut cluster = Cluster::new(2);
    for op in [
        Op::OpenVault { node: 1, late: false, polls: true },
        Op::OpenVault { node: 1, late: false, polls: false },
        Op::CloseVault { socket: 1, permanent: false },
        Op::OpenVault { node: 0, late: true, polls: false },
        Op::Post(1, 0),
        Op::Settle,
        Op::Submit(3),
        Op::Settle,
        Op::Pass(2_000),
    ] {
        cluster.perform_op(&op);
    }
}

/// The older socket's node knows of the newer socket, but not that it has closed.
#[test]
fn an_older_socket_gets_requests_in_their_order_when_the_newer_one_has_closed() {
    // Each pick makes another node the quicker one.
    for pick in 0..64 {
        let mut cluster = Cluster::new(4);
        for op in [
            Op::OpenVault { node: 0, late: false, polls: false },
            Op::OpenVault { node: 1, late: false, polls: false },
            Op::CloseVault { socket: 1, permanent: false },
            Op::Settle,
            Op::Submit(3),
            Op::Submit(3),
            Op::Steps((0..12).map(|step| pick >> (step % 6)).collect()),
            Op::Settle,
        ] {
            cluster.perform_op(&op);
        }
        cluster.stabilize();
    }
}

/// A socket whose claim is older than another's gets requests after one second in which no node has replied.
#[test]
fn a_socket_that_not_all_nodes_have_answered_finds_a_newer_one() {
    let mut cluster = Cluster::new(4);
    for op in [
        Op::Post(1, 1),
        Op::OpenVault { node: 1, late: false, polls: false },
        Op::Steps(vec![154, 6]),
        Op::OpenVault { node: 3, late: true, polls: false },
        Op::Pass(1_000),
        Op::Submit(2),
        Op::Connect { agent: 2, node: 0, close: false },
        Op::Repeat(2, 0),
    ] {
        cluster.perform_op(&op);
    }
    cluster.stabilize();
    assert_eq!(cluster.agents.waiting(), [0; 0], "{}", cluster.log_text());
}

/// Two nodes deliver a request each, and neither knows of the other's. The vault sends both answers to one of them.
#[test]
fn an_answer_by_another_node_reaches_an_agent_that_sent_its_request_again_elsewhere() {
    let mut cluster = Cluster::new(4);
    for op in [
        Op::Submit(3),
        Op::OpenVault { node: 0, late: false, polls: false },
        Op::Settle,
        Op::Kill(1, 0),
        Op::OpenVault { node: 2, late: false, polls: false },
        Op::BreakLink(2, 0),
        Op::Steps(vec![0]),
        Op::Submit(3),
        Op::Connect { agent: 3, node: 3, close: false },
        Op::Repeat(3, 1),
    ] {
        cluster.perform_op(&op);
    }
    cluster.stabilize();
    assert_eq!(cluster.agents.waiting(), [0; 0], "{}", cluster.log_text());
}

/// The vault polls at one node and then opens a socket at the request's origin, but answers at the first node.
#[test]
fn an_answer_that_a_link_loses_reaches_the_node_to_which_the_vault_has_moved() {
    let mut cluster = Cluster::new(4);
    for op in [
        Op::OpenVault { node: 0, late: false, polls: true },
        Op::Kill(1, 0),
        Op::Connect { agent: 1, node: 2, close: false },
        Op::Submit(1),
        Op::Settle,
        Op::OpenVault { node: 3, late: false, polls: false },
        Op::Pass(1_000),
        Op::Answer { request: 0, via: 0 },
        Op::Answer { request: 0, via: 0 },
        Op::Steps(vec![37, 1]),
        Op::BreakLink(0, 3),
    ] {
        cluster.perform_op(&op);
    }
    cluster.stabilize();
    assert_eq!(cluster.agents.waiting(), [0; 0], "{}", cluster.log_text());
}

/// A node takes its requests back from another one for a newer socket of its own, and later sends them there again.
#[test]
fn an_answer_by_a_node_that_has_handed_over_its_requests_reaches_their_agents() {
    let open = |node, late| Op::OpenVault { node, late, polls: false };
    let close = || Op::CloseVault { socket: 0, permanent: false };
    let mut cluster = Cluster::new(3);
    for op in [
        open(0, false),
        Op::Submit(1),
        open(0, false),
        Op::Submit(2),
        open(0, false),
        open(0, false),
        close(),
        Op::Submit(1),
        close(),
        Op::BreakLink(0, 2),
        Op::Connect { agent: 2, node: 3, close: false },
        open(0, false),
        open(0, false),
        Op::Repeat(2, 0),
        open(2, true),
        Op::Post(1, 2),
        Op::Settle,
        close(),
    ] {
        cluster.perform_op(&op);
    }
    cluster.stabilize();
    assert_eq!(cluster.agents.waiting(), [0; 0], "{}", cluster.log_text());
}

/// Both clusters have lost the vault's node, and each has requests that it could send to the other.
#[test]
fn two_clusters_that_wait_for_the_same_vault_come_to_rest() {
    let mut cluster = Cluster::federated(2, 2);
    for op in [
        Op::OpenVault { node: 3, late: false, polls: false },
        Op::Kill(3, 0),
        Op::Submit(3),
        Op::Submit(1),
        Op::Submit(1),
        Op::Post(1, 3),
        Op::Pass(1),
        Op::OpenVault { node: 1, late: false, polls: false },
        Op::Kill(1, 0),
        Op::Repeat(1, 2),
        Op::Settle,
        Op::Pass(1_000),
        Op::Submit(2),
        Op::Settle,
    ] {
        cluster.perform_op(&op);
    }
    cluster.stabilize();
    assert_eq!(cluster.agents.waiting(), [0; 0], "{}", cluster.log_text());
}

proptest! {
    #![proptest_config(ProptestConfig {
        // Each case simulates a few seconds of a cluster, and some minutes until everything has expired.
        cases: std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(400),
        max_shrink_iters: 20_000,
        failure_persistence: None,
        // The seed is fixed unless `PROPTEST_CASES` asks for another number of cases.
        rng_seed: if std::env::var_os("PROPTEST_CASES").is_some() { RngSeed::Random } else { RngSeed::Fixed(2026) },
        ..ProptestConfig::default()
    })]

    #[test]
    #[ignore = "slow"]
    fn every_request_ends_exactly_once(nodes in 1usize..5, signs: bool, ops in prop::collection::vec(op(), 1..60)) {
        ends_well(Cluster::new(nodes), signs, &ops)?;
    }

    #[test]
    #[ignore = "slow"]
    fn every_request_ends_in_two_clusters(
        first in 1usize..3,
        second in 1usize..3,
        signs: bool,
        ops in prop::collection::vec(federated_op(), 1..60),
    ) {
        ends_well(Cluster::federated(first, second), signs, &ops)?;
    }
}

/// Asserts that every request has ended once faults are repaired and the vault has answered, and that no state is left.
fn ends_well(mut cluster: Cluster, signs: bool, ops: &[Op]) -> Result<(), TestCaseError> {
    cluster.signs = signs;
    for op in ops {
        cluster.perform_op(op);
    }
    cluster.stabilize();
    let (waiting, posted) = (cluster.agents.waiting(), cluster.http_waiting());
    prop_assert!(waiting.is_empty() && posted.is_empty(), "{waiting:?} and {posted:?} wait:\n{}", cluster.log_text());
    cluster.end_all();
    let counters = cluster.counters();
    prop_assert!(counters.iter().flatten().all(|counter| *counter == 0), "{counters:?}:\n{}", cluster.log_text());
    prop_assert_eq!(cluster.leftovers(), 0, "{}", cluster.log_text());
    prop_assert!(cluster.is_forgotten(), "a node still remembers the vault");
    Ok(())
}
