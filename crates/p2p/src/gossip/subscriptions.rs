//! The subscriptions of one peer, and the relay's subscriptions in return.
//!
//! Peers publish a message only to those who have subscribed to its topic, and the protocol has no patterns. So the
//! relay follows each peer into and out of the topics that match a pattern, and tells no other peer their names. These
//! announcements bypass the queue of messages, because a peer that missed one would never be heard.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use waystation_domain::address::AddressKey;
use waystation_security::quota::Permit;
use waystation_wire::p2p::pubsub;

/// Maximum number of topics in one RPC. With the longest names it still fits the 2 KiB of rust-libp2p's floodsub.
const TOPICS_PER_RPC: usize = 7;

/// A subscription's part of the quotas of its address and of the node (`None`). A topic listed by name needs none.
pub type Share = Option<Box<Permit<Option<AddressKey>>>>;

#[derive(Default)]
pub struct Subscriptions {
    pub topics: BTreeMap<Arc<str>, Share>,
    /// The changes that the peer has yet to learn. A topic that it has left keeps its share here, which bounds the
    /// memory of peers that do not read.
    unannounced: BTreeMap<Arc<str>, Share>,
}

impl Subscriptions {
    pub fn insert(&mut self, topic: Arc<str>, share: Share) {
        if share.is_some() {
            self.change(topic.clone(), None);
        }
        self.topics.insert(topic, share);
    }

    /// Returns whether the peer had subscribed.
    pub fn remove(&mut self, topic: &str) -> bool {
        let Some((topic, share)) = self.topics.remove_entry(topic) else { return false };
        if share.is_some() {
            self.change(topic, share);
        }
        true
    }

    /// Records a change, unless it undoes one that is still unannounced.
    fn change(&mut self, topic: Arc<str>, left: Share) {
        if self.unannounced.remove(&topic).is_none() {
            self.unannounced.insert(topic, left);
        }
    }

    /// Starts again for a new stream, with the peer's topics and those that are listed by name.
    pub fn announce_all(&mut self, names: &[Arc<str>]) {
        self.unannounced.extend(self.topics.keys().chain(names).map(|topic| (topic.clone(), None)));
    }

    /// Takes the next RPC that announces changes.
    pub fn next_rpc(&mut self) -> Option<Bytes> {
        let changes: Vec<_> = std::iter::from_fn(|| self.unannounced.pop_first()).take(TOPICS_PER_RPC).collect();
        let topics = changes.iter().map(|(topic, left)| (&**topic, left.is_none()));
        (!changes.is_empty()).then(|| pubsub::subscribe_rpc(topics).into())
    }
}
