//! Transfers over lines that are slow, break or freeze, and files that are given up halfway.

use rustix::process::{Signal, kill_process};

use super::{Shell, ended, interrupted};
use crate::support::node::TestNode;
use crate::support::process::pid;
use crate::support::tcp_proxy::TcpProxy;
use crate::support::until;

const SEND: &str = "exec waystation send --key alice.key --file photo $BOB";

/// Starts a node behind a proxy, and a shell with a photo of six chunks that connects through the proxy.
pub(super) async fn behind_proxy() -> (TestNode, TcpProxy, Shell, Vec<u8>) {
    let node = TestNode::start(&[]).await;
    let proxy = TcpProxy::start(&[node.public]).await;
    let shell = Shell::new(proxy.address).await;
    let photo = shell.random_file("photo", 3_000_000);
    (node, proxy, shell, photo)
}

/// Starts to send the photo, and returns when its first two chunks are stored and the line carries no more.
async fn start_stalled_upload(node: &TestNode, proxy: &TcpProxy, shell: &Shell) -> tokio::process::Child {
    proxy.stall_after(1_200_000);
    let sender = shell.start(SEND);
    until("two chunks are stored", || proxy.has_stalled() && node.count_blobs() == 2).await;
    sender
}

/// Leaves the saved chunks only on disk, as a run does that has had to make room.
async fn discard_at_relay(node: &TestNode, shell: &Shell) {
    shell.succeeds(&format!("waystation receive --key bob.key --discard incomplete --url ws://{}", node.public)).await;
}

#[tokio::test]
async fn an_upload_and_a_download_go_on_where_their_connection_broke() {
    let (node, proxy, shell, photo) = behind_proxy().await;
    let sender = start_stalled_upload(&node, &proxy, &shell).await;
    // No connection carries enough for the whole photo.
    proxy.stall_after(2_600_000);
    proxy.cut();
    assert_eq!((ended(sender).await.code, node.count_blobs()), (Some(0), 6));

    let proxy = TcpProxy::start(&[node.public]).await;
    proxy.stall_after(1_900_000);
    let receiver = shell.start(&format!("waystation receive --key bob.key --url ws://{}", proxy.address));
    until("the download stalls", || proxy.has_stalled()).await;
    proxy.cut();
    assert!(ended(receiver).await.stdout == photo);
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn a_frozen_node_is_left_for_the_next() {
    let (node, proxy, mut shell, photo) = behind_proxy().await;
    shell.set("WAYSTATION_URL", &format!("ws://{},ws://{}", proxy.address, node.public));
    let sent = ended(start_stalled_upload(&node, &proxy, &shell).await).await;
    assert!(sent.code == Some(0) && sent.stderr.contains("no answer from the relay"), "{}", sent.stderr);
    assert!(shell.run(&format!("waystation receive --key bob.key --url ws://{}", node.public)).await.stdout == photo);
}

#[tokio::test]
async fn a_slow_line_is_not_taken_for_a_frozen_node() {
    let (node, proxy, shell, _) = behind_proxy().await;
    let photo = shell.random_file("photo", 500_000);
    shell.succeeds(&format!("{SEND} --url ws://{}", node.public)).await;
    // The one chunk takes 25 seconds in either direction, which is longer than a silent node is waited for.
    proxy.throttle(20_000);
    let (sent, received) = tokio::join!(shell.run(SEND), shell.run("waystation receive --key bob.key --count 1"));
    assert_eq!((sent.code, sent.stderr + &received.stderr), (Some(0), String::new()));
    assert!(received.stdout == photo);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_attachment_crosses_a_line_of_64_kbit_in_both_directions() {
    let (node, proxy, shell, _) = behind_proxy().await;
    let (attach, photo) = ("waystation send --key alice.key --attach photo $BOB", shell.random_file("photo", 200_000));
    shell.succeeds(&format!("{attach} --url ws://{}", node.public)).await;
    // The one chunk is one frame, which takes 25 seconds.
    proxy.throttle(8_000);
    let (sent, received) = tokio::join!(shell.run(attach), shell.run("waystation receive --key bob.key --count 1"));
    assert_eq!((sent.code, received.code, sent.stderr + &received.stderr), (Some(0), Some(0), String::new()));
    assert!(received.stdout == photo);
}

#[tokio::test]
async fn an_interrupted_file_is_withdrawn() {
    let (node, proxy, shell, _) = behind_proxy().await;
    let sent = interrupted(start_stalled_upload(&node, &proxy, &shell).await).await;
    assert!(sent.code == Some(1) && sent.stderr.contains("interrupted"), "{}", sent.stderr);
    let received = shell.run(&format!("waystation receive --key bob.key --url ws://{}", node.public)).await;
    assert_eq!((received.code, received.stdout.len(), &received.stderr[..]), (Some(0), 0, ""));
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn the_chunks_of_a_killed_sender_stay_until_they_are_discarded() {
    let (node, proxy, shell, _) = behind_proxy().await;
    let sender = start_stalled_upload(&node, &proxy, &shell).await;
    kill_process(pid(&sender), Signal::KILL).unwrap();
    let receive = format!("waystation receive --key bob.key --url ws://{}", node.public);
    let received = shell.run(&receive).await;
    assert!(received.stderr.contains("is incomplete (1.05 MB of 3.00 MB)"), "{}", received.stderr);
    assert_eq!((received.code, received.stdout.len(), node.count_blobs()), (Some(75), 0, 2));
    shell.succeeds(&format!("{receive} --discard incomplete")).await;
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn a_file_is_not_split_between_the_directories_of_two_runs() {
    for first in ["--output first", "--output used", "--output first --follow --count 1"] {
        let (node, proxy, shell, _) = behind_proxy().await;
        let receive = format!("waystation receive --key bob.key --url ws://{}", node.public);
        shell.send_to_bob("earlier").await;
        shell.succeeds(&format!("{receive} --output used")).await;
        let sender = start_stalled_upload(&node, &proxy, &shell).await;
        shell.succeeds("echo meanwhile | waystation send --key carol.key $BOB").await;
        assert_eq!(shell.run(&format!("{receive} {first} | xargs cat")).await.stdout, b"meanwhile\n");

        proxy.stall_after(usize::MAX);
        proxy.cut();
        assert_eq!(ended(sender).await.code, Some(0));
        shell.succeeds(&format!("cmp photo $({receive} --output second)")).await;
        assert_eq!(node.count_blobs(), 0, "{first}");
    }
}

#[tokio::test]
async fn a_saved_download_goes_on_where_its_connection_broke() {
    let (node, proxy, shell, _) = behind_proxy().await;
    shell.succeeds(&format!("{SEND} --url ws://{}", node.public)).await;
    proxy.break_after(1_900_000);
    shell.succeeds("cmp photo $(waystation receive --key bob.key --output inbox)").await;
    assert_eq!(node.count_blobs(), 0);
}

#[tokio::test]
async fn saved_chunks_stay_until_their_file_is_whole_withdrawn_discarded_or_abandoned() {
    for end in ["whole", "whole from disk", "withdrawn", "changed", "discarded", "abandoned"] {
        let (node, proxy, shell, _) = behind_proxy().await;
        let sender = start_stalled_upload(&node, &proxy, &shell).await;
        let save = format!("waystation receive --key bob.key --output inbox --url ws://{}", node.public);
        shell.fails(&save, 75, "is incomplete (1.05 MB of 3.00 MB)").await;
        assert_eq!(node.count_blobs(), 2);
        if end == "whole from disk" || end == "abandoned" {
            discard_at_relay(&node, &shell).await;
        }
        match end {
            "whole" | "whole from disk" => {
                proxy.stall_after(usize::MAX);
                proxy.cut();
                shell.succeeds(&format!("cmp photo $({save} --follow --count 1) && rm inbox/*/*")).await;
            }
            "changed" => {
                shell.random_file("photo", 3_000_000);
                proxy.cut();
                assert!(ended(sender).await.stderr.contains("has changed"));
            }
            "withdrawn" => drop(interrupted(sender).await),
            "discarded" => drop(shell.succeeds(&format!("{save} --discard incomplete")).await),
            _ => drop(shell.succeeds("touch -d '31 days ago' inbox/.*.part").await),
        }
        assert_eq!(shell.succeeds(&format!("{save} && find inbox -type f")).await, "", "{end}");
        assert_eq!(node.count_blobs(), 0, "{end}");
    }
}

#[tokio::test]
async fn saved_chunks_are_neither_discarded_nor_abandoned_while_a_node_is_away() {
    let nodes = TestNode::cluster(2, &[]).await;
    let proxy = TcpProxy::start(&[nodes[0].public]).await;
    let shell = Shell::new(proxy.address).await;
    shell.random_file("photo", 3_000_000);
    let _sender = start_stalled_upload(&nodes[0], &proxy, &shell).await;
    let save = format!("waystation receive --key bob.key --output inbox --url ws://{}", nodes[0].public);
    shell.fails(&save, 75, "is incomplete").await;
    discard_at_relay(&nodes[0], &shell).await;
    shell.succeeds("touch -d '31 days ago' inbox/.*.part").await;
    nodes[0].block(&nodes[1]);
    nodes[0].view_is(1).await;
    shell.fails(&format!("{save} --discard incomplete"), 75, "").await;
    shell.succeeds("test -s inbox/.*.part").await;
}

#[tokio::test]
async fn a_sender_gives_up_when_the_relay_stays_away() {
    let (node, proxy, shell, _) = behind_proxy().await;
    proxy.stall_after(1_200_000);
    let sender = shell.start(&format!("{SEND} --retry-for 1s"));
    until("the upload stalls", || proxy.has_stalled()).await;
    drop((node, proxy));
    let sent = ended(sender).await;
    assert!(sent.code == Some(1) && sent.stderr.contains("cannot send photo: ws://"), "{}", sent.stderr);
}
