//! Files of which some chunks are on a node that has died, or has lost them.

use std::net::SocketAddr;

use rustix::process::{Signal, kill_process};
use tokio::process::Child;

use super::{Shell, ended};
use crate::support::process::pid;
use crate::support::tcp_proxy::TcpProxy;
use crate::support::{TestNode, until};

const SEND: &str = "waystation send --key alice.key --retry-for 3s $BOB";
const RECEIVE: &str = "waystation receive --key bob.key";

/// Sends a photo through a proxy, which stalls after two of its three chunks.
async fn stalled_at(node: &TestNode, shell: &Shell, input: &str) -> (TcpProxy, Child) {
    let proxy = TcpProxy::start(&[node.public]).await;
    shell.random_file("photo", 700_000);
    proxy.stall_after(600_000);
    let sender = shell.start(&format!("exec {SEND} --url ws://{} {input}", proxy.address));
    until("two chunks are stored", || proxy.has_stalled() && node.count_blobs() == 2).await;
    (proxy, sender)
}

/// Leads the proxy's connections to another node, and lets them carry everything.
fn go_on_at(proxy: &TcpProxy, node: SocketAddr) {
    proxy.stall_after(usize::MAX);
    proxy.move_to(node);
}

#[tokio::test]
async fn a_file_starts_over_when_its_first_node_has_died() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    let shell = Shell::new(nodes[0].public).await;
    let (proxy, sender) = stalled_at(&nodes[1], &shell, "--attach photo").await;
    nodes[0].block(&nodes[1]);
    go_on_at(&proxy, nodes[0].public);
    nodes.remove(1).kill();
    let sent = ended(sender).await;
    assert!(sent.code == Some(0) && sent.stderr.contains("starts over"), "{}", sent.stderr);
    // The backlog is incomplete while the other node is away.
    shell.fails(&format!("{RECEIVE} --output inbox"), 75, "").await;
    shell.succeeds("cmp photo inbox/*/photo").await;
}

#[tokio::test]
async fn a_message_starts_over_when_the_node_with_its_first_chunks_is_down() {
    let ((node, shell), first) = (Shell::at_new_node(&[]).await, TestNode::start(&[]).await);
    let (proxy, photo) = (TcpProxy::start(&[first.public]).await, shell.random_file("photo", 3_000_000));
    // The fifth chunk is sent only when the first has been confirmed.
    proxy.stall_after(2_300_000);
    let sender = shell.start(&format!("{SEND} --file photo --url ws://{},ws://{}", proxy.address, node.public));
    until("the upload stalls", || proxy.has_stalled()).await;
    proxy.disconnect();
    let sent = ended(sender).await;
    assert!(sent.code == Some(0) && sent.stderr.contains("starts over"), "{}", sent.stderr);
    assert!(shell.run(RECEIVE).await.stdout == photo);
}

#[tokio::test]
async fn a_message_starts_over_when_a_balancer_leads_to_another_store() {
    for input in ["--file photo", "< <(cat photo)"] {
        let ((node, shell), first) = (Shell::at_new_node(&[]).await, TestNode::start(&[]).await);
        let (proxy, photo) = (TcpProxy::start(&[first.public]).await, shell.random_file("photo", 3_000_000));
        proxy.stall_after(2_300_000);
        let sender = shell.start(&format!("{SEND} --url ws://{} {input}", proxy.address));
        until("the upload stalls", || proxy.has_stalled()).await;
        go_on_at(&proxy, node.public);
        let sent = ended(sender).await;
        assert!(sent.code == Some(0) && sent.stderr.contains("starts over"), "{}", sent.stderr);
        assert!(shell.run(RECEIVE).await.stdout == photo);
    }
}

#[tokio::test]
async fn a_message_and_a_reply_get_through_a_bad_line_to_nodes_that_take_turns() {
    for is_reply in [false, true] {
        let ((node, shell), other) = (Shell::at_new_node(&[]).await, TestNode::start(&[]).await);
        let (proxy, photo) =
            (TcpProxy::start(&[node.public, other.public]).await, shell.random_file("photo", 3_000_000));
        // Each connection lasts until its first chunk is confirmed, and none carries the whole photo.
        proxy.break_after(2_300_000);
        let alice = shell.id("alice").await;
        let line = match is_reply {
            true => format!(
                "waystation send --key bob.key {alice} </dev/null && \
                 waystation receive --key alice.key --count 1 --reply --exec 'cat photo'"
            ),
            false => "waystation send --key alice.key --file photo $BOB".to_owned(),
        };
        shell.succeeds(&format!("{line} --url ws://{}", proxy.address)).await;
        let fetch = async |at: &TestNode| shell.run(&format!("{RECEIVE} --url ws://{}", at.public)).await.stdout;
        assert!(fetch(&node).await == photo || fetch(&other).await == photo, "no store has the whole photo");
    }
}

#[tokio::test]
async fn a_file_starts_over_and_a_stream_fails_when_chunks_are_lost() {
    for (input, code, blobs) in [("--attach photo", 0, 3 + 2), ("--attach <(cat photo)", 1, 0)] {
        // The second node knows nothing of the first, and so is sure that the chunks do not exist.
        let ((node, shell), first) = (Shell::at_new_node(&[]).await, TestNode::start(&[]).await);
        let (proxy, sender) = stalled_at(&first, &shell, input).await;
        go_on_at(&proxy, node.public);
        let sent = ended(sender).await;
        assert!(sent.stderr.contains("cannot find all of its chunks"), "{}", sent.stderr);
        assert_eq!((sent.code, node.count_blobs()), (Some(code), blobs));
        shell.succeeds(&format!("{RECEIVE} | cmp - {}", if code == 0 { "photo" } else { "/dev/null" })).await;
    }
}

#[tokio::test]
async fn a_later_run_announces_no_finished_upload_that_has_been_lost() {
    let ((node, shell), first) = (Shell::at_new_node(&[]).await, TestNode::start(&[]).await);
    let photo = shell.random_file("photo", 300_000);
    // The proxy leads the upload to the first node, and the pointer to a port that never answers.
    let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = TcpProxy::start(&[first.public, mute.local_addr().unwrap()]).await;
    let send = format!("exec {SEND} --attach photo --url ws://{}", proxy.address);
    let sender = shell.start(&send);
    let _pointer = mute.accept().await.unwrap();
    until("the upload is finished", || first.count_blobs() == 2 + 1).await;
    kill_process(pid(&sender), Signal::KILL).unwrap();
    ended(sender).await;
    proxy.move_to(node.public);
    shell.fails(&send, 0, "starts over").await;
    assert!(shell.run(RECEIVE).await.stdout == photo);
}

#[tokio::test]
async fn a_file_whose_end_is_away_stays_and_holds_back_no_later_message() {
    let nodes = TestNode::cluster(2, &[]).await;
    let shell = Shell::new(nodes[0].public).await;
    // The new connections of the upload and of the pointer lead to the second node and to the first.
    let (proxy, sender) = stalled_at(&nodes[0], &shell, "--attach photo").await;
    until("a connection waits for the pointer", || proxy.connections().open == 2).await;
    proxy.forward_to(&[nodes[1].public, nodes[0].public]);
    proxy.cut();
    assert_eq!(ended(sender).await.code, Some(0));
    nodes[0].block(&nodes[1]);
    nodes[0].view_is(1).await;
    for output in ["", "--exec 'cat >got; cat got'", "--output inbox | xargs cat"] {
        shell.send_to_bob("text").await;
        let received = shell.fails(&format!("{RECEIVE} --retry-for 0 {output}"), 75, "stays at the relay").await;
        assert_eq!(received.stdout, b"text\n", "{output}");
    }
    nodes[0].unblock(&nodes[1]);
    shell.succeeds(&format!("{RECEIVE} --follow --count 1 --output inbox && cmp photo inbox/*/photo")).await;
}
