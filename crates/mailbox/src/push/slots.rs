//! Limits the number of pushes in flight, both in total and to each host. Subscribers [share](fair_share) these slots
//! fairly, so that one subscriber with slow endpoints cannot occupy them all.

use bytes::Bytes;

use waystation_domain::fair_share;
use waystation_security::quota::{Permit, Quota};

/// Maximum number of pushes in flight.
pub const MAX_PUSHES: usize = 512;

/// Maximum number of pushes in flight to one host, so that a slow service leaves slots for the others.
const MAX_PER_HOST: usize = 64;

/// The host and the subscriber by which pushes are counted. `None` stands for all hosts, or for all subscribers.
type Group = (Option<String>, Option<Bytes>);

#[derive(Default)]
pub struct Slots(Quota<Group>);

impl Slots {
    /// Takes a slot for one push, or returns `None` if none is available. Without `is_fair`, only the fixed limits
    /// apply.
    pub fn take(&self, host: &str, subscriber: Bytes, is_fair: bool) -> Option<Permit<Group>> {
        let (host, subscriber) = (Some(host.to_owned()), Some(subscriber));
        let (of_host, own, own_at_host) = ((host.clone(), None), (None, subscriber.clone()), (host, subscriber));
        let ceiling = |limit: usize, group| {
            fair_share::ceiling(limit as u64, if is_fair { self.0.used(group) as u64 } else { 0 }) as usize
        };
        // An attacker can create any number of keys and thus of subscribers, so each host gets only a fair share of the
        // total too.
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
