use super::*;
use waystation_domain::ids::{Generation, NodeRun};

const DAY: Duration = Duration::from_secs(86_400);
const NOW: Millis = Millis(1_000_000);

/// The store that the first run of node `c` has created.
const FIRST: u64 = 10;

fn node() -> NodeId {
    "c".parse().unwrap()
}

fn stating(run: u64, store: u64, origin: Origin, previous_run: u64) -> LiveRun {
    let report = StoreReport::Stated(Statement::new(store, origin, previous_run));
    LiveRun { run, shares_store: false, report }
}

/// A run on an empty data directory.
fn empty(run: u64) -> LiveRun {
    stating(run, run, Origin::Created, 0)
}

/// A run on the first store, which it takes over from `previous_run`.
fn after(previous_run: u64, run: u64) -> LiveRun {
    stating(run, FIRST, Origin::Created, previous_run)
}

fn with_database(run: LiveRun) -> LiveRun {
    LiveRun { shares_store: true, ..run }
}

/// A node that watches node `c`.
#[derive(Clone)]
struct Observer {
    ledger: Ledger,
    live: Live,
}

impl Observer {
    fn of(runs: &[LiveRun]) -> Self {
        let mut this = Self { ledger: Ledger::new(2 * DAY), live: Live::new() };
        runs.iter().for_each(|run| this.sees(*run));
        this
    }

    fn sees(&mut self, run: LiveRun) {
        self.live = [(node(), run)].into();
        self.ledger.observe(&self.live, &[], NOW);
        self.ledger.judge(&self.live, NOW);
    }

    fn misses(&mut self, run: u64, has_left: bool, has_blobs: bool) {
        self.live.clear();
        let run = NodeRun { node: node(), generation: Generation(run) };
        self.ledger.observe(&self.live, &[AbsentRun { run, has_left, has_drained: has_left, has_blobs }], NOW);
        self.ledger.judge(&self.live, NOW);
    }

    /// Starts again, and meets `other`.
    fn returns_to(&mut self, other: &Self) {
        let file = self.ledger.to_file("");
        *self = Self { ledger: Ledger::new(2 * DAY), live: other.live.clone() };
        self.ledger.merge_text(&file, NOW);
        self.ledger.merge_text(&other.ledger.to_gossip("", &other.live), NOW);
        self.ledger.observe(&self.live, &[], NOW);
        self.ledger.judge(&self.live, NOW);
    }

    fn dismiss(&mut self) -> Result<(), DismissError> {
        self.ledger.dismiss(&node(), &self.live, NOW)
    }

    fn has_loss(&self) -> bool {
        !self.ledger.losses().is_empty()
    }

    fn lists_as_lost(&self, after: Duration) -> bool {
        !self.ledger.lost_nodes(&self.live, NOW.plus(after)).is_empty()
    }
}

#[test]
fn a_node_that_restarts_on_its_store_has_lost_nothing_and_keeps_one_entry() {
    let observer = Observer::of(&[empty(FIRST), after(FIRST, 20), after(30, 40)]);
    assert!(!observer.has_loss());
    assert_eq!(observer.ledger.entries.len(), 1);
}

#[test]
fn an_empty_directory_another_one_and_an_older_copy_are_losses() {
    let another = stating(30, 5, Origin::Created, 25);
    let in_memory = LiveRun { report: StoreReport::Stated(Statement::IN_MEMORY), ..empty(30) };
    for back in [empty(30), another, after(FIRST, 30), in_memory, with_database(empty(30))] {
        assert!(Observer::of(&[empty(FIRST), after(FIRST, 20), back]).has_loss(), "{back:?}");
    }
}

#[test]
fn a_loss_outlasts_later_runs_and_the_blobs() {
    let mut observer = Observer::of(&[empty(FIRST), after(FIRST, 20), after(FIRST, 30), after(30, 40)]);
    observer.ledger.judge(&observer.live, NOW.plus(100 * DAY));
    assert!(observer.has_loss());
}

#[test]
fn a_run_whose_statement_is_late_hides_no_loss() {
    let mut observer = Observer::of(&[empty(FIRST), LiveRun { report: StoreReport::NotYet, ..empty(20) }]);
    assert!(!observer.has_loss());
    observer.sees(empty(20));
    assert!(observer.has_loss());
}

#[test]
fn a_loss_ends_when_the_store_is_back_or_a_backup_is_restored() {
    for back in [after(FIRST, 30), stating(30, 30, Origin::Restored, 0)] {
        let mut observer = Observer::of(&[empty(FIRST), empty(20)]);
        let mut down = observer.clone();
        observer.misses(20, true, false);
        observer.sees(back);
        down.returns_to(&observer);
        assert!(!observer.has_loss() && !down.has_loss(), "{back:?}");
    }
}

#[test]
fn a_restore_is_a_loss_until_it_is_dismissed_if_blobs_have_moved_to_the_node_since_its_backup() {
    let of = |run, statement| LiveRun { report: StoreReport::Stated(statement), ..empty(run) };
    let first = of(FIRST, Statement { last_arrival: 15, ..Statement::new(FIRST, Origin::Created, 0) });
    let restored = |run, up_to| {
        of(
            run,
            Statement { last_arrival: 99, restored_arrivals: Some(up_to), ..Statement::new(run, Origin::Restored, 0) },
        )
    };
    assert!(!Observer::of(&[first, restored(30, 15)]).has_loss());
    assert!(!Observer::of(&[first, of(20, Statement::new(20, Origin::Restored, 0))]).has_loss(), "release 0.5.0");
    let (mut observer, mut down) = (Observer::of(&[first, empty(20), restored(30, 14)]), Observer::of(&[]));
    down.returns_to(&observer);
    assert!(observer.has_loss() && down.has_loss());
    assert_eq!(observer.ledger.nodes_in_doubt(&observer.live), [node()].into());
    observer.dismiss().unwrap();
    observer.sees(restored(30, 14));
    assert!(!observer.has_loss());
}

#[test]
fn the_source_of_a_move_knows_of_an_arrival_that_the_target_has_never_stated() {
    let statement = Statement { restored_arrivals: Some(FIRST), ..Statement::new(30, Origin::Restored, 0) };
    let mut observer = Observer::of(&[empty(FIRST)]);
    observer.ledger.add_arrival(node(), FIRST, Millis(FIRST + 1));
    observer.sees(empty(FIRST));
    observer.sees(LiveRun { report: StoreReport::Stated(statement), ..empty(30) });
    assert!(observer.has_loss());
}

#[test]
fn a_node_that_has_left_nothing_behind_may_come_back_empty() {
    let mut observer = Observer::of(&[empty(FIRST)]);
    let mut down = observer.clone();
    observer.sees(after(FIRST, 20));
    observer.misses(20, true, false);
    assert!(!observer.lists_as_lost(Duration::ZERO));
    observer.sees(empty(30));
    down.returns_to(&observer);
    assert!(!observer.has_loss() && !down.has_loss());
}

#[test]
fn an_evacuated_node_may_be_killed_and_come_back_empty() {
    let evacuated = Statement { is_evacuated: true, ..Statement::new(FIRST, Origin::Created, 0) };
    let mut observer = Observer::of(&[LiveRun { report: StoreReport::Stated(evacuated), ..empty(FIRST) }]);
    observer.misses(FIRST, false, false);
    assert!(!observer.lists_as_lost(Duration::ZERO));
    observer.sees(empty(20));
    assert!(!observer.has_loss());
}

#[test]
fn a_node_moves_into_a_database_throws_its_directory_away_and_moves_out() {
    let mut observer = Observer::of(&[empty(FIRST)]);
    let mut down = observer.clone();
    for run in [with_database(after(FIRST, 20)), with_database(empty(30)), empty(40)] {
        observer.sees(run);
        assert!(!observer.has_loss(), "{run:?}");
    }
    down.returns_to(&observer);
    assert!(!down.has_loss());
}

#[test]
fn after_a_run_whose_store_is_unknown_only_a_new_store_is_a_loss() {
    for (next, is_loss) in [(stating(20, 20, Origin::Found, 0), false), (empty(20), true)] {
        let mut observer = Observer::of(&[]);
        observer.misses(FIRST, false, true);
        observer.sees(next);
        assert_eq!(observer.has_loss(), is_loss);
    }
}

#[test]
fn a_node_with_blobs_is_missed_until_they_have_expired_and_one_without_for_an_hour() {
    for (has_left, has_blobs, listed) in
        [(false, true, [true, true]), (true, true, [true, true]), (false, false, [true, false])]
    {
        let mut observer = Observer::of(&[empty(FIRST)]);
        observer.misses(FIRST, has_left, has_blobs);
        observer.returns_to(&Observer::of(&[]));
        assert_eq!([Duration::ZERO, DAY].map(|after| observer.lists_as_lost(after)), listed);
        assert!(!observer.lists_as_lost(2 * DAY));
        observer.ledger.judge(&Live::new(), NOW.plus(3 * DAY));
        assert!(observer.ledger.entries.is_empty());
    }
}

#[test]
fn a_drain_is_remembered_by_a_node_that_was_down_and_says_nothing_of_the_next_run() {
    let mut observer = Observer::of(&[empty(FIRST)]);
    let mut down = observer.clone();
    observer.misses(FIRST, true, true);
    down.returns_to(&observer);
    down.returns_to(&Observer::of(&[]));
    assert_eq!(down.ledger.drained_nodes(&down.live), [node()].into());
    assert_eq!(down.ledger.nodes_with_data(&down.live, NOW), [node()].into());
    down.misses(20, false, true);
    assert!(down.ledger.drained_nodes(&down.live).is_empty());
}

#[test]
fn the_word_for_a_drain_comes_last_and_outlasts_gossip_without_it() {
    let text = "heading\nc run 1 1 blobs 1 drained\nd run 1 1 blobs 1 7 drained\n";
    let mut ledger = Ledger::new(DAY);
    ledger.merge_text(text, NOW);
    ledger.merge_text(&text.replace(" drained", ""), NOW);
    assert_eq!(ledger.to_file("heading"), text);
}

#[test]
fn a_last_report_without_blobs_may_come_late() {
    let mut observer = Observer::of(&[]);
    observer.misses(FIRST, true, true);
    assert!(observer.lists_as_lost(Duration::ZERO));
    observer.misses(FIRST, true, false);
    assert!(!observer.lists_as_lost(Duration::ZERO));
}

#[test]
fn a_dismissal_reaches_a_node_that_was_down_and_allows_an_empty_return() {
    let mut observer = Observer::of(&[empty(FIRST)]);
    observer.misses(FIRST, false, true);
    let mut down = observer.clone();
    assert_eq!(observer.dismiss(), Ok(()));
    observer.misses(FIRST, false, true);
    down.returns_to(&observer);
    for mut one in [observer, down] {
        assert!(!one.lists_as_lost(Duration::ZERO));
        assert_eq!(one.ledger.dismissed_nodes(&one.live), [node()].into());
        one.sees(empty(20));
        assert!(!one.has_loss() && one.ledger.dismissed_nodes(&one.live).is_empty());
    }
}

#[test]
fn only_the_losses_of_a_live_node_can_be_dismissed() {
    assert_eq!(Observer::of(&[]).dismiss(), Err(DismissError::Unknown));
    assert_eq!(Observer::of(&[empty(FIRST)]).dismiss(), Err(DismissError::Live));
    let mut observer = Observer::of(&[empty(FIRST), empty(20)]);
    observer.ledger.add_damage(node(), NOW);
    assert_eq!(observer.ledger.losses().len(), 2);
    assert_eq!((observer.dismiss(), observer.has_loss()), (Ok(()), false));
    observer.sees(empty(30));
    assert!(observer.has_loss(), "the next loss is a new one");
}

#[test]
fn a_node_that_was_dismissed_during_a_partition_is_missed_when_it_dies_later() {
    let mut observer = Observer::of(&[empty(FIRST)]);
    observer.misses(FIRST, false, true);
    observer.dismiss().unwrap();
    observer.sees(empty(FIRST));
    observer.misses(FIRST, false, true);
    assert!(observer.lists_as_lost(Duration::ZERO));
}

#[test]
fn the_ledger_and_its_gossip_are_bounded_and_keep_a_loss() {
    let mut observer = Observer::of(&[empty(FIRST), empty(20)]);
    for number in 0..2 * MAX_ENTRIES as u64 {
        observer.ledger.add_renamed(format!("node-{number}").parse().unwrap(), 1, Millis(NOW.0 + number));
    }
    observer.sees(empty(20));
    assert_eq!(observer.ledger.entries.len(), MAX_ENTRIES);
    assert!(observer.ledger.to_gossip("", &observer.live).len() <= 4096);
    let mut new = Observer::of(&[]);
    new.returns_to(&observer);
    assert!(new.has_loss());
}

#[test]
fn lines_and_words_of_later_releases_are_skipped() {
    let mut ledger = Ledger::new(DAY);
    ledger.merge_text("heading\nc later 1 1 loss 1\nc run 1 1 later 1\n\nc run 2 1 loss 1 later\n", NOW);
    assert_eq!(ledger.to_file("heading"), "heading\nc run 2 1 loss 1\n");
    assert_eq!(StoreReport::read(""), StoreReport::NotYet);
}

#[test]
fn a_node_with_another_store_doubts_itself_until_it_has_heard_of_its_last_run() {
    let (mut own, other) = (Observer::of(&[empty(20)]), Observer::of(&[empty(FIRST), empty(20)]));
    let awaits = |of: &Observer, runs: &[u64], now| of.ledger.awaits_own_past(&node(), runs, &of.live, Millis(now));
    assert!(awaits(&own, &[FIRST, 20], 21) && own.ledger.nodes_in_doubt(&own.live).is_empty());
    assert!(!awaits(&own, &[20], 21) && !awaits(&own, &[FIRST, 20], NOW.0));
    assert!(!awaits(&Observer::of(&[after(FIRST, 20)]), &[FIRST, 20], 21));
    own.returns_to(&other);
    assert!(!awaits(&own, &[FIRST, 20], 21));
    assert_eq!(own.ledger.nodes_in_doubt(&own.live), [node()].into());
}
