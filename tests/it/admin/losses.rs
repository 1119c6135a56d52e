//! Nodes that come back without their data or with damaged files, and nodes that are dismissed.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::path::PathBuf;

use futures::future::join_all;
use serde_json::json;
use waystation::admin::proto::{ListProblemsRequest, ListProblemsResponse, Problem};
use waystation::admin_client::AdminClient;
use waystation::platform::time::now;
use waystation::store::{Records, RocksStore};

use crate::postgres::database::Database;
use crate::support::admin::{channel, printed, run};
use crate::support::application::{Application, handshake};
use crate::support::cluster::live_nodes_are;
use crate::support::metrics::metric_is;
use crate::support::offload::{BLOBS_KEPT, BODY, STORAGE, THRESHOLD};
use crate::support::release::{CURRENT, released};
use crate::support::{Process, RestartableNode, TestMailbox, free_address, get, id, until, until_async};

/// A machine with a data directory, on which one node runs at a time.
struct Machine {
    node: RestartableNode,
    admin: SocketAddr,
    metrics: SocketAddr,
    process: Option<Process>,
}

impl Machine {
    async fn cluster<const NODES: usize>() -> [Self; NODES] {
        let nodes = RestartableNode::cluster_of(NODES, &[("RELAY_JOIN_TIMEOUT_SECS", "3")]).into_iter();
        let machine = |node| Self { node, admin: free_address(), metrics: free_address(), process: None };
        let mut all: Vec<_> = nodes.map(machine).collect();
        join_all(all.iter_mut().map(Self::start)).await;
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            one.has_judged(other).await;
        }
        all.try_into().ok().unwrap()
    }

    async fn start(&mut self) {
        self.start_with(CURRENT, &[]).await;
    }

    async fn start_with(&mut self, binary: &str, more: &[(&str, &str)]) {
        let (admin, metrics) = (self.admin.to_string(), self.metrics.to_string());
        let ports = [("RELAY_ADMIN_ADDR", &*admin), ("RELAY_METRICS_ADDR", &*metrics)];
        self.process = Some(Process::start_binary(binary, &[&self.node.settings(), &ports[..], more].concat()).await);
    }

    async fn end(&mut self, signal: fn(&Process)) {
        let mut process = self.process.take().unwrap();
        signal(&process);
        process.ended().await;
    }

    fn name(&self) -> &str {
        self.node.setting("RELAY_NODE_ID")
    }

    fn public(&self) -> SocketAddr {
        self.process.as_ref().unwrap().public
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(self.node.setting("RELAY_DATA_DIR")).join(name)
    }

    fn wipe(&self) {
        fs::remove_dir_all(self.path("")).unwrap();
    }

    async fn store_blob(&self, message: &str) {
        TestMailbox::plain(self.public(), &id('a')).await.store(message, &id('b'), &[7; 1000]).await;
    }

    /// Waits until the ledger on this node's disk has an entry for the latest run of `other`.
    async fn has_judged(&self, other: &Self) {
        let entry = format!("\n{} run {} ", other.name(), fs::read_to_string(other.path("generation")).unwrap());
        self.ledger_has(&entry).await;
    }

    async fn ledger_has(&self, text: &str) {
        let has_it = || fs::read_to_string(self.path("known_stores")).is_ok_and(|ledger| ledger.contains(text));
        until(&format!("the ledger has {text:?}"), has_it).await;
    }

    async fn list(&self) -> ListProblemsResponse {
        AdminClient::new(channel(self.admin).await).list_problems(ListProblemsRequest {}).await.unwrap().into_inner()
    }

    /// Waits until the node lists exactly these losses. Each is given as its kind and the id of the affected node.
    async fn losses_are(&self, expected: &[(&str, &str)]) {
        let what = format!("{} lists the losses {expected:?}", self.name());
        until_async(&what, async || named(&self.list().await.losses) == expected).await;
    }

    /// Waits until the node lists exactly these problems. Each is given as its kind and its subject.
    async fn problems_are(&self, expected: &[(&str, &str)]) {
        let what = format!("{} lists the problems {expected:?}", self.name());
        until_async(&what, async || named(&self.list().await.problems) == expected).await;
    }

    /// Returns what a client is told about an empty mailbox, and about a file that no store has.
    async fn answers(&self) -> [String; 2] {
        let mut client = Application::open(self.public(), handshake(&id('c'))).await;
        let (_, backlog) = client.backlog().await;
        let fetch = json!({"type": "AttachmentFetch", "owner_id": id('d'), "attachment_id": id('e'), "index": 0});
        client.send("f", &fetch, b"").await;
        [backlog, client.next().await.payload["reason"].as_str().unwrap().to_owned()]
    }

    /// Checks that this node finds no data loss when it compares the latest run of `other` with that node's earlier
    /// runs.
    async fn finds_no_loss_of(&self, other: &Self) {
        self.has_judged(other).await;
        // `dismiss` rereads the gossip state first, and refuses a live node only if that node has lost no data.
        let refused = run(self.admin, &["dismiss", other.name()]).await;
        assert!(String::from_utf8_lossy(&refused.stderr).contains("has lost no data"), "{refused:?}");
    }
}

fn named(problems: &[Problem]) -> Vec<(&str, &str)> {
    let mut named: Vec<_> = problems.iter().map(|problem| (&*problem.kind, &*problem.subject)).collect();
    named.dedup();
    named
}

#[tokio::test]
async fn a_node_that_returns_empty_is_listed_until_it_is_dismissed_though_the_other_has_restarted() {
    let [mut other, mut wiped] = Machine::cluster().await;
    let loss = [("data_lost", "node-1")];
    wiped.store_blob("m").await;
    wiped.end(Process::sigkill).await;
    other.end(Process::sigkill).await;
    wiped.wipe();
    tokio::join!(other.start(), wiped.start());
    for node in [&other, &wiped] {
        node.problems_are(&loss).await;
        node.losses_are(&loss).await;
        metric_is(node.public(), "waystation_data_losses", |losses| losses == 1.0).await;
        assert_eq!(get(node.public(), "/ready").await.status, 200);
        assert_eq!(node.answers().await, ["unavailable", "unavailable"]);
    }

    let status = printed(other.admin, &["status"]).await;
    assert!(status.contains("problems    1\n  data_lost") && !status.contains("not dismissed"), "{status}");
    assert_eq!(get(other.metrics, "/problems").await.expect(503)["status"], "data_lost");

    assert!(printed(other.admin, &["dismiss", "node-1"]).await.contains("goes on serving"));
    wiped.losses_are(&[]).await;
    other.problems_are(&[]).await;
    assert_eq!(get(other.metrics, "/problems").await.status, 200);
    until_async("what is missing counts as gone", async || other.answers().await == ["complete", "not_found"]).await;
}

#[tokio::test]
async fn no_node_calls_a_file_gone_in_the_first_moments_of_a_loss() {
    let [other, mut wiped] = Machine::cluster().await;
    wiped.store_blob("m").await;
    wiped.end(Process::sigkill).await;
    wiped.wipe();
    wiped.start().await;
    let (at_wiped, at_other) = tokio::join!(wiped.answers(), other.answers());
    assert_eq!([at_wiped, at_other].concat(), ["unavailable"; 4]);
}

#[tokio::test]
async fn a_node_that_stops_just_after_its_first_blob_is_missed() {
    let [other, mut node] = Machine::cluster().await;
    node.store_blob("m").await;
    node.end(Process::sigterm).await;
    other.ledger_has(" blobs ").await;
    assert_eq!(other.answers().await, ["unavailable"; 2]);
}

#[tokio::test]
async fn a_volume_that_returns_delivers_what_sessions_have_missed_and_not_what_they_have_acknowledged() {
    let [other, mut node] = Machine::cluster().await;
    let store = async |node: &Machine, to, message: &str| {
        // Each message has its own sender, who therefore gets no receipt for an earlier one.
        let sender = hex::encode(format!("{message:32}"));
        TestMailbox::plain(node.public(), &sender).await.store(message, &id(to), message.as_bytes()).await;
    };
    let mut early = Application::open(other.public(), handshake(&id('b'))).await;
    early.backlog().await;
    store(&node, 'b', "acknowledged").await;
    let blob = early.expect_blob(b"acknowledged").await;
    store(&node, 'c', "missed").await;
    node.end(Process::sigkill).await;
    let volume = tempfile::tempdir().unwrap();
    fs::rename(node.path(""), volume.path()).unwrap();
    node.start().await;
    other.losses_are(&[("data_lost", "node-1")]).await;
    other.has_judged(&node).await;

    let mut late = Application::open(other.public(), handshake(&id('c'))).await;
    assert_eq!(late.backlog().await, (vec![], "unavailable".to_owned()));
    store(&node, 'c', "moves the cursor").await;
    late.expect_blob(b"moves the cursor").await;
    let ack = json!({"type": "Acknowledgment", "message_id": blob.id, "status": "ReceivedByRecipient"});
    early.send("a", &ack, b"").await;
    early.ping().await;

    printed(node.admin, &["drain", "--evacuate", "--stay", "--watch"]).await;
    other.ledger_has(" empty ").await;
    node.end(Process::sigkill).await;
    node.wipe();
    fs::rename(volume.path(), node.path("")).unwrap();
    node.start().await;
    late.expect_blob(b"missed").await;
    metric_is(node.public(), "waystation_mailbox_blobs", |blobs| blobs == 1.0).await;
    early.ping().await;
}

#[tokio::test]
async fn a_single_node_lists_a_store_that_has_gone_until_a_backup_is_restored() {
    let [mut node] = Machine::cluster().await;
    node.store_blob("m").await;
    printed(node.admin, &["backup", "monday"]).await;
    node.end(Process::sigterm).await;
    fs::remove_dir_all(node.path("store")).unwrap();
    node.start().await;
    node.losses_are(&[("data_lost", "node-0")]).await;

    node.end(Process::sigterm).await;
    let mut restore = std::process::Command::new(CURRENT);
    let restored = restore.env_clear().env("RELAY_DATA_DIR", node.path("")).args(["restore", "monday"]).output();
    assert!(restored.unwrap().status.success());
    node.start().await;
    node.finds_no_loss_of(&node).await;
}

#[tokio::test]
async fn a_restore_that_lacks_moved_blobs_is_a_loss_and_the_manual_gets_them_back() {
    let ([mut full, mut roomy, mut spare], folder) = (Machine::cluster().await, tempfile::tempdir().unwrap());
    printed(spare.admin, &["drain", "--evacuate", "--stay"]).await;
    full.ledger_has(" empty ").await;
    spare.end(Process::sigterm).await;
    let sh = |script: &str| {
        let path = format!("{}:/bin", PathBuf::from(CURRENT).parent().unwrap().display());
        let mut shell = std::process::Command::new("/bin/sh");
        let done = shell.args(["-c", script]).current_dir(folder.path()).env_clear().env("PATH", path).output();
        assert!(done.as_ref().unwrap().status.success(), "{script}: {done:?}");
    };
    let back_up = |node: &Machine, name| sh(&format!("waystation admin --addr {} backup - >{name}", node.admin));
    let restore = async |node: &mut Machine, name: &str| {
        node.end(Process::sigkill).await;
        node.wipe();
        sh(&format!("waystation restore {name} --data-dir {}", node.path("").display()));
        node.start().await;
    };
    let mut sender = TestMailbox::plain(full.public(), &id('a')).await;
    for number in 0..20 {
        sender.store(&number.to_string(), &id('b'), &[number; BODY]).await;
    }
    back_up(&full, "node-1-monday.tar");
    back_up(&roomy, "early.tar");
    full.end(Process::sigterm).await;
    full.start_with(CURRENT, &[STORAGE, THRESHOLD]).await;
    metric_is(full.public(), "waystation_mailbox_blobs", |blobs| blobs == BLOBS_KEPT as f64).await;
    back_up(&roomy, "late.tar");
    let has_arrival = |line: &str| line.starts_with("node-1 run ") && line.split(' ').count() > 6;
    until("the arrival is known", || fs::read_to_string(full.path("known_stores")).unwrap().lines().any(has_arrival))
        .await;
    restore(&mut roomy, "late.tar").await;
    full.finds_no_loss_of(&roomy).await;

    restore(&mut roomy, "early.tar").await;
    for node in [&full, &roomy] {
        node.losses_are(&[("data_lost", "node-1")]).await;
        assert_eq!(node.answers().await[0], "unavailable");
    }

    let (_, block) = include_str!("../../../docs/backups.md").split_once("never had:\n\n   ```sh\n").unwrap();
    let commands: Vec<_> = block.split("```").next().unwrap().split("&&").map(str::trim).collect();
    let [unpack, clean, start, _wait, evacuate] = commands[..] else { panic!("{commands:?}") };
    sh(&format!("{unpack} && {clean}"));
    assert_eq!(start, "{ RELAY_NODE_ID=rescue-1 RELAY_DATA_DIR=rescue waystation & }");
    let rescue = folder.path().join("rescue");
    spare.start_with(CURRENT, &[("RELAY_NODE_ID", "rescue-1"), ("RELAY_DATA_DIR", rescue.to_str().unwrap())]).await;
    printed(spare.admin, &evacuate.split(' ').skip(2).collect::<Vec<_>>()).await;
    printed(full.admin, &["dismiss", roomy.name()]).await;
    until_async("backlogs are complete", async || full.answers().await[0] == "complete").await;
    let (blobs, _) = Application::open(full.public(), handshake(&id('b'))).await.backlog().await;
    assert_eq!(Vec::from_iter(blobs.iter().map(|blob| blob[0])), Vec::from_iter(0..20));
}

#[tokio::test]
async fn a_restore_is_a_loss_although_the_disk_has_died_just_after_the_move() {
    let ([mut full, mut roomy], folder) = (Machine::cluster().await, tempfile::tempdir().unwrap());
    let archive = folder.path().join("early.tar");
    fs::write(&archive, run(roomy.admin, &["backup", "-"]).await.stdout).unwrap();
    full.end(Process::sigterm).await;
    full.start_with(CURRENT, &[STORAGE, THRESHOLD]).await;
    full.has_judged(&roomy).await;
    let mut sender = TestMailbox::plain(full.public(), &id('a')).await;
    for number in 0..=BLOBS_KEPT {
        sender.store(&number.to_string(), &id('b'), &[0; BODY]).await;
    }
    metric_is(full.public(), "waystation_offload_blobs_rebalanced_total", |moved| moved > 0.0).await;
    roomy.end(Process::sigkill).await;
    roomy.wipe();
    let mut restore = std::process::Command::new(CURRENT);
    let restored = restore.env_clear().env("RELAY_DATA_DIR", roomy.path("")).arg("restore").arg(archive).output();
    assert!(restored.unwrap().status.success());
    roomy.start().await;
    full.losses_are(&[("data_lost", "node-1")]).await;
}

#[tokio::test]
async fn an_empty_store_confirms_no_erasure_for_a_volume_that_may_return() {
    let [other, mut node] = Machine::cluster().await;
    let user = id('b');
    let commands =
        [&["erase", &user, "--ignore-not-found"][..], &["purge", "--routing-id", &user, "--ignore-not-found"]];
    node.store_blob("m").await;
    node.end(Process::sigkill).await;
    let volume = tempfile::tempdir().unwrap();
    fs::rename(node.path(""), volume.path()).unwrap();
    node.start().await;
    for at in [&other, &node] {
        at.losses_are(&[("data_lost", "node-1")]).await;
        for command in commands {
            let output = run(at.admin, command).await;
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(output.status.code() == Some(1) && text.contains("node-1"), "{text}");
        }
    }

    printed(node.admin, &["drain", "--evacuate", "--stay", "--watch"]).await;
    other.ledger_has(" empty ").await;
    node.end(Process::sigkill).await;
    node.wipe();
    fs::rename(volume.path(), node.path("")).unwrap();
    node.start().await;
    until_async("the erasure is confirmed", async || run(other.admin, commands[0]).await.status.success()).await;
    metric_is(node.public(), "waystation_mailbox_blobs", |blobs| blobs == 0.0).await;
}

#[tokio::test]
async fn a_loss_that_is_a_day_old_is_still_a_problem() {
    let [mut node] = Machine::cluster().await;
    let loss = [("data_lost", "node-0")];
    node.store_blob("m").await;
    node.end(Process::sigterm).await;
    fs::remove_dir_all(node.path("store")).unwrap();
    node.start().await;
    node.ledger_has(" loss ").await;
    node.losses_are(&loss).await;
    let found = node.list().await.losses[0].since_ms;
    node.end(Process::sigterm).await;

    let yesterday = found - 24 * 60 * 60 * 1000;
    let ledger = fs::read_to_string(node.path("known_stores")).unwrap();
    let backdated = ledger.replace(&format!(" loss {found}"), &format!(" loss {yesterday}"));
    fs::write(node.path("known_stores"), backdated).unwrap();
    node.start().await;
    node.losses_are(&loss).await;
    node.problems_are(&loss).await;
    assert_eq!(node.list().await.problems[0].since_ms, yesterday);
}

#[tokio::test]
async fn a_node_under_a_new_id_does_not_miss_its_former_self() {
    let [mut node] = Machine::cluster().await;
    node.store_blob("m").await;
    node.end(Process::sigkill).await;
    node.start_with(CURRENT, &[("RELAY_NODE_ID", "renamed")]).await;
    node.ledger_has(" resolved ").await;
}

#[tokio::test]
async fn an_evacuated_node_may_be_killed_and_come_back_empty() {
    let [other, mut evacuated] = Machine::cluster().await;
    evacuated.store_blob("m").await;
    printed(evacuated.admin, &["drain", "--evacuate", "--stay", "--watch"]).await;
    other.ledger_has(" empty ").await;
    evacuated.end(Process::sigkill).await;
    evacuated.wipe();
    evacuated.start().await;
    other.finds_no_loss_of(&evacuated).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_node_moves_into_a_database_and_throws_its_directory_away() {
    let [other, mut moving] = Machine::cluster().await;
    let database = Database::new().await;
    moving.store_blob("m").await;
    moving.end(Process::sigkill).await;
    moving.start_with(CURRENT, &database.settings()).await;
    other.ledger_has(" resolved ").await;
    moving.end(Process::sigkill).await;
    moving.wipe();
    moving.start_with(CURRENT, &database.settings()).await;
    moving.end(Process::sigterm).await;
    // This is how an operator abandons a database.
    fs::remove_file(moving.path("last_database")).unwrap();
    moving.start().await;
    other.finds_no_loss_of(&moving).await;
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn a_node_is_rolled_back_and_upgraded_without_an_alarm() {
    let [other, mut rolled] = Machine::cluster().await;
    let released = released();
    for (round, signal) in [Process::sigterm, Process::sigkill].into_iter().enumerate() {
        for (step, binary) in [&released, CURRENT].into_iter().enumerate() {
            rolled.store_blob(&format!("{round} {step}")).await;
            rolled.end(signal).await;
            rolled.start_with(binary, &[]).await;
            other.finds_no_loss_of(&rolled).await;
        }
        rolled.finds_no_loss_of(&rolled).await;
    }
}

#[tokio::test]
async fn a_node_that_an_earlier_release_has_run_does_not_miss_nodes_that_may_have_left_meanwhile() {
    let [mut rolled, mut gone] = Machine::cluster().await;
    rolled.end(Process::sigkill).await;
    gone.end(Process::sigkill).await;
    // Imitate a run of an earlier release, which opens the store but does not update the sync mark.
    let mark = fs::read(rolled.path("store/SYNC_MARK")).unwrap();
    drop(RocksStore::open(&rolled.path("store")).unwrap());
    fs::write(rolled.path("store/SYNC_MARK"), mark).unwrap();
    rolled.start().await;
    let refused = run(rolled.admin, &["dismiss", gone.name()]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("misses no node"), "{refused:?}");
}

#[tokio::test]
async fn a_log_that_was_cut_is_listed_over_restarts_until_it_is_dismissed_at_any_node() {
    let [other, mut damaged] = Machine::cluster().await;
    let damage = [("data_damaged", "node-1")];
    damaged.store_blob("m").await;
    damaged.end(Process::sigterm).await;
    let files = fs::read_dir(damaged.path("store")).unwrap().map(|entry| entry.unwrap().path());
    for log in files.filter(|path| path.extension().is_some_and(|extension| extension == "log")) {
        OpenOptions::new().write(true).open(&log).unwrap().set_len(log.metadata().unwrap().len() / 2).unwrap();
    }
    damaged.start().await;
    other.problems_are(&damage).await;
    damaged.end(Process::sigterm).await;
    damaged.start().await;
    damaged.losses_are(&damage).await;
    // Wait for gossip, because a node refuses to dismiss a loss that it has not heard of yet.
    other.losses_are(&damage).await;

    printed(other.admin, &["dismiss", "node-1"]).await;
    damaged.problems_are(&[]).await;
    damaged.end(Process::sigterm).await;
    damaged.start().await;
    damaged.finds_no_loss_of(&damaged).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_lost_node_outlasts_restarts_and_its_dismissal_reaches_a_node_that_was_down() {
    let [mut asked, mut down, mut lost] = Machine::cluster().await;
    lost.store_blob("m").await;
    live_nodes_are([asked.public(), down.public()], 3).await;
    for (node, reason) in [("node-2", "is live"), ("node-9", "misses no node"), ("two words", "a node id must")] {
        let refused = run(asked.admin, &["dismiss", node]).await;
        assert_eq!(refused.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&refused.stderr).contains(reason), "{refused:?}");
    }
    for node in [&mut lost, &mut down, &mut asked] {
        node.end(Process::sigkill).await;
    }
    asked.start().await;
    let is_listed = async || named(&asked.list().await.problems).contains(&("node_lost", "node-2"));
    until_async("the lost node is listed", is_listed).await;

    assert_eq!(printed(asked.admin, &["dismiss", "node-2"]).await, "dismissed node node-2\n");
    assert!(!named(&asked.list().await.problems).contains(&("node_lost", "node-2")));
    down.start().await;
    down.ledger_has(" dismissed ").await;
    down.problems_are(&[]).await;

    asked.end(Process::sigterm).await;
    let store = RocksStore::open(&asked.path("store")).unwrap();
    let seen = store.scan(b"seen/", None, 10, now()).await.unwrap();
    assert_eq!(seen.iter().map(|(key, _)| key).collect::<Vec<_>>(), ["seen/node-1"], "tombstones are kept for these");
}
