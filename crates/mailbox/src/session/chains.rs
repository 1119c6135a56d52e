//! Lets a client send many blobs without waiting for answers, and still be sure that they are stored in order.
//!
//! Without this, a blob could overtake an earlier one that was refused and has to be sent again. So a client can link
//! its blobs for one mailbox into a *chain*, in which each blob is stored only if its predecessor was. One refusal
//! *breaks* the chain, and all further blobs are refused until the client starts a new chain.
//!
//! A blob does not wait for its predecessor's sync. When its put starts, each earlier blob has either ended or is in the
//! store's queue, and the store [holds back](waystation_store::Mailboxes::put_in_order) what follows a put that fails.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use waystation_domain::mailbox::MailboxKey;
use waystation_wire::vauchi::payload::Chain;

/// Maximum number of broken chains that a connection remembers. A client with at most this many unanswered blobs learns
/// of a refusal before the broken chain is forgotten.
const MAX_BROKEN: usize = 256;

/// Stands for the mailbox in the one chain that the chunks of all attachments form.
pub const CHUNKS: MailboxKey = MailboxKey([0; 32]);

/// The chains of one connection. No memory is allocated while no chain is in progress or broken.
#[derive(Default)]
pub struct Chains(Option<Box<State>>);

#[derive(Default)]
struct State {
    /// The place of the last blob in each chain that has blobs in the pipeline.
    pending: Vec<(MailboxKey, Place)>,
    broken: VecDeque<MailboxKey>,
}

/// A place in a chain.
#[derive(Clone)]
pub struct Place {
    number: u64,
    /// The number of the chain's first blob that was not stored, or `u64::MAX`.
    broken_at: Arc<AtomicU64>,
}

/// A blob's membership in a chain. Dropping it without calling [`Chained::stored`] breaks the chain, so no code path
/// that refuses a blob can forget to do so.
pub struct Chained {
    pub place: Place,
    is_stored: bool,
}

impl Chains {
    /// Appends a blob to its mailbox's chain, or starts a new chain with it, as `place` says. A chain that the
    /// connection does not remember counts as intact.
    pub fn append(&mut self, mailbox: MailboxKey, place: Chain) -> Chained {
        self.settle();
        let State { pending, broken } = &mut **self.0.get_or_insert_default();
        let last = pending.iter().position(|(of, _)| *of == mailbox).map(|at| pending.remove(at).1);
        let was_broken = broken.iter().position(|of| *of == mailbox).and_then(|at| broken.remove(at)).is_some();
        let first = |broken_at: u64| Place { number: 1, broken_at: Arc::new(broken_at.into()) };
        let place = match (place, last) {
            (Chain::Continue, Some(last)) => Place { number: last.number + 1, ..last },
            (Chain::Continue, None) if was_broken => first(0),
            _ => first(u64::MAX),
        };
        pending.push((mailbox, place.clone()));
        Chained { place, is_stored: false }
    }

    /// Forgets the chains whose blobs have all left the pipeline, except that they are broken.
    pub fn settle(&mut self) {
        let Some(State { pending, broken }) = self.0.as_deref_mut() else { return };
        for (mailbox, last) in pending.extract_if(.., |(_, last)| Arc::strong_count(&last.broken_at) == 1) {
            if last.broken_at.load(Ordering::Relaxed) <= last.number {
                broken.push_back(mailbox);
            }
        }
        broken.drain(..broken.len().saturating_sub(MAX_BROKEN));
        self.0.take_if(|state| state.pending.is_empty() && state.broken.is_empty());
    }
}

impl Place {
    /// Whether an earlier blob of the chain has ended without being stored.
    pub fn is_behind_break(&self) -> bool {
        self.broken_at.load(Ordering::Relaxed) < self.number
    }
}

impl Chained {
    /// Records that the blob is stored.
    pub fn stored(mut self) {
        self.is_stored = true;
    }
}

impl Drop for Chained {
    fn drop(&mut self) {
        if !self.is_stored {
            self.place.broken_at.fetch_min(self.place.number, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_broken_chains_take_memory() {
        let mailbox = |number: usize| MailboxKey::blobs(&number.to_string());
        let mut chains = Chains::default();
        chains.append(mailbox(0), Chain::Start).stored();
        chains.settle();
        assert!(chains.0.is_none());
        (0..=MAX_BROKEN).for_each(|number| drop(chains.append(mailbox(number), Chain::Start)));
        assert!(chains.append(mailbox(1), Chain::Continue).place.is_behind_break());
        assert!(!chains.append(mailbox(0), Chain::Continue).place.is_behind_break());
    }

    #[test]
    fn a_refusal_stops_all_later_blobs_of_its_chain_and_no_earlier_one() {
        let mut chains = Chains::default();
        let [first, second, third, fourth] = [(); 4].map(|()| chains.append(CHUNKS, Chain::Continue));
        drop(second);
        third.stored();
        assert!(!first.place.is_behind_break() && fourth.place.is_behind_break());
        assert!(!chains.append(CHUNKS, Chain::Start).place.is_behind_break());
    }
}
