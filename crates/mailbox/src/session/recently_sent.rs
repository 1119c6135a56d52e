//! The last copies that a session was sent, to recognize repeats of a message that other stores have too.

use std::collections::VecDeque;

use smallvec::SmallVec;

use waystation_domain::mailbox::{BlobId, MessageKey};

use super::{Holder, MailboxKind};

/// Maximum number of copies that are remembered: 6 KiB, once a session was sent so many.
const MAX_SENT: usize = 256;

/// Maximum number of further copies that are remembered because they [have twins](RecentlySent::record_repeat).
const MAX_TWINS: usize = 2 * MAX_SENT;

/// Ring buffer of the last copies that a session was sent, or not sent because it had received another copy.
#[derive(Debug, Default)]
pub struct RecentlySent {
    ring: VecDeque<Copy>,
}

#[derive(Debug)]
struct Copy {
    id: BlobId,
    holder: Holder,
    kind: MailboxKind,
    acknowledged: bool,
    has_twin: bool,
}

impl Copy {
    fn is_of(&self, kind: MailboxKind, message: MessageKey) -> bool {
        self.kind == kind && self.id.message() == message
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DedupResult {
    /// The copy is new: send it.
    New,
    /// The session received this copy, or another one of the message: skip it.
    Repeat,
    /// The session received another copy and acknowledged the message: delete this one.
    Acknowledged,
}

impl RecentlySent {
    /// Checks a copy that a holder stores. Records it if it is not to be sent.
    pub fn check(&mut self, kind: MailboxKind, id: BlobId, holder: Holder) -> DedupResult {
        let mut known = self.ring.iter().filter(|copy| copy.is_of(kind, id.message()));
        if known.clone().any(|copy| copy.id == id && copy.holder == holder) {
            return DedupResult::Repeat;
        }
        // A holder that stores the message a second time has forgotten the first one, which is allowed.
        let Some(elsewhere) = known.find(|copy| copy.holder != holder) else { return DedupResult::New };
        let acknowledged = elsewhere.acknowledged;
        self.record_repeat(kind, id, holder, acknowledged);
        if acknowledged { DedupResult::Acknowledged } else { DedupResult::Repeat }
    }

    pub fn record(&mut self, kind: MailboxKind, id: BlobId, holder: Holder) {
        self.push(kind, id, holder, false);
    }

    /// Records a copy that is skipped. If a sender's retry has created it, it is the *twin* of the one that was sent.
    /// Twins are remembered until their acknowledgment, however late, because nothing else would delete both.
    pub fn record_repeat(&mut self, kind: MailboxKind, id: BlobId, holder: Holder, acknowledged: bool) {
        self.push(kind, id, holder, acknowledged);
        if self.ring.iter().any(|copy| copy.is_of(kind, id.message()) && copy.id != id) {
            self.ring.iter_mut().filter(|copy| copy.is_of(kind, id.message())).for_each(|copy| copy.has_twin = true);
        }
    }

    /// Forgets the acknowledged copies of a holder that may have missed their acknowledgments.
    pub fn forget_acknowledged(&mut self, holder: Holder) {
        self.ring.retain(|copy| copy.holder != holder || !copy.acknowledged);
    }

    /// Returns the holders that are known to have copies of a message.
    pub fn holders_of(&self, kind: MailboxKind, message: MessageKey) -> impl Iterator<Item = Holder> {
        self.ring.iter().filter(move |copy| copy.is_of(kind, message)).map(|copy| copy.holder)
    }

    /// Records an acknowledgment. Returns the holders that are known to have copies of the message, this node first.
    pub fn acknowledge(&mut self, kind: MailboxKind, message: MessageKey) -> SmallVec<Holder, 2> {
        let copies = self.ring.iter_mut().filter(|copy| copy.is_of(kind, message));
        let mut holders = SmallVec::<Holder, 2>::new();
        for copy in copies {
            copy.acknowledged = true;
            if !holders.contains(&copy.holder) {
                holders.push(copy.holder);
            }
        }
        // The store of this node sorts first.
        holders.sort_unstable();
        holders
    }

    fn push(&mut self, kind: MailboxKind, id: BlobId, holder: Holder, acknowledged: bool) {
        let twins = self.ring.iter().take_while(|copy| copy.has_twin && !copy.acknowledged).count();
        if self.ring.len() >= MAX_SENT + twins.min(MAX_TWINS) {
            self.ring.remove(if twins > MAX_TWINS { 0 } else { twins });
        }
        self.ring.push_back(Copy { id, holder, kind, acknowledged, has_twin: false });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::Stamp;

    fn id(stamp: u64, message: &str) -> BlobId {
        BlobId::new(Stamp::new(stamp).unwrap(), MessageKey::of("s", "r", message))
    }

    #[test]
    fn a_late_acknowledgment_finds_both_copies_of_a_retry_as_far_as_there_is_room() {
        let (mut sent, kind) = (RecentlySent::default(), MailboxKind::Blobs);
        let holders = [0, 1].map(Holder::other);
        let mut retry = |name: &str| {
            sent.record(kind, id(2, name), holders[0]);
            assert_eq!(sent.check(kind, id(1, name), holders[1]), DedupResult::Repeat);
            (0..MAX_SENT).for_each(|later| sent.record(kind, id(3, &format!("{name} {later}")), holders[0]));
        };
        (0..MAX_TWINS).for_each(|number| retry(&number.to_string()));
        assert!(sent.ring.len() <= MAX_SENT + MAX_TWINS);
        assert_eq!(sent.acknowledge(kind, id(1, "0").message())[..], []);
        assert_eq!(sent.acknowledge(kind, id(1, &(MAX_TWINS - 100).to_string()).message())[..], holders);
    }

    #[test]
    fn a_message_is_sent_once_however_many_nodes_have_copies() {
        let (mut sent, kind) = (RecentlySent::default(), MailboxKind::Blobs);
        assert_eq!(sent.check(kind, id(1, "m"), Holder::Here), DedupResult::New);
        sent.record(kind, id(1, "m"), Holder::Here);
        assert_eq!(sent.check(kind, id(1, "m"), Holder::Here), DedupResult::Repeat);
        assert_eq!(sent.check(kind, id(2, "m"), Holder::other(0)), DedupResult::Repeat);
        assert_eq!(sent.check(MailboxKind::Devices, id(2, "m"), Holder::other(0)), DedupResult::New);
        assert_eq!(sent.acknowledge(kind, id(1, "m").message())[..], [Holder::Here, Holder::other(0)]);
        assert_eq!(sent.check(kind, id(3, "m"), Holder::other(1)), DedupResult::Acknowledged);
        assert!(sent.acknowledge(kind, id(1, "n").message()).is_empty());
    }

    #[test]
    fn this_node_is_the_first_holder_of_an_acknowledged_message() {
        let (mut sent, kind) = (RecentlySent::default(), MailboxKind::Blobs);
        sent.record(kind, id(1, "m"), Holder::other(0));
        assert_eq!(sent.check(kind, id(2, "m"), Holder::Here), DedupResult::Repeat);
        assert_eq!(sent.acknowledge(kind, id(1, "m").message())[..], [Holder::Here, Holder::other(0)]);
    }

    #[test]
    fn a_message_that_its_holder_stores_again_is_sent_again() {
        let (mut sent, kind) = (RecentlySent::default(), MailboxKind::Blobs);
        sent.record(kind, id(1, "m"), Holder::Here);
        sent.acknowledge(kind, id(1, "m").message());
        assert_eq!(sent.check(kind, id(9, "m"), Holder::Here), DedupResult::New);
    }

    #[test]
    fn a_moved_copy_is_sent_once_and_acknowledged_at_all_its_holders() {
        let (mut sent, kind) = (RecentlySent::default(), MailboxKind::Blobs);
        sent.record(kind, id(1, "m"), Holder::Here);
        assert_eq!(sent.check(kind, id(1, "m"), Holder::other(0)), DedupResult::Repeat);
        assert_eq!(sent.acknowledge(kind, id(1, "m").message())[..], [Holder::Here, Holder::other(0)]);
        assert_eq!(sent.check(kind, id(1, "m"), Holder::other(1)), DedupResult::Acknowledged);
    }

    #[test]
    fn the_oldest_entries_are_dropped_above_the_limit() {
        let mut sent = RecentlySent::default();
        for n in 0..=MAX_SENT as u64 {
            sent.record(MailboxKind::Blobs, id(n, &n.to_string()), Holder::Here);
        }
        assert_eq!(sent.ring.len(), MAX_SENT);
        assert_eq!(sent.check(MailboxKind::Blobs, id(0, "0"), Holder::Here), DedupResult::New);
    }
}
