//! Warns the operator when peers subscribe to a gossipsub topic that the relay does not forward. The protocol cannot
//! refuse a subscription, so peers that rely on the relay would otherwise just never hear from each other.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::limits::MAX_TOPIC_BYTES;

/// Peers choose the topic names, so at most this many topics are logged per [`INTERVAL`], each of them once.
const MAX_LOGGED: usize = 16;
const INTERVAL: Duration = Duration::from_secs(3600);

/// Dusk's clients subscribe to a topic for each chat and exchange its messages directly, which needs no warning.
const DUSK_PREFIX: &str = "dusk/";

/// The topics that were logged lately.
pub struct UnlistedTopics {
    serves_dusk: bool,
    logged: Mutex<Vec<(String, Instant)>>,
}

impl UnlistedTopics {
    /// `listed` are the topics that the relay forwards.
    pub fn new(listed: &[String]) -> Self {
        Self { serves_dusk: listed.iter().any(|topic| topic.starts_with(DUSK_PREFIX)), logged: Mutex::default() }
    }

    /// Reports a subscription to a topic that is not listed.
    pub fn subscribed(&self, topic: &str) {
        let topic = &topic[..topic.floor_char_boundary(MAX_TOPIC_BYTES)];
        if self.is_due(topic, Instant::now()) {
            tracing::warn!(
                ?topic,
                "a libp2p peer has subscribed to a gossipsub topic that this node does not forward: if peers should \
                 meet through it, add it to RELAY_P2P_GOSSIP_TOPICS on all nodes"
            );
        }
    }

    /// Whether to log this topic now. If so, the topic is recorded as logged.
    fn is_due(&self, topic: &str, now: Instant) -> bool {
        if self.serves_dusk && topic.starts_with(DUSK_PREFIX) {
            return false;
        }
        let mut logged = self.logged.lock();
        logged.retain(|(_, at)| now.saturating_duration_since(*at) < INTERVAL);
        let is_due = logged.len() < MAX_LOGGED && logged.iter().all(|(known, _)| known != topic);
        if is_due {
            logged.push((topic.to_owned(), now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_topics_are_logged_in_an_hour_and_each_once() {
        let (topics, now) = (UnlistedTopics::new(&["dusk/sync".to_owned()]), Instant::now());
        assert!(topics.is_due("chat", now) && !topics.is_due("chat", now));
        assert!(!topics.is_due("dusk/community/1", now));
        assert_eq!((0..100).filter(|number| topics.is_due(&number.to_string(), now)).count(), MAX_LOGGED - 1);
        assert!(topics.is_due("chat", now + INTERVAL));
        assert!(UnlistedTopics::new(&["chat".to_owned()]).is_due("dusk/sync", now));
    }
}
