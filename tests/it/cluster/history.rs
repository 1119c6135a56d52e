//! Nodes whose stores have a history exchange only what differs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use waystation::cluster::proto::frame::Body;
use waystation::cluster::purges::PURGES;
use waystation::cluster::replicated_records::SharedKind;
use waystation::crypto::ed25519::SigningKey;
use waystation_history::{History, Store};

use crate::support::application::Application;
use crate::support::cluster::{all_meet, all_settle, heal, split};
use crate::support::intercept::watch;
use crate::support::mailbox::{proof_by, with};
use crate::support::{TestNode, on_disk, until, until_async};

const NAMES: [&str; 2] = ["first", "second"];
const USERS: u64 = 600;

#[tokio::test(flavor = "multi_thread")]
async fn a_break_resends_no_purge_and_no_record_and_a_new_node_gets_them() {
    let folders = NAMES.map(|_| tempfile::tempdir().unwrap());
    let stores = NAMES.iter().zip(&folders).map(|(name, folder)| Store::in_directory(name, folder.path()).unwrap());
    let push_service = Some("https://push.example".to_owned());
    let history = History { users: USERS, blobs: 3, purges: 1_500, erased: 20, tokens: 60, push_service };
    history.write(&[stores.collect()]).await.unwrap();
    let start = async |at: usize, seed: &str| {
        TestNode::named(NAMES[at], "with-a-history", seed, &on_disk(folders[at].path())).await
    };
    let first = start(0, "").await;
    let second = start(1, &first.gossip().to_string()).await;
    let nodes = [first, second];
    all_meet(&nodes).await;
    split(&nodes).await;

    let [resent, finished] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
    let services = nodes.iter().map(|node| (node, &node.node().cluster.services));
    for (node, slot) in services.flat_map(|(node, all)| [(node, &all.cluster), (node, &all.mailbox)]) {
        let (resent, finished) = (resent.clone(), finished.clone());
        watch(node, slot, move |body, _| match body {
            Body::StoreShared(_) | Body::CopyRows(_) => drop(resent.fetch_add(1, Ordering::Relaxed)),
            Body::MailPurge(purge) if purge.epoch > 0 => drop(resent.fetch_add(1, Ordering::Relaxed)),
            Body::CompareRows(range) if range.after.starts_with(PURGES) && range.until.ends_with(&[0xff]) => {
                finished.fetch_add(1, Ordering::Relaxed);
            }
            _ => {}
        });
    }
    heal(&nodes).await;
    until("both nodes have compared all purges", || finished.load(Ordering::Relaxed) >= 2).await;
    all_settle(&nodes).await;
    let user = with(proof_by(&SigningKey::from_seed(&[0; 32]).unwrap()), json!({"suppress_presence": true}));
    assert_eq!(Application::open(nodes[0].public, user).await.backlog().await.0.len(), 3);
    assert_eq!(resent.load(Ordering::Relaxed), 0);

    let new = nodes[0].join(&[]).await;
    let subscriptions = async || new.node().cluster.records.count_here(SharedKind::Subscription, 1_000).await.unwrap();
    until_async("the new node has its share", async || subscriptions().await as u64 > USERS / 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_join_does_not_cost_each_node_a_write_for_every_other() {
    let mut nodes = TestNode::cluster(7, &[]).await;
    all_settle(&nodes).await;
    let changes = |node: &TestNode| node.node().metrics.store.changes.get();
    let before = changes(&nodes[0]);
    nodes.push(nodes[0].join(&[]).await);
    all_meet(&nodes).await;
    all_settle(&nodes).await;
    assert!(changes(&nodes[0]) - before < 7);
}
