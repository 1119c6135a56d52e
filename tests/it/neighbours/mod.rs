//! Noisy neighbours: one client cannot degrade a node for the other clients, and the operator can stop a client that
//! tries.

mod erasure;
mod incidents;
mod memory;
mod shares;
mod sizes;

use std::net::IpAddr;

use crate::support::application::Application;
use crate::support::mailbox::proof;
use crate::support::{TestNode, http};

async fn user(node: &TestNode, seed: u8) -> Application {
    Application::idle(node.public, proof(seed)).await
}

fn home(number: u8) -> IpAddr {
    IpAddr::from([127, 0, 0, number])
}

/// Posts a blob from the address `127.0.0.FROM` to a random mailbox, and returns the HTTP status.
async fn post(node: &TestNode, from: u8, bytes: usize) -> u16 {
    let path = format!("/v1/mailboxes/{:064x}", rand::random::<u128>());
    http(node.public, "POST", &path).from(home(from)).body(vec![0; bytes]).send().await.status.as_u16()
}

/// Posts until the store refuses, and returns the number of stored blobs.
async fn fill(node: &TestNode, from: u8, bytes: usize) -> usize {
    let mut stored = 0;
    loop {
        match post(node, from, bytes).await {
            201 => stored += 1,
            507 => return stored,
            other => panic!("{other}"),
        }
    }
}
