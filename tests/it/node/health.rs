//! The probes `/health` and `/ready`, also while a node joins its cluster.

use serde_json::json;
use waystation::observe::problems::Kind;
use waystation::wire::dcp::time;

use crate::support::admin::{LONG_DRAIN, admin};
use crate::support::process::waystation;
use crate::support::{
    Process, TestAgent, TestNode, TestVault, VAULT, free_address, get, in_time, is_open, on_disk, one_of_each,
    until_async,
};

#[tokio::test]
async fn health_has_the_members_that_agents_and_operators_read() {
    let (node, _vault, _agent) = one_of_each(&[]).await;
    node.websockets_are(2).await;
    let mut health = get(node.public, "/health").await.expect(200);
    assert!(time::parse(health["timestamp"].as_str().unwrap()).is_some());
    assert!(health["uptime"].as_u64().is_some() && health["uptime"] == health["uptime_seconds"]);
    health.as_object_mut().unwrap().retain(|name, _| !matches!(&**name, "timestamp" | "uptime" | "uptime_seconds"));
    let expected = json!({
        "status": "ok", "version": env!("CARGO_PKG_VERSION"), "protocol_version": "1", "connections": 2,
        "blob_count": 0,
    });
    assert_eq!(health, expected);
    assert_eq!(get(node.public, "/up").await.expect(200)["status"], "ok");
    for unknown in ["/healthy", "/health/x", "/version", "/readyz", "/"] {
        assert_eq!(get(node.public, unknown).await.status, 404, "{unknown}");
    }
}

#[tokio::test]
async fn ready_has_the_members_of_health() {
    let node = TestNode::start(&[]).await;
    let (health, ready) = (get(node.public, "/health").await.expect(200), get(node.public, "/ready").await.expect(200));
    assert!(health.as_object().unwrap().keys().all(|name| ready.get(name).is_some()), "{ready}");
    assert_eq!((&ready["status"], &ready["blob_count"]), (&json!("ok"), &json!(0)));
}

/// An orchestrator restarts a node that does not answer.
#[tokio::test]
async fn a_node_whose_disk_hangs_is_alive() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    assert_eq!(get(node.public, "/health").await.expect(200)["blob_count"], 0);
    let _blocked = node.block_reads();
    assert_eq!(get(node.public, "/health").await.expect(200)["blob_count"], json!(null));
}

#[tokio::test]
async fn a_node_is_ready_until_it_drains() {
    let (node, mut vault, mut agent) = one_of_each(&[]).await;
    assert_eq!(get(node.public, "/ready").await.expect(200)["ready"], true);
    agent.ask(VAULT, "req_1").await;
    vault.expect_request("req_1").await;
    let address = node.public;
    let draining = tokio::spawn(node.drain());
    until_async("the node drains", async || get(address, "/health").await.expect(200)["status"] == "draining").await;
    let refused = get(address, "/ready").await;
    assert_eq!(refused.header("connection"), "close", "the next request goes to another node");
    assert_eq!(refused.expect(503)["ready"], false);
    vault.respond("req_1", "EjRW").await;
    assert_eq!(agent.expect_response("req_1").await, "EjRW");
    assert_eq!(agent.closed().await, (1012, "service restart".to_owned()));
    agent.ended().await;
    assert_eq!(vault.closed().await, (1012, "service restart".to_owned()));
    vault.ended().await;
    draining.await.unwrap();
}

#[tokio::test]
async fn a_node_that_an_operator_drains_serves_new_clients_for_the_delay_unless_it_is_stopped() {
    let node = TestNode::start(&[("RELAY_DRAIN_DELAY_SECS", "3600")]).await;
    admin(&node).await.drain(LONG_DRAIN).await.unwrap();
    assert_eq!(get(node.public, "/ready").await.status, 503);
    TestVault::registered(node.public, VAULT, 1).await.close().await;
    in_time("the node stops", node.drain()).await;
}

#[tokio::test]
async fn the_health_command_names_each_node_that_has_a_problem() {
    let start = async || TestNode::start(&[("RELAY_METRICS_ADDR", "127.0.0.1:0")]).await;
    let nodes = [start().await, start().await];
    let urls = nodes.each_ref().map(|node| format!("http://{}/problems", node.node().figures.unwrap()));
    let check = async |wait: &str| {
        in_time("the command ends", waystation(&["health", "--wait", wait]).args(&urls).output()).await.unwrap()
    };
    assert_eq!(check("20").await.stdout, b"ok\nok\n");
    nodes[1].node().metrics.problems.raise(Kind::ClockWrong, "test", "the clock is wrong");
    let failed = check("0").await;
    let reasons = String::from_utf8(failed.stderr).unwrap();
    assert_eq!(failed.status.code(), Some(1));
    assert!(reasons.contains(&urls[1]) && reasons.contains("clock_wrong") && !reasons.contains(&urls[0]), "{reasons}");
    assert_eq!(get(nodes[1].public, "/problems").await.status, 404);
}

#[tokio::test]
async fn a_joining_node_is_healthy_and_not_ready() {
    // Nobody gossips at the seed's address.
    let nobody = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (seed, address) = (nobody.local_addr().unwrap().to_string(), free_address());
    let _joining = Process::launch_with_log(&[
        ("RELAY_LISTEN_ADDR", &address.to_string()),
        ("RELAY_CLUSTER_SEEDS", &seed),
        ("RELAY_JOIN_TIMEOUT_SECS", "300"),
    ]);
    is_open(address).await;
    assert_eq!(get(address, "/ready").await.expect(503)["ready"], false);
    assert_eq!(get(address, "/health").await.expect(200)["status"], "ok");
}

#[tokio::test]
async fn the_clients_of_a_joining_node_wait_until_it_is_ready() {
    // Nobody gossips at the seed's address.
    let nobody = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (seed, address) = (nobody.local_addr().unwrap().to_string(), free_address());
    let starting = tokio::spawn(async move {
        let settings = [("RELAY_LISTEN_ADDR", &*address.to_string()), ("RELAY_JOIN_TIMEOUT_SECS", "3")];
        TestNode::named("seeker", "cluster-of-one", &seed, &settings).await
    });
    is_open(address).await;
    let agent = TestAgent::connect(address).await;
    assert_eq!(get(address, "/ready").await.expect(200)["ready"], true, "the agent was let in too early");
    drop((agent, starting.await.unwrap()));
}

/// A name server may learn the name of a node only after that has started. The name in this test fails without a name
/// server.
#[tokio::test]
async fn a_node_whose_name_does_not_resolve_yet_answers_probes_and_can_be_stopped() {
    let address = free_address();
    let settings = [("RELAY_LISTEN_ADDR", &*address.to_string()), ("RELAY_ADVERTISE_HOST", "-")];
    let mut process = Process::launch_with_log(&settings);
    is_open(address).await;
    assert_eq!(get(address, "/health").await.expect(200)["status"], "ok");
    assert_eq!(get(address, "/ready").await.expect(503)["ready"], false);
    process.sigterm();
    assert!(process.ended().await.success());
}
