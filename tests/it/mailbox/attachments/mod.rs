//! Attachments, frame by frame. `shell/` and the library's tests send real files.

mod erasure;
mod limits;
mod moves;
mod releases;
mod upgrade;
mod uploads;

use std::net::SocketAddr;
use std::ops::Range;

use serde_json::{Value, json};

use crate::support::application::Application;
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::{TestNode, id, until_async};

const OWNER: u8 = 1;
const BOB: u8 = 2;
const CAROL: u8 = 3;
const CHUNK_BYTES: usize = 20_000;

async fn user(node: SocketAddr, seed: u8) -> Application {
    Application::idle(node, with(proof(seed), json!({"send_only": true}))).await
}

/// Builds a request about the one attachment of a test.
fn request(kind: &str, members: Value) -> Value {
    with(json!({"type": format!("Attachment{kind}"), "owner_id": proven_id(OWNER), "attachment_id": id('f')}), members)
}

fn store(index: u64) -> Value {
    request("Store", json!({"index": index}))
}

fn fetch(index: u64) -> Value {
    request("Fetch", json!({"index": index}))
}

fn finish(recipients: &[u8]) -> Value {
    request("Finish", json!({"recipient_ids": recipients.iter().copied().map(proven_id).collect::<Vec<_>>()}))
}

fn release() -> Value {
    request("Release", json!({}))
}

fn chunk(index: u64) -> Vec<u8> {
    vec![index as u8; CHUNK_BYTES]
}

/// Returns the answer to a request. Like a client, it asks again while a link is still coming up.
async fn answer(client: &mut Application, request: &Value, contents: &[u8]) -> (Value, Vec<u8>) {
    let mut answer = Default::default();
    until_async("all stores answer", async || {
        client.send("r", request, contents).await;
        let frame = client.next().await;
        answer = (frame.payload, frame.contents);
        answer.0["reason"] != "unavailable"
    })
    .await;
    answer
}

async fn ask(client: &mut Application, request: &Value, contents: &[u8]) {
    let (answer, _) = answer(client, request, contents).await;
    assert_eq!(answer["status"], "Stored", "{answer}");
}

async fn ask_as(node: SocketAddr, seed: u8, request: &Value) {
    ask(&mut user(node, seed).await, request, b"").await;
}

async fn upload(node: SocketAddr, chunks: Range<u64>) {
    let mut owner = user(node, OWNER).await;
    for index in chunks {
        ask(&mut owner, &store(index), &chunk(index)).await;
    }
}

async fn download(node: SocketAddr, chunks: Range<u64>) {
    let mut reader = user(node, BOB).await;
    for index in chunks {
        let (answer, contents) = answer(&mut reader, &fetch(index), b"").await;
        assert!(answer["index"] == index && contents == chunk(index), "chunk {index}: {answer}");
    }
}

async fn is_gone(node: SocketAddr) {
    assert_eq!(answer(&mut user(node, BOB).await, &fetch(0), b"").await.0["reason"], "not_found");
}

fn are_empty<'a>(nodes: impl IntoIterator<Item = &'a TestNode>) -> bool {
    nodes.into_iter().all(|node| node.count_blobs() == 0)
}
