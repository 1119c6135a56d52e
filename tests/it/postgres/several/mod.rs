//! One cluster on several databases, each on a server of its own.

mod bindings;
mod changes;
mod outages;
mod traffic;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::json;
use tempfile::TempDir;
use tokio::task::block_in_place;
use waystation::domain::principal::Principal;

use crate::support::application::Application;
use crate::support::cluster::{all_catch_up, all_meet, all_settle};
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::postgres::Server;
use crate::support::{TestMailbox, TestNode, id, until_async};

/// The nodes of a cluster, and their data directories by their ids.
#[derive(Default)]
struct Layout {
    nodes: Vec<TestNode>,
    directories: BTreeMap<String, TempDir>,
}

fn server() -> Server {
    block_in_place(|| Server::start(&[("jit", "off"), ("fsync", "off")]))
}

impl Layout {
    /// Starts two nodes on each of these databases: `a1` and `a2` on the first, `b1` and `b2` on the second.
    async fn of(urls: &[String]) -> Self {
        let mut this = Self::default();
        for (url, group) in urls.iter().zip('a'..) {
            for number in 1..=2 {
                this.start(&format!("{group}{number}"), url).await;
            }
        }
        all_catch_up(&this.nodes).await;
        all_settle(&this.nodes).await;
        this
    }

    /// Starts a node. If a node of this name has run before, its data directory is reused.
    async fn start(&mut self, name: &str, url: &str) {
        let directory = self.directories.entry(name.to_owned()).or_insert_with(|| tempfile::tempdir().unwrap());
        let settings = [
            ("RELAY_NODE_ID", name),
            ("RELAY_STORAGE_BACKEND", "postgres"),
            ("RELAY_POSTGRES_URL", url),
            ("RELAY_DATA_DIR", directory.path().to_str().unwrap()),
            ("RELAY_MAX_BLOBS_PER_USER", "0"),
        ];
        let node = match self.nodes.first() {
            Some(first) => first.join(&settings).await,
            None => TestNode::start(&settings).await,
        };
        self.nodes.push(node);
        all_meet(&self.nodes).await;
    }

    fn place_of(&self, name: &str) -> usize {
        self.nodes.iter().position(|node| node.node().cluster.me.node.as_str() == name).unwrap()
    }

    fn node(&self, name: &str) -> &TestNode {
        &self.nodes[self.place_of(name)]
    }

    async fn stop(&mut self, name: &str) {
        self.nodes.remove(self.place_of(name)).stop().await;
        all_meet(&self.nodes).await;
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.public).collect()
    }

    /// Connects the client that has the key of `seed`.
    async fn reader(&self, node: &str, seed: u8) -> Application {
        Application::open(self.node(node).public, with(proof(seed), json!({"suppress_presence": true}))).await
    }

    /// Stores a blob through `node` for the client with the key of `seed`.
    async fn store(&self, node: &str, seed: u8, body: &str) {
        let mut sender = TestMailbox::plain(self.node(node).public, &id('a')).await;
        sender.store(body, &proven_id(seed), body.as_bytes()).await;
    }

    /// Reconnects the client of `seed` until its backlog has these blobs and `CaughtUp` gives this report. Retries are
    /// needed because a busy machine can make a database look stalled.
    async fn backlog_is(&self, node: &str, seed: u8, blobs: &[&str], report: &str) {
        let expected = (bodies(blobs), report.to_owned());
        until_async(&format!("{expected:?}"), async || self.reader(node, seed).await.backlog().await == expected).await;
    }

    /// Waits until every database has the key binding of the client of `seed`.
    async fn all_know(&self, seed: u8) {
        let name = Principal::mailbox_client(&proven_id(seed));
        for node in &self.nodes {
            let claims = &node.node().cluster.claims;
            until_async("the database has the binding", async || matches!(claims.key_here(&name).await, Ok(Some(_))))
                .await;
        }
    }
}

fn bodies(blobs: &[&str]) -> Vec<Vec<u8>> {
    blobs.iter().map(|blob| blob.as_bytes().to_vec()).collect()
}
