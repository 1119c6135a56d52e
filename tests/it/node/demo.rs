//! `waystation demo`.

use std::net::SocketAddr;
use std::process::Stdio;

use rustix::process::{Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use crate::support::process::{pid, waystation};
use crate::support::{LONG_TIMEOUT, get, within};

/// Waits until the console shows the nodes in these states, and traffic of all four services.
async fn shows(console: SocketAddr, states: [&str; 3]) {
    let is_shown = |reading: Value| {
        let nodes = reading["cluster"]["nodes"].as_array().unwrap();
        let lines = reading["points"].as_array().unwrap().last().map_or(&Value::Null, |point| &point["lines"]);
        let moves = |line: &str| lines[line].as_f64() > Some(0.0);
        nodes.iter().map(|node| &node["state"]).eq(&states)
            && ["responses", "blobs_delivered", "circuit_bytes", "turn_bytes"].into_iter().all(moves)
            && reading["cluster"]["federated"][0]["state"] == "up"
    };
    let shown = async { while !is_shown(get(console, "/api/cluster").await.expect(200)) {} };
    within(2 * LONG_TIMEOUT, "the console shows the nodes and their traffic", shown).await;
}

#[tokio::test]
async fn with_once_the_demo_ends_after_one_request() {
    let output = within(LONG_TIMEOUT, "the demo ends", waystation(&["demo", "--once"]).output()).await.unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("a vault on node 1 answered"), "{output:?}");
    assert_eq!(printed.matches("`waystation admin --addr 127.0.0.1:").count(), 3, "{printed}");
}

#[tokio::test]
#[ignore = "slow"]
async fn traffic_goes_on_while_a_node_is_stopped_and_started_again() {
    let mut demo = waystation(&["demo"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut keyboard = demo.stdin.take().unwrap();
    let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines();
    let console = loop {
        let line = within(LONG_TIMEOUT, "the demo prints a line", lines.next_line()).await.unwrap().unwrap();
        if let Some(address) = line.strip_prefix("the console is at http://") {
            break address.trim_end_matches('/').parse().unwrap();
        }
    };
    shows(console, ["serving"; 3]).await;
    keyboard.write_all(b"nonsense\n3\r\n").await.unwrap();
    shows(console, ["serving", "serving", "down"]).await;
    keyboard.write_all(b"3\n").await.unwrap();
    drop(keyboard);
    shows(console, ["serving"; 3]).await;

    kill_process(pid(&demo), Signal::TERM).unwrap();
    assert!(within(LONG_TIMEOUT, "the demo ends", demo.wait()).await.unwrap().success());
}
