//! Agents pair with vaults in other regions.

use serde_json::json;
use waystation::cluster::proto::{frame::Body, reply};
use waystation::platform::time::now;

use crate::support::backends::{apply, on_both_backends};
use crate::support::fake_cluster::{FakeCluster, located};
use crate::support::federation::federated_clusters;
use crate::support::pairing::{CLAIMS, INVITE, claim, claim_status, submit_claim};
use crate::support::{SEED, TestNode, TestVault, VAULT, in_time, post};

/// The vault gets the claim and decides on it, and the agent polls the decision at `node`.
async fn decided(vault: &mut TestVault, node: &TestNode, (claim_id, phrase): &(String, String), action: &str) {
    let shown = vault.expect("pairing_claim").await;
    assert_eq!((&shown["verification_phrase"], &shown["status"]), (&json!(phrase), &json!("pending")), "{shown}");
    assert_eq!(claim_status(node.public, claim_id).await, json!({"status": "pending", "vault_id": VAULT}));
    let result = json!({"claim_id": shown["claim_id"], "action": action, "agent_id": "vps_1", "vault_id": VAULT});
    vault.send_frame("pairing_result", result).await;
    let mut decided = vault.next().await;
    while decided["type"] == "pairing_claim" {
        // A claim that is submitted while its vault registers may come twice.
        assert_eq!(decided["payload"]["claim_id"], shown["claim_id"]);
        decided = vault.next().await;
    }
    assert_eq!(decided["type"], "ack", "{decided}");
    let ended = decided["payload"]["status"].clone();
    let status = in_time("the agent gets the decision", async {
        loop {
            let status = claim_status(node.public, claim_id).await;
            if status["status"] != "pending" {
                return status;
            }
        }
    });
    assert_eq!(status.await, json!({"status": ended, "agent_id": "vps_1", "vault_id": VAULT}));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_vault_in_another_region_decides_on_a_claim_and_the_agent_can_poll_every_node() {
    let regions = federated_clusters(&[2, 2], &[]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    let mut vault = TestVault::registered(eu[1].public, VAULT, SEED).await;
    for (action, polled) in [("approve", 0), ("deny", 1)] {
        let claimed = submit_claim(us[1].public, &claim(SEED, now(), json!({"vault_id": VAULT}))).await;
        decided(&mut vault, &us[polled], &claimed, action).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_claim_waits_in_the_region_where_its_vault_last_registered() {
    let regions = federated_clusters(&[1, 2], &[]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    let mut vault = TestVault::registered(eu[1].public, VAULT, SEED).await;
    vault.send_frame("unregister", json!({"vault_id": VAULT})).await;
    vault.close().await;
    let claimed = submit_claim(us[0].public, &claim(SEED, now(), json!({"vault_id": VAULT}))).await;
    let mut vault = TestVault::registered(eu[0].public, VAULT, SEED).await;
    decided(&mut vault, &us[0], &claimed, "approve").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_older_agent_that_names_no_vault_is_found_by_its_invite_in_another_region() {
    let regions = federated_clusters(&[1, 1], &[]).await;
    let (us, eu) = (&regions[0], &regions[1]);
    let mut vault = TestVault::registered(eu[0].public, VAULT, SEED).await;
    let invite = json!({"invite_id": INVITE, "vault_id": VAULT});
    post(eu[0].public, "/v1/invites/register", &invite).await.expect(200);
    let claimed = submit_claim(us[0].public, &claim(SEED, now(), json!({"agent_version": "0.2.0"}))).await;
    decided(&mut vault, &us[0], &claimed, "approve").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_agent_gets_an_error_at_once_if_the_relay_of_its_vault_fails() {
    let (node, [mut link]) = FakeCluster::linked_node([&mut FakeCluster::listen().await]).await;
    let sent = claim(SEED, now(), json!({"vault_id": VAULT}));
    let failing_relay = async {
        let (ask, body) = link.next().await;
        assert!(matches!(body, Body::Locate(_)), "{body:?}");
        link.reply(ask, located());
        let (ask, body) = link.next().await;
        assert!(matches!(body, Body::PairingClaim(_)), "{body:?}");
        link.reply(ask, reply::Body::Failed("the store has failed".to_owned()));
    };
    let (answer, ()) = tokio::join!(post(node.public, CLAIMS, &sent), failing_relay);
    let error = answer.expect(503)["error"].as_str().unwrap().to_owned();
    assert!(error.starts_with("The relay of the vault's region cannot be reached"), "{error}");
}
