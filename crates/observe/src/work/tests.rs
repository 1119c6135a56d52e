//! Tests when failing work is reported as a problem, and when it makes the node unfit for clients.

use super::*;

/// A node with a clock that counts seconds.
struct Node {
    outcomes: Outcomes,
    problems: Problems,
    begun: Instant,
}

/// Whether `service_failing` is listed, and whether the node is unfit for clients.
const FINE: (bool, bool) = (false, false);
const LISTED: (bool, bool) = (true, false);
const UNFIT: (bool, bool) = (true, true);

impl Node {
    fn new() -> Self {
        Self { outcomes: Outcomes::default(), problems: Problems::default(), begun: Instant::now() }
    }

    fn fails(&self, work: Work, seconds: impl IntoIterator<Item = u64>) {
        for second in seconds {
            self.outcomes.failed_at(work, format!("error {second}"), self.begun + Duration::from_secs(second));
        }
    }

    fn at(&self, second: u64) -> (bool, bool) {
        let is_unfit = self.outcomes.assess(&self.problems, self.begun + Duration::from_secs(second));
        (self.problems.has(Kind::ServiceFailing), is_unfit)
    }
}

#[test]
fn work_that_keeps_failing_is_listed_with_its_last_error_until_it_has_worked_for_a_while() {
    let node = Node::new();
    node.fails(Work::Blobs, 0..5);
    assert_eq!(node.at(4), FINE);
    node.fails(Work::Blobs, [5]);
    assert_eq!(node.at(5), UNFIT);
    let problem = &node.problems.list()[0];
    assert_eq!((&*problem.subject, &*problem.detail), ("blobs", "blobs are not stored; the last error was: error 5"));
    node.outcomes.served(Work::Deliveries);
    assert_eq!(node.at(6), UNFIT, "other work says nothing about this one");
    node.outcomes.served(Work::Blobs);
    assert_eq!((node.at(9), node.at(10)), (LISTED, FINE));
}

#[test]
fn work_that_fails_for_some_clients_is_listed_and_the_node_stays_fit() {
    let node = Node::new();
    for second in 0..10 {
        node.outcomes.served(Work::Blobs);
        node.fails(Work::Blobs, [second]);
    }
    assert_eq!(node.at(9), LISTED);
}

#[test]
fn two_failures_and_failures_that_are_far_apart_between_successes_are_not_listed() {
    let node = Node::new();
    node.fails(Work::Blobs, [0, 10]);
    assert_eq!(node.at(10), FINE);
    for second in [20, 25, 30, 35] {
        node.outcomes.served(Work::Blobs);
        node.fails(Work::Blobs, [second]);
        assert_eq!(node.at(second), FINE);
    }
}

#[test]
fn a_node_without_clients_tries_again_and_is_unfit_with_the_next_failure() {
    let node = Node::new();
    node.fails(Work::Proofs, [0, 100, 200]);
    assert_eq!((node.at(219), node.at(220)), (UNFIT, FINE));
    node.fails(Work::Proofs, [799]);
    assert_eq!(node.at(799), UNFIT);
    node.fails(Work::Proofs, [1399]);
    assert_eq!(node.at(1399), FINE, "the earlier ones are forgotten");
}

#[test]
fn failures_with_a_known_cause_are_not_listed_again_and_end_with_it() {
    let node = Node::new();
    node.problems.raise(Kind::StorageFull, "", "full");
    node.fails(Work::Blobs, 0..10);
    assert_eq!(node.at(9), (false, true));
    node.fails(Work::Blobs, [10]);
    node.problems.clear(Kind::StorageFull, "");
    assert_eq!(node.at(10), FINE);
    node.problems.raise(Kind::StorageFull, "", "full");
    node.fails(Work::Deliveries, 10..20);
    assert_eq!(node.at(19), UNFIT, "a full store can be read");
}

#[test]
fn failures_that_another_node_may_have_caused_leave_this_one_fit() {
    let node = Node::new();
    node.fails(Work::Requests, 0..10);
    assert_eq!(node.at(9), LISTED);
}

#[test]
fn the_manual_has_every_kind_of_work() {
    let manual = include_str!("../../../../docs/troubleshooting.md");
    for work in Work::ALL {
        assert!(manual.contains(&format!("| `{}` |", work.name())), "docs/troubleshooting.md lacks {}", work.name());
    }
}

#[test]
fn a_reached_limit_is_a_failure_only_on_a_node_without_other_services() {
    for (services, fails) in [("turn", true), ("turn,mailbox", false)] {
        let outcomes = Outcomes::default();
        outcomes.set_services(waystation_config::Config::from_pairs([("RELAY_SERVICES", services)]).unwrap().services);
        outcomes.limited(Work::Allocations, "no port");
        assert_eq!(outcomes.tallies[Work::Allocations as usize].failures.lock().is_some(), fails);
    }
}
