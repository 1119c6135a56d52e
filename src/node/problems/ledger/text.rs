//! The ledger as text, in gossip and on disk: a heading, and a line for each entry.
//!
//! In gossip, the heading is the node's statement in JSON. The line of an entry has these words: node, topic,
//! generation or time, store, state, the time of that state, the last arrival if there was one, and `drained` if the
//! run has ended with a drain. Readers skip unknown lines and extra words, so later releases may add both.

use super::{Entry, Key, Ledger, Live, State, Statement, StoreReport, Topic, has_expired, is_live};
use waystation_domain::clock::Millis;

/// The most bytes that a node gossips, enough for about fifty entries. A joining node receives this much from every
/// other node.
const MAX_GOSSIP_BYTES: usize = 4096;

const DRAINED: &str = "drained";

const TOPICS: [(Topic, &str); 3] = [(Topic::Run, "run"), (Topic::Damage, "damage"), (Topic::Moves, "moves")];

const STATES: [(State, &str); 7] = [
    (State::Open, "open"),
    (State::Died, "died"),
    (State::HeldBlobs, "blobs"),
    (State::Loss, "loss"),
    (State::Empty, "empty"),
    (State::Resolved, "resolved"),
    (State::Dismissed, "dismissed"),
];

impl StoreReport {
    /// Reads the statement from a node's gossip.
    pub fn read(gossip: &str) -> Self {
        gossip.lines().next().and_then(|line| serde_json::from_str(line).ok()).map_or(Self::NotYet, Self::Stated)
    }
}

impl Statement {
    /// The heading of a node's gossip.
    pub fn heading(self) -> String {
        serde_json::to_string(&self).unwrap_or_default()
    }
}

impl Ledger {
    /// Merges the entries in a file, or in the gossip of another node.
    pub fn merge_text(&mut self, text: &str, now: Millis) {
        for (key, entry) in text.lines().skip(1).filter_map(read) {
            if entry.since == Millis(0) || !has_expired(&entry, self.blob_lifetime, now) {
                self.merge(key, entry);
            }
        }
    }

    /// Returns the text for the file, with all entries.
    pub fn to_file(&self, heading: &str) -> String {
        let lines: String = self.entries.iter().map(|(key, entry)| line(key, entry)).collect();
        format!("{heading}\n{lines}")
    }

    /// Returns the text for gossip, with as many entries as fit. Live runs are left out, because they make their own
    /// statements.
    pub fn to_gossip(&self, heading: &str, live: &Live) -> String {
        let mut text = format!("{heading}\n");
        for (key, entry) in self.by_importance().into_iter().filter(|(key, _)| !is_live(key, live)) {
            let line = line(key, entry);
            if text.len() + line.len() > MAX_GOSSIP_BYTES {
                break;
            }
            text += &line;
        }
        text
    }
}

fn line(Key { node, topic, at }: &Key, Entry { store, state, since, last_arrival, has_drained }: &Entry) -> String {
    let arrival = if *last_arrival > 0 { format!(" {last_arrival}") } else { String::new() };
    let drained = if *has_drained { format!(" {DRAINED}") } else { String::new() };
    format!("{node} {} {at} {store} {} {}{arrival}{drained}\n", word(&TOPICS, topic), word(&STATES, state), since.0)
}

fn read(line: &str) -> Option<(Key, Entry)> {
    let words: Vec<_> = line.split(' ').collect();
    let [node, topic, at, store, state, since, ref more @ ..] = words[..] else { return None };
    let last_arrival = more.first().and_then(|word| word.parse().ok()).unwrap_or(0);
    let key = Key { node: node.parse().ok()?, topic: named(&TOPICS, topic)?, at: at.parse().ok()? };
    Some((
        key,
        Entry {
            store: store.parse().ok()?,
            state: named(&STATES, state)?,
            since: Millis(since.parse().ok()?),
            last_arrival,
            has_drained: more.contains(&DRAINED),
        },
    ))
}

fn word<T: PartialEq>(table: &[(T, &'static str)], value: &T) -> &'static str {
    table.iter().find(|(known, _)| known == value).map_or("", |(_, word)| word)
}

fn named<T: Copy>(table: &[(T, &str)], word: &str) -> Option<T> {
    table.iter().find(|(_, known)| *known == word).map(|(value, _)| *value)
}
