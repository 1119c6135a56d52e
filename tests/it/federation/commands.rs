//! An operator's commands hold in all regions: blocks, purges of a sender, and releases of names.

use serde_json::{Value, json};
use waystation::cluster::claims::bindings::{Binding, bound};
use waystation::cluster::proto::{self, AdminQuery, MoveRows, admin_query::Request, frame::Body, row::Row};
use waystation::domain::clock::Epoch;
use waystation::domain::principal::Principal;

use crate::support::admin::{printed, run};
use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::federation::{NO_CATCH_UP, NO_PEERS, two_clusters};
use crate::support::mailbox::{TestMailbox, id, proof, proven_id, with};
use crate::support::regions::{Regions, is_bound};
use crate::support::vault::key;
use crate::support::{LONG_TIMEOUT, TestNode, TestVault, VAULT, until};

pub const OLD: u8 = 1;
pub const NEW: u8 = 2;
pub const OPERATOR: (&str, &str) = ("RELAY_FEDERATION_OPERATOR_SECRET", "a secret that only our regions know");

async fn command(node: &TestNode, arguments: &[&str]) -> String {
    printed(node.node().admin, arguments).await
}

/// Runs a command that must exit with 1, and say `why`.
pub async fn fails(admin: std::net::SocketAddr, arguments: &[&str], why: &str) {
    let output = run(admin, arguments).await;
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(why), "{output:?}");
}

fn is_blocked(node: &TestNode, seed: u8) -> bool {
    node.node().cluster.blocklist().has_key(&key(seed).public_key().0)
}

fn with_token(seed: u8) -> Value {
    with(proof(seed), json!({"routing_token": id('7')}))
}

async fn binding(node: &TestNode) -> Option<Binding> {
    node.node().cluster.claims.binding_here(&Principal::vault(VAULT)).await.unwrap()
}

async fn have_conflicts(regions: &Regions, count: usize) {
    for cluster in regions.nodes().map(|node| &node.node().cluster) {
        let other = cluster.federation.linked_clusters().remove(0);
        until("the conflicts are counted", || cluster.copies.count_conflicts(&other) == count).await;
    }
}

/// Hands a node a row as a region does that closes.
async fn hand_over(node: &TestNode, row: Row) {
    let moved = MoveRows { rows: vec![proto::Row { row: Some(row) }] };
    let reply = node.node().cluster.services.rows.get().unwrap().place_rows(moved).await;
    assert!(matches!(reply, proto::reply::Body::Done(_)), "{reply:?}");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blocks_and_their_lifting_reach_all_regions_even_after_a_break() {
    let regions = Regions::start(&[1, 2], &[]).await;
    command(&regions[0][0], &["block", &proven_id(OLD), "--reason", "spam"]).await;
    assert!(regions.nodes().all(|node| is_blocked(node, OLD)));
    for (_, block) in regions.nodes().flat_map(|node| node.node().cluster.records.blocks.all()) {
        assert_eq!([block.author, block.reason], ["local caller", "spam"]);
    }
    regions.split().await;
    fails(regions[1][1].node().admin, &["unblock", &proven_id(OLD)], "no answer").await;
    fails(regions[0][0].node().admin, &["block", &proven_id(NEW)], "no answer").await;
    regions.heal().await;
    until("all agree", || regions.nodes().all(|node| is_blocked(node, NEW) && !is_blocked(node, OLD))).await;
    fails(regions[0][0].node().admin, &["unblock", &proven_id(OLD)], "no such block").await;
}

#[tokio::test]
async fn a_new_region_gets_the_blocks() {
    let regions = Regions::apart(&[NO_CATCH_UP]).await;
    fails(regions[0][0].node().admin, &["block", &proven_id(OLD)], "no answer").await;
    regions.heal().await;
    until("the block arrives", || is_blocked(&regions[1][0], OLD)).await;
}

#[tokio::test]
async fn a_region_that_closes_hands_over_blocks_that_were_not_copied() {
    let (eu, us) = two_clusters(&[], [&[], &[NO_PEERS]]).await;
    fails(eu.node().admin, &["block", &proven_id(OLD)], "does not list").await;
    assert!(!is_blocked(&us, OLD));
    command(&eu, &["drain", "--evacuate", "--stay", "--watch"]).await;
    assert!(is_blocked(&us, OLD));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_sender_is_purged_from_every_store_of_every_region() {
    let regions = Regions::start(&[1, 2], &[]).await;
    let (eu, sender) = (&regions[0][0], proven_id(OLD));
    for (number, node) in regions.nodes().enumerate() {
        TestMailbox::proven(node.public, OLD).await.store(&format!("m{number}"), &id('b'), b"spam").await;
    }
    TestMailbox::proven(regions[1][1].public, NEW).await.store("m", &id('b'), b"wanted").await;
    assert!(command(eu, &["purge", "--sender", &sender, "--dry-run"]).await.contains("would delete 3 blobs"));
    assert!(command(eu, &["purge", "--sender", &sender]).await.contains("deleted 3 blobs"));
    assert!(command(eu, &["purge", "--sender", "127.0.0.1"]).await.contains("deleted 1 blob,"));
    regions.split().await;
    fails(eu.node().admin, &["purge", "--sender", &sender], "no answer").await;
    fails(eu.node().admin, &["purge", "--routing-id", &id('b'), "--ignore-not-found"], "no answer").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_released_name_goes_to_the_next_key_in_all_regions() {
    let regions = Regions::start(&[2, 1], &[OPERATOR]).await;
    let (eu, us, token, mailbox) = (&regions[0][0], &regions[1][0], id('7'), proven_id(OLD));
    let mut vault = TestVault::registered(regions[0][1].public, VAULT, OLD).await;
    let mut reader = TestMailbox::with(eu.public, &with_token(OLD)).await;
    for name in [Principal::vault(VAULT), Principal::mailbox_token(&token), Principal::mailbox_client(&mailbox)] {
        is_bound(regions.nodes(), &name, OLD).await;
        command(us, &["release", name.token().unwrap_or(&name.name)]).await;
    }
    assert_eq!(vault.expect("error").await["code"], "RELAY_UNAUTHORIZED");
    TestVault::registered(eu.public, VAULT, NEW).await;
    is_bound(regions.nodes(), &Principal::vault(VAULT), NEW).await;

    let mut readers =
        [TestMailbox::with(eu.public, &with_token(NEW)).await, TestMailbox::plain(us.public, &mailbox).await];
    // Each message has its own sender, because a late receipt would reach that sender's next connection.
    for (next, (sender, name)) in readers.iter_mut().zip([('a', &token), ('c', &mailbox)]) {
        TestMailbox::quiet(eu.public, &id(sender)).await.store("m", name, b"x").await;
        next.expect_blob(b"x").await;
    }
    reader.settle().await;

    command(eu, &["release", VAULT, "--to", &proven_id(OLD)]).await;
    TestVault::registered(us.public, VAULT, OLD).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn old_copies_and_a_returning_region_do_not_undo_a_release() {
    let regions = Regions::start(&[1, 1], &[OPERATOR]).await;
    let (eu, name) = (&regions[0][0], Principal::vault(VAULT));
    TestVault::registered(eu.public, VAULT, OLD).await;
    is_bound(regions.nodes(), &name, OLD).await;
    let old = binding(eu).await.unwrap();
    regions.split().await;
    fails(eu.node().admin, &["release", VAULT], "no answer").await;
    hand_over(eu, Row::Binding(bound(&name, &old))).await;
    eu.node().cluster.claims.take_over(&name, old).await.unwrap();
    assert_eq!(binding(eu).await, None);
    TestVault::registered(eu.public, VAULT, NEW).await;
    regions.heal().await;
    is_bound(regions.nodes(), &name, NEW).await;
    have_conflicts(&regions, 0).await;
}

#[tokio::test]
async fn a_node_that_has_missed_a_release_does_not_undo_it() {
    let (nodes, name) = (TestNode::cluster(2, &[]).await, Principal::vault(VAULT));
    TestVault::registered(nodes[0].public, VAULT, OLD).await;
    is_bound(&nodes, &name, OLD).await;
    nodes[0].block(&nodes[1]);
    nodes[1].block(&nodes[0]);
    nodes[0].view_is(1).await;
    command(&nodes[0], &["release", VAULT]).await;
    TestVault::registered(nodes[0].public, VAULT, NEW).await;
    nodes[0].unblock(&nodes[1]);
    nodes[1].unblock(&nodes[0]);
    is_bound(&nodes, &name, NEW).await;
}

#[tokio::test]
async fn a_release_settles_a_conflict_for_the_other_region() {
    let regions = Regions::apart(&[NO_CATCH_UP]).await;
    let (eu, us, name) = (&regions[0][0], &regions[1][0], Principal::vault(VAULT));
    for (node, seed) in [(eu, NEW), (us, OLD)] {
        let old = Binding { key: key(seed).public_key().0.to_vec().into(), bound_at: Epoch(seed.into()) };
        node.node().cluster.claims.take_over(&name, old).await.unwrap();
    }
    regions.heal().await;
    have_conflicts(&regions, 1).await;
    assert!(command(us, &["release", VAULT]).await.contains(&proven_id(NEW)));
    TestVault::registered(us.public, VAULT, NEW).await;
    have_conflicts(&regions, 0).await;
}

#[tokio::test]
async fn another_operator_can_neither_release_a_name_nor_send_other_commands() {
    let (ours, theirs) = two_clusters(&[], [&[OPERATOR], &[(OPERATOR.0, "the secret of another operator")]]).await;
    let (name, cluster) = (Principal::vault(VAULT), &theirs.node().cluster);
    TestVault::registered(ours.public, VAULT, OLD).await;
    is_bound([&theirs], &name, OLD).await;
    let before = binding(&ours).await.unwrap();
    fails(theirs.node().admin, &["release", VAULT, "--to", &proven_id(NEW)], OPERATOR.0).await;
    let here = &ours.node().cluster;
    until("the copies arrive", || here.copies.is_in_conflict(&here.federation.linked_clusters()[0], &name)).await;
    let release = cluster.claims.release_record(&name, before.clone(), Default::default()).unwrap();
    hand_over(&ours, Row::Replicated(release)).await;
    assert_eq!(binding(&ours).await, Some(before));

    let client = cluster.federation.client.get().unwrap();
    let query = Body::AdminQuery(AdminQuery { request: Some(Request::DescribeNode(Default::default())) });
    for store in [None, Some(&here.store)] {
        client.ask(&client.all_clusters()[0], store, query.clone(), LONG_TIMEOUT).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_mailbox_that_another_operator_frees_is_withheld_from_it_until_both_have_released_it() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let (ours, theirs, mailbox) = (&regions[0][0], &regions[1][0], proven_id(OLD));
    TestMailbox::proven(ours.public, OLD).await.close().await;
    is_bound([theirs], &Principal::mailbox_client(&mailbox), OLD).await;
    TestMailbox::quiet(ours.public, &id('a')).await.store("m", &mailbox, b"x").await;
    fails(theirs.node().admin, &["release", &mailbox], OPERATOR.0).await;
    let mut stranger = Application::open(theirs.public, handshake(&mailbox)).await;
    assert_eq!(stranger.backlog().await, (vec![], "unavailable".to_owned()));
    command(ours, &["release", &mailbox]).await;
    TestMailbox::plain(theirs.public, &mailbox).await.expect_blob(b"x").await;
}

#[tokio::test]
async fn a_release_that_is_unclear_is_refused() {
    let (node, name) = (TestNode::start(&[]).await, id('7'));
    let admin = node.node().admin;
    fails(admin, &["release", &name], "no key is bound").await;
    fails(admin, &["release", &"x".repeat(257)], "256 bytes").await;
    tokio::join!(TestVault::registered(node.public, &name, OLD), async {
        TestMailbox::with(node.public, &with_token(OLD)).await
    });
    fails(admin, &["release", &name], "--kind").await;
    fails(admin, &["release", &name, "--kind", "token", "--to", "alice"], "hex or base64").await;
    fails(admin, &["release", &proven_id(OLD), "--to", &proven_id(NEW)], "mailbox id").await;
    command(&node, &["release", &name, "--kind", "token"]).await;
    is_bound([&node], &Principal::vault(&name), OLD).await;
}
