//! A database whose host name resolves to two addresses, of which the first is unresponsive or a former primary.

use std::net::SocketAddr;

use tempfile::NamedTempFile;

use super::copies::fail_over_without_fencing;
use super::machine::{Machine, answer, blobs, has, kill, store};
use crate::support::postgres::{NAME, PASSWORD, Server};
use crate::support::tcp_proxy::TcpProxy;
use crate::support::{Process, free_port};

/// The name `db.test`, with a proxy at each of its addresses.
struct Name {
    hosts: NamedTempFile,
    first: TcpProxy,
    _second: TcpProxy,
}

impl Name {
    async fn of(first: &Server, second: &Server) -> Self {
        let (hosts, port) = (NamedTempFile::new().unwrap(), free_port());
        std::fs::write(&hosts, "127.0.0.1 localhost db.test\n127.0.0.3 db.test\n").unwrap();
        let proxy = async |host, server: &Server| {
            let target = SocketAddr::from(([127, 0, 0, 1], server.port()));
            TcpProxy::start_at(([127, 0, 0, host], port).into(), &[target]).await
        };
        Self { hosts, first: proxy(1, first).await, _second: proxy(3, second).await }
    }

    /// Starts a node whose connect timeout is longer than any test, so that it cannot pass by waiting out a silent
    /// address.
    async fn start(&self, machine: &Machine) -> Process {
        let url =
            format!("postgres://{NAME}:{PASSWORD}@db.test:{}/{NAME}?connect_timeout=600", self.first.address.port());
        Process::start_with_hosts(self.hosts.path(), &machine.settings(&url, &[])).await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and PostgreSQL"]
async fn no_blob_waits_for_a_silent_address_of_the_database() {
    let (server, machine) = (Server::start(&[]), Machine::new());
    let name = Name::of(&server, &server).await;
    name.first.silence();
    let node = name.start(&machine).await;
    assert_eq!(answer(node.public, "stored").await, "Stored");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and PostgreSQL"]
async fn a_former_primary_at_the_first_address_of_a_name_is_passed_over_and_listed() {
    let (old, machine) = (Server::start(&[]), Machine::new());
    let new = old.standby();
    let name = Name::of(&old, &new).await;
    let node = name.start(&machine).await;
    store(&node, "before").await;
    fail_over_without_fencing(&old, &new, &machine).await;
    kill(node).await;

    // This node has an empty data directory and no other node to ask, so it knows nothing of the failover.
    let diskless = Machine::new();
    store(&name.start(&diskless).await, "diskless").await;
    assert_eq!(blobs(&old), "1");

    let node = name.start(&machine).await;
    store(&node, "restarted").await;
    has(&node, &["before", "diskless", "restarted"]).await;
    machine.lists("database_split", &format!("db.test:{} (127.0.0.1)", name.first.address.port())).await;
}
