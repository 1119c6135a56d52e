//! The command `waystation admin`.

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::support::admin::{printed, run};
use crate::support::mailbox::proven_id;
use crate::support::metrics::metric_is;
use crate::support::process::waystation;
use crate::support::{
    LONG_TIMEOUT, Process, TestMailbox, TestNode, TestVault, as_settings, free_address, id, in_time, within,
};

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

#[tokio::test]
async fn results_are_printed_as_tables_or_as_json() {
    let nodes = TestNode::cluster(2, &[]).await;
    let address = nodes[0].node().admin;
    let _vault = TestVault::registered(nodes[0].public, "vault_demo01", 7).await;
    let mut mailbox = TestMailbox::plain(nodes[0].public, &id('a')).await;
    mailbox.store("m", &id('b'), b"blob").await;

    let status = printed(address, &["status"]).await;
    assert!(status.contains("2 in service") && status.contains("1 blob waits"), "{status}");
    let status = lines(&printed(address, &["status", "--json"]).await).remove(0);
    assert_eq!((&status["node"]["phase"], &status["cluster"]["serving"]), (&"serving".into(), &2.into()));

    let members = printed(address, &["members"]).await;
    assert!(members.starts_with("NODE") && members.lines().count() == 3 && members.contains("(this one)"), "{members}");
    assert_eq!(lines(&printed(address, &["--json", "members"]).await).len(), 2);

    let sessions = printed(address, &["sessions", "--reveal-ids"]).await;
    assert!(sessions.contains("vault_demo01") && sessions.contains(&id('a')), "{sessions}");
    let sessions = lines(&printed(address, &["sessions", "--json", "--service", "mailbox"]).await);
    assert_eq!((sessions.len(), &sessions[0]["service"]), (1, &"mailbox".into()));
    assert_eq!(sessions[0]["name"].as_str().unwrap().len(), 8);
    assert!(printed(address, &["sessions", "--limit", "1"]).await.contains("and more"));
    let session = sessions[0]["id"].as_str().unwrap();
    assert_eq!(printed(address, &["disconnect", session]).await, "disconnected\n");
    mailbox.ended().await;

    let mailboxes = printed(address, &["mailboxes", "--fresh"]).await;
    assert!(mailboxes.contains("of 1 mailbox "), "{mailboxes}");
    assert_eq!(printed(address, &["purge", "--routing-id", &id('b')]).await, "deleted 1 blob\n");
    assert!(printed(address, &["tasks"]).await.contains("membership"));
    let changed = printed(address, &["config", "--changed"]).await;
    assert!(changed.contains("environment RELAY_CLUSTER_ID") && !changed.contains("default "), "{changed}");
    assert_eq!(printed(address, &["drain-status"]).await, "in service\n");
}

#[tokio::test]
async fn failures_and_wrong_usage_have_different_exit_codes() {
    let node = TestNode::start(&[]).await;
    let code = async |arguments: &[&str]| run(node.node().admin, arguments).await.status.code();
    assert_eq!(code(&["status"]).await, Some(0));
    assert_eq!(code(&["disconnect", "vault-1"]).await, Some(1));
    assert_eq!(code(&["undrain"]).await, Some(1));
    assert_eq!(code(&["log", "loud"]).await, Some(1));
    for wrong in [&["nonsense"][..], &[], &["purge"], &["purge", "--hash", "1", "--routing-id", "2"]] {
        assert_eq!(code(wrong).await, Some(64), "{wrong:?}");
    }
    let nobody = free_address();
    let output = run(nobody, &["status"]).await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(1) && stderr.contains(&nobody.to_string()), "{stderr}");
}

#[tokio::test]
async fn a_deletion_that_finds_nothing_fails_unless_that_is_expected() {
    let node = TestNode::start(&[]).await;
    let code = async |arguments: &[&str]| run(node.node().admin, arguments).await.status.code();
    let (known, typo) = (proven_id(1), id('b'));
    TestMailbox::proven(node.public, 1).await.close().await;
    for command in [&["erase"][..], &["purge", "--routing-id"], &["purge", "--hash"], &["purge", "--sender"]] {
        for _ in 0..2 {
            assert_eq!(code(&[command, &[&typo]].concat()).await, Some(1), "{command:?}");
        }
        assert_eq!(code(&[command, &[&typo, "--ignore-not-found"]].concat()).await, Some(0), "{command:?}");
    }
    for command in [&["erase"][..], &["purge", "--routing-id"], &["purge", "--dry-run", "--sender"]] {
        assert_eq!(code(&[command, &[&known]].concat()).await, Some(0), "{command:?}");
    }
}

#[tokio::test]
async fn a_reader_that_has_gone_ends_a_watch_and_hides_no_failure() {
    let node = TestNode::start(&[]).await;
    TestMailbox::plain(node.public, &id('a')).await.store("m", &id('b'), b"blob").await;
    for (arguments, code) in [(["members", "--watch"], 0), (["erase", "typo"], 1), (["drain", "--evacuate"], 1)] {
        let mut command = waystation(&["admin", "--json", "--addr", &node.node().admin.to_string()]);
        let (_, closed) = std::io::pipe().unwrap();
        let mut child = command.args(arguments).stdout(closed).stderr(std::process::Stdio::null()).spawn().unwrap();
        let status = within(LONG_TIMEOUT, "the command ends", child.wait()).await.unwrap();
        assert_eq!(status.code(), Some(code), "{arguments:?}");
    }
}

#[tokio::test]
async fn the_error_of_the_node_is_printed_unchanged() {
    let node = TestNode::start(&[]).await;
    for (arguments, sentence) in [
        (&["peers"][..], "this node speaks to no other cluster (RELAY_FEDERATION_ENABLED)\n"),
        (&["disconnect", "vault-1"], "there is no session of that id at this node\n"),
        // Nodes of tests leave TURN to another program.
        (&["allocations"], "this node runs no TURN server: see RELAY_TURN_EXTERNAL\n"),
    ] {
        let output = run(node.node().admin, arguments).await;
        assert_eq!((output.status.code(), String::from_utf8(output.stderr).unwrap().as_str()), (Some(1), sentence));
    }
}

#[tokio::test]
async fn a_watch_prints_changes_as_they_happen() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut command = waystation(&["admin", "members", "--watch", "--addr", &nodes[0].node().admin.to_string()]);
    let mut child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut line = async || in_time("a line", printed.next_line()).await.unwrap().unwrap();
    for _ in 0..2 {
        assert!(line().await.starts_with("present "));
    }
    let third = nodes[0].join(&[]).await;
    let name = third.node().cluster.me.node.to_string();
    let joined = line().await;
    assert!(joined.starts_with("joined ") && joined.contains(&name), "{joined}");
    third.kill();
    let left = line().await;
    assert!(left.starts_with("left ") && left.contains(&name), "{left}");
}

#[tokio::test]
async fn a_watch_fails_when_its_node_stops() {
    let address = free_address();
    let mut process = Process::start(&[("RELAY_ADMIN_ADDR", &address.to_string())]).await;
    let watch = tokio::spawn(async move { run(address, &["members", "--watch"]).await });
    let watches = r#"waystation_admin_calls_total{call="WatchMembers"}"#;
    metric_is(process.public, watches, |watches| watches == 1.0).await;
    process.sigterm();
    let output = watch.await.unwrap();
    assert_eq!((output.status.code(), &*output.stderr), (Some(1), &b"the node has stopped\n"[..]));
    assert!(process.ended().await.success());
}

#[tokio::test]
async fn a_changed_log_filter_applies_at_once_and_is_logged_with_its_caller() {
    let address = free_address();
    let settings = [("RELAY_ADMIN_ADDR", address.to_string()), ("RELAY_LOG_LEVEL", "error".to_owned())];
    let mut process = Process::start_with_log(&as_settings(&settings)).await;
    assert_eq!(printed(address, &["log"]).await, "error\n");
    assert_eq!(printed(address, &["log", "info"]).await, "info\n");
    let purge = printed(address, &["purge", "--routing-id", "loud", "--ignore-not-found"]).await;
    assert_eq!(purge, "deleted 0 blobs\n");
    let mut logged = Vec::new();
    while !logged.iter().any(|line: &String| line.contains("PurgeMailbox")) {
        logged.push(process.log_line().await.expect("the call is logged"));
    }
    let purges: Vec<_> = logged.iter().filter(|line| line.contains("PurgeMailbox")).collect();
    assert!(purges.len() == 1 && purges[0].contains("127.0.0.1:"), "{logged:?}");
    let hash = hex::encode(waystation::domain::mailbox::MailboxKey::blobs("loud").0);
    assert!(purges[0].contains(&hash) && !purges[0].contains("loud"), "{}", purges[0]);
    let config = lines(&printed(address, &["config", "--json"]).await);
    let level = config.iter().find(|setting| setting["name"] == "RELAY_LOG_LEVEL").unwrap();
    assert_eq!((&level["value"], &level["origin"]), (&"info".into(), &"SetLogFilter".into()));
    process.sigterm();
    process.logged("INFO waystation::node").await;
}

/// Clients are refused at the lowered limit.
#[tokio::test]
async fn limits_that_the_node_has_lowered_are_shown_as_they_are_in_force() {
    let address = free_address();
    let _process = Process::start_with_files(256, &[("RELAY_ADMIN_ADDR", &address.to_string())]).await;
    let config = lines(&printed(address, &["config", "--json"]).await);
    let limit = config.iter().find(|setting| setting["name"] == "RELAY_MAX_CONNECTIONS").unwrap();
    assert_eq!((&limit["value"], &limit["origin"]), (&"128".into(), &"ulimit -n".into()));
}

#[tokio::test]
async fn the_name_of_a_client_does_not_steer_the_terminal() {
    const NAME: &str = "vault\u{9b}2J\u{202e}\u{2066}tluav";
    let node = TestNode::start(&[]).await;
    let _vault = TestVault::registered(node.public, NAME, 1).await;
    let table = printed(node.node().admin, &["sessions", "--reveal-ids"]).await;
    assert!(table.contains("vault?2J??tluav"), "{table:?}");
    let json = printed(node.node().admin, &["sessions", "--reveal-ids", "--json"]).await;
    assert!(json.is_ascii() && serde_json::from_str::<Value>(&json).unwrap().to_string().contains(NAME));
}
