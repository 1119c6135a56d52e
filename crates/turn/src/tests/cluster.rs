//! Tests of decisions that depend on other nodes: quotas, redirects while draining, and closed addresses.

use stun_types::AddressFamily::{IPV4, IPV6};
use stun_types::attribute::{AlternateServer, Attribute as _, AttributeStaticType as _};
use stun_types::message::MessageWrite as _;
use turn_types::message::{ALLOCATE, CREATE_PERMISSION, REFRESH};

use super::messages::{Response, START, UDP, User, With, on_channel, request};
use super::nodes::{Linked, Nodes};
use super::support::{Sent, peer};
use crate::Transport;
use crate::nodes::PORTS_KEY;
use waystation_security::address_range::AddressRange;

#[test]
fn a_user_has_one_quota_in_the_whole_cluster() {
    let mut nodes = Nodes::with(4, |settings| settings.config.user_allocations = 3);
    let users = [1, 2, 3, 4].map(|port| User::new("alice", port));
    for (at, user) in (0..3).zip(&users) {
        nodes.allocate(at, user);
    }
    assert_eq!(nodes.ask(3, &users[3], ALLOCATE, &[UDP]).error(), Some(486));
    assert_eq!(nodes.ask(3, &User::new("bob", 5), ALLOCATE, &[UDP]).error(), None);

    nodes.ask(0, &users[0], REFRESH, &[With::Lifetime(0)]);
    assert_eq!(nodes.ask(3, &users[3], ALLOCATE, &[UDP]).error(), None);
    assert_eq!(nodes.ask(0, &users[0], ALLOCATE, &[UDP]).error(), Some(486));
    // A node dies. Its allocations count neither while it is silent, nor once it has left the view.
    nodes.0.remove(1);
    assert_eq!(nodes.ask(0, &users[0], ALLOCATE, &[UDP]).error(), None);
    nodes.ask(0, &users[0], REFRESH, &[With::Lifetime(0)]);
    nodes.gossip();
    assert_eq!(nodes.ask(0, &users[0], ALLOCATE, &[UDP]).error(), None);
}

/// All clients that request such credentials in the same second get the same ones.
#[test]
fn users_of_credentials_without_a_name_have_quotas_by_their_addresses_in_the_whole_cluster() {
    let mut nodes = Nodes::with(2, |settings| settings.config.user_allocations = 1);
    let [first, second] = [1, 2].map(|port| User::called((START + 60).to_string(), port));
    let elsewhere = second.clone().at([198, 51, 100, 2]);
    nodes.allocate(0, &first);
    assert_eq!(nodes.ask(1, &second, ALLOCATE, &[UDP]).error(), Some(486));
    assert_eq!(nodes.ask(1, &elsewhere, ALLOCATE, &[UDP]).error(), None);
}

fn alternates(response: &Response) -> Vec<String> {
    let message = response.message();
    let servers = message.iter_attributes().filter(|(_, raw)| raw.get_type() == AlternateServer::TYPE);
    servers.map(|(_, raw)| AlternateServer::try_from(&raw).unwrap().server().to_string()).collect()
}

#[test]
fn a_draining_node_names_an_alternate_server_with_the_requested_family() {
    let (mut nodes, alice, bob) = (Nodes::new(3), User::new("alice", 1), User::new("bob", 2));
    let relay = nodes.allocate(0, &alice);
    nodes.ask(0, &alice, CREATE_PERMISSION, &[With::Peer(peer(1))]);
    nodes.0[0].node.shared.drain(true);
    nodes.0[1].node.shared.drain(true);
    nodes.gossip();

    let refused = nodes.ask(0, &bob, ALLOCATE, &[UDP]);
    assert_eq!(refused.error(), Some(300));
    assert_eq!(alternates(&refused), ["192.0.2.3:3478"], "clients differ in which of several addresses they take");
    let mut over_ipv6 = bob.clone();
    over_ipv6.client.address = "[2001:db8::9]:1".parse().unwrap();
    assert_eq!(alternates(&nodes.ask(0, &over_ipv6, ALLOCATE, &[UDP])), ["[2001:db8::3]:3478"]);
    let mut over_tcp = bob.clone();
    over_tcp.client.transport = Transport::Tcp;
    assert_eq!(alternates(&nodes.ask(0, &over_tcp, ALLOCATE, &[UDP])), ["192.0.2.3:3479"]);
    let token = [UDP, With::Token(7)];
    assert_eq!(nodes.ask(0, &bob, ALLOCATE, &token).error(), Some(508), "a token is for one node");
    // Without credentials a client learns of no other server.
    let unauthenticated = nodes.0[0].node.response(&bob, &request(ALLOCATE, &[UDP]).finish()).unwrap();
    assert_eq!((unauthenticated.error(), alternates(&unauthenticated).len()), (Some(401), 0));

    assert_eq!(nodes.ask(0, &alice, REFRESH, &[]).error(), None);
    assert_eq!(nodes.data_reaches(0, relay, peer(1)), [0]);
    nodes.0[2].node.shared.drain(true);
    nodes.gossip();
    assert_eq!(nodes.ask(0, &bob, ALLOCATE, &[UDP]).error(), Some(508));
}

/// Over TCP, and behind many NATs, the client comes from another port then.
#[test]
fn a_client_that_is_sent_to_another_node_can_sign_with_the_nonce_from_there() {
    let (mut nodes, mut alice) = (Nodes::new(2), User::new("alice", 1));
    nodes.0[0].node.shared.drain(true);
    nodes.gossip();
    let nonce = nodes.ask(0, &alice, ALLOCATE, &[UDP]).nonce().unwrap();
    let elsewhere = alice.clone().at([198, 51, 100, 2]);
    alice.client.address.set_port(2);
    for (user, error) in [(&elsewhere, Some(438)), (&alice, None)] {
        let signed = user.sign(request(ALLOCATE, &[UDP]), &nonce);
        let left = nodes.send(1, user, &signed);
        let [(1, Sent::ToClient(_, response))] = &left[..] else { panic!("{left:?}") };
        assert_eq!(response.error(), error);
    }
}

#[test]
fn another_node_is_named_only_if_it_has_the_family() {
    let mut nodes = Nodes::new(1);
    nodes.0.push(Linked::with(2, &[7], |settings| settings.public[1] = None));
    nodes.0[0].node.shared.drain(true);
    nodes.gossip();
    let alice = User::new("alice", 1);
    for (family, error) in [(IPV4, 300), (IPV6, 508)] {
        assert_eq!(nodes.ask(0, &alice, ALLOCATE, &[UDP, With::Family(family)]).error(), Some(error));
    }
    let mut over_ipv6 = alice;
    over_ipv6.client.address = "[2001:db8::9]:1".parse().unwrap();
    assert_eq!(nodes.ask(0, &over_ipv6, ALLOCATE, &[UDP]).error(), Some(508));
}

/// Gossip and links are closed to clients, whatever networks are allowed.
#[test]
fn no_client_reaches_the_gossip_and_link_ports_of_the_nodes() {
    let mut nodes = Nodes::with(2, |settings| settings.peers.allowed.push("10.0.0.0/24".parse().unwrap()));
    let alice = User::new("alice", 1);
    nodes.allocate(0, &alice);
    let internal = ["10.0.0.1:7401", "10.0.0.1:7403", "10.0.0.2:7400", "10.0.0.2:7401", "10.0.0.2:7403"];
    for (number, address) in (0x4000..).zip(internal) {
        nodes.0[0].node.bind(&alice, number, address.parse().unwrap());
        assert!(nodes.send(0, &alice, &on_channel(number, b"out")).is_empty(), "{address}");
    }
    nodes.0[0].node.bind(&alice, 0x5000, "10.0.0.2:80".parse().unwrap());
    assert_eq!(nodes.send(0, &alice, &on_channel(0x5000, b"out")).len(), 1);
}

#[test]
fn the_ports_of_another_node_stay_closed_where_its_machine_is_open() {
    let mut nodes = Nodes::with(2, |settings| {
        settings.peers.allowed.extend(["192.0.2.2", "10.0.0.0/24"].map(|text| text.parse::<AddressRange>().unwrap()));
    });
    let mut other = nodes.0[1].published();
    other.info.extras.insert(PORTS_KEY.to_owned(), "443 4001".to_owned());
    nodes.0[0].set_view(vec![other]);
    let alice = User::new("alice", 1);
    nodes.allocate(0, &alice);
    let peers =
        ["192.0.2.2", "10.0.0.2"].into_iter().flat_map(|ip| [443, 3478, 4001, 7401, 10_000].map(|port| (ip, port)));
    for (number, (ip, port)) in (0x4000..).zip(peers) {
        nodes.0[0].node.bind(&alice, number, (ip.parse::<std::net::IpAddr>().unwrap(), port).into());
        assert_eq!(
            nodes.send(0, &alice, &on_channel(number, b"out")).len(),
            usize::from(port == 10_000),
            "{ip}:{port}"
        );
    }
}

/// A redirect names an IP address, and the certificate is for a name.
#[test]
fn a_node_that_drains_makes_allocations_for_clients_over_tls() {
    let mut nodes = Nodes::new(2);
    nodes.0[0].node.shared.drain(true);
    nodes.gossip();
    for (port, transport, error) in [(1, Transport::Tcp, Some(300)), (2, Transport::Tls, None)] {
        let mut alice = User::new("alice", port);
        alice.client.transport = transport;
        assert_eq!(nodes.ask(0, &alice, ALLOCATE, &[UDP]).error(), error, "{transport:?}");
    }
}
