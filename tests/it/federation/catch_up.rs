//! A region that was away learns of names, purges and erasures before it serves, and only of those that it has missed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use serde_json::json;
use tempfile::TempDir;
use waystation::cluster::claims::ClaimError;
use waystation::cluster::claims::bindings::Binding;
use waystation::cluster::federation_api::{Caller, ClusterName, FederationClient, FederationHandler};
use waystation::cluster::links::AskError;
use waystation::cluster::proto::{Done, frame::Body, reply};
use waystation::domain::clock::Epoch;
use waystation::domain::ids::StoreId;
use waystation::domain::principal::Principal;
use waystation::observe::problems::Kind;
use waystation::platform::time::now;

use crate::support::admin::{self, printed};
use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{FEDERATION_SECRET, NO_CATCH_UP, federation_settings, is_federated};
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::problems::{ends, listed};
use crate::support::regions::{Regions, is_bound};
use crate::support::{
    TcpProxy, TestMailbox, TestNode, TestVault, VAULT, free_port, id, registration, until, until_async,
};

const OWNER: u8 = 1;
const STRANGER: u8 = 2;

/// A node with the first setting starts only by hearing a region, and one with the second does not wait at all.
const PATIENT: (&str, &str) = ("RELAY_JOIN_TIMEOUT_SECS", "3600");
const IMPATIENT: (&str, &str) = ("RELAY_JOIN_TIMEOUT_SECS", "0");

/// The disk and the load balancer of a region, which outlive its node.
struct Site {
    region: &'static str,
    data: TempDir,
    balancer: TcpProxy,
}

impl Site {
    async fn new(region: &'static str) -> Self {
        Self { region, data: TempDir::new().unwrap(), balancer: TcpProxy::start(&[]).await }
    }

    /// Starts the node. The other regions cannot call it until [`Site::admit`].
    async fn start(&self, others: &[&Self], more: &[(&str, &str)]) -> TestNode {
        self.balancer.disconnect();
        let peers = others.iter().map(|other| other.balancer.url()).collect::<Vec<_>>().join(",");
        let mut settings = federation_settings(self.region, "127.0.0.1:0", &peers);
        settings.push(("RELAY_DATA_DIR", self.data.path().to_str().unwrap()));
        TestNode::named(self.region, "sites", "", &[&settings, more].concat()).await
    }

    fn admit(&self, node: &TestNode) {
        self.balancer.forward_to(&[node.node().federated.unwrap()]);
    }
}

async fn two_sites() -> ([Site; 2], [TestNode; 2]) {
    two_sites_with(PATIENT).await
}

async fn two_sites_with(setting: (&str, &str)) -> ([Site; 2], [TestNode; 2]) {
    let (eu, us) = (Site::new("eu").await, Site::new("us").await);
    let nodes = [eu.start(&[&us], &[setting]).await, us.start(&[&eu], &[setting]).await];
    eu.admit(&nodes[0]);
    us.admit(&nodes[1]);
    for node in &nodes {
        until_async("the region has heard the other", async || !node.node().cluster.claims.is_new().await).await;
    }
    ([eu, us], nodes)
}

#[tokio::test]
async fn a_new_region_that_has_heard_another_answers_its_very_first_client() {
    let (eu, us) = (Site::new("eu").await, Site::new("us").await);
    let first = eu.start(&[], &[]).await;
    eu.admit(&first);
    let second = us.start(&[&eu], &[PATIENT]).await;
    // An empty region does not wait for a call that takes seconds, as it can on a busy machine.
    let has_heard = second.node().cluster.copies.has_heard(&ClusterName(eu.balancer.url().into()));
    assert_eq!(is_owned(&second, VAULT).await.is_ok(), has_heard);
}

async fn is_owned(node: &TestNode, vault: &str) -> Result<bool, ClaimError> {
    node.node().cluster.claims.is_owned(&Principal::vault(vault)).await
}

async fn store_for(node: &TestNode, recipient: &str, blob: &str) {
    let mut sender = TestMailbox::proven(node.public, 9).await;
    sender.store(blob, recipient, blob.as_bytes()).await;
}

#[tokio::test]
async fn a_rebuilt_region_binds_no_name_until_it_has_heard_another() {
    let ([eu_site, mut us_site], [eu, us]) = two_sites().await;
    TestVault::registered(eu.public, VAULT, OWNER).await;
    us.stop().await;
    us_site.data = TempDir::new().unwrap();
    eu_site.balancer.disconnect();
    // A restart must not end the wait.
    us_site.start(&[&eu_site], &[PATIENT]).await.stop().await;
    let us = us_site.start(&[&eu_site], &[PATIENT]).await;
    assert_eq!(is_owned(&us, VAULT).await, Err(ClaimError::Unavailable));
    let refused = admin::run(us.node().admin, &["erase", &proven_id(OWNER)]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("not caught up"), "{refused:?}");
    assert!(listed(&us, Kind::BindingsUnknown).await.detail.contains("RELAY_FEDERATION_CATCH_UP"));

    eu_site.admit(&eu);
    ends(&us, Kind::BindingsUnknown).await;
    let mut stranger = TestVault::connect(us.public).await;
    stranger.send_frame("register", registration(VAULT, STRANGER)).await;
    assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
    TestVault::registered(us.public, "vault_new", STRANGER).await;
}

#[tokio::test]
async fn a_restored_region_that_is_cut_off_serves_its_known_names_and_binds_no_others() {
    let ([eu_site, us_site], [eu, us]) = two_sites().await;
    TestVault::registered(us.public, VAULT, OWNER).await;
    printed(us.node().admin, &["backup", "monday"]).await;
    tokio::join!(eu.stop(), us.stop());
    let restored = Site::new("us").await;
    std::fs::rename(us_site.data.path().join("backups/monday"), restored.data.path()).unwrap();
    let us = restored.start(&[&eu_site], &[IMPATIENT]).await;
    assert_eq!(is_owned(&us, "vault_new").await, Err(ClaimError::Unavailable));
    TestVault::registered(us.public, VAULT, OWNER).await;
    us.stop().await;

    for (site, setting) in [(restored, NO_CATCH_UP), (us_site, IMPATIENT)] {
        let us = site.start(&[&eu_site], &[setting]).await;
        TestVault::registered(us.public, "vault_new", OWNER).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_restarted_region_has_all_it_missed_before_it_is_ready_although_nobody_can_call_it() {
    let ([eu_site, us_site], [eu, us]) = two_sites().await;
    for digit in ['b', 'c', 'd'] {
        store_for(&us, &id(digit), &id(digit)).await;
    }
    us.stop().await;
    is_federated(&eu, 0).await;
    admin::run(eu.node().admin, &["erase", &id('b')]).await;
    admin::run(eu.node().admin, &["erase", &id('c')]).await;
    // These names fill more than one reply.
    let names: Vec<_> = (0..1_100).map(|number| Principal::vault(&format!("vault_{number}"))).collect();
    let binding = Binding { key: vec![1; 32].into(), bound_at: Epoch(1) };
    join_all(names.iter().map(async |name| eu.node().cluster.claims.take_over(name, binding.clone()).await.unwrap()))
        .await;

    let down = Site::new("ap").await;
    let us = us_site.start(&[&eu_site, &down], &[PATIENT]).await;
    assert_eq!(us.count_blobs(), 1);
    let known = us.node().cluster.claims.names_of(&binding.key).await.unwrap();
    assert_eq!(known.len(), names.len());
}

/// Passes requests to the real handler, except that it never answers the comparison of a whole kind of rows.
struct SlowToCompare(Arc<dyn FederationHandler>);

impl FederationHandler for SlowToCompare {
    fn caller_frame(&self, caller: Caller, ask: u64, store: Option<StoreId>, body: Body) {
        let is_whole = |after: &[u8]| after == b"bind/" || after == b"purged/";
        if !matches!(&body, Body::CompareRows(range) if is_whole(&range.after)) {
            self.0.caller_frame(caller, ask, store, body);
        }
    }

    fn caller_gone(&self, _: Caller) {}

    fn cluster_frame(&self, _: &ClusterName, _: Option<StoreId>, _: Body) {}

    fn cluster_up(&self, _: &ClusterName) {}
}

#[tokio::test]
async fn a_region_that_is_still_fetching_asks_about_each_name_and_mailbox() {
    for restarts in [true, false] {
        let ([eu_site, us_site], [eu, mut us]) = two_sites().await;
        let eu_name = ClusterName(eu_site.balancer.url().into());
        until_async("eu has sent all", async || us.node().cluster.copies.has_copied(&eu_name).await).await;
        for (digit, blob) in [('b', "erased"), ('c', "kept")] {
            store_for(&us, &id(digit), blob).await;
        }
        eu_site.balancer.disconnect();
        us_site.balancer.disconnect();
        tokio::join!(is_federated(&eu, 0), is_federated(&us, 0));
        admin::run(eu.node().admin, &["erase", &id('b')]).await;
        TestVault::registered(eu.public, VAULT, OWNER).await;
        TestMailbox::with(eu.public, &with(proof(OWNER), json!({"routing_token": id('d')}))).await.close().await;
        let copies = &eu.node().cluster.federation.copies;
        copies.replace(Arc::new(SlowToCompare(copies.get().unwrap())));
        if restarts {
            us.stop().await;
            us = us_site.start(&[&eu_site], &[IMPATIENT]).await;
        }
        FakeFederation::transparent(&us).be_patient();
        eu_site.admit(&eu);
        is_federated(&us, 1).await;

        let mut stranger = TestVault::connect(us.public).await;
        stranger.send_frame("register", registration(VAULT, STRANGER)).await;
        assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
        let mut stranger = Application::open(us.public, handshake(&id('d'))).await;
        assert_eq!(stranger.backlog().await.1, "not_owner");
        assert!(Application::open(us.public, handshake(&id('b'))).await.backlog().await.0.is_empty());
        TestMailbox::plain(us.public, &id('c')).await.expect_blob(b"kept").await;
        assert_eq!(us.count_blobs(), 1);
        TestVault::registered(us.public, "vault_new", STRANGER).await;

        // An answer that is late does not make a name free, but a region that is down does.
        FakeFederation::transparent(&us).ask_only(|body| !matches!(body, Body::OwnersQuery(_)));
        let (copies, name) = (&us.node().cluster.copies, Principal::vault(VAULT));
        assert_eq!(copies.uncopied_owner(&name, |_| {}).await, Err(AskError::Busy));
        eu_site.balancer.disconnect();
        is_federated(&us, 0).await;
        assert_eq!(copies.uncopied_owner(&name, |_| {}).await, Ok(None));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_region_that_is_linked_and_refuses_everything_does_not_stop_the_others() {
    let ([eu_site, _us_site], [eu, us]) = two_sites().await;
    store_for(&us, &id('b'), "waiting").await;
    eu_site.balancer.disconnect();
    is_federated(&us, 0).await;
    FakeFederation::transparent(&us).ask_only(|body| !matches!(body, Body::CompareRows(_) | Body::CopyRows(_)));
    eu_site.admit(&eu);
    is_federated(&us, 1).await;
    TestMailbox::plain(us.public, &id('b')).await.expect_blob(b"waiting").await;
}

#[tokio::test]
async fn nodes_join_a_serving_region_although_all_other_regions_are_down() {
    let ([eu_site, _us_site], [eu, us]) = two_sites().await;
    TestVault::registered(us.public, VAULT, OWNER).await;
    eu.stop().await;
    let (data, peers) = (TempDir::new().unwrap(), eu_site.balancer.url());
    let own = vec![PATIENT, ("RELAY_DATA_DIR", data.path().to_str().unwrap())];
    let settings = [federation_settings("us", "127.0.0.1:0", &peers), own].concat();
    for start in ["vault_empty", "vault_restarted"] {
        let node = TestNode::named("second", "sites", &us.gossip().to_string(), &settings).await;
        TestVault::registered(node.public, start, OWNER).await;
        store_for(&node, &id('b'), start).await;
        node.stop().await;
    }
}

#[tokio::test]
async fn names_that_two_rebuilt_regions_bind_yield_to_those_of_a_region_that_they_could_not_reach() {
    let (eu_site, us_site, ap_site) = (Site::new("eu").await, Site::new("us").await, Site::new("ap").await);
    let eu = eu_site.start(&[], &[]).await;
    TestVault::registered(eu.public, VAULT, OWNER).await;
    eu.stop().await;
    let (us, ap) = (us_site.start(&[&eu_site, &ap_site], &[]).await, ap_site.start(&[&eu_site, &us_site], &[]).await);
    us_site.admit(&us);
    ap_site.admit(&ap);
    TestVault::registered(ap.public, "vault_new", STRANGER).await;
    TestVault::registered(us.public, VAULT, STRANGER).await;
    let eu = eu_site.start(&[&us_site, &ap_site], &[IMPATIENT]).await;
    eu_site.admit(&eu);
    is_bound([&eu, &us, &ap], &Principal::vault(VAULT), OWNER).await;
}

#[tokio::test]
async fn regions_that_restart_together_hear_each_other_through_their_client_ports() {
    let (sites, nodes) = two_sites().await;
    join_all(nodes.map(async |node| {
        store_for(&node, &id('b'), "x").await;
        node.stop().await
    }))
    .await;
    let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let peers = format!("ws://{},ws://{}", addresses[0], addresses[1]);
    let nodes = join_all(sites.iter().zip(&addresses).map(async |(site, address)| {
        site.start(
            &[],
            &[PATIENT, FEDERATION_SECRET, ("RELAY_LISTEN_ADDR", address), ("RELAY_FEDERATION_PEERS", &peers)],
        )
        .await
    }));
    assert!(nodes.await.iter().all(|node| node.node().cluster.federation.linked_clusters().len() == 1));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_returning_link_carries_only_the_purges_that_were_missed() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let (eu, us) = (&regions[0][0], &regions[1][0]);
    for digit in ['b', 'c', 'd', 'e'] {
        store_for(us, &id(digit), &id(digit)).await;
    }
    for digit in ['b', 'c', 'd'] {
        printed(eu.node().admin, &["erase", &id(digit)]).await;
    }
    regions.split().await;
    TestMailbox::plain(eu.public, &id('e')).await.purge().await;
    let erasures = Arc::new(AtomicUsize::new(0));
    let counted = erasures.clone();
    FakeFederation::transparent(eu).fail(move |body| {
        counted.fetch_add(matches!(body, Body::MailPurge(purge) if purge.erases).into(), Ordering::Relaxed);
        false
    });
    regions.heal().await;
    until("the purge has arrived", || us.count_blobs() == 0).await;
    assert_eq!(erasures.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn mail_does_not_wait_for_the_purges_of_other_mailboxes_and_obeys_its_own() {
    let regions = Regions::start(&[1, 1], &[]).await;
    let (eu, us) = (&regions[0][0], &regions[1][0]);
    regions.split().await;
    store_for(us, &id('b'), "purged").await;
    admin::run(eu.node().admin, &["erase", &id('c')]).await;
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    recipient.purge().await;
    FakeFederation::transparent(eu).ask_only(|body| !matches!(body, Body::MailPurge(purge) if purge.erases));
    regions.heal().await;
    store_for(us, &id('b'), "later").await;
    recipient.expect_blob(b"later").await;
}

#[tokio::test]
async fn a_session_needs_a_regions_consent_again_after_a_break() {
    // Otherwise the binding would be fetched, and might end the session before it asks.
    let ([eu_site, us_site], [eu, us]) = two_sites_with(NO_CATCH_UP).await;
    let mailbox = proven_id(OWNER);
    let mut spy = TestMailbox::plain(eu.public, &mailbox).await;
    store_for(&us, &mailbox, "open").await;
    spy.expect_blob(b"open").await;
    eu_site.balancer.disconnect();
    us_site.balancer.disconnect();
    tokio::join!(is_federated(&eu, 0), is_federated(&us, 0));
    TestMailbox::proven(us.public, OWNER).await.close().await;
    store_for(&us, &mailbox, "secret").await;
    let queries = Arc::new(AtomicUsize::new(0));
    let counted = queries.clone();
    FakeFederation::transparent(&eu).fail(move |body| {
        counted.fetch_add(matches!(body, Body::OwnersQuery(_)).into(), Ordering::Relaxed);
        false
    });
    // Only this direction returns, so the new binding is not copied.
    us_site.admit(&us);
    until("the region is asked", || queries.load(Ordering::Relaxed) > 0).await;
    spy.settle().await;
}

#[tokio::test]
async fn an_erasure_reaches_a_region_through_another() {
    let regions = Regions::start(&[1, 1, 1], &[]).await;
    let eu = &regions[0][0];
    for (region, blob) in [(1, "one"), (2, "two")] {
        store_for(&regions[region][0], &id('b'), blob).await;
    }
    FakeFederation::transparent(eu).silence(&eu.node().cluster.federation.linked_clusters()[0]);
    admin::run(eu.node().admin, &["erase", &id('b')]).await;
    until("the blobs are gone", || regions.nodes().all(|node| node.count_blobs() == 0)).await;
}

/// Answers every request about mailboxes with a time that is an hour ahead.
struct ClockAhead(Arc<dyn FederationClient>);

impl FederationHandler for ClockAhead {
    fn caller_frame(&self, caller: Caller, ask: u64, _: Option<StoreId>, _: Body) {
        self.0.reply(caller, ask, reply::Body::Done(Done { count: now().shifted(3_600_000).0, yes: true }));
    }

    fn caller_gone(&self, _: Caller) {}

    fn cluster_frame(&self, _: &ClusterName, _: Option<StoreId>, _: Body) {}

    fn cluster_up(&self, _: &ClusterName) {}
}

#[tokio::test]
async fn a_purge_that_is_fetched_from_a_region_whose_clock_is_ahead_spares_later_blobs() {
    let ([eu_site, us_site], [eu, us]) = two_sites().await;
    store_for(&us, &id('b'), "later").await;
    us.stop().await;
    TestMailbox::plain(eu.public, &id('b')).await.purge().await;
    let federation = &eu.node().cluster.federation;
    federation.mailbox.replace(Arc::new(ClockAhead(federation.client.get().unwrap())));
    assert_eq!(us_site.start(&[&eu_site], &[PATIENT]).await.count_blobs(), 1);
}
