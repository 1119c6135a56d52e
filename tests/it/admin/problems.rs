//! The list of problems: each cause is listed while it lasts, with its advice, at every node of the cluster.

use serde_json::Value;
use tokio::task::block_in_place;
use waystation::admin::proto::{ClusterStatusRequest, DrainRequest, Problem};
use waystation::observe::problems::Kind;
use waystation::observe::work::Work;

use crate::support::admin::{admin, printed};
use crate::support::cluster::{SECRET, kill};
use crate::support::federation::{FEDERATION_SECRET, federation_settings};
use crate::support::metrics::metric_is;
use crate::support::offload::{NO_REBALANCING, STORAGE};
use crate::support::postgres::Server;
use crate::support::problems::{becomes_ready, ends, is_ready, keeps_failing, listed, problems};
use crate::support::small_disk::SmallDisk;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{
    TestMailbox, TestNode, TestVault, as_settings, free_port, get, id, on_disk, registration, until, until_async,
};

fn name(node: &TestNode) -> String {
    node.node().cluster.me.node.to_string()
}

/// Waits until `observer` has heard whether `node` is unwritable.
async fn counts_as_unwritable(observer: &TestNode, node: &TestNode, wanted: bool) {
    let is_known = || observer.node().membership.view().members.get(&*name(node)).map(|m| m.info.unwritable);
    until(&format!("unwritable is {wanted}"), || is_known() == Some(wanted)).await;
}

#[tokio::test]
async fn the_status_of_any_node_ends_with_the_problems_of_all() {
    let healthy = TestNode::start(&[]).await;
    assert!(printed(healthy.node().admin, &["status"]).await.ends_with("problems    none\n"));
    let folder = tempfile::tempdir().unwrap();
    let full = healthy.join(&[&on_disk(folder.path())[..], &[("RELAY_DISK_RESERVE_BYTES", "1024TiB")]].concat()).await;

    let problem = listed(&healthy, Kind::DiskFull).await;
    assert_eq!((problem.node_ids, &*problem.advice), (vec![name(&full)], Kind::DiskFull.advice()));
    let status = printed(healthy.node().admin, &["status"]).await;
    assert!(status.contains(&format!("reported by {}", name(&full))) && status.contains(&problem.advice), "{status}");
    let status: Value = serde_json::from_str(&printed(healthy.node().admin, &["status", "--json"]).await).unwrap();
    assert_eq!(status["problems"]["problems"][0]["kind"], "disk_full");
    metric_is(full.public, r#"waystation_problems{kind="disk_full"}"#, |count| count == 1.0).await;
    assert!(!full.node().membership.view().members[&*name(&full)].info.unwritable, "names fit into the reserve");
}

#[tokio::test]
async fn a_node_with_a_full_disk_is_ready_only_while_no_other_can_serve() {
    let folder = tempfile::tempdir().unwrap();
    let full =
        TestNode::start(&[&on_disk(folder.path())[..], &[("RELAY_DISK_RESERVE_BYTES", "1024TiB")]].concat()).await;
    listed(&full, Kind::DiskFull).await;
    assert!(is_ready(&full).await);
    let healthy = full.join(&[]).await;
    becomes_ready(&full, false).await;
    assert!(is_ready(&healthy).await);
    assert_eq!(get(full.public, "/health").await.status, 200);
    TestVault::registered(full.public, "vault_all_the_same", 1).await;
    let staying = DrainRequest { timeout_secs: Some(300), evacuate: false, stay: true };
    admin(&healthy).await.drain(staying).await.unwrap();
    becomes_ready(&full, true).await;
}

#[tokio::test]
async fn a_node_for_mailboxes_alone_lists_its_full_store_and_leaves_senders_to_a_node_with_room() {
    let healthy = TestNode::start(&[]).await;
    let settings = [STORAGE, NO_REBALANCING, ("RELAY_SERVICES", "mailbox"), ("RELAY_FAIR_SHARING", "false")];
    let full = healthy.join(&settings).await;
    let (mut sender, mut number) = (TestMailbox::quiet(full.public, &id('a')).await, 0);
    let mut send = async || {
        number += 1;
        sender.update(&number.to_string(), &format!("{number:064x}"), &[1; 30_000]).await;
        sender.expect_type("Acknowledgment").await;
    };
    for _ in 0..(1 << 20) / 30_000 {
        send().await;
    }
    until_async("it steps back", async || {
        send().await;
        !is_ready(&full).await
    })
    .await;
    let kinds: Vec<_> = problems(&full).await.into_iter().map(|problem| problem.kind).collect();
    assert_eq!(kinds, [Kind::StorageFull.name()]);
}

#[tokio::test]
async fn a_node_that_keeps_refusing_connections_names_its_limit() {
    let node = TestNode::start(&[("RELAY_MAX_CONNECTIONS", "1")]).await;
    let _only = TestMailbox::plain(node.public, &id('a')).await;
    let detail = keeps_failing(&node, Work::Connections, async || assert!(!is_ready(&node).await)).await;
    assert!(detail.contains("RELAY_MAX_CONNECTIONS"), "{detail}");
}

#[tokio::test]
async fn a_node_that_announces_a_closed_port_is_listed_by_those_that_call_it() {
    let node = TestNode::start(&[]).await;
    let elsewhere = format!("127.0.0.2:{}", free_port());
    let hidden = node.join(&[("RELAY_GRPC_ADDR", &elsewhere), ("RELAY_ADVERTISE_HOST", "127.0.0.1")]).await;
    let problem = listed(&node, Kind::LinkDown).await;
    assert_eq!((problem.subject, problem.node_ids), (name(&hidden), vec![name(&node)]));
    hidden.kill();
    ends(&node, Kind::LinkDown).await;
}

#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn a_node_that_cannot_write_leaves_its_names_to_the_others_until_it_can() {
    let disk = SmallDisk::mount(448);
    let healthy = TestNode::start(&[]).await;
    let nodes = healthy.joined_by(1, &on_disk(disk.path())).await;
    let (healthy, full) = (&nodes[0], &nodes[1]);
    let names: Vec<_> = (0..20).map(|number| format!("vault_{number}")).collect();
    for vault in &names[..10] {
        TestVault::registered(full.public, vault, 1).await;
    }
    let mut sender = TestMailbox::plain(full.public, &id('a')).await;
    sender.store("waits", &id('b'), b"waits").await;
    disk.fill(0);
    // Writes go on until the last page of the log is full.
    let mut fillers = Vec::new();
    until_async("a write fails", async || {
        let mut vault = TestVault::connect(full.public).await;
        vault.send_frame("register", registration(&format!("filler_{}", fillers.len()), 1)).await;
        fillers.push(vault);
        problems(full).await.iter().any(|problem| problem.kind == Kind::DiskFailing.name())
    })
    .await;

    drop(fillers);
    counts_as_unwritable(healthy, full, true).await;
    assert_eq!(listed(healthy, Kind::DiskFailing).await.node_ids, [name(full)]);
    for vault in &names {
        TestVault::registered(healthy.public, vault, 1).await;
    }
    becomes_ready(full, false).await;
    assert!(printed(healthy.node().admin, &["status"]).await.contains("0 drain"));
    TestMailbox::quiet(full.public, &id('b')).await.expect_blob(b"waits").await;

    disk.free();
    ends(healthy, Kind::DiskFailing).await;
    counts_as_unwritable(healthy, full, false).await;
    TestVault::registered(full.public, "vault_after", 1).await;
    becomes_ready(full, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_whose_database_is_away_says_so_and_owns_no_names() {
    let (directory, server) = (tempfile::tempdir().unwrap(), block_in_place(|| Server::start(&[])));
    let settings = [
        ("RELAY_STORAGE_BACKEND", "postgres".to_owned()),
        ("RELAY_POSTGRES_URL", server.url()),
        ("RELAY_DATA_DIR", directory.path().display().to_string()),
    ];
    let node = TestNode::start(&as_settings(&settings)).await;
    block_in_place(|| server.stop());
    assert!(listed(&node, Kind::DatabaseAway).await.detail.contains("PostgreSQL"));
    counts_as_unwritable(&node, &node, true).await;
    block_in_place(|| server.restart());
    ends(&node, Kind::DatabaseAway).await;
    TestVault::registered(node.public, "vault_after", 1).await;
    counts_as_unwritable(&node, &node, false).await;
}

#[tokio::test]
async fn a_node_that_has_died_is_listed_once_for_all_that_miss_it_until_it_is_back() {
    let mut nodes = TestNode::cluster(3, &[]).await;
    let (lost, cluster) = (name(&nodes[2]), cluster_id(&nodes[0]).await);
    kill(&mut nodes, 2).await;
    let is_merged = |problem: &Problem| problem.subject == lost && problem.node_ids.len() == 2;
    until_async("both miss it", async || problems(&nodes[0]).await.iter().any(is_merged)).await;
    let _back = TestNode::named(&lost, &cluster, &nodes[0].gossip().to_string(), &[]).await;
    ends(&nodes[0], Kind::NodeLost).await;
}

async fn cluster_id(node: &TestNode) -> String {
    admin(node).await.cluster_status(ClusterStatusRequest {}).await.unwrap().into_inner().cluster_id
}

#[tokio::test]
async fn a_node_that_leaves_is_listed_only_if_it_takes_blobs_along() {
    let mut nodes = TestNode::cluster(3, &[]).await;
    let (with_blobs, evacuated, observer) = (nodes.remove(2), nodes.remove(1), nodes.remove(0));
    for (node, message) in [(&with_blobs, "stays"), (&evacuated, "moves")] {
        TestMailbox::plain(node.public, &id('a')).await.store(message, &id('b'), b"blob").await;
        let run = &node.node().cluster.me;
        let load = || observer.node().membership.load_of(run);
        until("its blob is known", || load().is_some_and(|load| load.storage_used > 0)).await;
    }
    let evacuation = DrainRequest { timeout_secs: Some(300), evacuate: true, stay: false };
    admin(&evacuated).await.drain(evacuation).await.unwrap();
    observer.view_is(2).await;
    let lost = name(&with_blobs);
    with_blobs.drain().await;
    until_async("only the node with blobs is missed", async || {
        let missed = problems(&observer).await.into_iter().filter(|problem| problem.kind == Kind::NodeLost.name());
        missed.map(|problem| (problem.subject, problem.drained)).eq([(lost.clone(), true)])
    })
    .await;
}

#[tokio::test]
async fn the_status_after_a_drain_says_that_the_blobs_wait_and_blames_nothing() {
    let seed = TestNode::start(&[]).await;
    let observer = seed.join(&[]).await;
    observer.view_is(2).await;
    let drained = name(&seed);
    TestMailbox::plain(seed.public, &id('a')).await.store("waits", &id('b'), b"blob").await;
    seed.drain().await;

    assert!(listed(&observer, Kind::NodeLost).await.drained);
    let status = printed(observer.node().admin, &["status"]).await;
    assert!(status.contains("problems    1\n  node_lost (drained) for "), "{status}");
    assert!(status.contains(&format!("node {drained} was drained")) && !status.contains("backup"), "{status}");
    assert!(!observer.node().metrics.problems.has(Kind::NodeAlone));
    metric_is(observer.public, r#"waystation_problems{kind="node_lost"}"#, |count| count == 1.0).await;
}

#[tokio::test]
async fn a_node_whose_only_seed_has_died_is_alone() {
    let seed = TestNode::start(&[]).await;
    let observer = seed.join(&[]).await;
    observer.view_is(2).await;
    let mut nodes = vec![seed, observer];
    kill(&mut nodes, 0).await;
    listed(&nodes[0], Kind::NodeAlone).await;
    assert!(!listed(&nodes[0], Kind::NodeLost).await.drained);
}

#[tokio::test]
async fn both_sides_show_that_their_cluster_secrets_differ() {
    let first = TestNode::start(&[SECRET]).await;
    let other =
        [("RELAY_CLUSTER_SECRET", "another secret that only this node knows"), ("RELAY_JOIN_TIMEOUT_SECS", "1")];
    let second = first.join(&other).await;
    assert_eq!(listed(&first, Kind::NodeRefused).await.subject, "seal");
    listed(&second, Kind::NodeAlone).await;
}

#[tokio::test]
async fn both_sides_show_a_link_between_clusters_that_is_refused() {
    let called = [&federation_settings("us", "127.0.0.1:0", "")[..], &[FEDERATION_SECRET]].concat();
    let called = TestNode::start(&called).await;
    let url = format!("https://{}", called.node().federated.unwrap());
    let other_secret = (FEDERATION_SECRET.0, "another secret that only this cluster knows");
    let caller =
        TestNode::start(&[&federation_settings("eu", "127.0.0.1:0", &url)[..], &[other_secret]].concat()).await;
    assert_eq!(listed(&caller, Kind::FederationDown).await.subject, url);
    listed(&called, Kind::FederationRefused).await;
}

#[tokio::test]
async fn a_certificate_is_listed_while_it_is_at_its_end_or_cannot_be_read() {
    let authority = Authority::new();
    let files = TlsFiles::new(&authority, &["localhost"]);
    let tls = files.settings("RELAY_FEDERATION_TLS");
    let node = TestNode::start(&[federation_settings("eu", "127.0.0.1:0", ""), as_settings(&tls)].concat()).await;
    assert_eq!(problems(&node).await, []);
    files.write_certified(&authority.certify_until(&["localhost"], 2001));
    assert_eq!(listed(&node, Kind::CertificateExpires).await.subject, "federation");
    files.write("cert.pem", "no certificate");
    assert!(listed(&node, Kind::FilesInvalid).await.subject.ends_with(".pem"));
    files.write_certified(&authority.certify_until(&["localhost"], 2199));
    ends(&node, Kind::CertificateExpires).await;
    ends(&node, Kind::FilesInvalid).await;
}

#[test]
fn the_manual_has_every_kind() {
    let manual = include_str!("../../../docs/troubleshooting.md");
    for kind in Kind::ALL {
        assert!(manual.contains(&format!("| `{}` |", kind.name())), "docs/troubleshooting.md lacks {}", kind.name());
    }
}
