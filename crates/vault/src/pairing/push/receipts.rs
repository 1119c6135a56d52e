//! Tickets whose receipts have to be fetched. Expo learns from Apple and Google that a phone has lost the app only
//! after it has accepted a notification, and reports that in the receipt. One ticket per token is enough to learn it.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;

/// The time from a notification to the call for its receipt, as Expo advises.
pub(super) const RECEIPT_DELAY: Duration = Duration::from_secs(15 * 60);

/// Most tickets that are kept. The receipts of further notifications are not fetched.
const MAX_TICKETS: usize = 10_000;

/// Most receipts per call: a hundred errors are a third of the longest response that is read.
pub(super) const RECEIPTS_PER_CALL: usize = 100;

/// A notification that the push service has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SentNotification {
    pub(super) vault: VaultId,
    pub(super) token: String,
    /// When it was sent: a token that was registered again since then is valid.
    pub(super) at: Millis,
}

/// Tickets by age. All receipts are fetched after the same time, so the oldest ticket is always the next.
#[derive(Default)]
pub(super) struct Tickets {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    waiting: VecDeque<(Instant, String, SentNotification)>,
    tokens: HashSet<String>,
}

impl Tickets {
    /// Adds the ticket of a notification, unless one of the same token is waiting. Returns false if there is no room.
    pub(super) fn add(&self, ticket: String, sent: SentNotification, now: Instant) -> bool {
        let mut inner = self.inner.lock();
        if inner.tokens.contains(&sent.token) {
            return true;
        }
        if inner.waiting.len() >= MAX_TICKETS {
            return false;
        }
        inner.tokens.insert(sent.token.clone());
        inner.waiting.push_back((now, ticket, sent));
        true
    }

    /// Removes and returns the tickets that are at least `age` old, as many as fit one call.
    pub(super) fn due(&self, age: Duration, now: Instant) -> Vec<(String, SentNotification)> {
        let mut inner = self.inner.lock();
        let old = inner.waiting.iter().take_while(|(since, ..)| now.saturating_duration_since(*since) >= age);
        let due = old.count().min(RECEIPTS_PER_CALL);
        let due: Vec<_> = inner.waiting.drain(..due).map(|(_, ticket, sent)| (ticket, sent)).collect();
        for (_, sent) in &due {
            inner.tokens.remove(&sent.token);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(token: usize) -> SentNotification {
        SentNotification { vault: "vault_demo01".into(), token: token.to_string(), at: Millis(0) }
    }

    #[test]
    fn one_ticket_a_token_waits_for_its_time() {
        let (tickets, start) = (Tickets::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(tickets.add("first".to_owned(), sent(1), start));
        assert!(tickets.add("second".to_owned(), sent(1), after(1)));
        assert!(tickets.add("other".to_owned(), sent(2), after(2)));
        let due = |seconds| tickets.due(Duration::from_secs(10), after(seconds));
        assert_eq!(due(9), []);
        assert_eq!(due(11), [("first".to_owned(), sent(1))]);
        assert!(tickets.add("third".to_owned(), sent(1), after(11)));
        assert_eq!(due(30), [("other".to_owned(), sent(2)), ("third".to_owned(), sent(1))]);
    }

    #[test]
    fn tickets_and_receipts_of_a_call_are_limited() {
        let (tickets, now) = (Tickets::default(), Instant::now());
        assert!((0..MAX_TICKETS).all(|token| tickets.add(String::new(), sent(token), now)));
        assert!(!tickets.add(String::new(), sent(MAX_TICKETS), now));
        assert_eq!(tickets.due(Duration::ZERO, now).len(), RECEIPTS_PER_CALL);
        assert!(tickets.add(String::new(), sent(MAX_TICKETS), now));
    }
}
