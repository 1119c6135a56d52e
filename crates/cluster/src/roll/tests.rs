//! Who counts as absent or in doubt while nodes come and go.

use futures::FutureExt;
use tokio::time::{Instant, sleep};

use super::*;
use crate::testing::nodes::{Node, memory};

async fn pair() -> (Node, Node, Target) {
    let b = Node::start("b", Arc::new(memory()), &[]).await;
    let a = Node::start("a", Arc::new(memory()), &[&b]).await;
    let store = Target::Store(b.member.store.clone());
    a.cluster.roll.expect(expected(&[&a, &b]));
    (a, b, store)
}

fn expected(nodes: &[&Node]) -> Expected {
    let runs: BTreeSet<_> = nodes.iter().map(|node| node.member.run.clone()).collect();
    Expected { nodes: runs.iter().map(|run| run.node.clone()).collect(), runs, with_losses: BTreeSet::new() }
}

#[tokio::test]
async fn a_store_that_is_down_or_silent_is_absent() {
    let (a, _b, store) = pair().await;
    let roll = &a.cluster.roll;
    let answered = roll.call(Whom::All, async |_| Ok(7)).await;
    assert!(answered.is_complete() && answered.answered == [(store.clone(), 7)]);
    let silent = roll.call(Whom::All, async |_| Err::<(), _>(AskError::TimedOut)).await;
    assert_eq!(silent.absent, [(store.clone(), AskError::TimedOut)].into());
    a.views.send_replace(a.view(&[]));
    assert_eq!(roll.call(Whom::StoresOf(&[]), async |_| Ok(())).await.absent, [(store, DOWN)].into());
    assert!(roll.call(Whom::Regions, async |_| Ok(())).await.is_complete());
}

#[tokio::test]
async fn a_store_is_in_doubt_if_it_was_so_at_either_end_of_the_call() {
    let (a, b, store) = pair().await;
    let roll = &a.cluster.roll;
    let with_loss = || Expected { with_losses: [b.member.run.node.clone()].into(), ..expected(&[&a, &b]) };
    let unchecked = || expected(&[&a]);
    let sound = || expected(&[&a, &b]);
    for (before, after) in [(with_loss(), sound()), (sound(), with_loss()), (unchecked(), sound())] {
        roll.expect(before);
        let after = Mutex::new(after);
        let ask = |_| {
            roll.expect(std::mem::take(&mut *after.lock()));
            async { Ok(()) }
        };
        let called = roll.call(Whom::Stores, ask).await;
        assert!(called.has_answered(&store));
        assert_eq!(roll.owed(&called).await.unwrap(), std::slice::from_ref(&store));
    }
}

#[tokio::test]
async fn a_node_doubts_its_own_store_until_it_has_joined() {
    let ((a, ..), joining) = (pair().await, JoinPhase::default());
    a.cluster.roll.start(joining.clone(), Duration::from_secs(60), Duration::from_secs(60));
    assert_eq!(a.cluster.roll.now().missing(), [Target::Store(a.member.store.clone())].into());
    joining.end();
    assert!(a.cluster.roll.now().is_complete());
}

#[tokio::test]
async fn a_slow_store_holds_up_only_one_of_many_calls() {
    let (a, b, _) = pair().await;
    tokio::time::pause();
    let (stores, timeout) = ([b.member.store.clone()], Duration::from_secs(2));
    let seconds_of_ten_calls = async || {
        let begun = Instant::now();
        for _ in 0..10 {
            a.cluster.roll.insist(&stores, |_| sleep(timeout).map(|()| None::<()>).boxed()).await;
        }
        begun.elapsed().as_secs()
    };
    assert_eq!(seconds_of_ten_calls().await, 4);
    sleep(RESPITE).await;
    assert_eq!(seconds_of_ten_calls().await, 2);
    sleep(RESPITE).await;
    for _ in 0..2 {
        assert_eq!(a.cluster.roll.insist(&stores, |_| async { Some(()) }.boxed()).await.len(), 1);
    }
}
