//! The topics that the relay forwards, and warnings about the others. The protocol cannot refuse a subscription, so
//! peers that rely on the relay would otherwise just never hear from each other.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::limits::MAX_TOPIC_BYTES;

/// Peers choose the topic names, so at most this many topics are logged per [`INTERVAL`], each of them once.
const MAX_LOGGED: usize = 16;
const INTERVAL: Duration = Duration::from_secs(3600);

/// Dusk's clients subscribe to a topic for each chat and exchange its messages directly, which needs no warning.
const DUSK_PREFIX: &str = "dusk/";

/// The entries of `RELAY_P2P_GOSSIP_TOPICS`.
pub struct Topics {
    /// The entries without a star, to which the relay subscribes at every peer.
    pub names: Vec<Arc<str>>,
    patterns: Vec<Arc<str>>,
    serves_dusk: bool,
    /// The unlisted topics that were logged lately.
    logged: Mutex<Vec<(String, Instant)>>,
}

impl Topics {
    pub fn new(listed: &[String]) -> Self {
        let (patterns, names) =
            listed.iter().map(|entry| Arc::<str>::from(&**entry)).partition(|entry| entry.contains('*'));
        let serves_dusk = listed.iter().any(|topic| topic.starts_with(DUSK_PREFIX));
        Self { names, patterns, serves_dusk, logged: Mutex::default() }
    }

    pub fn has_name(&self, topic: &str) -> bool {
        self.names.iter().any(|name| **name == *topic)
    }

    pub fn forwards(&self, topic: &str) -> bool {
        self.has_name(topic)
            || (topic.len() <= MAX_TOPIC_BYTES && self.patterns.iter().any(|entry| matches(entry, topic)))
    }

    /// Reports a subscription or a message on a topic that is not forwarded.
    pub fn warn(&self, topic: &str) {
        let shown = &topic[..topic.floor_char_boundary(MAX_TOPIC_BYTES)];
        if self.is_due(shown, Instant::now()) {
            let advice = if shown == topic {
                "add it, or a prefix followed by *, to RELAY_P2P_GOSSIP_TOPICS on all nodes"
            } else {
                "shorten it, because RELAY_P2P_GOSSIP_TOPICS matches no name above 255 bytes"
            };
            tracing::warn!(
                topic = ?shown,
                "a libp2p peer uses a gossipsub topic that this node does not forward: if peers should meet through \
                 it, {advice}"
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

/// Whether a topic matches a pattern with at least one star. Each star stands for any text, or none.
fn matches(pattern: &str, topic: &str) -> bool {
    let mut parts = pattern.split('*');
    let ends = parts.next().zip(parts.next_back());
    let middle = ends.and_then(|(first, last)| topic.strip_prefix(first)?.strip_suffix(last));
    middle.and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_text_wherever_it_stands() {
        let (longest, too_long) = ("t".repeat(255), "t".repeat(256));
        for (entry, matching, others) in [
            ("room", &["room"][..], &["room/1", "roo", "*"][..]),
            ("room/*", &["room/", "room/é/1", "room/*"], &["room", "a/room/1", "Room/1", "*"]),
            ("*", &["", "a", &longest], &[&too_long]),
            ("*.chat", &["a.chat"], &["a.chats"]),
            ("a/*/b", &["a/1/b", "a/b/b", "a/*/b"], &["a/b", "a/1/c"]),
            ("a**b*c*", &["abc", "a1c2b3c4"], &["acb"]),
        ] {
            let topics = Topics::new(&[entry.to_owned()]);
            assert!(matching.iter().all(|topic| topics.forwards(topic)), "{entry}");
            assert!(!others.iter().any(|topic| topics.forwards(topic)), "{entry}");
        }
    }

    #[test]
    fn a_few_topics_are_logged_in_an_hour_and_each_once() {
        let (topics, now) = (Topics::new(&["dusk/sync".to_owned()]), Instant::now());
        assert!(topics.is_due("chat", now) && !topics.is_due("chat", now));
        assert!(!topics.is_due("dusk/community/1", now));
        assert_eq!((0..100).filter(|number| topics.is_due(&number.to_string(), now)).count(), MAX_LOGGED - 1);
        assert!(topics.is_due("chat", now + INTERVAL));
        assert!(Topics::new(&["chat".to_owned()]).is_due("dusk/sync", now));
    }
}
