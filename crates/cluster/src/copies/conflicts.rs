//! Tracks *conflicts*: names that this cluster and a federated cluster have bound to different keys.
//!
//! The bindings in conflict are resent with backoff, to find out whether one side has given the name up. The list is
//! kept only in memory, because each new link begins with a comparison that finds the conflicts again.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use tokio::time::Instant;

use super::Copies;
use crate::federation_api::ClusterName;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::Principal;

/// Most conflicts that are tracked for one cluster. Further names in conflict still keep their keys, but are not
/// listed.
const MAX_CONFLICTS: usize = 10_000;

/// Backoff (first and longest delay) for resending the bindings in conflict to the other cluster. The longest delay
/// applies for each hundred names, so that a few conflicts end soon after a release, and many cause little traffic.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(4));

/// The conflicts with one cluster.
#[derive(Default)]
pub struct Conflicts {
    names: BTreeSet<Principal>,
    /// The mailboxes of those names that are routing tokens, for look-ups by mailbox.
    mailboxes: HashSet<MailboxKey>,
    due: Option<Instant>,
    delay: Duration,
}

impl Conflicts {
    /// Adds a name, and restarts the backoff if the name is new. Returns false if there is no room for the name.
    pub fn insert(&mut self, name: &Principal, now: Instant) -> bool {
        if self.names.len() < MAX_CONFLICTS && self.names.insert(name.clone()) {
            self.mailboxes.extend(name.token().map(MailboxKey::blobs));
            (self.due, self.delay) = (Some(now), BACKOFF.0);
        }
        self.names.contains(name)
    }

    pub fn remove(&mut self, name: &Principal) {
        if self.names.remove(name)
            && let Some(token) = name.token()
        {
            self.mailboxes.remove(&MailboxKey::blobs(token));
        }
    }

    /// When the names are to be sent to the other cluster again.
    pub fn due(&self) -> Option<Instant> {
        self.due.filter(|_| !self.names.is_empty())
    }

    /// Returns the names if they are due to be resent, and doubles the delay until the next time.
    pub fn take_due(&mut self, now: Instant) -> Vec<Principal> {
        if self.due().is_none_or(|due| due > now) {
            return Vec::new();
        }
        let longest = BACKOFF.1 * u32::try_from(self.names.len().div_ceil(100)).unwrap_or(u32::MAX);
        (self.due, self.delay) = (Some(now + self.delay), (2 * self.delay).min(longest));
        self.names.iter().cloned().collect()
    }
}

impl Copies {
    /// The names that a cluster binds to other keys.
    #[must_use]
    pub fn conflicts(&self, cluster: &ClusterName) -> Vec<Principal> {
        self.remotes
            .read()
            .get(cluster)
            .map(|remote| remote.conflicts.lock().names.iter().cloned().collect())
            .unwrap_or_default()
    }

    /// The number of names that a cluster binds to other keys.
    #[must_use]
    pub fn count_conflicts(&self, cluster: &ClusterName) -> usize {
        self.remotes.read().get(cluster).map_or(0, |remote| remote.conflicts.lock().names.len())
    }

    /// Whether a cluster binds this name to another key.
    #[must_use]
    pub fn is_in_conflict(&self, cluster: &ClusterName, name: &Principal) -> bool {
        self.remotes.read().get(cluster).is_some_and(|remote| remote.conflicts.lock().names.contains(name))
    }

    /// Whether any federated cluster binds the routing token of this mailbox to another key.
    #[must_use]
    pub fn is_mailbox_in_conflict(&self, mailbox: &MailboxKey) -> bool {
        self.remotes.read().values().any(|remote| remote.conflicts.lock().mailboxes.contains(mailbox))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_bounded() {
        let (mut conflicts, now) = (Conflicts::default(), Instant::now());
        let name = |number: usize| Principal::mailbox_token(&number.to_string());
        assert!((0..MAX_CONFLICTS).all(|number| conflicts.insert(&name(number), now)));
        assert!(!conflicts.insert(&name(MAX_CONFLICTS), now) && conflicts.insert(&name(0), now));
        conflicts.remove(&name(0));
        assert!(conflicts.insert(&name(MAX_CONFLICTS), now));
        assert_eq!(conflicts.mailboxes.len(), MAX_CONFLICTS);
    }

    #[test]
    fn a_lasting_conflict_is_checked_less_and_less_often() {
        let (mut conflicts, mut now, name) = (Conflicts::default(), Instant::now(), Principal::vault("a"));
        let mut delays = Vec::new();
        for _ in 0..20 {
            conflicts.insert(&name, now);
            assert_eq!((conflicts.take_due(now).len(), conflicts.take_due(now).len()), (1, 0));
            delays.push(conflicts.due().unwrap() - now);
            now = conflicts.due().unwrap();
        }
        assert_eq!((delays[0], delays[19]), BACKOFF);
        conflicts.remove(&name);
        assert_eq!(conflicts.due(), None);
    }
}
