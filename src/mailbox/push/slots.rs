//! Limits the pushes in flight, in all and to each host, and [shares](fair_share) both among subscribers.

use bytes::Bytes;

use crate::domain::fair_share;
use crate::security::quota::{Permit, Quota};

/// Most pushes at once.
pub const MAX_PUSHES: usize = 512;

/// Most pushes to one host at once, so that a slow service leaves room for the others.
const MAX_PER_HOST: usize = 64;

/// The pushes to a host, or to any, for a subscriber, or for any.
type Group = (Option<String>, Option<Bytes>);

#[derive(Default)]
pub struct Slots(Quota<Group>);

impl Slots {
    /// Returns the permit for one push, if there is room for it.
    pub fn take(&self, host: &str, subscriber: Bytes, is_fair: bool) -> Option<Permit<Group>> {
        let (host, subscriber) = (Some(host.to_owned()), Some(subscriber));
        let (of_host, own, own_at_host) = ((host.clone(), None), (None, subscriber.clone()), (host, subscriber));
        let ceiling = |limit: usize, group| {
            fair_share::ceiling(limit as u64, if is_fair { self.0.used(group) as u64 } else { 0 }) as usize
        };
        // Keys are free, so a host counts as a user too.
        let of_all = ceiling(MAX_PUSHES, &own).min(ceiling(MAX_PUSHES, &of_host));
        let at_host = ceiling(MAX_PER_HOST, &own_at_host);
        let limits = [((None, None), of_all), (of_host, at_host), (own, usize::MAX), (own_at_host, usize::MAX)];
        self.0.take(1, limits.map(|(group, limit)| (group, limit, ()))).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_subscriber_leaves_slots_to_others_however_many_hosts_it_has() {
        for (hosts, is_fair) in [(1, true), (9, true), (600, true), (1, false), (9, false)] {
            let slots = Slots::default();
            let _taken: Vec<_> =
                (0..600).filter_map(|at| slots.take(&(at % hosts).to_string(), "greedy".into(), is_fair)).collect();
            let host = if hosts == 1 { "0" } else { "healthy" };
            assert_eq!(slots.take(host, "modest".into(), is_fair).is_some(), is_fair, "{hosts} hosts");
        }
    }
}
