//! The nodes, databases and federated clusters of the map. Nodes that vanish are remembered here for a while, unless an
//! operator dismisses them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::databases::{Database, databases};
use super::history::SPAN;
use super::node::Reading;
use super::series::{CLIENTS, FEDERATION_UP, MAX_STORED_BYTES, is_on_database, label_of, stored_bytes};
use waystation_admin::proto::{ListMembersResponse, Member, NodeMetrics, Peer, PeerState, Problem, Vitals};
use waystation_domain::clock::Millis;
use waystation_observe::problems::Kind;

/// Most vanished nodes that are shown. Nodes without a volume get a new id at each start.
const MAX_ABSENT: usize = 100;

/// Time for all nodes to link to a federated cluster once one has. Each tries again within five seconds.
const RELINKING: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Serving,
    /// The node does not drain, and tells load balancers to send no clients.
    Unready,
    Draining,
    /// The node counts as live, and has not sent its metrics in time.
    Silent,
    /// The node has drained and stopped.
    Left,
    /// The node has vanished otherwise.
    Down,
}

#[derive(Debug, Serialize)]
struct Node {
    id: String,
    state: State,
    region: String,
    version: String,
    /// Whether it is the node that the console calls.
    is_self: bool,
    /// `None` unless the node has sent its metrics.
    usage: Option<Usage>,
    /// `None` unless the node has sent its metrics.
    vitals: Option<Vitals>,
    /// The cores that the process has used since the reading before.
    cores: Option<f64>,
    /// The live nodes to which it has no link.
    unlinked: Vec<String>,
    #[serde(skip)]
    last_live: Millis,
}

#[derive(Debug, Serialize)]
struct Usage {
    clients: f64,
    /// The node's own store; `None` if its blobs are in a database.
    store: Option<Store>,
}

/// A value is `None` while the node does not know it.
#[derive(Debug, Serialize)]
struct Store {
    stored_bytes: Option<f64>,
    max_stored_bytes: Option<f64>,
}

/// A federated cluster as the called node sees it, and the links of all nodes to it.
#[derive(Debug, Serialize)]
struct Federated {
    #[serde(flatten)]
    cluster: Peer,
    /// The nodes that are known to call it, and those of them whose link is up.
    links: usize,
    links_up: usize,
    /// The nodes that have no link to it, although others have had one for a while.
    cut_off: Vec<String>,
    /// Since when any link has been up.
    #[serde(skip)]
    linked_since: Option<Millis>,
}

#[derive(Debug, Default, Serialize)]
pub struct Roster {
    nodes: Vec<Node>,
    databases: Vec<Database>,
    federated: Vec<Federated>,
}

impl Roster {
    /// Takes the nodes and clusters of a reading.
    pub fn update(&mut self, now: Millis, reading: &Reading) {
        let ListMembersResponse { members, drained_nodes, dismissed_nodes } = &reading.members;
        let live = members.iter().map(|member| (member.node_id.clone(), live_node(member, reading, now)));
        let mut nodes: BTreeMap<_, _> = live.collect();
        for before in &self.nodes {
            if let Some(node) = nodes.get_mut(&before.id) {
                node.cores = before.vitals.as_ref().zip(node.vitals.as_ref()).and_then(cores);
            }
        }
        let most = nodes.len() + MAX_ABSENT;
        let problems = reading.problems.problems.iter();
        let lost = problems.filter(|problem| misses_node(problem));
        let lost = lost.map(|problem| {
            let state = if problem.drained { State::Left } else { State::Down };
            absent_node(problem.subject.clone(), state, Millis(problem.since_ms))
        });
        let of_databases = self.databases.iter().flat_map(|database| database.given_up(dismissed_nodes));
        let dismissed: Vec<_> = dismissed_nodes.iter().chain(of_databases).collect();
        let is_remembered = |node: &Node| now.since(node.last_live) < SPAN && !dismissed.contains(&&node.id);
        let vanished = self.nodes.drain(..).filter(is_remembered).map(|node| {
            let has_left = drained_nodes.contains(&node.id) || node.state == State::Left;
            absent_node(node.id, if has_left { State::Left } else { State::Down }, node.last_live)
        });
        for node in lost.chain(vanished) {
            if nodes.len() < most {
                nodes.entry(node.id.clone()).or_insert(node);
            }
        }
        let is_missing = |id: &str| nodes.get(id).is_some_and(|node| node.usage.is_none() && node.state != State::Left);
        self.databases = databases(&reading.metrics.nodes, &self.databases, is_missing);
        self.nodes = nodes.into_values().collect();
        let is_region = |cluster: &&Peer| !matches!(cluster.state(), PeerState::Standby | PeerState::Self_);
        let regions = reading.federated.iter().filter(is_region);
        let before = std::mem::take(&mut self.federated);
        self.federated = regions.map(|cluster| federated(cluster, &reading.metrics.nodes, &before, now)).collect();
    }

    /// Notes that the node which the console calls has drained and stopped.
    pub fn called_node_has_left(&mut self) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.is_self) {
            let region = std::mem::take(&mut node.region);
            *node = Node { is_self: true, region, ..absent_node(node.id.clone(), State::Left, node.last_live) };
        }
    }

    /// The ids of the nodes that serve, and have all their links.
    pub fn healthy(&self) -> impl Iterator<Item = &str> {
        let healthy = self.nodes.iter().filter(|node| node.state == State::Serving && node.unlinked.is_empty());
        healthy.map(|node| node.id.as_str())
    }

    /// Whether a live node has this id.
    pub fn is_live(&self, id: &str) -> bool {
        self.nodes.iter().any(|node| node.id == id && !matches!(node.state, State::Left | State::Down))
    }
}

/// The same kind of problem reports a database without nodes, which must not appear as a node.
fn misses_node(Problem { kind, subject, detail, .. }: &Problem) -> bool {
    kind == Kind::NodeLost.name() && !detail.contains(&format!("the database {subject}"))
}

fn live_node(member: &Member, reading: &Reading, now: Millis) -> Node {
    let metrics = reading.metrics.nodes.iter().find(|metrics| metrics.node_id == member.node_id);
    let vitals = metrics.and_then(|metrics| metrics.vitals.clone());
    let is_draining = member.draining || vitals.as_ref().is_some_and(|vitals| vitals.draining);
    let state = match (is_draining, reading.metrics.silent_nodes.contains(&member.node_id)) {
        (true, _) => State::Draining,
        (false, true) => State::Silent,
        (false, false) if vitals.as_ref().is_some_and(|vitals| !vitals.ready) => State::Unready,
        (false, false) => State::Serving,
    };
    // A node that sends no metrics still gossips its broken links, some seconds later.
    let problems = reading.problems.problems.iter();
    let gossiped = problems.filter(|problem| problem.kind == Kind::LinkDown.name());
    let gossiped = gossiped.filter(|problem| problem.node_ids.contains(&member.node_id));
    Node {
        id: member.node_id.clone(),
        state,
        region: member.region.clone(),
        version: member.version.clone(),
        is_self: member.is_self,
        usage: metrics.map(usage),
        vitals,
        cores: None,
        unlinked: match metrics {
            Some(metrics) => metrics.unlinked_nodes.clone(),
            None => gossiped.map(|problem| problem.subject.clone()).collect(),
        },
        last_live: now,
    }
}

fn absent_node(id: String, state: State, last_live: Millis) -> Node {
    let (region, version, usage, vitals, cores) = Default::default();
    Node { id, state, region, version, is_self: false, usage, vitals, cores, unlinked: Vec::new(), last_live }
}

fn usage(metrics: &NodeMetrics) -> Usage {
    let gauge = |name: &str| metrics.values.get(name).copied();
    let store = Store { stored_bytes: stored_bytes(metrics), max_stored_bytes: gauge(MAX_STORED_BYTES) };
    Usage { clients: CLIENTS.into_iter().filter_map(gauge).sum(), store: (!is_on_database(metrics)).then_some(store) }
}

/// Returns `None` if the node has restarted between the two readings.
fn cores((before, now): (&Vitals, &Vitals)) -> Option<f64> {
    let (used, passed) = (now.cpu_secs? - before.cpu_secs?, now.uptime_secs - before.uptime_secs);
    (used >= 0.0 && passed > 0.0).then(|| used / passed)
}

fn federated(cluster: &Peer, nodes: &[NodeMetrics], before: &[Federated], now: Millis) -> Federated {
    let link = |node: &NodeMetrics| {
        let (_, up) = node.values.iter().find(|(series, _)| label_of(series, FEDERATION_UP) == Some(&cluster.url))?;
        Some((node.node_id.clone(), *up > 0.0))
    };
    let (up, down): (Vec<_>, Vec<_>) = nodes.iter().filter_map(link).partition(|(_, is_up)| *is_up);
    let before = before.iter().find(|known| known.cluster.url == cluster.url);
    let linked_since = (!up.is_empty()).then(|| before.and_then(|known| known.linked_since).unwrap_or(now));
    let has_settled = linked_since.is_some_and(|since| now.since(since) >= RELINKING);
    Federated {
        cluster: cluster.clone(),
        links: up.len() + down.len(),
        links_up: up.len(),
        cut_off: down.into_iter().filter(|_| has_settled).map(|(node, _)| node).collect(),
        linked_since,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_admin::proto::ListProblemsResponse;

    fn reading(members: &[(&str, bool)], lost: &[&str]) -> Reading {
        let member = |&(id, draining): &(&str, bool)| Member { node_id: id.to_owned(), draining, ..Member::default() };
        let problem = |id: &&str| Problem { kind: "node_lost".into(), subject: (*id).to_owned(), ..Problem::default() };
        let problems = ListProblemsResponse { problems: lost.iter().map(problem).collect(), ..Default::default() };
        let members = ListMembersResponse { members: members.iter().map(member).collect(), ..Default::default() };
        Reading { members, problems, ..Reading::default() }
    }

    fn states(roster: &Roster) -> Vec<(&str, State)> {
        roster.nodes.iter().map(|node| (node.id.as_str(), node.state)).collect()
    }

    #[test]
    fn a_vanished_node_is_shown_for_a_while_and_a_lost_one_as_long_as_it_is_missed() {
        let mut roster = Roster::default();
        // Both drain, and one is killed meanwhile.
        roster.update(Millis(0), &reading(&[("a", false), ("b", true), ("c", true), ("d", false)], &[]));
        let mut next = reading(&[("a", false)], &["d"]);
        next.members.drained_nodes.push("b".to_owned());
        roster.update(Millis(1000), &next);
        assert_eq!(
            states(&roster),
            [("a", State::Serving), ("b", State::Left), ("c", State::Down), ("d", State::Down)]
        );
        assert_eq!(["a", "b", "z"].map(|id| roster.is_live(id)), [true, false, false]);
        roster.update(Millis(0).plus(SPAN), &reading(&[("a", false)], &["d"]));
        assert_eq!(states(&roster), [("a", State::Serving), ("d", State::Down)]);
    }

    #[test]
    fn a_node_is_cut_off_from_a_region_once_others_have_had_their_links_for_a_while() {
        let region = Peer { url: "https://us".to_owned(), ..Peer::default() };
        let node = |id: &str, up| NodeMetrics {
            node_id: id.to_owned(),
            values: [(format!("{FEDERATION_UP}{{peer=\"https://us\"}}"), up)].into(),
            ..NodeMetrics::default()
        };
        let nodes = [node("a", 1.0), node("b", 0.0)];
        let first = federated(&region, &nodes, &[], Millis(0));
        assert_eq!((first.links_up, first.links, first.cut_off.len()), (1, 2, 0));
        assert_eq!(federated(&region, &nodes, &[first], Millis(0).plus(RELINKING)).cut_off, ["b"]);
    }

    #[test]
    fn nodes_that_change_their_ids_do_not_pile_up() {
        let mut roster = Roster::default();
        (0..500).for_each(|id| roster.update(Millis(id), &reading(&[(&id.to_string(), false)], &[])));
        assert_eq!(roster.nodes.len(), 1 + MAX_ABSENT);
    }
}
