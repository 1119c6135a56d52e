//! Tracks the peers that speak gossipsub, and their subscriptions.
//!
//! A peer is one subscriber, however many connections it has: stock peers subscribe on their first connection, and mean
//! the others too. So subscriptions last until the last connection has ended, and messages are sent on one connection
//! only: the newest, because a peer that changes networks leaves a dead one behind.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use libp2p::PeerId;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};

use crate::connections::Connections;
use crate::streams::Connection;
use waystation_domain::address::AddressKey;
use waystation_observe::metrics::Metrics;
use waystation_security::quota::Quota;

use super::refusal::OverQuota;
use super::subscriber::Subscriber;

/// Maximum number of topics of one peer. It sends them all in one RPC when it reconnects.
const MAX_PEER_TOPICS: usize = 1000;

/// One address or subject may have an eighth of the node's subscriptions.
const SHARE: usize = 8;

/// The subscribers of one topic, by their numbers.
pub type TopicSubscribers = BTreeMap<u64, Arc<Subscriber>>;

/// All peers that speak gossipsub.
pub struct Subscribers {
    state: RwLock<State>,
    /// Counts the subscriptions by pattern, for each address or subject and for the node (`None`).
    quota: Quota<Option<AddressKey>>,
    limit: usize,
    connections: Arc<Connections>,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct State {
    peers: HashMap<PeerId, Peer>,
    topics: HashMap<Arc<str>, TopicSubscribers>,
    next_number: u64,
}

struct Peer {
    subscriber: Arc<Subscriber>,
    /// The connections on which it speaks gossipsub.
    connections: Vec<Arc<Connection>>,
}

impl Subscribers {
    /// Starts without subscribers, and allows `limit` subscriptions by pattern.
    pub fn new(limit: usize, connections: Arc<Connections>, metrics: Arc<Metrics>) -> Self {
        Self { state: RwLock::default(), quota: Quota::default(), limit, connections, metrics }
    }

    /// Adds a connection on which a peer speaks gossipsub. Returns its subscriber, and whether that is new; `None` if
    /// the connection has ended.
    pub fn add(&self, connection: &Arc<Connection>) -> Option<(Arc<Subscriber>, bool)> {
        let mut state = self.state.write();
        // Checked under the lock. When a connection ends, it is marked as closed first, and then removed here under
        // this lock.
        if connection.is_closed() {
            return None;
        }
        if let Some(peer) = state.peers.get_mut(&connection.peer) {
            if peer.connections.iter().all(|known| known.id != connection.id) {
                peer.connections.push(connection.clone());
                peer.subscriber.connections_changed.notify_one();
            }
            return Some((peer.subscriber.clone(), false));
        }
        let subscriber = Arc::new(Subscriber::new(connection.peer, state.next_number, self.metrics.clone()));
        state.next_number += 1;
        let peer = Peer { subscriber: subscriber.clone(), connections: vec![connection.clone()] };
        state.peers.insert(connection.peer, peer);
        self.metrics.p2p.gossip_peers.inc();
        Some((subscriber, true))
    }

    /// Whether the peer has a subscriber.
    pub fn contains(&self, peer: &PeerId) -> bool {
        self.state.read().peers.contains_key(peer)
    }

    /// Removes a connection that has ended, of any peer. With its last connection, a subscriber is removed too.
    pub fn remove(&self, connection: &Connection) {
        if !self.contains(&connection.peer) {
            return;
        }
        let mut state = self.state.write();
        let Some(peer) = state.peers.get_mut(&connection.peer) else { return };
        peer.connections.retain(|known| known.id != connection.id);
        if !peer.connections.is_empty() || self.other_connection(&connection.peer).is_some() {
            return peer.subscriber.connections_changed.notify_one();
        }
        let Some(Peer { subscriber, .. }) = state.peers.remove(&connection.peer) else { return };
        for topic in std::mem::take(&mut *subscriber.subscriptions.lock()).topics.keys() {
            self.leave(&mut state, &subscriber, topic);
        }
        drop(state);
        subscriber.queue.close();
        subscriber.connections_changed.notify_one();
        self.metrics.p2p.gossip_peers.dec();
    }

    /// Adds a subscription, unless the subscriber has been removed. A topic that is listed by name is never refused.
    /// Any other counts for the peer, the node and `payer`.
    pub fn subscribe(
        &self,
        subscriber: &Arc<Subscriber>,
        topic: &str,
        is_named: bool,
        payer: Option<AddressKey>,
    ) -> Result<(), OverQuota> {
        let mut state = self.state.write();
        let mut own = subscriber.subscriptions.lock();
        let is_known = state.peers.get(&subscriber.peer).is_some_and(|peer| Arc::ptr_eq(&peer.subscriber, subscriber));
        if !is_known || own.topics.contains_key(topic) {
            return Ok(());
        }
        if !is_named && own.topics.len() >= MAX_PEER_TOPICS {
            return Err(OverQuota::Peer);
        }
        let of_payer = payer.map(|_| (payer, self.limit / SHARE, OverQuota::Address));
        let limits = of_payer.into_iter().chain([(None, self.limit, OverQuota::Node)]);
        let share = if is_named { None } else { Some(Box::new(self.quota.take(1, limits)?)) };
        let entry = state.topics.entry(topic.into());
        own.insert(entry.key().clone(), share);
        entry.or_default().insert(subscriber.number, subscriber.clone());
        subscriber.queue.changed.notify_one();
        self.metrics.p2p.gossip_subscriptions.inc();
        Ok(())
    }

    pub fn unsubscribe(&self, subscriber: &Subscriber, topic: &str) {
        let mut state = self.state.write();
        if subscriber.subscriptions.lock().remove(topic) {
            self.leave(&mut state, subscriber, topic);
            subscriber.queue.changed.notify_one();
        }
    }

    /// Removes a subscriber from a topic, and the topic with its last subscriber.
    fn leave(&self, state: &mut State, subscriber: &Subscriber, topic: &str) {
        let Some(subscribers) = state.topics.get_mut(topic) else { return };
        subscribers.remove(&subscriber.number);
        if subscribers.is_empty() {
            state.topics.remove(topic);
        }
        self.metrics.p2p.gossip_subscriptions.dec();
    }

    /// The subscribers of a topic. While the guard is held, none are added or removed.
    pub fn of_topic(&self, topic: &str) -> Option<MappedRwLockReadGuard<'_, TopicSubscribers>> {
        RwLockReadGuard::try_map(self.state.read(), |state| state.topics.get(topic)).ok()
    }

    /// Whether the peer of this connection has subscriptions, and messages are sent to it on this one.
    pub fn is_subscribed(&self, connection: &Connection) -> bool {
        let has_subscriptions = |peer: &Peer| peer.subscriber.has_subscriptions();
        self.state.read().peers.get(&connection.peer).is_some_and(has_subscriptions) && self.is_used(connection)
    }

    /// Whether messages for the peer of this connection are sent on this one.
    pub fn is_used(&self, connection: &Connection) -> bool {
        self.connection_of(&connection.peer).is_some_and(|used| used.id == connection.id)
    }

    /// The connection on which messages are sent to a peer: the newest with a gossipsub stream, or else any other.
    pub fn connection_of(&self, peer: &PeerId) -> Option<Arc<Connection>> {
        let state = self.state.read();
        let mut newest_first = state.peers.get(peer).into_iter().flat_map(|peer| peer.connections.iter().rev());
        newest_first.find(|known| !known.is_closed()).cloned().or_else(|| self.other_connection(peer))
    }

    /// Another connection of the peer. Those over circuits or without admission are not used for gossip.
    fn other_connection(&self, peer: &PeerId) -> Option<Arc<Connection>> {
        let is_usable = |other: &Arc<Connection>| !other.relayed && !other.is_closed() && !other.is_stranger();
        self.connections.of_peer(peer).into_iter().find(is_usable)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::swarm::ConnectionId;

    use super::*;
    use waystation_domain::clock::Millis;

    struct Fixture {
        connections: Arc<Connections>,
        metrics: Arc<Metrics>,
        subscribers: Subscribers,
    }

    impl Fixture {
        fn new(limit: usize) -> Self {
            let (connections, metrics) = (Connections::new().0, Metrics::new());
            Self { subscribers: Subscribers::new(limit, connections.clone(), metrics.clone()), connections, metrics }
        }

        fn open(&self, peer: PeerId, id: usize) -> Arc<Connection> {
            let remote = "/ip4/192.0.2.1/tcp/1".parse().unwrap();
            let connection = Arc::new(Connection::inbound(peer, ConnectionId::new_unchecked(id), &remote));
            self.connections.add(&connection, Millis(0));
            connection
        }

        fn close(&self, connection: &Connection) {
            self.connections.remove(connection);
            self.subscribers.remove(connection);
        }

        /// Peers and subscriptions by the metrics, and the subscribers of topic `b`.
        fn counts(&self) -> (i64, i64, usize) {
            let (peers, subscriptions) = (&self.metrics.p2p.gossip_peers, &self.metrics.p2p.gossip_subscriptions);
            (peers.get(), subscriptions.get(), self.subscribers.of_topic("b").map_or(0, |topic| topic.len()))
        }
    }

    #[test]
    fn a_peer_is_one_subscriber_until_its_last_connection_ends() {
        let (fixture, peer) = (Fixture::new(8), PeerId::random());
        let [first, second, third] = [1, 2, 3].map(|id| fixture.open(peer, id));
        let (subscriber, new) = fixture.subscribers.add(&first).unwrap();
        fixture.subscribers.subscribe(&subscriber, "b", false, None).unwrap();
        let (same, again) = fixture.subscribers.add(&second).unwrap();
        fixture.subscribers.subscribe(&same, "b", false, None).unwrap();
        assert!(new && !again && Arc::ptr_eq(&subscriber, &same));
        assert!(fixture.subscribers.is_subscribed(&second) && !fixture.subscribers.is_subscribed(&first), "the newest");
        assert_eq!(fixture.counts(), (1, 1, 1));
        for (ends, next) in [(&first, Some(2)), (&second, Some(3)), (&third, None)] {
            fixture.close(ends);
            let connection = fixture.subscribers.connection_of(&peer).map(|connection| connection.id);
            assert_eq!(connection, next.map(ConnectionId::new_unchecked), "the third has no gossipsub stream");
            let subscribed = [&first, &second, &third].map(|connection| fixture.subscribers.is_subscribed(connection));
            assert_eq!(subscribed, [Some(1), Some(2), Some(3)].map(|id| id == next));
            assert_eq!(subscriber.queue.is_closed(), next.is_none());
        }
        assert_eq!(fixture.counts(), (0, 0, 0));
    }

    #[test]
    fn subscriptions_by_pattern_are_limited_for_each_peer_address_and_node_until_the_peers_leave() {
        let fixture = Fixture::new(SHARE * 1500);
        let connections: Vec<_> = (0..14).map(|id| fixture.open(PeerId::random(), id)).collect();
        let fill = |nth: u8, address: u8| {
            let (subscriber, _) = fixture.subscribers.add(&connections[usize::from(nth)]).unwrap();
            let payer = Some(std::net::IpAddr::from([192, 0, 2, address]).into());
            let subscribe = |topic: &str, is_named| fixture.subscribers.subscribe(&subscriber, topic, is_named, payer);
            let refused = (0..2000).find_map(|count| Some((count, subscribe(&count.to_string(), false).err()?)));
            assert_eq!(subscribe("lobby", true), Ok(()), "a topic that is listed by name");
            refused.unwrap()
        };
        assert_eq!([fill(0, 0), fill(1, 0)], [(1000, OverQuota::Peer), (500, OverQuota::Address)]);
        assert!((2..12).all(|nth| fill(nth, nth) == (1000, OverQuota::Peer)));
        assert_eq!(fill(12, 12), (500, OverQuota::Node));
        fixture.close(&connections[0]);
        assert_eq!(fill(13, 0), (1000, OverQuota::Peer));
        connections[1..].iter().for_each(|connection| fixture.close(connection));
        assert_eq!((fixture.counts(), fixture.subscribers.quota.used(&None)), ((0, 0, 0), 0));
        assert!(fixture.subscribers.state.read().topics.is_empty());
    }

    #[test]
    fn a_topic_that_was_announced_counts_until_its_end_is_announced_too() {
        let fixture = Fixture::new(1);
        let (subscriber, _) = fixture.subscribers.add(&fixture.open(PeerId::random(), 1)).unwrap();
        let subscribe = |topic| fixture.subscribers.subscribe(&subscriber, topic, false, None);
        let announce = || subscriber.subscriptions.lock().next_rpc().is_some();
        subscribe("a").unwrap();
        fixture.subscribers.unsubscribe(&subscriber, "a");
        assert!(!announce() && subscribe("b").is_ok() && announce());
        fixture.subscribers.unsubscribe(&subscriber, "b");
        assert_eq!(subscribe("c"), Err(OverQuota::Node));
        assert!(announce() && subscribe("c").is_ok());
    }

    #[test]
    fn subscriptions_that_are_read_after_a_peer_has_left_are_ignored() {
        let (fixture, peer) = (Fixture::new(8), PeerId::random());
        let connection = fixture.open(peer, 1);
        let (left, _) = fixture.subscribers.add(&connection).unwrap();
        fixture.subscribers.subscribe(&left, "a", false, None).unwrap();
        fixture.close(&connection);
        fixture.subscribers.subscribe(&left, "b", false, None).unwrap();
        assert_eq!(fixture.counts(), (0, 0, 0));
        // They are ignored also when the peer has reconnected.
        let (back, new) = fixture.subscribers.add(&fixture.open(peer, 2)).unwrap();
        fixture.subscribers.subscribe(&left, "b", false, None).unwrap();
        assert!(new && !back.has_subscriptions());
        assert_eq!(fixture.counts(), (1, 0, 0));
    }
}
