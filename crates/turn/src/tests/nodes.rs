//! Nodes of one cluster for tests, without gossip, links and the index. A look-up asks all TURN servers in the
//! view, as it does when the index cannot narrow them down.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use stun_types::message::Method;
use tokio::sync::mpsc;
use turn_types::message::ALLOCATE;

use super::messages::{Response, UDP, User, With};
use super::support::{Node, Sent};
use crate::look_ups::{Answer, Question};
use crate::nodes::{LINK_INFO_KEY, SERVER_INFO_KEY, Windows, published_link};
use crate::{LinkSettings, ServerInfo, TurnSettings, queries};
use waystation_cluster::node_info::NodeInfo;
use waystation_cluster::view::{Member, View};
use waystation_domain::ids::{Generation, NodeRun};

pub struct Linked {
    pub node: Node,
    /// The questions of its workers that have no answer yet.
    pub questions: mpsc::Receiver<Question>,
    number: u8,
    windows: Windows,
}

pub fn run(number: u8) -> NodeRun {
    NodeRun { node: format!("node-{number}").parse().unwrap(), generation: Generation(1) }
}

pub fn link(number: u8) -> SocketAddr {
    ([10, 0, 0, number], 7403).into()
}

/// A node in the view of the cluster, with the text of its link.
pub fn member(number: u8, link: Option<String>) -> Member {
    let mut info = NodeInfo::new(format!("10.0.0.{number}:7400"), "here".parse().unwrap());
    info.extras = link.map(|link| (LINK_INFO_KEY.to_owned(), link)).into_iter().collect();
    Member::new(run(number), ([10, 0, 0, number], 7401).into(), info)
}

impl Linked {
    /// A node whose users have no limit, so that it asks no other before an allocation.
    pub fn new(number: u8, secrets: &[u8]) -> Self {
        Self::with(number, secrets, |settings| settings.config.user_allocations = usize::MAX)
    }

    /// A node whose IPv4 address is open to clients only because it belongs to a node.
    pub fn with(number: u8, secrets: &[u8], change: impl FnOnce(&mut TurnSettings)) -> Self {
        let mut node = Node::with(|settings| {
            let v6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number.into());
            settings.public = [Some(Ipv4Addr::new(192, 0, 2, number).into()), Some(v6.into())];
            let secrets = secrets.iter().map(|secret| [*secret; 32]).collect();
            settings.link = Some(LinkSettings { listen: link(number), secrets });
            change(settings);
        });
        node.transactions = u128::from(number) << 16;
        let (sender, questions) = mpsc::channel(queries::MAX_QUESTIONS);
        node.shared.questions.set(sender).unwrap();
        Self { node, questions, number, windows: Windows::default() }
    }

    pub fn info(&self) -> ServerInfo {
        let ips = self.node.shared.settings.public;
        ServerInfo {
            host: format!("turn-{}.example", self.number),
            udp_port: 3478,
            tcp_port: 3479,
            tls_port: None,
            shared_tls: None,
            ips,
        }
    }

    pub fn published(&self) -> Member {
        let shared = &self.node.shared;
        let mut member =
            member(self.number, Some(published_link(&shared.settings, shared.public(), link(self.number))));
        member.info.extras.insert(SERVER_INFO_KEY.to_owned(), self.info().to_text());
        member.info.draining = self.node.shared.is_draining();
        member
    }

    /// Sets the other nodes in this node's view of the cluster.
    pub fn set_view(&mut self, others: Vec<Member>) {
        let (view, _) = View::assemble(self.published(), others);
        self.node.shared.follow(&view, true, &mut self.windows, self.node.now.monotonic);
    }
}

/// Two nodes that know each other, with the secrets that each accepts.
pub fn pair(secrets: [&[u8]; 2]) -> [Linked; 2] {
    let [mut first, mut second] = [Linked::new(1, secrets[0]), Linked::new(2, secrets[1])];
    first.set_view(vec![second.published()]);
    second.set_view(vec![first.published()]);
    [first, second]
}

/// Nodes that know each other, counted from 0.
pub struct Nodes(pub Vec<Linked>);

/// A datagram that has left the cluster, with the node that sent it.
pub type Output = (usize, Sent);

impl Nodes {
    pub fn new(count: u8) -> Self {
        Self::with(count, |_| {})
    }

    pub fn with(count: u8, change: impl Fn(&mut TurnSettings)) -> Self {
        let mut nodes = Self((1..=count).map(|number| Linked::with(number, &[7], &change)).collect());
        nodes.gossip();
        // Then the nodes trust a look-up that finds nothing.
        nodes.pass(10);
        nodes
    }

    pub fn gossip(&mut self) {
        let members: Vec<_> = self.0.iter().map(Linked::published).collect();
        self.0.iter_mut().for_each(|node| node.set_view(members.clone()));
    }

    /// Has the other nodes answer the questions of one, and returns what leaves the cluster because of it. A node that
    /// is gone, but still in the view, is silent.
    pub fn exchange(&mut self, at: usize) -> Vec<Output> {
        let mut left = Vec::new();
        while let Ok(question) = self.0[at].questions.try_recv() {
            let reply = |asked: &NodeRun| {
                let Node { shared, now, .. } = &self.0.iter().find(|other| run(other.number) == *asked)?.node;
                Some(queries::answer(shared, &queries::query(question), now.monotonic))
            };
            let Node { shared, now, .. } = &self.0[at].node;
            let replies = shared.nodes.load().turn_nodes.iter().map(|asked| (asked.clone(), reply(asked))).collect();
            let answer = queries::combine(question, replies, now.monotonic);
            left.extend(self.resume(at, question, answer));
        }
        left
    }

    /// Gives a node the answer to a question, and returns what leaves the cluster because of it.
    pub fn resume(&mut self, at: usize, question: Question, answer: Answer) -> Vec<Output> {
        let node = &mut self.0[at].node;
        node.workers[question.worker].resume(question, answer, node.now, &mut node.sockets);
        let sent = std::mem::take(&mut node.sockets.sent);
        self.deliver(at, sent)
    }

    /// Delivers a datagram of a client to a node, and all datagrams that the nodes send each other because of it.
    /// Look-ups stay open.
    pub fn receive(&mut self, at: usize, user: &User, datagram: &[u8]) -> Vec<Output> {
        let sent = self.0[at].node.receive(user, datagram);
        self.deliver(at, sent)
    }

    /// Like [`Nodes::receive`], but the look-ups of the node are answered.
    pub fn send(&mut self, at: usize, user: &User, datagram: &[u8]) -> Vec<Output> {
        [self.receive(at, user, datagram), self.exchange(at)].concat()
    }

    pub fn deliver(&mut self, from: usize, sent: Vec<Sent>) -> Vec<Output> {
        let (mut left, mut under_way) = (Vec::new(), vec![(from, sent)]);
        // The longest way leads to the node with the allocation, to that of another client, and to the ingress of this
        // one.
        for hops in 0.. {
            assert!(hops <= 3, "{under_way:?} go round in circles");
            let mut next = Vec::new();
            for (from, sent) in under_way.into_iter().flat_map(|(from, sent)| sent.into_iter().map(move |s| (from, s)))
            {
                match sent {
                    Sent::ToNode(to, datagram) => {
                        let Some(at) = self.0.iter().position(|node| link(node.number) == to) else { continue };
                        next.push((at, self.0[at].node.receive_from_node(0, &datagram)));
                    }
                    sent => left.push((from, sent)),
                }
            }
            if next.is_empty() {
                break;
            }
            under_way = next;
        }
        left
    }

    /// The response to a request with valid credentials. It must leave at the node at which the request came in.
    pub fn ask(&mut self, at: usize, user: &User, method: Method, attributes: &[With<'_>]) -> Response {
        let request = self.0[at].node.signed(user, method, attributes);
        let mut left = self.send(at, user, &request);
        let Some((from, Sent::ToClient(client, response))) = left.pop() else { panic!("no answer to {method:?}") };
        assert!(left.is_empty() && (from, client) == (at, user.client), "{left:?}");
        assert!(response.message().validate_integrity_with_key(&user.key).is_ok());
        response
    }

    pub fn allocate(&mut self, at: usize, user: &User) -> SocketAddr {
        let response = self.ask(at, user, ALLOCATE, &[UDP]);
        assert_eq!(response.error(), None);
        response.relayed()[0]
    }

    /// The nodes that send data for a client which a peer has sent to the relayed address at node `at`.
    pub fn data_reaches(&mut self, at: usize, relay: SocketAddr, peer: SocketAddr) -> Vec<usize> {
        let sent = self.0[at].node.receive_from_peer(relay, peer, b"in");
        self.deliver(at, sent).into_iter().map(|(from, _)| from).collect()
    }

    pub fn pass(&mut self, seconds: u64) {
        self.0.iter_mut().for_each(|node| node.node.pass(seconds));
    }

    pub fn sweep(&mut self) {
        self.0.iter_mut().for_each(|node| node.node.sweep());
    }
}
