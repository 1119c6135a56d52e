//! Which nodes have a registration, and the questions that other nodes ask them.
//!
//! A registration is at the node that accepted it, at the two owners of its namespace, and at the first owner of its
//! peer, which counts the peer's namespaces. A tombstone goes to every node, because former owners keep their copies.
//! Every node has everything while one of them lists all namespaces.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use libp2p::PeerId;

use crate::replicated::table::Entry;
use crate::replicated::{Owners, Replicated};
use crate::streams::RecordFormat;
use waystation_cluster::FrameHandler;
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{RendezvousDiscover, RendezvousFound, RendezvousVerdict, frame::Body, reply};
use waystation_cluster::view::{Member, View};
use waystation_config::P2pConfig;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_observe::refusals::Refusal;
use waystation_platform::time;
use waystation_wire::p2p::peer_record::FORMATS;
use waystation_wire::p2p::rendezvous::{Found, discovered};

use super::Rendezvous;
use super::cookie::Cookie;
use super::limits::MAX_PAGE_LENGTH;
use super::refusal::RendezvousRefusal::{self, AddressFull, Full, NamespaceFull, PeerFull};
use super::registration::Registration;

/// The key in the metadata of a node that serves rendezvous, and its values: which registrations the node needs.
const INFO_KEY: &str = "rendezvous";
const OWN: &str = "own";
const ALL: &str = "all";

/// Time-out for another node's answer. The request then goes on without that node.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The limits that [`check_limits`](super::namespaces::RegistrationTable::check_limits) applies. A verdict names one by
/// its label.
const LIMITS: [RendezvousRefusal; 4] = [PeerFull, NamespaceFull, AddressFull, Full];

/// The key and value with which a node says that it serves rendezvous.
#[must_use]
pub fn node_info(config: &P2pConfig) -> (&'static str, &'static str) {
    (INFO_KEY, if config.lists_all { ALL } else { OWN })
}

/// Whether a node serves rendezvous, and answers the questions of this file.
fn serves(member: &Member) -> bool {
    member.info.extras.contains_key(INFO_KEY)
}

/// The nodes that own namespaces and peers. A draining node owns none.
pub(super) fn in_view(view: &View) -> Owners {
    let needs_all = |member: &Member| member.info.extras.get(INFO_KEY).is_some_and(|needs| needs != OWN);
    if view.members.values().any(needs_all) {
        return Owners::default();
    }
    let owners = view.members.values().filter(|member| serves(member) && !member.info.draining);
    Owners(owners.map(|member| member.hash).collect())
}

/// Whether a node must have a registration.
pub(super) fn belongs_at(registration: &Registration, node: KeyHash, owners: &Owners) -> bool {
    registration.is_tombstone()
        || of_namespace(&registration.namespace, owners).any(|owner| owner == node)
        || of_peer(&registration.peer, owners) == Some(node)
}

/// The hashes of the nodes that must have the registration with this stored value. None if it cannot be decoded.
#[must_use]
pub fn nodes_for(stored: Bytes, view: &View) -> Vec<KeyHash> {
    let Some(registration) = prost::Message::decode(stored).ok().and_then(Registration::decode) else {
        return Vec::new();
    };
    let owners = in_view(view);
    let nodes = view.members.values().map(|member| member.hash);
    nodes.filter(|node| !owners.is_divided() || belongs_at(&registration, *node, &owners)).collect()
}

fn of_namespace(namespace: &str, owners: &Owners) -> impl Iterator<Item = KeyHash> {
    owners.of(KeyHash::of(&[b"namespace", namespace.as_bytes()]))
}

fn of_peer(peer: &PeerId, owners: &Owners) -> Option<KeyHash> {
    owners.of(KeyHash::of(&[b"peer", &peer.to_bytes()])).next()
}

/// The nodes that have all of a namespace once they are settled. This node is the first if it is among them.
fn holders<'a>(namespace: &str, view: &'a View, owners: &Owners) -> Vec<&'a Member> {
    if !owners.is_divided() {
        return view.mine().into_iter().collect();
    }
    let member = |hash| view.members.values().find(|member| member.hash == hash);
    let mut holders: Vec<_> = of_namespace(namespace, owners).filter_map(member).collect();
    holders.sort_by_key(|member| member.run != view.me);
    holders
}

impl Rendezvous {
    /// Asks the owners of a registration's namespace and peer whether it is within the limits, and stores the entry that
    /// it replaces there. An owner that does not answer refuses nothing.
    ///
    /// # Errors
    /// The limit that is reached.
    pub(super) async fn check_at_owners(&self, registration: &Registration) -> Result<(), RendezvousRefusal> {
        let view = self.cluster.nodes();
        let table = &self.table;
        let owners = in_view(&view);
        let first = holders(&registration.namespace, &view, &owners).first().map(|member| member.hash);
        let asked = [first, of_peer(&registration.peer, &owners)];
        let asked = view.others().filter(|member| asked.contains(&Some(member.hash)));
        let check = Body::RendezvousCheck(registration.encode());
        let mut answers = self.cluster.links.ask_each(asked, &check, NODE_TIMEOUT);
        let mut result = Ok(());
        while let Some((node, answer)) = answers.next().await {
            let Ok(reply::Body::RendezvousVerdict(verdict)) = answer else { continue };
            table.store(&node, verdict.replaced.into_iter().collect());
            result = LIMITS.into_iter().find(|limit| limit.label() == verdict.limit).map_or(result, Err);
        }
        result
    }

    /// Answers a discovery in a namespace from a node that has all of it. If no owner is settled and answers, the node
    /// with most of the namespace does: after a change of members that is a former owner.
    pub(super) async fn discover_at_owners(&self, namespace: &str, question: &RendezvousDiscover) -> Option<Bytes> {
        let cluster = &self.cluster;
        let view = cluster.nodes();
        let holders = holders(namespace, &view, &in_view(&view));
        for holder in holders.iter().filter(|holder| cluster.index.is_settled(Topic::Registrations, &holder.run)) {
            if let Some(found) = self.discover_at(&holder.run, question).await {
                return Some(found.response);
            }
        }
        let count = RendezvousDiscover { limit: 0, ..question.clone() };
        let mut counts = vec![(view.me.clone(), self.discover_here(&count).registrations)];
        let others = view.others().filter(|member| serves(member));
        let mut answers = cluster.links.ask_each(others, &Body::RendezvousDiscover(count), NODE_TIMEOUT);
        while let Some((node, answer)) = answers.next().await {
            if let Ok(reply::Body::RendezvousFound(found)) = answer {
                counts.push((node, found.registrations));
            }
        }
        let holds = |node: &NodeRun| holders.iter().any(|holder| holder.run == *node);
        let (best, _) = counts.iter().min_by_key(|(node, count)| Reverse((*count, holds(node))))?;
        Some(self.discover_at(best, question).await?.response)
    }

    async fn discover_at(&self, node: &NodeRun, question: &RendezvousDiscover) -> Option<RendezvousFound> {
        let cluster = &self.cluster;
        if *node == cluster.me {
            return Some(self.discover_here(question));
        }
        let _permit = self.remote_pages.acquire().await.ok()?;
        match cluster.links.ask(node, Body::RendezvousDiscover(question.clone()), NODE_TIMEOUT).await {
            Ok(reply::Body::RendezvousFound(found)) => Some(found),
            _ => None,
        }
    }

    /// Answers a discovery from the registrations of this node.
    pub(super) fn discover_here(&self, question: &RendezvousDiscover) -> RendezvousFound {
        let namespace = question.namespace.as_deref();
        let signs = match question.form.map(|form| form as usize).filter(|format| *format < FORMATS.len()) {
            Some(format) => RecordFormat::Known(format),
            None if question.unsigned => RecordFormat::Unsigned,
            None => RecordFormat::Unknown,
        };
        let Ok(peer) = PeerId::from_bytes(&question.peer) else { return RendezvousFound::default() };
        let (page, cookie, registrations) = {
            let table = self.table.lock();
            let format = table.format_for(&peer, signs, namespace);
            // A cookie for records in another format is ignored, because the peer could not read those.
            let cookie = Cookie::decode(&question.cookie, namespace).ok().filter(|(_, known)| *known == format);
            let length = MAX_PAGE_LENGTH.min(question.limit as usize);
            let (page, next) = table.discover(namespace, format, cookie.map(|(cookie, _)| cookie), length, time::now());
            (page, next.encode(namespace, format), namespace.map_or(0, |namespace| table.count(namespace)))
        };
        tracing::debug!("served {} registrations to peer {peer}", page.len());
        let found = page.into_iter().map(|registration| Found {
            namespace: registration.namespace.to_string(),
            record: registration.record.clone(),
            ttl: registration.ttl,
        });
        RendezvousFound { response: discovered(found.collect(), cookie).into(), registrations: registrations as u64 }
    }

    fn verdict(&self, registration: &Registration) -> RendezvousVerdict {
        let table = self.table.lock();
        RendezvousVerdict {
            limit: table.check_limits(registration, &self.config).err().map_or("", |limit| limit.label()).to_owned(),
            replaced: table.get(&registration.key()).map(|replaced| replaced.encode()),
        }
    }
}

impl FrameHandler for Rendezvous {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        let answer = match body {
            Body::RendezvousCheck(entry) => {
                Registration::decode(entry).map(|entry| reply::Body::RendezvousVerdict(self.verdict(&entry)))
            }
            Body::RendezvousDiscover(question) => Some(reply::Body::RendezvousFound(self.discover_here(&question))),
            _ => None,
        };
        let malformed = || reply::Body::Failed("the registration is malformed".to_owned());
        self.cluster.links.reply(from, ask, answer.unwrap_or_else(malformed));
    }

    fn link_up(&self, _: &NodeRun) {}
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::watch;

    use super::*;
    use crate::context::tests::context;
    use waystation_config::Config;
    use waystation_domain::clock::Epoch;
    use waystation_observe::metrics::Dropped;
    use waystation_store::MemoryRecords;

    /// A view of ten nodes that serve rendezvous, of which the last is changed.
    fn view(change: impl Fn(&mut Member)) -> View {
        let mut members: Vec<_> = ('a'..='j').map(|id| Member::test(&id.to_string(), 1)).collect();
        for member in &mut members {
            member.info.extras.insert(INFO_KEY.to_owned(), OWN.to_owned());
        }
        change(&mut members[9]);
        View::assemble(members.remove(0), members).0
    }

    fn tombstone() -> Registration {
        Registration {
            stamp: Epoch(1),
            ..Registration::longest_tombstone(&("x".into(), PeerId::random()), time::now())
        }
    }

    #[test]
    fn only_nodes_that_serve_rendezvous_and_do_not_drain_are_owners() {
        assert_eq!(in_view(&view(|_| {})).0.len(), 10);
        assert_eq!(in_view(&view(|member| member.info.draining = true)).0.len(), 9);
        assert_eq!(in_view(&view(|member| member.info.extras.clear())).0.len(), 9);
    }

    #[test]
    fn a_registration_belongs_at_two_or_three_nodes_and_a_tombstone_at_all() {
        let owners = in_view(&view(|_| {}));
        let nodes = |entry: &Registration| owners.0.iter().filter(|node| belongs_at(entry, **node, &owners)).count();
        assert_eq!(nodes(&tombstone()), 10);
        assert!((2..=3).contains(&nodes(&Registration { record: Bytes::from("record"), ..tombstone() })));
    }

    #[tokio::test]
    async fn other_nodes_cannot_fill_more_than_twice_the_memory_of_a_divided_table() {
        let (config, mut context) =
            (Config::from_pairs([("RELAY_P2P_REGISTRATIONS_BYTES", "4096")]).unwrap(), context());
        context.cluster.view = watch::channel(Arc::new(view(|_| {}))).1;
        let dropped = context.metrics.dropped.get_or_create(&Dropped { queue: "rendezvous", reason: "full" }).clone();
        let rendezvous = Rendezvous::open(&config, Arc::new(MemoryRecords::new(1 << 20)), context).await.unwrap();
        let table = &rendezvous.table;
        table.store(&Member::test("b", 1).run, (0..20).map(|_| tombstone().encode()).collect());
        assert_eq!((table.lock().size().0, dropped.get()), (11, 9));
    }
}
