//! Key bindings are copied between regions, so that a name keeps belonging to one key even when links fail.

use futures::future::join_all;
use serde_json::{Value, json};
use waystation::cluster::claims::bindings::Binding;
use waystation::cluster::federation_api::ClusterName;
use waystation::cluster::proto::{CopyRows, frame::Body, reply};
use waystation::domain::clock::Epoch;
use waystation::domain::principal::Principal;
use waystation::federation::proto::{Mail, frame};
use waystation::observe::problems::Kind;

use crate::support::admin::printed;
use crate::support::application::Application;
use crate::support::backends::{apply, on_both_backends};
use crate::support::fake_cluster::{FakeLink, patient_node};
use crate::support::fake_federation::FakeFederation;
use crate::support::http::http;
use crate::support::intercept::{Verdict, frames};
use crate::support::mailbox::{TestMailbox, id, proof, proven_id, with};
use crate::support::problems::listed;
use crate::support::regions::{Regions, is_bound};
use crate::support::vault::key;
use crate::support::{TestAgent, TestNode, TestVault, VAULT, exchange, registration, until, until_async};

const OWNER: u8 = 1;
const STRANGER: u8 = 2;
const TOKEN: &str = "7070707070707070707070707070707070707070707070707070707070707070";

fn with_token(seed: u8, token: &str) -> Value {
    with(proof(seed), json!({"routing_token": token}))
}

fn names() -> [Principal; 2] {
    [Principal::vault(VAULT), Principal::mailbox_token(TOKEN)]
}

/// Binds the [`names`] to the key of this seed.
async fn bind(node: &TestNode, seed: u8) -> (TestVault, TestMailbox) {
    tokio::join!(TestVault::registered(node.public, VAULT, seed), async {
        TestMailbox::with(node.public, &with_token(seed, TOKEN)).await
    })
}

/// Binds a name with a timestamp far in the past, as a region with a wrong clock would.
async fn backdate(node: &TestNode, name: Principal, seed: u8) {
    bind_at(node, name, seed, Epoch(1)).await;
}

async fn bind_at(node: &TestNode, name: Principal, seed: u8, bound_at: Epoch) {
    let binding = Binding { key: key(seed).public_key().0.to_vec().into(), bound_at };
    node.node().cluster.claims.take_over(&name, binding).await.unwrap();
}

fn other_region(node: &TestNode) -> ClusterName {
    node.node().cluster.federation.linked_clusters().remove(0)
}

async fn conflicts_are(node: &TestNode, names: &[Principal]) {
    until("the conflicts are listed", || node.node().cluster.copies.conflicts(&other_region(node)) == names).await;
}

async fn stranger_is_refused(node: &TestNode) {
    let mut vault = TestVault::connect(node.public).await;
    vault.send_frame("register", registration(VAULT, STRANGER)).await;
    assert_eq!(vault.expect("error").await["code"], "RELAY_UNAUTHORIZED");
    Application::attempt(node.public, with_token(STRANGER, TOKEN)).await.expect_refusal("h", "not_owner").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn established_names_keep_their_keys_while_the_links_are_down() {
    let regions = Regions::start(&[2, 2], &[]).await;
    drop(bind(&regions[0][1], OWNER).await);
    let mailbox = proven_id(OWNER);
    for name in names().into_iter().chain([Principal::mailbox_client(&mailbox)]) {
        is_bound(regions.nodes(), &name, OWNER).await;
    }
    regions.split().await;
    let us = &regions[1];
    TestMailbox::quiet(us[0].public, &id('a')).await.store("m", &mailbox, b"x").await;
    for node in us {
        stranger_is_refused(node).await;
        Application::attempt(node.public, with_token(STRANGER, &mailbox)).await.expect_refusal("h", "not_owner").await;
        assert_eq!(TestMailbox::plain(node.public, &mailbox).await.purge().await, 0);
    }
    bind(&us[1], OWNER).await;
    TestMailbox::proven(us[1].public, OWNER).await.expect_blob(b"x").await;
    TestVault::registered(us[1].public, "vault_new", STRANGER).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_name_that_two_keys_bound_during_a_break_goes_to_the_older_one() {
    let regions = Regions::start(&[1, 2, 1], &[]).await;
    regions.split().await;
    let (mut owner, mut reader) = bind(&regions[0][0], OWNER).await;
    TestMailbox::quiet(regions[0][0].public, &id('a')).await.store("m", TOKEN, b"x").await;
    reader.expect_blob(b"x").await;
    let (mut stranger, mut spy) = bind(&regions[1][1], STRANGER).await;
    regions.heal().await;
    for name in names() {
        is_bound(regions.nodes(), &name, OWNER).await;
    }
    assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
    for (number, node) in regions.nodes().enumerate() {
        let cluster = &node.node().cluster;
        let agrees = |other| cluster.copies.conflicts(&other).is_empty();
        until("no conflict is left", || cluster.federation.linked_clusters().into_iter().all(agrees)).await;
        exchange(&mut TestAgent::connect(node.public).await, &mut owner, &format!("req_{number}")).await;
    }
    spy.settle().await;
}

#[tokio::test]
async fn a_node_that_is_cut_off_from_its_cluster_sends_new_bindings_although_one_is_disputed() {
    let regions = Regions::start(&[2, 1], &[]).await;
    let (cut_off, us) = (&regions[0][1], &regions[1][0]);
    for node in &regions[0] {
        frames(node, &node.node().cluster.services.cluster, |_, _| Verdict::Lose);
    }
    let claims = &cut_off.node().cluster.claims;
    // A node must catch up before it can settle a dispute. This node cannot, so the dispute stays open.
    claims.distrust().await;
    let [disputed, later] = names();
    backdate(us, disputed.clone(), OWNER).await;
    bind_at(cut_off, disputed, STRANGER, claims.next_epoch(Epoch::default())).await;
    until("the binding is disputed", || cut_off.node().metrics.federation.rows_sent.get() > 0).await;
    bind_at(cut_off, later.clone(), OWNER, claims.next_epoch(Epoch::default())).await;
    is_bound([us], &later, OWNER).await;
}

#[tokio::test]
async fn a_region_cannot_take_a_name_that_it_knew_by_backdating_another_key() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let (eu, us) = (&regions[0][0], &regions[1][0]);
    let (mut owner, _) = bind(eu, OWNER).await;
    let cluster = &eu.node().cluster;
    let bound_by = Some(cluster.claims.next_epoch(Epoch::default()));
    // The watermark must pass `bound_by`, and it advances only when a binding is confirmed, so bind another name.
    TestVault::registered(eu.public, "vault_later", OWNER).await;
    let is_confirmed = async || cluster.copies.watermark(&other_region(eu)).await.unwrap() > bound_by;
    until_async("the other region confirms the bindings", is_confirmed).await;

    let [vault, token] = names();
    backdate(us, vault, STRANGER).await;
    conflicts_are(eu, &names()[..1]).await;
    regions.split().await;
    backdate(us, token, STRANGER).await;
    let comparisons = &eu.node().metrics.federation.comparisons;
    let before = comparisons.get();
    regions.heal().await;
    until("the stores are compared", || comparisons.get() > before).await;
    conflicts_are(eu, &names()).await;
    stranger_is_refused(eu).await;
    let _newer = TestVault::registered(us.public, VAULT, STRANGER).await;
    exchange(&mut TestAgent::connect(eu.public).await, &mut owner, "req_1").await;
}

#[tokio::test]
async fn conflicts_from_before_the_first_link_stay_and_neither_key_reads_the_mail_of_the_other() {
    let regions = Regions::apart(&[]).await;
    let sides = [(&regions[0][0], OWNER), (&regions[1][0], STRANGER)];
    let mut clients = join_all(sides.map(async |(node, seed)| {
        let (vault, mut reader) = bind(node, seed).await;
        TestMailbox::quiet(node.public, &id('a')).await.store(&format!("before {seed}"), TOKEN, &[seed]).await;
        reader.expect_blob(&[seed]).await;
        (vault, reader)
    }))
    .await;
    regions.heal().await;
    regions.have_compared().await;
    for ((node, seed), (vault, reader)) in sides.into_iter().zip(&mut clients) {
        conflicts_are(node, &names()).await;
        exchange(&mut TestAgent::connect(node.public).await, vault, "req_1").await;
        TestMailbox::quiet(node.public, &format!("{seed:064}"))
            .await
            .store(&format!("after {seed}"), TOKEN, &[seed])
            .await;
        reader.expect_blob(&[seed]).await;
    }
    for (node, seed) in sides {
        let mut again = Application::attempt(node.public, with_token(seed, TOKEN)).await;
        again.expect("HandshakeAck").await;
        let (blobs, end) = again.backlog().await;
        assert_eq!((blobs, &*end), (vec![vec![seed]; 2], "unavailable"));
    }
    for (_, reader) in &mut clients {
        assert_eq!(reader.purge().await, 2);
    }
    let eu = &regions[0][0];
    assert!(listed(eu, Kind::FederationConflict).await.detail.contains("2 names"));
    let list = printed(eu.node().admin, &["peers", "conflicts"]).await;
    assert!(list.contains(VAULT) && list.contains(TOKEN), "{list}");
}

#[tokio::test]
async fn local_clients_are_served_although_no_other_region_says_who_owns_a_name() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let eu = &regions[0][0];
    FakeFederation::transparent(eu).never_answer();
    let (_vault, mut reader) = bind(eu, OWNER).await;
    let mut unproven = TestMailbox::plain(eu.public, &id('b')).await;
    for (recipient, mailbox) in [(&mut reader, TOKEN), (&mut unproven, &id('b'))] {
        http(eu.public, "POST", &format!("/v1/mailboxes/{mailbox}")).body("x").send().await.expect(201);
        recipient.expect_blob(b"x").await;
    }
}

#[tokio::test]
async fn a_new_region_gets_each_binding_once_and_a_new_link_sends_none_again() {
    const COUNT: u64 = 1_100;
    let regions = Regions::apart(&[]).await;
    let (eu, us) = (&regions[0][0], &regions[1][0]);
    join_all((0..COUNT).map(|number| backdate(eu, Principal::vault(&format!("vault_{number}")), OWNER))).await;
    for links in 1..=2 {
        regions.heal().await;
        let has_compared = |node: &TestNode| node.node().metrics.federation.comparisons.get() == links;
        until("the stores are compared", || regions.nodes().all(has_compared)).await;
        assert_eq!([eu, us].map(|node| node.node().metrics.federation.rows_sent.get()), [COUNT, 0]);
        assert_eq!(us.node().metrics.cluster.bindings_received.get(), COUNT);
        regions.split().await;
    }
}

#[tokio::test]
async fn a_cluster_that_is_not_listed_copies_nothing() {
    let node = patient_node("", &[]).await;
    let mut caller = FakeLink::open(&node).await;
    let batch = Body::CopyRows(CopyRows::default());
    caller.send_frame(1, frame::Body::Mail(Mail { node: String::new(), frame: Some(batch.into()) }));
    assert_eq!(caller.next_reply().await, (1, reply::Body::Failed("not_listed".to_owned())));
}
