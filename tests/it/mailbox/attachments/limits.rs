//! The limits that apply to an attachment, and those that do not.

use super::*;
use crate::admission::{SECRET, token};
use crate::support::admin::printed;
use crate::support::application::handshake;
use crate::support::backends::{apply, on_both_backends};
use crate::support::{Socket, until};

#[apply(on_both_backends)]
#[tokio::test]
async fn a_file_uses_neither_the_room_of_a_mailbox_nor_the_rate_of_messages() {
    let small = [("RELAY_MAX_STORAGE_PER_USER", "9000"), ("RELAY_MAX_BLOBS_PER_USER", "2"), ("RELAY_RATE_LIMIT", "1")];
    let node = TestNode::start(&small).await;
    upload(node.public, 0..10).await;
    ask_as(node.public, OWNER, &finish(&[BOB])).await;
    user(node.public, OWNER).await.store("pointer", &proven_id(BOB), b"the key").await;
    download(node.public, 0..10).await;
    let metrics = &node.node().metrics.mailbox;
    assert_eq!((metrics.attachments.get(), metrics.attachment_bytes.get()), (1, 10 * CHUNK_BYTES as u64));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_later_file_of_a_chain_leaves_the_room_to_the_one_that_was_refused() {
    let node = TestNode::start(&[("RELAY_MAX_STORAGE_BYTES", "1400000"), ("RELAY_FAIR_SHARING", "false")]).await;
    let mut owner = user(node.public, OWNER).await;
    let chained = |name, index, chain| with(store(index), json!({"attachment_id": id(name), "chain": chain}));
    owner.send("first", &chained('a', 0, "start"), &vec![0; 800_000]).await;
    owner.send("second", &chained('a', 1, "continue"), &vec![0; 800_000]).await;
    owner.send("later", &chained('b', 0, "continue"), &chunk(0)).await;
    owner.expect_stored("first").await;
    owner.expect_refusal("second", "node_full").await;
    owner.expect_refusal("later", "out_of_order").await;
    assert_eq!(node.count_blobs(), 1);
    ask(&mut owner, &chained('b', 0, "start"), &chunk(0)).await;
}

#[tokio::test]
async fn small_chunks_and_searches_count_against_the_rate_of_the_address() {
    let node = TestNode::start(&[("RELAY_ADDRESS_RATE_LIMIT", "1"), ("RELAY_RATE_LIMIT", "1")]).await;
    let mut owner = user(node.public, OWNER).await;
    ask(&mut owner, &store(0), b"small").await;
    owner.is_refused(&store(1), b"small", "rate_limited").await;
    owner.is_refused(&fetch(1), b"", "rate_limited").await;
    ask(&mut owner, &store(1), &chunk(1)).await;
    assert_eq!(answer(&mut owner, &fetch(1), b"").await.1, chunk(1));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_setting_limits_the_size_of_a_file_however_it_is_cut() {
    let node = TestNode::start(&[("RELAY_MAX_ATTACHMENT_BYTES", "1000000")]).await;
    let greeting = Application::attempt(node.public, proof(OWNER)).await.expect("HandshakeAck").await.payload;
    assert_eq!(greeting["limits"]["attachment_bytes"], 1_000_000);
    upload(node.public, 0..50).await;
    user(node.public, OWNER).await.is_refused(&store(50), &chunk(50), "too_large").await;

    let mut cheat = user(node.public, CAROL).await;
    for index in 0..4 {
        ask(&mut cheat, &store(index), &vec![0; 1_000_000 / (index as usize + 1)]).await;
    }
    cheat.is_refused(&store(4), &vec![0; 200_000], "too_large").await;

    let closed = TestNode::start(&[("RELAY_MAX_ATTACHMENT_BYTES", "0")]).await;
    user(closed.public, OWNER).await.is_refused(&store(0), b"", "unsupported").await;
}

#[tokio::test]
async fn requests_past_the_fixed_limits_are_refused() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "2MiB")]).await;
    let mut owner = user(node.public, OWNER).await;
    let group =
        |size| with(finish(&[]), json!({"recipient_ids": Vec::from_iter((0..size).map(|n| format!("{n:064}")))}));
    for (request, reason) in [
        (store(1 << 24), "too_large"),
        (store(u64::MAX), "too_large"),
        (fetch(u64::MAX), "not_found"),
        (group(1), "not_found"),
        (group(0), "malformed"),
        (group(1001), "too_large"),
        (with(group(1), json!({"recipient_ids": ["bob"]})), "malformed"),
        (with(release(), json!({"recipient_id": "bob"})), "malformed"),
        (with(store(0), json!({"attachment_id": "photo.jpg"})), "malformed"),
    ] {
        owner.is_refused(&request, b"", reason).await;
    }
    owner.is_refused(&store(0), &vec![0; (1 << 20) + 129], "too_large").await;
    ask(&mut owner, &store(0), &vec![0; (1 << 20) + 128]).await;
    ask(&mut owner, &group(1000), b"").await;
    Application::idle(node.public, handshake(&id('a'))).await.is_refused(&store(0), b"", "not_owner").await;

    let mut sealed = Application::attempt_over_noise(node.public, proof(BOB)).await;
    sealed.backlog().await;
    sealed.is_refused(&fetch(0), b"", "too_large").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_file_counts_against_its_subject_and_leaves_the_end_of_the_store_to_others() {
    for (limit, reason) in
        [("RELAY_SUBJECT_MAX_STORAGE_BYTES", "subject_quota"), ("RELAY_MAX_STORAGE_BYTES", "node_full")]
    {
        let node = TestNode::start(&[SECRET, (limit, "1MiB")]).await;
        let connect = async |subject, seed| {
            let socket = Socket::open(node.public, &format!("/?access_token={}", token(subject)), None).await.unwrap();
            let mut client = Application::attempt_on(socket, proof(seed)).await;
            assert!(client.next().await.payload["limits"]["attachment_bytes"].as_u64().unwrap() <= 1 << 20);
            client.backlog().await;
            client
        };
        let (mut owner, large) = (connect("owner", OWNER).await, vec![0; 900_000]);
        ask(&mut owner, &store(0), &large).await;
        owner.is_refused(&store(1), &large[..if reason == "node_full" { 100_000 } else { 200_000 }], reason).await;
        connect("other", CAROL).await.store("m", &id('b'), &large[..100_000]).await;
    }
}

#[tokio::test]
async fn a_reader_may_ask_for_more_than_its_send_queue_and_the_memory_budget_hold() {
    let node = TestNode::start(&[("RELAY_SEND_QUEUE_BYTES", "1100000"), ("RELAY_TRANSIT_BYTES", "8MiB")]).await;
    let (mut client, large) = (user(node.public, OWNER).await, vec![7; 1_000_000]);
    ask(&mut client, &store(0), &large).await;
    for number in 0..100 {
        client.send(&number.to_string(), &fetch(0), b"").await;
    }
    for number in 0..100 {
        let frame = client.expect("AttachmentChunk").await;
        assert!(frame.id == number.to_string() && frame.contents == large);
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn the_operator_sees_what_attachments_take() {
    let node = TestNode::start(&[]).await;
    upload(node.public, 0..10).await;
    for command in ["status", "mailboxes"] {
        let shows = async || printed(node.node().admin, &[command]).await.contains("KiB in 1 attachment\n");
        until_async("the attachment is counted", shows).await;
    }
}

#[tokio::test]
async fn the_setting_shortens_the_life_of_attachments_only() {
    let node = TestNode::start(&[("RELAY_ATTACHMENT_TTL_SECS", "1"), ("RELAY_CLEANUP_INTERVAL", "1")]).await;
    let mut owner = user(node.public, OWNER).await;
    owner.store("pointer", &proven_id(BOB), b"the key").await;
    ask(&mut owner, &store(0), b"brief").await;
    ask(&mut owner, &with(store(1), json!({"ttl_secs": 3600})), b"as brief").await;
    until("the chunks have expired", || node.count_blobs() == 1).await;
    is_gone(node.public).await;
}
