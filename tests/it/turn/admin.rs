//! TURN allocations as operators list and end them.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::Value;
use tokio::net::UdpSocket;
use tonic::Code;
use waystation::admin::proto::end_allocations_request::Which;
use waystation::admin::proto::{
    Allocation, EndAllocationsRequest, ListAllocationsRequest, NodeStatusRequest, Transport,
};
use waystation::security::turn_password::turn_password;

use crate::support::admin::{admin, printed, run};
use crate::support::free_address;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts, coturn_client};
use crate::support::{ELSEWHERE, Process, TestNode, until, until_async};

/// A client of this user that has an allocation, and its relayed address.
async fn allocated(ports: &TurnPorts, user: &str) -> (TurnClient, SocketAddr) {
    let username = format!("4000000000:{user}");
    let password = turn_password(TURN_SECRET.1.as_bytes(), &username);
    let mut client = TurnClient::with(ports.clients, &username, &password).await;
    let relayed = client.allocate().await.unwrap();
    (client, relayed)
}

/// All allocations, and in how many pages of `page_size` they come.
async fn allocations(node: &TestNode, page_size: u32, reveal_ids: bool) -> (Vec<Allocation>, usize) {
    let (mut client, mut all, mut page_token, mut pages) = (admin(node).await, Vec::new(), String::new(), 0);
    loop {
        let request = ListAllocationsRequest { page_size, page_token, reveal_ids };
        let page = client.list_allocations(request).await.unwrap().into_inner();
        all.extend(page.allocations);
        pages += 1;
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return (all, pages);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn allocations_are_listed_with_their_traffic_and_with_names_only_on_request() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET])).await;
    let (mut client, relayed) = allocated(&ports, "alice").await;
    let peer = UdpSocket::bind((ELSEWHERE, 0)).await.unwrap();
    client.permit(peer.local_addr().unwrap()).await.unwrap();
    client.reaches(&peer).await;

    let (revealed, _) = allocations(&node, 0, true).await;
    let lifetime_secs = revealed[0].lifetime_secs;
    assert!((1..=600).contains(&lifetime_secs), "{lifetime_secs}");
    let expected = Allocation {
        relayed: vec![relayed.to_string()],
        user: "alice".to_owned(),
        client: client.address().to_string(),
        transport: Transport::Udp.into(),
        lifetime_secs,
        in_use: true,
        to_peer_bytes: 5,
        to_client_bytes: 4,
    };
    assert_eq!(revealed, [expected]);

    let (hidden, _) = allocations(&node, 0, false).await;
    assert_eq!((&hidden[0].relayed, hidden[0].client.as_str()), (&revealed[0].relayed, ""));
    assert!(hidden[0].user.len() == 8 && hidden[0].user != "alice", "{hidden:?}");
    let status = admin(&node).await.node_status(NodeStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.allocations, status.allocations_in_use), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn allocations_are_listed_once_in_pages() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET])).await;
    assert_eq!(allocations(&node, 0, false).await, (Vec::new(), 1));
    let (mut clients, mut relayed) = (Vec::new(), BTreeSet::new());
    for _ in 0..7 {
        let (client, address) = allocated(&ports, "alice").await;
        clients.push(client);
        relayed.insert(address);
    }
    let expected: Vec<_> = relayed.iter().map(|address| vec![address.to_string()]).collect();
    for size in [1, 3, 7, 8] {
        let (listed, pages) = allocations(&node, size, false).await;
        assert_eq!(pages, 7usize.div_ceil(size as usize), "pages of {size}");
        assert_eq!(listed.into_iter().map(|allocation| allocation.relayed).collect::<Vec<_>>(), expected);
    }
    for page_token in ["nonsense".to_owned(), expected[0][0].clone(), format!("{}-00000000", expected[0][0])] {
        let request = ListAllocationsRequest { page_token, ..ListAllocationsRequest::default() };
        assert_eq!(admin(&node).await.list_allocations(request).await.unwrap_err().code(), Code::InvalidArgument);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs coturn's clients"]
async fn the_transport_of_each_client_is_listed() {
    let ports = TurnPorts::new();
    let files = TlsFiles::new(&Authority::new(), &["turn.example"]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let tls = [TURN_SECRET, ("RELAY_TURN_TLS_CERT", certificate.as_str()), ("RELAY_TURN_TLS_KEY", key.as_str())];
    let node = TestNode::start(&ports.with(&tls)).await;
    // With this many messages, the clients stay until the test ends them.
    let tcp = coturn_client(ports.clients, &["-t", "-y", "-n", "5000"]);
    let tls = coturn_client(ports.tls, &["-t", "-S", "-y", "-n", "5000"]);
    let expected = BTreeSet::from([Transport::Tcp as i32, Transport::Tls as i32]);
    let listed = until_async("clients over TCP and TLS are listed", async || {
        let listed = allocations(&node, 0, false).await.0;
        listed.iter().map(|allocation| allocation.transport).collect::<BTreeSet<_>>() == expected
    });
    tokio::select! {
        _ = futures::future::join(tcp, tls) => panic!("the clients have ended before they were listed"),
        () = listed => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ending_allocations_leaves_others_open() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET])).await;
    let (mut alice, _) = allocated(&ports, "alice").await;
    let (_again, _) = allocated(&ports, "alice").await;
    let (mut bob, relayed) = allocated(&ports, "bob").await;
    let (mut other, _) = allocated(&ports, "bob").await;
    let mut operator = admin(&node).await;
    let mut end = async |which| operator.end_allocations(EndAllocationsRequest { which }).await;

    let of_alice = Some(Which::User("alice".to_owned()));
    assert_eq!(end(of_alice.clone()).await.unwrap().into_inner().ended, 2);
    let of_bob = Some(Which::Relayed(relayed.to_string()));
    assert_eq!(end(of_bob.clone()).await.unwrap().into_inner().ended, 1);
    for gone in [of_alice, of_bob] {
        assert_eq!(end(gone).await.unwrap_err().code(), Code::NotFound);
    }
    for bad in [None, Some(Which::User(String::new())), Some(Which::Relayed("nonsense".to_owned()))] {
        assert_eq!(end(bad).await.unwrap_err().code(), Code::InvalidArgument);
    }

    let peer = UdpSocket::bind((ELSEWHERE, 0)).await.unwrap();
    let address = peer.local_addr().unwrap();
    for client in [&mut alice, &mut bob] {
        assert_eq!(client.permit(address).await, Err(437));
    }
    other.permit(address).await.unwrap();
    other.reaches(&peer).await;
    until("the relayed port is closed", || std::net::UdpSocket::bind(relayed).is_ok()).await;
    alice.allocate().await.unwrap();
}

#[tokio::test]
async fn listing_allocations_without_a_turn_server_is_an_error() {
    let node = TestNode::start(&[]).await;
    let refused = admin(&node).await.list_allocations(ListAllocationsRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(run(node.node().admin, &["allocations"]).await.status.code(), Some(1));
    assert!(printed(node.node().admin, &["status"]).await.contains("0 allocations, 0 in use"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_lists_and_ends_allocations() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[TURN_SECRET])).await;
    let address = node.node().admin;
    let (client, relayed) = allocated(&ports, "alice").await;
    let (_other, _) = allocated(&ports, "bob").await;
    let relayed = relayed.to_string();

    let table = printed(address, &["allocations"]).await;
    assert!(table.starts_with("RELAYED") && table.lines().count() == 3 && table.contains(&relayed), "{table}");
    assert!(!table.contains("alice") && !table.contains(&client.address().to_string()), "{table}");
    assert!(printed(address, &["allocations", "--limit", "1"]).await.contains("and more"));
    let lines = printed(address, &["allocations", "--reveal-ids", "--json"]).await;
    let listed: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let of_alice = listed.iter().find(|allocation| allocation["user"] == "alice").unwrap();
    assert_eq!((&of_alice["relayed"][0], &of_alice["transport"]), (&relayed.as_str().into(), &"udp".into()));

    let by_address = ["allocations", "end", "--relayed", relayed.as_str()];
    assert_eq!(printed(address, &by_address).await, "ended 1 allocation\n");
    assert_eq!(printed(address, &["--json", "allocations", "end", "--user", "bob"]).await, "{\"ended\":1}\n");
    assert_eq!(run(address, &by_address).await.status.code(), Some(1));
    for wrong in [&["end"][..], &["end", "--user", "bob", "--relayed", &relayed], &["--limit", "1", "end"]] {
        let arguments = [&["allocations"], wrong].concat();
        assert_eq!(run(address, &arguments).await.status.code(), Some(64), "{wrong:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ended_allocations_are_logged_without_the_name_of_the_user() {
    let (ports, address) = (TurnPorts::new(), free_address());
    let admin_address = address.to_string();
    let settings = [TURN_SECRET, ("RELAY_ADMIN_ADDR", admin_address.as_str()), ("RELAY_LOG_LEVEL", "info")];
    let mut process = Process::start_with_log(&ports.with(&settings)).await;
    let (_client, _) = allocated(&ports, "alice").await;
    let hashed: Value = serde_json::from_str(&printed(address, &["hash", "alice", "--json"]).await).unwrap();
    printed(address, &["allocations", "end", "--user", "alice"]).await;
    let logged = loop {
        let line = process.log_line().await.expect("the call is logged");
        if line.contains("EndAllocations") {
            break line;
        }
    };
    assert!(logged.contains(hashed["hash"].as_str().unwrap()) && !logged.contains("alice"), "{logged}");
}
