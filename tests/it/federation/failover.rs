//! Links between clusters break, their nodes die, and vaults move from one cluster to another: accepted requests are
//! answered once, or end with an error.

use serde_json::json;
use waystation::domain::principal::Principal;

use crate::support::cluster::{LONG_GRACE, expect_requests};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{federated_clusters_by_proxy, federation_link_is, is_federated};
use crate::support::metrics::metric_is;
use crate::support::regions::is_bound;
use crate::support::{SEED, TcpProxy, TestAgent, TestNode, TestVault, VAULT, envelope, exchange, registration};

const NOT_CONNECTED: (&str, &str) = ("RELAY_VAULT_NOT_CONNECTED", "Vault vault_demo01 is not connected");

const GRACE: (&str, &str) = ("RELAY_VAULT_RECONNECT_GRACE_SECS", "2");

/// Two clusters of two nodes. Agents connect to the first, and vaults to the second, which it reaches through a proxy.
struct Regions {
    us: Vec<TestNode>,
    eu: Vec<TestNode>,
    to_eu: TcpProxy,
    _to_us: TcpProxy,
}

impl Regions {
    async fn start(settings: &[(&str, &str)]) -> Self {
        let (mut regions, mut proxies) = federated_clusters_by_proxy(&[2, 2], settings).await;
        let (eu, us) = (regions.pop().unwrap(), regions.pop().unwrap());
        let (to_eu, to_us) = (proxies.pop().unwrap(), proxies.pop().unwrap());
        Self { us, eu, to_eu, _to_us: to_us }
    }

    /// Has the first cluster call this node of the second.
    fn call(&self, node: &TestNode) {
        self.to_eu.move_to(node.node().federated.unwrap());
    }

    /// Cuts the first cluster off from the second, and waits until its nodes know.
    async fn disconnect(&self) {
        self.to_eu.disconnect();
        self.links_are(false).await;
    }

    async fn links_are(&self, up: bool) {
        for node in &self.us {
            federation_link_is(node.public, &self.to_eu.url(), up).await;
        }
    }
}

/// Sends a request, which reaches the vault.
async fn ask(agent: &mut TestAgent, vault: &mut TestVault, id: &str) {
    agent.ask(VAULT, id).await;
    vault.expect_request(id).await;
}

#[tokio::test]
async fn a_response_arrives_once_although_the_node_with_the_link_dies() {
    let answers_once = async |answers_first: bool| {
        let mut regions = Regions::start(&[LONG_GRACE]).await;
        // Eight nodes start together, so the first lookup may be slow.
        FakeFederation::transparent(&regions.us[1]).be_patient();
        let mut vault = TestVault::registered(regions.eu[1].public, VAULT, SEED).await;
        let mut agent = TestAgent::connect(regions.us[1].public).await;
        ask(&mut agent, &mut vault, "req_1").await;
        regions.eu.remove(0).kill();
        regions.links_are(false).await;
        if answers_first {
            vault.respond("req_1", "EjRW").await;
        }
        // Sent while no node knows where the vault is.
        agent.ask(VAULT, "req_2").await;
        regions.call(&regions.eu[0]);
        vault.expect_request("req_2").await;
        if !answers_first {
            vault.respond("req_1", "EjRW").await;
        }
        assert_eq!(agent.expect_response("req_1").await, "EjRW");
        vault.respond("req_2", "EjRW").await;
        agent.expect_response("req_2").await;
        vault.expect_nothing().await;
        agent.expect_nothing().await;
    };
    tokio::join!(answers_once(true), answers_once(false));
}

#[tokio::test]
async fn no_request_or_response_is_lost_while_a_link_reconnects() {
    let regions = Regions::start(&[LONG_GRACE]).await;
    // The vault is at the node that answers.
    let mut vault = TestVault::registered(regions.eu[0].public, VAULT, SEED).await;
    let mut agents = Vec::new();
    for node in &regions.us {
        agents.push(TestAgent::connect(node.public).await);
    }
    for (n, agent) in agents.iter_mut().enumerate() {
        ask(agent, &mut vault, &format!("req_{n}")).await;
    }
    regions.disconnect().await;
    vault.respond("req_0", "EjRW").await;
    regions.call(&regions.eu[0]);
    agents[0].expect_response("req_0").await;
    vault.respond("req_1", "EjRW").await;
    agents[1].expect_response("req_1").await;
    vault.expect_nothing().await;
    for agent in &mut agents {
        agent.expect_nothing().await;
        exchange(agent, &mut vault, "req_after").await;
    }
}

/// Sends a request, and cuts off the cluster of its vault.
async fn ask_a_region_that_goes(regions: &Regions) -> TestAgent {
    let mut vault = TestVault::registered(regions.eu[1].public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(regions.us[0].public).await;
    ask(&mut agent, &mut vault, "req_1").await;
    regions.disconnect().await;
    agent
}

#[tokio::test]
async fn requests_to_a_region_that_does_not_return_end_with_an_error() {
    let regions = Regions::start(&[GRACE]).await;
    let mut agent = ask_a_region_that_goes(&regions).await;
    agent.send_frame("request", envelope(VAULT, "req_2")).await;
    for _ in 0..2 {
        agent.expect_refusal(NOT_CONNECTED.0, NOT_CONNECTED.1).await;
    }
    agent.send_frame("request", envelope(VAULT, "req_3")).await;
    agent.expect_error(NOT_CONNECTED.0, NOT_CONNECTED.1).await;
}

#[tokio::test]
async fn a_vault_that_registers_in_the_agents_region_gets_requests_that_wait_for_its_old_one() {
    let regions = Regions::start(&[LONG_GRACE]).await;
    let mut agent = ask_a_region_that_goes(&regions).await;
    let mut vault = TestVault::registered(regions.us[1].public, VAULT, SEED).await;
    vault.expect_request("req_1").await;
    vault.respond("req_1", "EjRW").await;
    agent.expect_response("req_1").await;
}

#[tokio::test]
async fn requests_follow_a_vault_from_one_region_to_another_and_back() {
    let regions = Regions::start(&[LONG_GRACE]).await;
    let mut vault = TestVault::registered(regions.eu[1].public, VAULT, SEED).await;
    let mut local = TestAgent::connect(regions.eu[0].public).await;
    let mut remote = TestAgent::connect(regions.us[0].public).await;
    ask(&mut local, &mut vault, "req_near").await;
    ask(&mut remote, &mut vault, "req_far").await;
    drop(vault);
    let mut vault = TestVault::registered(regions.us[1].public, VAULT, SEED).await;
    assert_eq!(expect_requests(&mut vault, 2).await, ["req_far", "req_near"]);
    vault.respond("req_near", "EjRW").await;
    vault.respond("req_far", "EjRW").await;
    assert_eq!(local.expect_response("req_near").await, "EjRW");
    assert_eq!(remote.expect_response("req_far").await, "EjRW");
    ask(&mut local, &mut vault, "req_again").await;
    drop(vault);
    let mut vault = TestVault::registered(regions.eu[0].public, VAULT, SEED).await;
    vault.expect_request("req_again").await;
    vault.respond("req_again", "EjRW").await;
    local.expect_response("req_again").await;
}

#[tokio::test]
async fn an_absent_vault_is_reported_although_another_cluster_is_silent_or_down() {
    let regions = Regions::start(&[("RELAY_FEDERATION_PEER_TIMEOUT", "3600")]).await;
    let mut agent = TestAgent::connect(regions.us[0].public).await;
    regions.to_eu.silence();
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    agent.expect_error(NOT_CONNECTED.0, NOT_CONNECTED.1).await;
    metric_is(regions.us[0].public, "waystation_federation_silent_total", |value| value == 1.0).await;
    regions.disconnect().await;
    agent.send_frame("request", envelope(VAULT, "req_2")).await;
    agent.expect_error(NOT_CONNECTED.0, NOT_CONNECTED.1).await;
    is_federated(&regions.eu[0], 1).await;
}

#[tokio::test]
async fn no_accepted_request_fails_when_the_node_with_the_link_drains() {
    let mut regions = Regions::start(&[LONG_GRACE]).await;
    let mut vault = TestVault::registered(regions.eu[1].public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(regions.us[0].public).await;
    ask(&mut agent, &mut vault, "req_1").await;
    let leaving = regions.eu.remove(0);
    let drained = tokio::spawn(leaving.drain());
    regions.eu[0].view_is(1).await;
    drained.await.unwrap();
    regions.call(&regions.eu[0]);
    ask(&mut agent, &mut vault, "req_2").await;
    vault.respond("req_1", "EjRW").await;
    agent.expect_response("req_1").await;
    vault.respond("req_2", "EjRW").await;
    agent.expect_response("req_2").await;
    agent.expect_nothing().await;
}

#[tokio::test]
async fn a_name_bound_to_a_key_in_one_region_requires_it_in_all_others() {
    let regions = Regions::start(&[]).await;
    TestVault::registered(regions.eu[1].public, VAULT, SEED).await.close().await;
    is_bound(&regions.us, &Principal::vault(VAULT), SEED).await;
    for (n, node) in regions.us.iter().enumerate() {
        let mut stranger = TestVault::connect(node.public).await;
        stranger.send_frame("register", registration(VAULT, SEED + 1)).await;
        assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED", "node {n}");
        let mut plain = TestVault::connect(node.public).await;
        plain.send(&json!({"type": "register", "vault_id": VAULT})).await;
        assert_eq!(plain.next().await["code"], "RELAY_UNAUTHORIZED", "node {n}");
    }
    let _owner = TestVault::registered(regions.us[0].public, VAULT, SEED).await;
    // This cluster knows the owner now, and needs no other to refuse other keys.
    regions.disconnect().await;
    let mut stranger = TestVault::connect(regions.us[1].public).await;
    stranger.send_frame("register", registration(VAULT, SEED + 1)).await;
    assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
}
