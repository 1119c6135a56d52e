//! Detects replays of requests. A recorded request can be sent again from the client's address for as long as its nonce
//! is valid.

use std::time::Duration;

use stun_types::message::TransactionId;

use waystation_domain::clock::Millis;

/// Most requests that are remembered. A call sends some dozens before its nonce expires.
const MAX_REQUESTS: usize = 64;

/// Largest age of the nonce in the request for an allocation if the client has only just received it.
const MAX_NEW_NONCE_AGE: Duration = Duration::from_secs(10);

/// Largest lead of the newest nonce over the clock. The server refuses a nonce that is ahead by more than an hour.
const MAX_NONCE_LEAD: Duration = Duration::from_secs(3600 - 1);

/// The signed requests about one allocation that had the client's newest nonce.
pub struct SeenRequests {
    /// The time at which that nonce was made.
    nonce: Millis,
    /// The last four bytes of their transaction ids, which are random.
    transactions: Vec<u32>,
}

impl SeenRequests {
    /// Starts with the Allocate request. If its nonce is not new, earlier requests about another allocation may have
    /// had it too, so only requests with a newer nonce are accepted.
    pub fn new(nonce: Millis, transaction: TransactionId, now: Millis) -> Self {
        let is_new = now.since(nonce) <= MAX_NEW_NONCE_AGE;
        let nonce = if is_new { nonce } else { nonce.plus(Duration::from_secs(1)) };
        Self { nonce, transactions: vec![u128::from(transaction) as u32] }
    }

    /// Accepts a request once. Returns false if it may be a replay. That includes all with an older nonce, and those
    /// beyond the number that is remembered.
    pub fn accept(&mut self, nonce: Millis, transaction: TransactionId) -> bool {
        if nonce > self.nonce {
            *self = Self { nonce, transactions: Vec::new() };
        }
        let transaction = u128::from(transaction) as u32;
        let is_new =
            nonce == self.nonce && self.transactions.len() < MAX_REQUESTS && !self.transactions.contains(&transaction);
        if is_new {
            self.transactions.push(transaction);
        }
        is_new
    }

    /// The time for a nonce that is newer than all before. It is the current time, unless the last nonce was made in
    /// this second, or by a node whose clock is ahead. A nonce that is far ahead is forgotten, because the clock was
    /// set back.
    pub fn next_nonce(&mut self, now: Millis) -> Millis {
        if self.nonce > now.plus(MAX_NONCE_LEAD) {
            self.nonce = now;
        }
        now.max(self.nonce.plus(Duration::from_secs(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_new_once_and_with_the_newest_nonce_only() {
        let mut seen = SeenRequests::new(Millis(1000), 0.into(), Millis(11_000));
        let mut is_new = |nonce, transaction: u128| seen.accept(Millis(nonce), transaction.into());
        assert!(!is_new(1000, 0) && is_new(1000, 1) && is_new(1000, 2) && !is_new(1000, 1));
        assert!(is_new(2000, 1) && !is_new(1000, 3));
        assert_eq!((10..).take_while(|transaction| is_new(2000, *transaction)).count(), MAX_REQUESTS - 1);
        assert!(is_new(3000, 1));
        assert_eq!([3999, 4001].map(|now| seen.next_nonce(Millis(now))), [4000, 4001].map(Millis));
    }

    #[test]
    fn a_nonce_from_before_the_allocation_is_refused() {
        let mut seen = SeenRequests::new(Millis(1000), 0.into(), Millis(11_001));
        let next = seen.next_nonce(Millis(0));
        assert!(!seen.accept(Millis(1000), 1.into()) && seen.accept(next, 1.into()));
    }

    #[test]
    fn a_nonce_from_before_the_clock_was_set_back_is_forgotten() {
        let (before, lead) = (Millis(7_200_000), MAX_NONCE_LEAD.as_millis() as u64);
        let mut seen = SeenRequests::new(before, 0.into(), before);
        assert_eq!(seen.next_nonce(Millis(before.0 - lead)), Millis(before.0 + 1000));
        let next = seen.next_nonce(Millis(before.0 - lead - 1));
        assert_eq!(next, Millis(before.0 - lead + 999));
        assert!(seen.accept(next, 1.into()));
    }
}
