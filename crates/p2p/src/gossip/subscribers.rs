//! Tracks the peers that speak gossipsub, and their subscriptions.
//!
//! A peer is one subscriber, however many connections it has: stock peers subscribe on their first connection, and mean
//! the others too. So subscriptions last until the last connection has ended, and messages are sent on one connection
//! only: the newest, because a peer that changes networks leaves a dead one behind.

use std::collections::HashMap;
use std::sync::Arc;

use libp2p::PeerId;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};

use crate::connections::Connections;
use crate::streams::Connection;
use waystation_observe::metrics::Metrics;

use super::subscriber::Subscriber;

/// The subscribers of one topic, by their numbers.
pub type TopicSubscribers = HashMap<u64, Arc<Subscriber>>;

/// All peers that speak gossipsub.
pub struct Subscribers {
    state: RwLock<State>,
    connections: Arc<Connections>,
    metrics: Arc<Metrics>,
}

struct State {
    peers: HashMap<PeerId, Peer>,
    topics: Vec<TopicSubscribers>,
    next_number: u64,
}

struct Peer {
    subscriber: Arc<Subscriber>,
    /// The connections on which it speaks gossipsub.
    connections: Vec<Arc<Connection>>,
}

impl Subscribers {
    /// Starts without subscribers, for this many topics. `connections` has the connections of each peer.
    pub fn new(topics: usize, connections: Arc<Connections>, metrics: Arc<Metrics>) -> Self {
        let topics = std::iter::repeat_with(TopicSubscribers::new).take(topics).collect();
        Self { state: RwLock::new(State { peers: HashMap::new(), topics, next_number: 0 }), connections, metrics }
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
        for topic in state.topics.iter_mut().filter(|_| subscriber.subscriptions() > 0) {
            topic.remove(&subscriber.number);
        }
        drop(state);
        subscriber.queue.close();
        subscriber.connections_changed.notify_one();
        let p2p = &self.metrics.p2p;
        p2p.gossip_peers.dec();
        p2p.gossip_subscriptions.dec_by(i64::from(subscriber.subscriptions()));
    }

    /// Adds or cancels a subscription. Does nothing if the subscriber has been removed.
    pub fn set_subscribed(&self, subscriber: &Arc<Subscriber>, topic: usize, subscribed: bool) {
        if subscriber.is_subscribed(topic) == subscribed {
            return;
        }
        let mut state = self.state.write();
        if !state.peers.get(&subscriber.peer).is_some_and(|peer| Arc::ptr_eq(&peer.subscriber, subscriber)) {
            return;
        }
        let Some(subscribers) = state.topics.get_mut(topic) else { return };
        if !subscriber.set_subscribed(topic, subscribed) {
            return;
        }
        if subscribed {
            subscribers.insert(subscriber.number, subscriber.clone());
        } else {
            subscribers.remove(&subscriber.number);
        }
        self.metrics.p2p.gossip_subscriptions.inc_by(if subscribed { 1 } else { -1 });
    }

    /// The subscribers of a topic. While the guard is held, none are added or removed.
    pub fn of_topic(&self, topic: usize) -> Option<MappedRwLockReadGuard<'_, TopicSubscribers>> {
        RwLockReadGuard::try_map(self.state.read(), |state| state.topics.get(topic)).ok()
    }

    /// Whether the peer of this connection has subscriptions, and messages are sent to it on this one.
    pub fn is_subscribed(&self, connection: &Connection) -> bool {
        let has_subscriptions = |peer: &Peer| peer.subscriber.subscriptions() > 0;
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

    /// Another connection of the peer. Those over circuits are not used for gossip.
    fn other_connection(&self, peer: &PeerId) -> Option<Arc<Connection>> {
        let is_usable = |other: &Arc<Connection>| !other.relayed && !other.is_closed();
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
        fn new() -> Self {
            let (connections, metrics) = (Connections::new().0, Metrics::new());
            Self { subscribers: Subscribers::new(2, connections.clone(), metrics.clone()), connections, metrics }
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

        /// Peers and subscriptions by the metrics, and the subscribers of the second topic.
        fn counts(&self) -> (i64, i64, usize) {
            let (peers, subscriptions) = (&self.metrics.p2p.gossip_peers, &self.metrics.p2p.gossip_subscriptions);
            (peers.get(), subscriptions.get(), self.subscribers.of_topic(1).unwrap().len())
        }
    }

    #[test]
    fn a_peer_is_one_subscriber_until_its_last_connection_ends() {
        let (fixture, peer) = (Fixture::new(), PeerId::random());
        let [first, second, third] = [1, 2, 3].map(|id| fixture.open(peer, id));
        let (subscriber, new) = fixture.subscribers.add(&first).unwrap();
        fixture.subscribers.set_subscribed(&subscriber, 1, true);
        let (same, again) = fixture.subscribers.add(&second).unwrap();
        fixture.subscribers.set_subscribed(&same, 1, true);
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
    fn subscriptions_that_are_read_after_a_peer_has_left_are_ignored() {
        let (fixture, peer) = (Fixture::new(), PeerId::random());
        let connection = fixture.open(peer, 1);
        let (left, _) = fixture.subscribers.add(&connection).unwrap();
        fixture.subscribers.set_subscribed(&left, 0, true);
        fixture.close(&connection);
        fixture.subscribers.set_subscribed(&left, 1, true);
        assert_eq!(fixture.counts(), (0, 0, 0));
        // They are ignored also when the peer has reconnected.
        let (back, new) = fixture.subscribers.add(&fixture.open(peer, 2)).unwrap();
        fixture.subscribers.set_subscribed(&left, 1, true);
        assert!(new && !back.is_subscribed(1));
        assert_eq!(fixture.counts(), (1, 0, 0));
    }
}
