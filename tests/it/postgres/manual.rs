//! Tests the commands in `docs/postgres.md` by extracting them from the page and running them in a shell.

use std::path::Path;
use std::process::Command;

use super::machine::{Machine, answer, blobs, has, kill, store};
use crate::support::federation::federation_settings;
use crate::support::postgres::{NAME, Server, program, url_of};
use crate::support::process::OWN_SEED;
use crate::support::{TcpProxy, TestMailbox, TestVault, VAULT, id, registration};

const PAGE: &str = include_str!("../../../docs/postgres.md");

/// A role that may not create tables.
const PLAIN: &str = "plain";

/// A shell with the variables that the page's commands expect, connecting as the database's owner.
struct Shell<'a> {
    folder: &'a Path,
    owner_url: &'a str,
    role: &'a str,
    schema: &'a str,
}

impl Shell<'_> {
    /// Runs the page's first block of commands that contains `words`, and checks that it succeeds.
    fn types(&self, words: &str) {
        let mut blocks = PAGE.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
        let commands = blocks.find(|block| block.contains(words)).unwrap();
        let programs = [program("psql"), env!("CARGO_BIN_EXE_waystation").into(), "/bin/mv".into()];
        let path = std::env::join_paths(programs.iter().filter_map(|program| program.parent())).unwrap();
        // As in a terminal, a failed line does not stop the next.
        let script = format!("trap failed=1 ERR\n{commands}exit $(($? || failed))");
        let mut shell = Command::new("/bin/bash");
        shell.args(["-c", &script]).current_dir(self.folder).env_clear().env("PATH", path);
        shell.envs([("OWNER_URL", self.owner_url), ("ROLE", self.role), ("RELAY_POSTGRES_SCHEMA", self.schema)]);
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{commands}{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Reassigns a schema as the page says.
pub fn reassign(owner_url: &str, schema: &str) {
    Shell { folder: Path::new("/"), owner_url, role: NAME, schema }.types("--reassign");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_dump_is_restored_for_a_role_without_ddl_when_the_first_host_is_a_standby() {
    let (primary, machine, folder) = (Server::start(&[]), Machine::new(), tempfile::tempdir().unwrap());
    primary.sql(&format!("SET password_encryption = md5; CREATE ROLE {PLAIN} LOGIN PASSWORD 'x'"));
    let standby = primary.standby();
    let owner_url = url_of(&[&standby, &primary]);
    let url = format!("postgres://{PLAIN}:x@{}", owner_url.split_once('@').unwrap().1);
    let shell = Shell { folder: folder.path(), owner_url: &owner_url, role: PLAIN, schema: "waystation" };
    shell.types("--role \"$ROLE\")");
    let node = machine.start(&url, &[]).await;
    store(&node, "monday").await;
    shell.types("pg_dump");
    store(&node, "tuesday").await;
    machine.has_chosen(&primary).await;
    kill(node).await;
    shell.types("pg_restore");
    let node = machine.start(&url, &[]).await;
    store(&node, "wednesday").await;
    has(&node, &["monday", "wednesday"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn purges_and_key_bindings_outlast_the_restore_of_a_dump() {
    let (server, machine, folder) = (Server::start(&[]), Machine::new(), tempfile::tempdir().unwrap());
    let url = server.url();
    let shell = Shell { folder: folder.path(), owner_url: &url, role: NAME, schema: "waystation" };
    let node = machine.start(&url, &[]).await;
    store(&node, "purged").await;
    shell.types("pg_dump");
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    recipient.expect_blob(b"purged").await;
    recipient.purge().await;
    TestVault::registered(node.public, VAULT, 1).await.close().await;
    machine.has_chosen(&server).await;
    kill(node).await;
    for _ in 0..2 {
        for words in ["TO former", "pg_restore", "FROM former"] {
            shell.types(words);
        }
    }
    assert_eq!(blobs(&server), "1");
    let node = machine.start(&url, &[]).await;
    assert_eq!(blobs(&server), "0");
    assert_eq!(server.sql("SELECT count(*) FROM waystation.records WHERE key LIKE 'lease/former/%'"), "0");
    let mut stranger = TestVault::connect(node.public).await;
    stranger.send_frame("register", registration(VAULT, 2)).await;
    assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_region_that_is_restored_from_a_dump_waits_for_the_bindings_of_the_others() {
    let (server, machine, folder) = (Server::start(&[]), Machine::new(), tempfile::tempdir().unwrap());
    let (url, down) = (server.url(), TcpProxy::start(&[]).await);
    let shell = Shell { folder: folder.path(), owner_url: &url, role: NAME, schema: "waystation" };
    let node = machine.start(&url, &[]).await;
    machine.has_chosen(&server).await;
    shell.types("pg_dump");
    kill(node).await;
    shell.types("pg_restore");
    let peers = down.url();
    let settings = [federation_settings("eu", "127.0.0.1:0", &peers), vec![("RELAY_JOIN_TIMEOUT_SECS", "0")]].concat();
    let _node = machine.start(&url, &settings).await;
    machine.lists("bindings_unknown", "RELAY_FEDERATION_PEERS").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_cluster_moves_by_a_dump_only_when_all_its_nodes_have_stopped() {
    let (old, new, folder) = (Server::start(&[]), Server::start(&[]), tempfile::tempdir().unwrap());
    let (first, second, urls) = (Machine::new(), Machine::new(), [old.url(), new.url()]);
    let [at_old, at_new] =
        urls.each_ref().map(|owner_url| Shell { folder: folder.path(), owner_url, role: NAME, schema: "waystation" });
    let one = first.start(&old.url(), &[OWN_SEED]).await;
    first.has_chosen(&old).await;
    at_old.types("pg_dump");
    at_new.types("pg_restore");
    let early = second.join(&new.url(), &one).await;
    assert_eq!(answer(early.public, "refused").await, "Failed");
    store(&one, "after the dump").await;
    kill(one).await;
    second.lists("database_away", "lacks the latest blobs").await;
    kill(early).await;

    at_old.types("pg_dump");
    at_new.types("pg_restore");
    let one = first.start(&new.url(), &[OWN_SEED]).await;
    store(&second.join(&new.url(), &one).await, "moved").await;
    has(&one, &["after the dump", "moved"]).await;
    first.has_chosen(&new).await;
    kill(one).await;
    first.says(&old.url(), &[], "that the cluster has left").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn staging_runs_on_a_copy_beside_production() {
    let (original, copy, folder) = (Server::start(&[]), Server::start(&[]), tempfile::tempdir().unwrap());
    let (production, urls) = (Machine::new(), [original.url(), copy.url()]);
    let [at_original, at_copy] =
        urls.each_ref().map(|owner_url| Shell { folder: folder.path(), owner_url, role: NAME, schema: "waystation" });
    let node = production.start(&original.url(), &[]).await;
    store(&node, "copied").await;
    production.has_chosen(&original).await;
    Machine::new().says(&original.url(), &[("RELAY_CLUSTER_ID", "mistaken")], "belongs to").await;
    at_original.types("pg_dump");

    // The cluster `mistaken` was refused at the original database. It might be waiting at a URL to which production is
    // about to move, so it may use the copy only after an explicit reassignment.
    for (cluster, needs_reassigning) in [("staging", false), ("mistaken", true)] {
        let (staging, settings) = (Machine::new(), [("RELAY_CLUSTER_ID", cluster)]);
        at_copy.types("pg_restore");
        if needs_reassigning {
            staging.says(&copy.url(), &settings, "belongs to").await;
            at_copy.types("--reassign");
        }
        let node = staging.start(&copy.url(), &settings).await;
        store(&node, cluster).await;
        has(&node, &["copied", cluster]).await;
        kill(node).await;
    }
    assert_eq!(blobs(&original), "1");
}
