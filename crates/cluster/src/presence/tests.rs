//! Presence of one node, whose view the test decides. The node is an owner itself, so it needs no links.

use futures::FutureExt;
use tokio::sync::watch;

use super::*;
use crate::ClusterSettings;
use crate::links::Links;
use crate::partition::Partition;
use crate::pauses::MIN_PAUSE;
use waystation_observe::metrics::Metrics;
use waystation_runtime::budget::Budget;

const GRACE: Duration = Duration::from_secs(15);

/// The view of a node that sees these others.
fn view(others: &[&str]) -> Arc<View> {
    Arc::new(View::assemble(Member::test("me", 1), others.iter().map(|node| Member::test(node, 1))).0)
}

fn presence(view: watch::Receiver<Arc<View>>) -> Presence {
    let me = view.borrow().me.clone();
    let (cluster, partition) = ("c".parse().unwrap(), Partition::default());
    let settings =
        ClusterSettings { me: me.clone(), cluster, tls: None, grace: GRACE, partition, budget: Budget::unlimited() };
    let metrics = Metrics::new();
    let links = Links::new(settings, Arc::default(), metrics.clone(), Supervisor::new());
    Presence::new(me, Context::new(view, links, metrics), GRACE)
}

/// The task that follows the view runs so late that it sees neither change.
#[test]
fn a_node_that_briefly_owned_no_key_knows_the_sessions_that_began_meanwhile() {
    let (two, three) = (view(&["a"]), view(&["a", "b"]));
    let (views, watched) = watch::channel(two.clone());
    let presence = presence(watched);
    let is_of_others = |vault: &Principal| three.owners(vault.hash()).all(|owner| owner.run != three.me);
    let vault = (0..100).map(|n| Principal::vault(&n.to_string())).find(is_of_others).unwrap();
    views.send_replace(three.clone());
    presence.announce(&vault, Epoch(1), Liveness::Live);
    views.send_replace(two.clone());
    assert!(matches!(presence.find(&vault, &two), Some(Location::At { run, .. }) if run == two.me));
}

#[tokio::test(start_paused = true)]
async fn only_after_a_pause_a_look_up_waits_for_a_missing_node_and_not_for_ever() {
    let vault = Principal::vault("v");
    for (pause, seconds) in [(MIN_PAUSE / 2, 0), (MIN_PAUSE, 3)] {
        let (views, watched) = watch::channel(view(&["a"]));
        let presence = presence(watched.clone());
        tokio::time::advance(pause).await;
        views.send_replace(view(&[]));
        let begun = tokio::time::Instant::now();
        let located = tokio::select! {
            () = presence.inner.context.pauses.run(watched) => unreachable!(),
            located = presence.locate_anew(&vault) => located,
        };
        assert_eq!((located, begun.elapsed()), (Located::Absent, Duration::from_secs(seconds)));
    }
}

/// The wall clock may be set meanwhile.
#[test]
fn the_monotonic_clock_measures_how_long_requests_wait_for_a_lost_vault() {
    let (alone, vault) = (view(&[]), Principal::vault("v"));
    let (_views, watched) = watch::channel(alone.clone());
    let presence = presence(watched);
    {
        let mut directory = presence.inner.directory.lock();
        directory.announce(&vault, &Member::test("a", 1).run, Epoch(1), Liveness::Live);
        directory.update(|_| false, time::monotonic(), GRACE);
    }
    assert!(matches!(presence.find(&vault, &alone), Some(Location::Lost(_))));
}

/// Both threads go through the principals in one order, so they often meet at the same one.
#[test]
fn a_session_that_ends_while_it_is_announced_again_leaves_no_entry() {
    let alone = view(&[]);
    let (_views, watched) = watch::channel(alone.clone());
    let presence = presence(watched);
    for round in 1..=40 {
        for n in 0..500 {
            presence.announce(&Principal::vault(&n.to_string()), Epoch(round), Liveness::Live);
        }
        let principals: Vec<_> = presence.inner.sessions.lock().keys().cloned().collect();
        std::thread::scope(|threads| {
            threads.spawn(|| principals.iter().all(|principal| presence.repeat(principal, &alone.me)));
            principals.iter().for_each(|principal| presence.withdraw(principal, Epoch(round)));
        });
        assert_eq!(presence.inner.directory.lock().len(), 0, "round {round}");
    }
}

#[tokio::test]
async fn a_node_whose_link_took_nothing_gets_the_announcements_later() {
    let (both, owner) = (view(&["a"]), Member::test("a", 1).run);
    let (_views, watched) = watch::channel(both.clone());
    let presence = presence(watched);
    let send = || presence.announce_backlog(owner.clone()).now_or_never();
    let waiting = || presence.inner.backlog.lock().get(&owner).map(HashSet::len);
    presence.announce(&Principal::vault("v"), Epoch(1), Liveness::Live);
    assert_eq!((send(), waiting()), (Some(false), Some(1)));
    // The queue of a link takes frames until the first attempt to connect fails. This test awaits nothing, so there is
    // none.
    presence.inner.context.links.follow(&both);
    assert_eq!((send(), waiting()), (Some(true), Some(0)));
    presence.announce_again(&both, &both).now_or_never();
    assert_eq!(waiting(), None, "an empty set would keep its memory");
}

#[test]
fn a_new_link_is_sent_nothing_before_all_principals_are_queued_for_it() {
    let (both, owner) = (view(&["a"]), Member::test("a", 1).run);
    let (_views, watched) = watch::channel(both.clone());
    let presence = presence(watched);
    // There is no link, so each attempt to send fails.
    let send = || presence.announce_backlog(owner.clone()).now_or_never();
    presence.announce(&Principal::vault("v"), Epoch(1), Liveness::Live);
    presence.link_up(&owner);
    assert_eq!(send(), Some(true), "it would be sent twice");
    presence.announce_again(&both, &both).now_or_never();
    assert_eq!(send(), Some(false));
}
