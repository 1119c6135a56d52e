//! `waystation bench` measures the vaults of a real node.

use std::time::Duration;

use waystation::bench::idle::Idle;
use waystation::bench::load::Load;
use waystation::client::url::RelayUrl;

use crate::support::process::waystation;
use crate::support::{TestNode, until_async};

/// A busy machine must not make the node refuse a part of the load.
const NO_THROTTLE: (&str, &str) = ("RELAY_OVERLOAD_CONTROL", "false");

fn url(node: &TestNode) -> RelayUrl {
    format!("ws://{}", node.public).parse().unwrap()
}

#[tokio::test]
async fn a_load_run_has_answers_and_no_errors() {
    let node = TestNode::start(&[NO_THROTTLE]).await;
    let load = Load {
        agent_url: url(&node),
        vault_url: url(&node),
        vaults: 2,
        in_flight: 4,
        payload_bytes: 16,
        duration: Duration::from_millis(500),
        processes: vec![std::process::id()],
    };
    // A busy machine may get nothing done in half a second.
    until_async("a run has round trips", async || {
        let report = load.run().await.unwrap();
        assert!(report.errors.is_empty() && report.processes.len() == 1, "{report}");
        report.round_trips > 0 && report.agent_acks > 0 && report.vault_acks > 0
    })
    .await;
}

#[tokio::test]
async fn an_idle_run_opens_and_keeps_all_connections() {
    let node = TestNode::start(&[NO_THROTTLE]).await;
    let idle = Idle { url: url(&node), connections: 100, hold: Duration::ZERO, sources: vec![], processes: vec![] };
    let report = idle.run().await.unwrap();
    assert_eq!((report.open, report.lost, report.refused.len()), (100, 0, 0), "{report}");
}

#[tokio::test]
async fn a_run_that_has_stored_nothing_fails_after_its_report() {
    let node = TestNode::start(&[("RELAY_MAX_STORAGE_PER_USER", "1000")]).await;
    let mut command = waystation(&["bench", "mailbox", "--clients", "1", "--payload", "2000", "--seconds", "1"]);
    let output = command.args(["--url", &format!("ws://{}", node.public)]).output().await.unwrap();
    assert!(
        output.status.code() == Some(1) && String::from_utf8_lossy(&output.stdout).contains("stored: 0"),
        "{output:?}"
    );
}
