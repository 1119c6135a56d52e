//! Requests go to a vault's newest session, in whichever region that is.

use futures::future::join_all;

use crate::support::cluster::{LONG_GRACE, expect_requests};
use crate::support::regions::Regions;
use crate::support::{SEED, TestAgent, TestVault, VAULT, exchange};

/// Sends a request from an agent on every node, and checks that `vault` receives it. Returns the agents with the ids of
/// their requests, which are still unanswered.
async fn ask_everywhere(regions: &Regions, vault: &mut TestVault) -> Vec<(TestAgent, String)> {
    let mut agents = Vec::new();
    for (number, node) in regions.nodes().enumerate() {
        let (mut agent, id) = (TestAgent::connect(node.public).await, format!("req_{number}"));
        agent.ask(VAULT, &id).await;
        vault.expect_request(&id).await;
        agents.push((agent, id));
    }
    agents
}

/// Checks that `vault` receives the agents' pending requests and can answer them, and that it gets later requests too.
async fn takes_over(vault: &mut TestVault, mut agents: Vec<(TestAgent, String)>) {
    for id in expect_requests(vault, agents.len()).await {
        vault.respond(&id, "EjRW").await;
    }
    join_all(agents.iter_mut().map(|(agent, id)| agent.expect_response(id))).await;
    for (agent, id) in &mut agents {
        exchange(agent, vault, &format!("{id}_later")).await;
    }
}

#[tokio::test]
async fn requests_from_all_regions_follow_a_vault_whether_its_old_socket_has_closed_or_not() {
    for closes in [false, true] {
        let regions = Regions::start(&[1, 2, 1], &[LONG_GRACE]).await;
        let mut old = TestVault::registered(regions[1][1].public, VAULT, SEED).await;
        let agents = ask_everywhere(&regions, &mut old).await;
        let _old = (!closes).then_some(old);
        takes_over(&mut TestVault::registered(regions[2][0].public, VAULT, SEED).await, agents).await;
    }
}

#[tokio::test]
async fn requests_follow_a_vault_that_has_moved_during_a_break() {
    let regions = Regions::start(&[1, 1], &[LONG_GRACE]).await;
    let mut old = TestVault::registered(regions[0][0].public, VAULT, SEED).await;
    let agents = ask_everywhere(&regions, &mut old).await;
    regions.split().await;
    let mut new = TestVault::registered(regions[1][0].public, VAULT, SEED).await;
    tokio::join!(regions.heal(), takes_over(&mut new, agents));
}

#[tokio::test]
async fn an_older_socket_takes_over_when_the_newer_one_closes_or_its_region_is_cut_off() {
    for is_cut_off in [false, true] {
        let regions = Regions::start(&[2, 1], &[LONG_GRACE]).await;
        let mut old = TestVault::registered(regions[0][1].public, VAULT, SEED).await;
        let mut agents = ask_everywhere(&regions, &mut old).await;
        let mut new = TestVault::registered(regions[1][0].public, VAULT, SEED).await;
        expect_requests(&mut new, agents.len()).await;
        old.expect_nothing().await;
        if is_cut_off {
            regions.split().await;
            agents.pop();
        } else {
            new.close().await;
        }
        takes_over(&mut old, agents).await;
    }
}
