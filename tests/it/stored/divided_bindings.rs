//! Key bindings that a release divided among its nodes still hold when all nodes are upgraded together.
//! `tests/stored/divided_bindings.py` makes these samples.

use std::sync::Arc;

use serde_json::json;
use tempfile::TempDir;
use waystation::cluster::claims::bindings::Bindings;
use waystation::domain::principal::Principal;
use waystation::store::RocksStore;

use super::{
    expected_in, folders_with, integer, list, only_the_owner_reads, only_the_owner_registers, start_cluster,
    unpack_nodes,
};
use crate::support::mailbox::proven_id;
use crate::support::until_async;
use crate::support::vault::key;

const NODES: [&str; 3] = ["first", "second", "third"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn every_binding_reaches_every_store() {
    for folder in folders_with("third.tar.gz") {
        let seeds: Vec<u8> = list(&expected_in(&folder)["keys"]).iter().map(integer).collect();
        for (id, copy) in unpack_nodes(&folder, &NODES) {
            assert!(lacks_a_binding(&copy, &seeds).await, "the sample proves nothing if {id} has all bindings");
        }

        let copies = unpack_nodes(&folder, &NODES);
        let nodes = start_cluster(&copies).await;
        // No client connects, because its claim could spread a binding too.
        for node in &nodes {
            for &seed in &seeds {
                for name in names(seed) {
                    let held = async || node.node().cluster.claims.key_here(&name).await.unwrap();
                    until_async("the store has the binding", async || held().await.is_some()).await;
                    assert_eq!(held().await.unwrap()[..], key(seed).public_key().0);
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_node_gives_a_name_to_a_stranger_once_the_nodes_have_met() {
    for folder in folders_with("third.tar.gz") {
        let copies = unpack_nodes(&folder, &NODES);
        let nodes = start_cluster(&copies).await;
        for seed in list(&expected_in(&folder)["keys"]).iter().map(integer) {
            for node in &nodes {
                only_the_owner_registers(node, &vault(seed), &key(seed)).await;
                only_the_owner_reads(node, &key(seed), json!({})).await;
            }
        }
    }
}

async fn lacks_a_binding(copy: &TempDir, seeds: &[u8]) -> bool {
    let bindings = Bindings::new(Arc::new(RocksStore::open(&copy.path().join("data/store")).unwrap()));
    for name in seeds.iter().copied().flat_map(names) {
        if bindings.get(&name).await.unwrap().is_none() {
            return true;
        }
    }
    false
}

fn names(seed: u8) -> [Principal; 2] {
    [Principal::vault(&vault(seed)), Principal::mailbox_client(&proven_id(seed))]
}

fn vault(seed: u8) -> String {
    format!("vault_{seed}")
}
