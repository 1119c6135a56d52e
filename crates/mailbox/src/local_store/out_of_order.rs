//! Recent out-of-order arrivals. They are announced again to a subscriber whose link is new.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey};

/// How long an arrival is remembered. A session that gets no notification from this node for longer receives the blob
/// on its next connection.
const MEMORY: Duration = Duration::from_secs(600);

/// Maximum number of arrivals: some 4 MiB. Beyond it, the oldest are dropped early.
const MAX: usize = 1 << 15;

/// Positions of arrivals that may sort before blobs already delivered: blobs moved from other stores, and messages
/// between devices, which are ordered by version.
#[derive(Debug, Default)]
pub struct OutOfOrderBlobs {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    order: VecDeque<(Instant, MailboxKey, BlobPosition)>,
    positions: HashMap<MailboxKey, VecDeque<BlobPosition>>,
}

impl OutOfOrderBlobs {
    pub fn add(&self, mailbox: MailboxKey, position: BlobPosition, now: Instant) {
        let mut state = self.state.lock();
        state.drop_old(now);
        if state.order.len() >= MAX {
            state.drop_first();
        }
        state.order.push_back((now, mailbox, position));
        state.positions.entry(mailbox).or_default().push_back(position);
    }

    pub fn remove(&self, mailbox: &MailboxKey, messages: &[MessageKey]) {
        let mut state = self.state.lock();
        if let Some(positions) = state.positions.get_mut(mailbox) {
            positions.retain(|position| !messages.contains(&position.id.message()));
            if positions.is_empty() {
                state.positions.remove(mailbox);
            }
        }
    }

    pub fn has(&self, mailbox: &MailboxKey, position: BlobPosition) -> bool {
        self.state.lock().positions.get(mailbox).is_some_and(|positions| positions.contains(&position))
    }

    /// Returns the positions of a mailbox's out-of-order blobs, sorted for delivery. They need sorting because a
    /// retried offer can make an earlier blob arrive last.
    pub fn of(&self, mailbox: &MailboxKey, now: Instant) -> Vec<BlobPosition> {
        let mut state = self.state.lock();
        state.drop_old(now);
        let mut positions: Vec<_> = state.positions.get(mailbox).into_iter().flatten().copied().collect();
        positions.sort_unstable();
        positions
    }
}

impl State {
    fn drop_old(&mut self, now: Instant) {
        while self.order.front().is_some_and(|(since, ..)| now.duration_since(*since) >= MEMORY) {
            self.drop_first();
        }
    }

    /// Drops the oldest arrival. Positions of one mailbox are in the order of arrival; some may have been removed
    /// already.
    fn drop_first(&mut self) {
        let Some((_, mailbox, position)) = self.order.pop_front() else { return };
        if let Some(positions) =
            self.positions.get_mut(&mailbox).filter(|positions| positions.front() == Some(&position))
        {
            positions.pop_front();
            if positions.is_empty() {
                self.positions.remove(&mailbox);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::{BlobId, Stamp};

    fn position(stamp: u64) -> BlobPosition {
        BlobPosition { rank: 0, id: BlobId::new(Stamp::new(stamp).unwrap(), MessageKey::of("s", "r", "m")) }
    }

    #[test]
    fn out_of_order_blobs_are_remembered_for_a_while_for_each_mailbox() {
        let (out_of_order, now) = (OutOfOrderBlobs::default(), Instant::now());
        let (x, y) = (MailboxKey::blobs("x"), MailboxKey::blobs("y"));
        out_of_order.add(x, position(1), now);
        out_of_order.add(y, position(2), now);
        out_of_order.add(x, position(3), now + MEMORY / 2);
        assert_eq!(out_of_order.of(&x, now + MEMORY / 2)[..], [position(1), position(3)]);
        assert_eq!(out_of_order.of(&x, now + MEMORY)[..], [position(3)]);
        assert!(out_of_order.of(&y, now + MEMORY).is_empty());
        assert!(out_of_order.of(&x, now + MEMORY * 2).is_empty() && out_of_order.state.lock().positions.is_empty());
    }

    #[test]
    fn arrivals_are_returned_in_the_order_of_their_mailbox() {
        let (out_of_order, now, x) = (OutOfOrderBlobs::default(), Instant::now(), MailboxKey::blobs("x"));
        [2, 3, 1].into_iter().for_each(|stamp| out_of_order.add(x, position(stamp), now));
        assert_eq!(out_of_order.of(&x, now), [1, 2, 3].map(position));
    }

    #[test]
    fn a_delivered_blob_is_removed() {
        let (out_of_order, now, x) = (OutOfOrderBlobs::default(), Instant::now(), MailboxKey::blobs("x"));
        let message = |n: u64| MessageKey::of("s", "r", &n.to_string());
        let position = |n: u64| BlobPosition { rank: 0, id: BlobId::new(Stamp::new(n).unwrap(), message(n)) };
        (1..4).for_each(|n| out_of_order.add(x, position(n), now + Duration::from_secs(n)));
        out_of_order.remove(&x, &[message(1), message(3)]);
        out_of_order.remove(&MailboxKey::blobs("y"), &[message(2)]);
        assert_eq!(out_of_order.of(&x, now)[..], [position(2)]);
        // Dropping earlier arrivals that were removed already leaves this one in place.
        assert_eq!(out_of_order.of(&x, now + Duration::from_secs(1) + MEMORY)[..], [position(2)]);
        out_of_order.remove(&x, &[message(2)]);
        assert!(out_of_order.of(&x, now).is_empty() && out_of_order.state.lock().positions.is_empty());
    }

    #[test]
    fn the_oldest_blobs_are_forgotten_above_the_limit() {
        let (out_of_order, now) = (OutOfOrderBlobs::default(), Instant::now());
        let of = |n: u64| MailboxKey::blobs(&n.to_string());
        (0..=MAX as u64).for_each(|n| out_of_order.add(of(n), position(n), now));
        assert!(out_of_order.of(&of(0), now).is_empty() && !out_of_order.of(&of(1), now).is_empty());
        assert_eq!(out_of_order.state.lock().order.len(), MAX);
    }
}
