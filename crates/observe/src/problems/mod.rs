//! The list of what is wrong with a node now.
//!
//! Code that knows of a cause raises a problem, and clears it when the cause has gone. `kinds` has the table of all
//! kinds with their advice. `node/problems/` passes the list on to the metric, the log and the other nodes.

pub mod drained;
mod kinds;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use kinds::Kind;

/// Longest detail, in bytes. Some quote what another machine has sent.
pub const MAX_DETAIL_BYTES: usize = 600;

/// Shortest time between two changes of a listed problem's detail, because each change is gossiped.
const DETAIL_INTERVAL: Duration = Duration::from_secs(30);

/// Something that is wrong now. Nodes gossip it in this form, so members may be added, and none renamed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The name of its [`Kind`].
    pub kind: String,
    /// Tells problems of one kind apart, such as the id of a lost node. Empty if a node has one at most.
    pub subject: String,
    /// What is wrong, and what follows from it.
    pub detail: String,
    /// When the node first saw the cause, in milliseconds since 1970.
    pub since_ms: u64,
}

/// The problems of one node. Subjects must come from a bounded set, such as the nodes of the cluster or string literals.
#[derive(Debug, Default)]
pub struct Problems {
    entries: Mutex<BTreeMap<(Kind, String), Entry>>,
    losses: Mutex<Vec<Problem>>,
}

#[derive(Debug)]
struct Entry {
    detail: String,
    since_ms: u64,
    first: Instant,
    last: Instant,
    /// When the detail was last set.
    described: Instant,
}

impl Entry {
    fn is_listed(&self, kind: Kind, now: Instant) -> bool {
        let rules = kind.rules();
        let until = if rules.outlasts.is_some() { self.last } else { now };
        until.saturating_duration_since(self.first) >= rules.after
    }

    fn is_over(&self, kind: Kind, now: Instant) -> bool {
        kind.rules().outlasts.is_some_and(|time| now.saturating_duration_since(self.last) >= time)
    }
}

impl Problems {
    /// Reports that a cause exists, or has occurred again.
    pub fn raise(&self, kind: Kind, subject: &str, detail: impl Display) {
        self.raise_at(kind, subject, detail, Instant::now());
    }

    /// Reports that a cause has gone.
    pub fn clear(&self, kind: Kind, subject: &str) {
        self.entries.lock().retain(|(of, about), _| *of != kind || about != subject);
    }

    /// Raises the problem if there is a detail, and clears it otherwise.
    pub fn set(&self, kind: Kind, subject: &str, detail: Option<impl Display>) {
        match detail {
            Some(detail) => self.raise(kind, subject, detail),
            None => self.clear(kind, subject),
        }
    }

    /// Raises these problems, each a subject with its detail, and clears all others of their kind.
    pub fn replace(&self, kind: Kind, found: impl IntoIterator<Item = (String, String)>) {
        let found: BTreeMap<_, _> = found.into_iter().collect();
        self.entries.lock().retain(|(of, subject), _| *of != kind || found.contains_key(subject));
        for (subject, detail) in found {
            self.raise(kind, &subject, detail);
        }
    }

    /// Whether a cause of this kind exists, even if it has not lasted long enough to be listed.
    #[must_use]
    pub fn has(&self, kind: Kind) -> bool {
        self.entries.lock().keys().any(|(of, _)| *of == kind)
    }

    /// The problems whose causes have lasted long enough, sorted by kind and subject.
    #[must_use]
    pub fn list(&self) -> Vec<Problem> {
        self.list_at(Instant::now())
    }

    /// Replaces the losses of data. Each is a problem too, until an operator repairs or dismisses it.
    pub fn set_losses(&self, losses: Vec<Problem>) {
        *self.losses.lock() = losses;
    }

    /// The losses of data in the cluster that no operator has dismissed.
    #[must_use]
    pub fn losses(&self) -> Vec<Problem> {
        self.losses.lock().clone()
    }

    fn raise_at(&self, kind: Kind, subject: &str, detail: impl Display, now: Instant) {
        let describe = || {
            let mut text = detail.to_string();
            text.truncate(text.floor_char_boundary(MAX_DETAIL_BYTES));
            text
        };
        let mut entries = self.entries.lock();
        let key = (kind, subject.to_owned());
        match entries.get_mut(&key).filter(|entry| !entry.is_over(kind, now)) {
            Some(entry) => {
                if !entry.is_listed(kind, now) || now.saturating_duration_since(entry.described) >= DETAIL_INTERVAL {
                    (entry.detail, entry.described) = (describe(), now);
                }
                entry.last = now;
            }
            None => {
                let since_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or_default();
                entries.insert(key, Entry { detail: describe(), since_ms, first: now, last: now, described: now });
            }
        }
    }

    fn list_at(&self, now: Instant) -> Vec<Problem> {
        let mut entries = self.entries.lock();
        entries.retain(|(kind, _), entry| !entry.is_over(*kind, now));
        let listed = entries.iter().filter(|((kind, _), entry)| entry.is_listed(*kind, now));
        let problem = |((kind, subject), entry): (&(Kind, String), &Entry)| Problem {
            kind: kind.name().to_owned(),
            subject: subject.clone(),
            detail: entry.detail.clone(),
            since_ms: entry.since_ms,
        };
        listed.map(problem).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list of problems with a clock that counts seconds.
    struct Timed(Problems, Instant);

    impl Timed {
        fn new() -> Self {
            Self(Problems::default(), Instant::now())
        }

        fn raise(&self, second: u64, kind: Kind, detail: &str) {
            self.0.raise_at(kind, "a", detail, self.1 + Duration::from_secs(second));
        }

        fn details(&self, second: u64) -> Vec<String> {
            self.0.list_at(self.1 + Duration::from_secs(second)).into_iter().map(|problem| problem.detail).collect()
        }
    }

    #[test]
    fn a_cause_is_listed_once_it_has_lasted_and_until_it_is_cleared() {
        let problems = Timed::new();
        problems.raise(0, Kind::LinkDown, "closed");
        problems.raise(1, Kind::LinkDown, "refused");
        assert!(problems.details(4).is_empty());
        assert_eq!(problems.details(3600), ["refused"]);
        problems.0.clear(Kind::LinkDown, "a");
        assert!(problems.details(3600).is_empty());
    }

    #[test]
    fn events_are_listed_while_they_go_on_and_a_single_one_is_not() {
        let problems = Timed::new();
        problems.raise(0, Kind::NodeRefused, "once");
        assert!(problems.details(10).is_empty());
        problems.raise(100, Kind::NodeRefused, "again");
        assert!(problems.details(100).is_empty(), "the first one is forgotten");
        problems.raise(105, Kind::NodeRefused, "again");
        assert_eq!(problems.details(134), ["again"]);
        assert!(problems.details(135).is_empty());
    }

    #[test]
    fn the_detail_of_a_listed_problem_is_short_and_changes_seldom() {
        let problems = Timed::new();
        problems.raise(0, Kind::DiskFailing, "first");
        problems.raise(29, Kind::DiskFailing, "second");
        assert_eq!(problems.details(29), ["first"]);
        problems.raise(30, Kind::DiskFailing, &"é".repeat(1000));
        assert_eq!(problems.details(30)[0].len(), MAX_DETAIL_BYTES);
    }

    #[test]
    fn replacing_the_problems_of_a_kind_leaves_those_of_others() {
        let problems = Problems::default();
        let found = |subjects: [&str; 2]| subjects.map(|subject| (subject.to_owned(), String::new()));
        problems.raise(Kind::DiskFull, "disk", "");
        problems.replace(Kind::FilesInvalid, found(["a", "b"]));
        problems.replace(Kind::FilesInvalid, found(["b", "c"]));
        assert_eq!(problems.list().iter().map(|problem| &*problem.subject).collect::<Vec<_>>(), ["disk", "b", "c"]);
    }
}
