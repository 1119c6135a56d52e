//! Tests that key bindings reach every store whichever links fail, and that a new store never reports a name as free.

use std::ops::Range;

use tokio::time::Instant;

use super::*;
use crate::claims::ClaimError;

const KEY: Bytes = Bytes::from_static(b"key");

fn name(number: usize) -> Principal {
    Principal::vault(&format!("vault_{number}"))
}

fn proof(key: Bytes) -> Proof {
    Proof { key, nonce: rand::random::<[u8; 16]>().to_vec().into(), nonce_until: Millis(u64::MAX) }
}

/// A store that binds these names to a key.
async fn store_with(numbers: Range<usize>, key: Bytes, bound_at: u64) -> Arc<dyn Records> {
    let records = Arc::new(MemoryRecords::new(1 << 26));
    let (bindings, binding) = (Bindings::new(records.clone()), Binding { key, bound_at: Epoch(bound_at) });
    for number in numbers {
        bindings.merge(&name(number), binding.clone()).await.unwrap();
    }
    records
}

/// Starts nodes that see nobody, in the order in which they prefer each other as their upstream.
async fn start_ranked<const N: usize>() -> [Node; N] {
    let mut nodes = join_all((0..N).map(async |n| Node::start(&format!("n{n}"), Arc::new(memory()), &[]).await)).await;
    nodes.sort_by_key(|node| node.member.hash);
    nodes.try_into().ok().unwrap()
}

async fn has_key(node: &Node, numbers: Range<usize>, key: Bytes) {
    let all_arrive = async {
        for number in numbers {
            while node.cluster.claims.key_here(&name(number)).await.unwrap().as_ref() != Some(&key) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, all_arrive).await.is_ok(), "{} lacks bindings", node.member.run);
}

async fn claim_all(node: &Node, numbers: Range<usize>) {
    let claim = async |number| node.cluster.claims.claim(&name(number), &proof(KEY), true).await.map(drop);
    assert_eq!(join_all(numbers.map(claim)).await.into_iter().collect::<Result<(), _>>(), Ok(()));
}

fn cut(one: &Node, other: &Node) {
    one.partition.block(other.member.gossip);
    other.partition.block(one.member.gossip);
}

#[tokio::test]
async fn new_bindings_reach_all_stores_without_another_comparison() {
    let nodes = start_ranked::<5>().await;
    show_each_other(&nodes.each_ref());
    until("all links are up", || nodes.iter().all(|node| node.cluster.metrics.cluster.links_up.get() == 4)).await;
    // A node that follows a substitute counts as settled too, but has yet to compare its store with the best node.
    until("all follow the best node", || nodes.iter().all(|node| node.cluster.claims.follows_best())).await;
    claim_all(&nodes[4], 0..20).await;
    for node in &nodes {
        has_key(node, 0..20, KEY).await;
        settles(node).await;
    }
    let comparisons = || nodes.each_ref().map(|node| node.cluster.metrics.cluster.binding_comparisons.get());
    let before = comparisons();
    claim_all(&nodes[3], 20..60).await;
    join_all(nodes.iter().map(|node| has_key(node, 20..60, KEY))).await;
    assert_eq!(comparisons(), before);
}

#[tokio::test]
async fn three_stores_have_a_binding_when_its_client_gets_the_reply() {
    let nodes = start_ranked::<5>().await;
    show_each_other(&nodes.each_ref());
    until("all links are up", || nodes.iter().all(|node| node.cluster.metrics.cluster.links_up.get() == 4)).await;
    for (number, node) in (0..30).zip(nodes.iter().cycle()) {
        claim_all(node, number..number + 1).await;
        let keys = join_all(nodes.iter().map(async |node| node.cluster.claims.key_here(&name(number)).await)).await;
        assert!(keys.iter().filter(|key| **key == Ok(Some(KEY))).count() >= 3, "{number}: {keys:?}");
    }
}

#[tokio::test]
async fn stores_that_meet_exchange_several_pages_and_agree_on_the_older_bindings() {
    let (older, newer) = (Bytes::from("older"), Bytes::from("newer"));
    let a = Node::start("a", store_with(0..2_500, older.clone(), 1).await, &[]).await;
    let b = Node::start("b", store_with(2_000..3_500, newer.clone(), 2).await, &[]).await;
    let c = Node::start("c", Arc::new(memory()), &[]).await;
    let ended = Arc::new(Mutex::new(Vec::new()));
    let seen = ended.clone();
    b.cluster.claims.on_rebound(Arc::new(move |name, _| seen.lock().push(name.clone())));
    show_each_other(&[&a, &b, &c]);
    for node in [&a, &b, &c] {
        has_key(node, 0..2_500, older.clone()).await;
        has_key(node, 2_500..3_500, newer.clone()).await;
    }
    until("the sessions of the newer key end", || ended.lock().contains(&name(2_499))).await;
}

#[tokio::test]
async fn a_node_without_links_stops_neither_claims_nor_the_spread_although_all_prefer_it() {
    let nodes = start_ranked::<5>().await;
    let (unlinked, healthy) = nodes.split_first().unwrap();
    healthy.iter().for_each(|node| cut(node, unlinked));
    show_each_other(&nodes.each_ref());
    claim_all(&healthy[3], 0..40).await;
    for node in healthy {
        has_key(node, 0..40, KEY).await;
        assert_eq!(node.cluster.claims.is_owned(&name(40)).await, Ok(false));
        settles(node).await;
    }
}

#[tokio::test]
async fn bindings_go_around_a_link_that_is_cut() {
    let nodes = start_ranked::<5>().await;
    show_each_other(&nodes.each_ref());
    join_all(nodes.iter().map(settles)).await;
    cut(&nodes[0], &nodes[4]);
    claim_all(&nodes[4], 0..20).await;
    claim_all(&nodes[0], 20..40).await;
    join_all(nodes.iter().map(|node| has_key(node, 0..40, KEY))).await;
}

#[tokio::test]
async fn a_node_catches_up_with_another_if_the_disks_of_those_that_it_prefers_hang() {
    let mut names = ["a", "b", "c"];
    names.sort_by_key(|name| Member::test(name, 1).hash);
    let hanging = || Arc::new((memory(), |_: &[u8]| -> Outcome { pending().boxed() }));
    // The first node cannot even say whether its store is new. The second can, but hangs when it reads a page.
    let first = Node::start_new(names[0], hanging(), &[]).await;
    let second = Node::start(names[1], hanging(), &[]).await;
    let healthy = Node::start(names[2], store_with(0..3, KEY, 1).await, &[]).await;
    let new = Node::start_new("new", Arc::new(memory()), &[&first, &second, &healthy]).await;
    for node in [&first, &second, &healthy] {
        node.views.send_replace(node.view(&[&new]));
    }
    has_key(&new, 0..3, KEY).await;
}

#[tokio::test]
async fn a_node_that_has_just_bound_a_name_is_asked_about_names_until_the_binding_has_had_time_to_spread() {
    let nodes = start_ranked::<2>().await;
    show_each_other(&nodes.each_ref());
    join_all(nodes.iter().map(settles)).await;
    let (node, bound_at) = (&nodes[1], Instant::now());
    claim_all(node, 0..1).await;
    node.cluster.claims.announce_missed();
    settles(node).await;
    assert!(bound_at.elapsed() > Duration::from_secs(1), "the two batches of a binding take 600 ms");
}

#[tokio::test]
async fn a_new_store_says_that_a_name_is_free_only_after_it_has_caught_up() {
    let full = Node::start("full", store_with(0..3, KEY, 1).await, &[]).await;
    let new = Node::start_new("new", Arc::new(memory()), &[]).await;
    let claims = &new.cluster.claims;
    claims.joined(|| 2).await;
    assert_eq!(claims.is_owned(&name(0)).await, Err(ClaimError::Unavailable));
    let own_key = Principal::mailbox_client(&hex::encode(KEY));
    assert!(claims.claim(&own_key, &proof(KEY), true).await.is_ok(), "no other key can own this name");

    show_each_other(&[&full, &new]);
    until("a link", || new.has_link_to(&full)).await;
    settles(&new).await;
    new.views.send_replace(new.view(&[]));
    assert_eq!([claims.is_owned(&name(0)).await, claims.is_owned(&name(3)).await], [Ok(true), Ok(false)]);

    claims.distrust().await;
    assert_eq!(claims.is_owned(&name(3)).await, Err(ClaimError::Unavailable));
}

#[tokio::test]
async fn new_stores_begin_a_cluster_once_they_are_more_than_half_of_its_nodes() {
    let nodes = join_all(["a", "b", "c"].map(|node| Node::start_new(node, Arc::new(memory()), &[]))).await;
    join_all(nodes.iter().map(|node| node.cluster.claims.joined(|| 4))).await;
    show_each_other(&[&nodes[0], &nodes[1]]);
    let claims = &nodes[0].cluster.claims;
    // A claim is retried for longer than new nodes wait for the rest.
    assert_eq!(claims.claim(&name(0), &proof(KEY), true).await, Err(ClaimError::Unavailable));
    show_each_other(&[&nodes[0], &nodes[1], &nodes[2]]);
    join_all(nodes.iter().map(settles)).await;
    claim_all(&nodes[0], 0..1).await;
}

#[tokio::test]
async fn a_session_that_opens_after_its_key_has_lost_the_name_is_ended() {
    let node = Node::start("a", store_with(0..1, KEY, 1).await, &[]).await;
    let (claims, ended) = (&node.cluster.claims, Arc::new(Mutex::new(Vec::new())));
    let seen = ended.clone();
    claims.on_rebound(Arc::new(move |_, key| seen.lock().push(key.clone())));
    for key in [KEY, Bytes::from("newer")] {
        claims.recheck(&name(0), &key).await.unwrap();
    }
    assert_eq!(*ended.lock(), [KEY]);
}
