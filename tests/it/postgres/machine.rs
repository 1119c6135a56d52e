//! A fixture for one machine: a data directory on which tests start successive nodes with different settings.

use std::net::SocketAddr;

use serde_json::Value;
use tempfile::TempDir;
use tokio::task::block_in_place;

use crate::support::admin::run;
use crate::support::postgres::Server;
use crate::support::{Process, TestMailbox, free_address, id, until_async};

pub type Settings<'a> = &'a [(&'a str, &'a str)];

pub struct Machine {
    directory: TempDir,
    admin: String,
}

impl Machine {
    pub fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), admin: free_address().to_string() }
    }

    /// Returns a new machine with a copy of this machine's `last_database` file, in which a node remembers its
    /// database.
    pub fn cloned(&self) -> Self {
        let clone = Self::new();
        let [from, to] = [self, &clone].map(|machine| machine.directory.path().join("last_database"));
        std::fs::copy(from, to).unwrap();
        clone
    }

    pub fn settings<'a>(&'a self, url: &'a str, more: Settings<'a>) -> Vec<(&'a str, &'a str)> {
        let own = [
            ("RELAY_STORAGE_BACKEND", "postgres"),
            ("RELAY_POSTGRES_URL", url),
            ("RELAY_DATA_DIR", self.directory.path().to_str().unwrap()),
            ("RELAY_ADMIN_ADDR", &self.admin),
        ];
        [&own, more].concat()
    }

    pub async fn start(&self, url: &str, more: Settings<'_>) -> Process {
        Process::start(&self.settings(url, more)).await
    }

    /// Starts a node that joins the cluster of `other`.
    pub async fn join(&self, url: &str, other: &Process) -> Process {
        self.start(url, &[("RELAY_CLUSTER_SEEDS", &other.gossip.to_string())]).await
    }

    /// Starts a node, and kills it once its log has a line with `words`. Returns that line.
    pub async fn says(&self, url: &str, more: Settings<'_>, words: &str) -> String {
        let settings = [&self.settings(url, more)[..], &[("RELAY_LOG_LEVEL", "warn")]].concat();
        let (mut process, mut log) = (Process::launch_with_log(&settings), String::new());
        while let Some(line) = process.log_line().await {
            if line.contains(words) {
                kill(process).await;
                return line;
            }
            log += &line;
        }
        panic!("the node has ended without saying {words:?}: {log}");
    }

    /// Waits until the node has chosen the currently running instance of `server`, and has recorded it in
    /// `last_database`.
    pub async fn has_chosen(&self, server: &Server) {
        let started = "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";
        let started: i64 = block_in_place(|| server.sql(started)).parse().unwrap();
        until_async("the node remembers its server", async || {
            let file = std::fs::read(self.directory.path().join("last_database")).unwrap_or_default();
            serde_json::from_slice::<Value>(&file).is_ok_and(|file| file["term"]["instance"]["started"] == started)
        })
        .await;
    }

    /// Waits until the node lists a problem of this kind, and its status has `words`.
    pub async fn lists(&self, kind: &str, words: &str) {
        until_async(&format!("{kind} is listed with {words:?}"), async || {
            let output = run(self.admin.parse().unwrap(), &["--json", "status"]).await;
            let status: Value = serde_json::from_slice(&output.stdout).unwrap();
            let mut problems = status["problems"]["problems"].as_array().into_iter().flatten();
            problems.any(|problem| problem["kind"] == kind) && status.to_string().contains(words)
        })
        .await;
    }
}

pub async fn kill(mut process: Process) {
    process.sigkill();
    process.ended().await;
}

/// Sends the blob `label` to the mailbox of `b`, and returns the status of the answer.
pub async fn answer(node: SocketAddr, label: &str) -> String {
    let mut sender = TestMailbox::plain(node, &id('a')).await;
    sender.update(label, &id('b'), label.as_bytes()).await;
    sender.expect_type("Acknowledgment").await["payload"]["status"].as_str().unwrap().to_owned()
}

/// Retries sending the blob `label` until it is stored.
pub async fn store(node: &Process, label: &str) {
    until_async("a blob is stored", async || answer(node.public, label).await == "Stored").await;
}

/// Checks that the mailbox of `b` has these blobs and no others.
pub async fn has(node: &Process, labels: &[&str]) {
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    recipient.expect_blobs(&labels.iter().map(|label| label.as_bytes().to_vec()).collect::<Vec<_>>()).await;
    recipient.settle().await;
}

/// The number of blobs in the default schema.
pub fn blobs(server: &Server) -> String {
    server.sql("SELECT count(*) FROM waystation.blobs")
}
