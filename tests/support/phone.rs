//! A vault without a socket, as on a phone: it polls and responds by HTTP, at any node.

use serde_json::{Value, json};

use super::mailbox::with;
use super::{Reply, SEED, TestNode, VAULT, post, registration};

pub async fn go_online(node: &TestNode) {
    post(node.public, &format!("/v1/mobile/vaults/{VAULT}/online"), &registration(VAULT, SEED)).await.expect(200);
}

/// Polls until requests come, and returns their ids.
pub async fn fetch(node: &TestNode) -> Vec<Value> {
    let polled = post(node.public, "/relay/poll", &registration(VAULT, SEED)).await.expect(200);
    polled["messages"].as_array().unwrap().iter().map(|request| request["request_id"].clone()).collect()
}

/// Answers the request `id` with `EjRW`.
pub async fn respond(node: &TestNode, id: &str) -> Reply {
    let body = with(registration(VAULT, SEED), json!({"request_id": id, "encrypted_payload": "EjRW"}));
    post(node.public, "/relay/respond", &body).await
}
