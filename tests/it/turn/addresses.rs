//! Machines whose addresses come, change and go. Each test runs in a network namespace of its own, with no way out.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use waystation::observe::problems::Kind;
use waystation::observe::work::Work;

use crate::support::metrics::metric_is;
use crate::support::p2p::{connected, relay_id, with};
use crate::support::problems::{ends, keeps_failing, listed};
use crate::support::turn::{TURN_SECRET, TurnClient, TurnPorts};
use crate::support::{TestNode, until};

/// A node does not treat the ranges reserved for documentation as public, so the tests need real public addresses.
/// These addresses exist only inside the namespace.
const FIRST: IpAddr = IpAddr::V4(Ipv4Addr::new(11, 0, 1, 1));
const SECOND: IpAddr = IpAddr::V4(Ipv4Addr::new(11, 0, 2, 1));

/// The node serves TURN with its defaults, so clients reach it at [`SERVER`].
const SERVING: (&str, &str) = ("RELAY_TURN_EXTERNAL", "false");
const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 3478);

/// Reruns a test of this file in a new network namespace, checks that it passes, and returns false. Inside the
/// namespace, adds a network interface without an address and returns true.
fn is_in_own_network(test: &str) -> bool {
    const MARK: &str = "WAYSTATION_TEST_HAS_NETWORK";
    if std::env::var_os(MARK).is_some() {
        ["link set lo up", "link add card up type veth peer name cable", "link set cable up"].into_iter().for_each(ip);
        return true;
    }
    let mut again = Command::new("unshare");
    again.arg("-rn").arg(std::env::current_exe().unwrap()).env(MARK, "yes");
    let output = again.args(["--ignored", "--exact", &format!("turn::addresses::{test}")]).output().unwrap();
    let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(printed.contains("ok. 1 passed"), "{printed}{errors}");
    false
}

fn ip(line: &str) {
    assert!(Command::new("ip").args(line.split(' ')).status().unwrap().success(), "ip {line}");
}

/// Replaces the interface's address and the default route, as DHCP does.
fn lease(address: Option<IpAddr>) {
    ip("-4 address flush dev card");
    if let Some(address) = address {
        ip(&format!("address add {address}/24 dev card"));
        ip("route replace default dev card");
    }
}

async fn has_address(node: &TestNode, address: Option<IpAddr>) {
    let turn = node.node().turn.as_ref().unwrap();
    until("the node has followed the machine's address", || turn.public_ips() == [address, None]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and iproute2, to make a network namespace"]
async fn allocations_and_other_nodes_follow_the_address() {
    if !is_in_own_network("allocations_and_other_nodes_follow_the_address") {
        return;
    }
    let there = TurnPorts::new();
    let node = TestNode::start(&[SERVING, TURN_SECRET]).await;
    let other = node.join(&there.with(&[TURN_SECRET])).await;
    let (mut alice, mut bob) = (TurnClient::new(SERVER).await, TurnClient::new(there.clients).await);
    assert_eq!(alice.allocate().await, Err(508));
    let to_bob = bob.allocate().await.unwrap();
    let published = || other.node().turn.as_ref().unwrap().other_server().map(|server| server.ips);

    for address in [Some(FIRST), Some(SECOND), None, Some(FIRST)] {
        lease(address);
        has_address(&node, address).await;
        until("the other node knows", || published() == address.map(|ip| [Some(ip), None])).await;
        // This would be refused with 437 if the allocation at the former address had not ended.
        let allocated = alice.allocate().await;
        assert_eq!(allocated.map(|relayed| relayed.ip()), address.ok_or(508));
        let Ok(to_alice) = allocated else { continue };
        bob.permit_once_known(to_alice).await;
        alice.permit_once_known(to_bob).await;
        bob.send(to_alice, b"over the link").await;
        assert_eq!(alice.receive().await, (to_bob, b"over the link".to_vec()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and iproute2, to make a network namespace"]
async fn a_late_address_is_in_credentials_and_its_ports_are_closed() {
    if !is_in_own_network("a_late_address_is_in_credentials_and_its_ports_are_closed") {
        return;
    }
    let node = TestNode::start(&with(&[SERVING, TURN_SECRET, ("RELAY_TURN_P2P_CREDENTIALS", "true")])).await;
    listed(&node, Kind::TurnUnavailable).await;
    lease(Some(FIRST));
    has_address(&node, Some(FIRST)).await;
    ends(&node, Kind::TurnUnavailable).await;
    let given = connected(&node).await.turn_credentials(relay_id(&node), "anybody").await.unwrap();
    let own = SocketAddr::new(FIRST, SERVER.port());
    assert_eq!(given.uris[0], format!("turn:{own}"));

    let mut client = TurnClient::with(SERVER, &given.username, &given.password).await;
    client.allocate().await.unwrap();
    client.permit(own).await.unwrap();
    for port in [own.port(), 10_000] {
        client.send((FIRST, port).into(), b"there").await;
    }
    metric_is(node.public, r#"waystation_turn_dropped_total{reason="own_address"}"#, |count| count == 2.0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and iproute2, to make a network namespace"]
async fn a_set_address_that_the_machine_has_lost_is_a_problem_until_it_is_back() {
    if !is_in_own_network("a_set_address_that_the_machine_has_lost_is_a_problem_until_it_is_back") {
        return;
    }
    let public = FIRST.to_string();
    lease(Some(FIRST));
    let node = TestNode::start(&[SERVING, TURN_SECRET, ("RELAY_TURN_PUBLIC_IP", &public)]).await;
    let mut client = TurnClient::new(SERVER).await;
    lease(Some(SECOND));
    let detail = keeps_failing(&node, Work::Allocations, async || assert_eq!(client.allocate().await, Err(508))).await;
    assert!(detail.contains(&public) && !detail.contains("PORT_RANGE"), "{detail}");
    lease(Some(FIRST));
    assert_eq!(client.allocate().await.unwrap().ip(), FIRST);
    ends(&node, Kind::ServiceFailing).await;
}
