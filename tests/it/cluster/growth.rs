//! What clients do takes a few frames between nodes, however many nodes there are.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use waystation::domain::principal::Principal;

use crate::support::agent::envelope;
use crate::support::frames::{Cost, FrameBudget};
use crate::support::mailbox::proven_id;
use crate::support::p2p::{P2P, all_have_their_shares, relay_id, reserved};
use crate::support::{TestAgent, TestMailbox, TestNode, TestVault, until_async};

/// A frame to all of these exceeds the budget of any kind by far.
const NODES: usize = 12;

/// A new binding is first stored on three nodes. It then goes to each other node, and may also pass both ways between
/// those three and their upstream. Bindings that are made within moments share the frames that spread them.
const BINDING: Cost = &[("Bound", 4), ("BindingsSpread", 2 * (NODES - 1 + 3))];

const VISIT: Cost = &[("IndexUpdate", 6), ("BindingQuery", 4)];
const FIRST_PROOF: Cost = &[("IndexUpdate", 8), ("Claim", 4)];
const LATER_PROOF: Cost = &[("IndexUpdate", 4), ("Claim", 4)];
const FETCH: Cost = &[
    ("IndexUpdate", 16),
    ("BindingQuery", 4),
    ("MailWaiting", 1),
    ("MailHolds", 2),
    ("MailKnown", 2),
    ("MailMark", 2),
    ("MailAck", 2),
];

const REGISTRATION: Cost = &[("IndexUpdate", 18), ("Claim", 4), ("Announce", 4), ("Locate", 4)];
/// The former node withdraws the vault at all others, because the cluster has formed less than 20 seconds ago.
const HANDOVER: Cost = &[("Adopt", 2), ("Holds", 2), ("Deliver", 1), ("Withdraw", NODES - 1)];
const ABSENCE: Cost = &[("IndexUpdate", 6), ("Locate", 4)];

const RENDEZVOUS: Cost = &[("RendezvousCheck", 4), ("RendezvousPut", 3), ("RendezvousDiscover", 2)];

fn name(kind: u8, number: usize) -> String {
    format!("{kind:02x}{number:062x}")
}

/// A cluster whose frames are counted.
struct Counted<'a> {
    nodes: &'a [TestNode],
    budget: FrameBudget,
}

impl<'a> Counted<'a> {
    async fn new(nodes: &'a [TestNode]) -> Self {
        Self { nodes, budget: FrameBudget::of(nodes).await }
    }

    /// Runs an operation once at each node, which it gets with the node's number.
    async fn costs(&mut self, what: &str, cost: Cost<'_>, operation: impl AsyncFn(&TestNode, usize)) {
        for (number, node) in self.nodes.iter().enumerate() {
            operation(node, number).await;
        }
        self.budget.charge(what, NODES, cost);
    }

    /// The same for an operation that binds a name, whose frames are counted until every node has the binding.
    async fn binds_and_costs(
        &mut self,
        what: &str,
        cost: Cost<'_>,
        name: impl Fn(usize) -> Principal,
        operation: impl AsyncFn(&TestNode, usize),
    ) {
        self.costs(what, &[cost, BINDING].concat(), operation).await;
        for node in self.nodes {
            for name in (0..NODES).map(&name) {
                let is_bound = async || node.node().cluster.claims.key_here(&name).await.unwrap().is_some();
                until_async("the binding has spread", is_bound).await;
            }
        }
        self.budget.charge(what, NODES, &[]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn visits_to_mailboxes_ask_only_the_nodes_that_have_something() {
    let nodes = TestNode::cluster(NODES, &[]).await;
    let mut cluster = Counted::new(&nodes).await;
    let leave = async |mut client: TestMailbox| {
        client.settle().await;
        client.close().await;
    };
    cluster
        .costs("a visit without a proof", VISIT, async |node, n| {
            let mut client = TestMailbox::plain(node.public, &name(1, n)).await;
            // An acknowledgment waits until the access is decided. This one has expired, so nobody is asked for it.
            client.acknowledge("00000000-0001-7000-8000-000000000000", "Delivered").await;
            leave(client).await;
        })
        .await;
    let prove = async |node: &TestNode, n: usize| leave(TestMailbox::proven(node.public, n as u8 + 1).await).await;
    let owner = |n| Principal::mailbox_client(&proven_id(n as u8 + 1));
    cluster.binds_and_costs("a first visit with a proof", FIRST_PROOF, owner, prove).await;
    cluster.costs("a later one", LATER_PROOF, prove).await;

    let sender = tokio::sync::Mutex::new(TestMailbox::plain(nodes[0].public, &name(2, 0)).await);
    cluster.budget.charge("the sender's visit", 1, VISIT);
    cluster
        .costs("a store, and a visit that fetches it", FETCH, async |node, n| {
            let mut sender = sender.lock().await;
            sender.store("m", &name(3, n), b"blob").await;
            let mut client = TestMailbox::plain(node.public, &name(3, n)).await;
            let blob = client.expect_blob(b"blob").await;
            sender.expect_status("m", "Delivered").await;
            client.acknowledge(&blob, "Delivered").await;
            leave(client).await;
        })
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn vaults_and_requests_for_absent_ones_ask_only_the_nodes_that_have_something() {
    let nodes = TestNode::cluster(NODES, &[("RELAY_VAULT_RECONNECT_GRACE_SECS", "300")]).await;
    let mut cluster = Counted::new(&nodes).await;
    let requests = AtomicUsize::new(0);
    let come = async |node: &TestNode, n: usize| {
        let mut vault = TestVault::registered(node.public, &format!("vault_{n}"), 1).await;
        // A delivery waits for the handover.
        let (mut agent, id) = (TestAgent::connect(node.public).await, requests.fetch_add(1, Relaxed).to_string());
        agent.ask(&format!("vault_{n}"), &id).await;
        vault.expect_request(&id).await;
        vault.respond(&id, "EjRW").await;
        agent.expect_response(&id).await;
        vault.close().await;
    };
    cluster
        .binds_and_costs("a first registration", REGISTRATION, |n| Principal::vault(&format!("vault_{n}")), come)
        .await;
    cluster
        .costs("a return", &[REGISTRATION, HANDOVER].concat(), async |_, n| come(&nodes[(n + 1) % NODES], n).await)
        .await;

    cluster
        .costs("a request to an absent vault", ABSENCE, async |node, n| {
            let mut agent = TestAgent::connect(node.public).await;
            agent.send_frame("request", envelope("vault_absent", &n.to_string())).await;
            assert_eq!(agent.expect("error").await["code"], "RELAY_VAULT_NOT_CONNECTED");
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_rendezvous_registration_and_a_discovery_involve_only_their_owners() {
    let nodes = TestNode::cluster(NODES, P2P).await;
    let peers = futures::future::join_all(nodes.iter().map(reserved)).await;
    all_have_their_shares(&nodes).await;
    let mut cluster = Counted::new(&nodes).await;
    cluster
        .costs("a registration and a discovery", RENDEZVOUS, async |node, n| {
            let (peer, at) = (&peers[n], relay_id(node));
            peer.register(at, "x", None).await.unwrap();
            assert!(peer.discover(at, Some("x"), None, None).await.unwrap().0.contains(&peer.id));
        })
        .await;
}
