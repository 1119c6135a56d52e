//! The commands reach a node although its name has other addresses that are silent.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::Shell;
use crate::support::node::TestNode;

/// Listens at `address` with a queue that is full, so that the kernel ignores further connections.
async fn ignore_connections(address: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(address).unwrap();
    (socket.listen(0).unwrap(), TcpStream::connect(address).await.unwrap())
}

#[ignore = "needs root, to mount another /etc/hosts"]
#[tokio::test(flavor = "multi_thread")]
async fn silent_addresses_do_not_hide_the_last_address_of_a_name() {
    // The system prefers the addresses that are closest to 127.0.0.1.
    let node = TestNode::start(&[("RELAY_LISTEN_ADDR", "127.0.0.9:0"), ("RELAY_ADMIN_ADDR", "127.0.0.9:0")]).await;
    let (port, admin) = (node.public.port(), node.node().admin.port());
    let at = |host, port| SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), port));
    let _silent = [ignore_connections(at(2, port)).await, ignore_connections(at(2, admin)).await];
    let _hanging = TcpListener::bind(at(3, port)).await.unwrap();

    let shell = Shell::new(node.public).await;
    let hosts = [2, 3, 9].map(|host| format!("127.0.0.{host} relay.test\n")).concat();
    std::fs::write(shell.path("hosts"), hosts).unwrap();
    shell.id("alice").await;
    for line in [
        format!("echo hello | waystation send --url ws://relay.test:{port} --key alice.key $BOB"),
        format!("waystation admin --addr relay.test:{admin} status"),
    ] {
        shell.succeeds(&format!("unshare --mount sh -c 'mount --bind hosts /etc/hosts && {line}'")).await;
    }
    assert!(shell.bobs_mail().await.contains("hello"));
}
