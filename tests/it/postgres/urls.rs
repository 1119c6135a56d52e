//! Whole nodes with URLs as operators give them: through a pooler, from a file that changes, and with mistakes.

use tokio::task::block_in_place;

use crate::support::admin::printed;
use crate::support::launch::ANY_PORTS;
use crate::support::metrics::metric_is;
use crate::support::postgres::pgbouncer::PgBouncer;
use crate::support::postgres::{PASSWORD, Server, new_schema, shared};
use crate::support::process::waystation;
use crate::support::{
    DEFAULTS, LONG_TIMEOUT, Process, SEED, TestMailbox, TestNode, TestVault, VAULT, free_address, id, until_async,
    within,
};

const BACKEND: (&str, &str) = ("RELAY_STORAGE_BACKEND", "postgres");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn nodes_work_through_a_pooler_in_transaction_mode() {
    let pooler = block_in_place(|| PgBouncer::start(shared(), 3));
    let (url, schema) = (format!("{}?pgbouncer=true", pooler.url()), new_schema());
    let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [first, second] = directories.each_ref().map(|directory| {
        let directory = ("RELAY_DATA_DIR", directory.path().to_str().unwrap());
        [BACKEND, ("RELAY_POSTGRES_URL", &url), ("RELAY_POSTGRES_SCHEMA", &schema), directory]
    });
    let nodes = TestNode::start(&first).await.joined_by(1, &second).await;
    TestVault::registered(nodes[0].public, VAULT, SEED).await;
    let mut sender = TestMailbox::plain(nodes[0].public, &id('a')).await;
    let blobs: Vec<_> = (0..50).map(|number| vec![number; 300]).collect();
    for (number, blob) in blobs.iter().enumerate() {
        sender.update(&number.to_string(), &id('b'), blob).await;
    }
    for number in 0..blobs.len() {
        sender.expect_status(&number.to_string(), "Stored").await;
    }
    let mut recipient = TestMailbox::plain(nodes[1].public, &id('b')).await;
    for blob in &recipient.expect_blobs(&blobs).await[..20] {
        recipient.acknowledge(blob, "ReceivedByRecipient").await;
    }
    assert_eq!(recipient.purge().await, 30);
    // A repeat on another connection would hide a statement that relies on its session.
    assert!(nodes.iter().all(|node| node.node().metrics.postgres.retries.get() == 0));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_password_is_rotated_without_a_restart_and_never_shown() {
    const NEW: &str = "the-n3xt-one";
    let (server, directory) = (block_in_place(|| Server::start(&[])), tempfile::tempdir().unwrap());
    let (file, admin) = (directory.path().join("url"), free_address());
    std::fs::write(&file, format!("\u{feff}{}\r\n", server.url())).unwrap();
    let mut process = Process::start_with_log(&[
        BACKEND,
        ("RELAY_POSTGRES_URL_FILE", file.to_str().unwrap()),
        ("RELAY_DATA_DIR", directory.path().to_str().unwrap()),
        ("RELAY_ADMIN_ADDR", &admin.to_string()),
        ("RELAY_LOG_LEVEL", "info,waystation::store=trace"),
    ])
    .await;
    server.sql(&format!("ALTER ROLE relay PASSWORD '{NEW}'"));
    server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'relay'");
    let mut shown = String::new();
    while !shown.contains("check the URL's user and password") {
        shown += &process.log_line().await.unwrap();
    }

    std::fs::write(&file, server.url().replace(PASSWORD, NEW)).unwrap();
    metric_is(process.public, "waystation_postgres_up", |up| up == 1.0).await;
    let mut sender = TestMailbox::plain(process.public, &id('a')).await;
    until_async("a blob is stored", async || {
        sender.update("m", &id('b'), b"blob").await;
        sender.expect_type("Acknowledgment").await["payload"]["status"] == "Stored"
    })
    .await;
    shown +=
        &(printed(admin, &["config"]).await + &printed(admin, &["status"]).await + &printed(admin, &["tasks"]).await);
    process.sigkill();
    while let Some(line) = process.log_line().await {
        shown += &line;
    }
    assert!(!shown.contains(PASSWORD) && !shown.contains(NEW), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_that_cannot_connect_says_why_in_one_line_without_the_password() {
    let (url, directory) = (block_in_place(|| shared().url()), tempfile::tempdir().unwrap());
    for (command, url, cause) in [
        ("serve", url.replace(PASSWORD, &format!("{PASSWORD}x")), "password authentication failed"),
        ("serve", format!("{url}?dbname=none"), "database \"none\" does not exist"),
        ("serve", format!("{url}?sslmode=require"), "offers no TLS"),
        ("serve", format!("{url}?sslmod=require"), "sslmod is not supported"),
        ("check-config", url.replace("postgres://", "postgres:/"), "must begin with postgres://"),
    ] {
        let mut node = waystation(&[command]);
        node.envs([ANY_PORTS, DEFAULTS, &[BACKEND, ("RELAY_POSTGRES_URL", &url)]].concat());
        node.env("RELAY_DATA_DIR", directory.path());
        let output = within(LONG_TIMEOUT, "the process ends", node.output()).await.unwrap();
        let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && !shown.contains(PASSWORD), "{shown}");
        assert_eq!(shown.lines().filter(|line| line.contains(cause)).count(), 1, "{shown}");
    }
}

#[tokio::test]
async fn operators_do_not_see_a_url_that_is_set_directly() {
    let url = format!("postgres://relay:{PASSWORD}@db/relay");
    let node = TestNode::start(&[("RELAY_STORAGE_BACKEND", "rocksdb"), ("RELAY_POSTGRES_URL", &url)]).await;
    let shown = printed(node.node().admin, &["config", "--changed"]).await;
    assert!(shown.contains("RELAY_POSTGRES_URL") && !shown.contains(PASSWORD), "{shown}");
}
