//! Tickets, which keep a vault from being asked twice to sign or write although several nodes have the request.
//!
//! A node issues a ticket when an agent submits such a request there. The ticket travels with the request, so that at
//! most one node *holds* it, and the delivery uses it up. The other nodes know only that it exists. A node delivers the
//! request only if it holds every ticket that it knows of, because a missing one may have been used. So a dead node or
//! a lost frame can make a request fail, but cannot repeat it.

use smallvec::SmallVec;

use waystation_cluster::proto;

/// Most tickets of one request. Beyond that, it counts as delivered.
const MAX_TICKETS: usize = 8;

/// The tickets of a request, each with whether it is held here. A request without any, such as a read, may be
/// delivered many times.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tickets(SmallVec<(u64, bool), 1>);

impl Tickets {
    /// The tickets of a request that an agent has just submitted.
    pub fn issue(is_repeatable: bool) -> Self {
        Self((!is_repeatable).then(|| (rand::random(), true)).into_iter().collect())
    }

    pub fn is_repeatable(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a ticket is missing, so that the vault may have got the request.
    pub fn may_be_used(&self) -> bool {
        self.0.iter().any(|(_, is_held)| !is_held)
    }

    pub fn holds_any(&self) -> bool {
        self.0.iter().any(|(_, is_held)| *is_held)
    }

    /// The same tickets, of which none is held.
    pub fn copy(&self) -> Self {
        Self(self.0.iter().map(|(number, _)| (*number, false)).collect())
    }

    /// Gives away the tickets that are held.
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, self.copy())
    }

    /// Adds the tickets of another copy of the request. Returns whether that has brought a delivery closer.
    pub fn merge(&mut self, other: &Self) -> bool {
        if self.is_repeatable() || other.is_repeatable() {
            return !std::mem::take(self).is_repeatable();
        }
        for &(number, is_held) in &other.0 {
            match self.0.iter_mut().find(|(known, _)| *known == number) {
                Some((_, was_held)) => *was_held |= is_held,
                None => self.0.push((number, is_held)),
            }
        }
        self.limit();
        other.holds_any()
    }

    /// Replaces too many tickets with one that nobody holds.
    fn limit(&mut self) {
        if self.0.len() > MAX_TICKETS {
            self.0 = SmallVec::from([(0, false)]);
        }
    }

    pub fn encode(&self) -> Option<proto::Tickets> {
        let numbers = |held| self.0.iter().filter(|(_, is_held)| *is_held == held).map(|(number, _)| *number).collect();
        (!self.is_repeatable()).then(|| proto::Tickets { held: numbers(true), missing: numbers(false) })
    }

    pub fn decode(wire: Option<&proto::Tickets>) -> Self {
        let Some(proto::Tickets { held, missing }) = wire else { return Self::default() };
        let all = held.iter().map(|number| (*number, true)).chain(missing.iter().map(|number| (*number, false)));
        let mut tickets = Self(all.take(MAX_TICKETS + 1).collect());
        tickets.limit();
        tickets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_does_not_make_up_for_a_missing_ticket() {
        let mut origin = Tickets::issue(false);
        let sent = Tickets::decode(origin.take().encode().as_ref());
        origin.merge(&Tickets::issue(false));
        assert!(origin.may_be_used() && !sent.may_be_used());
        assert!(origin.merge(&sent) && !origin.may_be_used());
    }

    #[test]
    fn too_many_tickets_count_as_used() {
        let mut tickets = Tickets::issue(false);
        for _ in 0..MAX_TICKETS {
            assert!(!tickets.may_be_used());
            tickets.merge(&Tickets::issue(false));
        }
        assert!(tickets.may_be_used());
    }
}
