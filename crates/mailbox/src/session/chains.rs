//! Lets a client send many blobs without waiting for answers, and still be sure that they are stored in order.
//!
//! Without this, a blob could overtake an earlier one that was refused and has to be sent again. So a client can link
//! its blobs for one mailbox into a *chain*, in which each blob is stored only if its predecessor was. One refusal
//! *breaks* the chain, and all further blobs are refused until the client starts a new chain.

use std::collections::VecDeque;

use futures::channel::oneshot::{Canceled, Receiver, Sender, channel};

use waystation_domain::mailbox::MailboxKey;
use waystation_wire::vauchi::payload::Chain;

/// Maximum number of broken chains that a connection remembers. A client with at most this many unanswered blobs learns
/// of a refusal before the broken chain is forgotten.
const MAX_BROKEN: usize = 256;

/// The chains of one connection. No memory is allocated while no chain is in progress or broken.
#[derive(Default)]
pub struct Chains(Option<Box<State>>);

#[derive(Default)]
struct State {
    /// For each chain whose last blob is still in the pipeline, the channel that signals when that blob is stored.
    pending: Vec<(MailboxKey, Receiver<()>)>,
    broken: VecDeque<MailboxKey>,
}

/// A blob's membership in a chain. Dropping it without calling [`Chained::stored`] breaks the chain, so no code path
/// that refuses a blob can forget to do so.
pub struct Chained {
    is_broken: bool,
    previous: Option<Receiver<()>>,
    stored: Sender<()>,
}

impl Chains {
    /// Appends a blob to its mailbox's chain, or starts a new chain with it, as `place` says. A chain that the
    /// connection does not remember counts as intact.
    pub fn append(&mut self, mailbox: MailboxKey, place: Chain) -> Chained {
        self.settle();
        let State { pending, broken } = &mut **self.0.get_or_insert_default();
        let previous = pending.iter().position(|(of, _)| *of == mailbox).map(|at| pending.remove(at).1);
        let was_broken = broken.iter().position(|of| *of == mailbox).and_then(|at| broken.remove(at)).is_some();
        let (stored, result) = channel();
        pending.push((mailbox, result));
        let continues = place == Chain::Continue;
        Chained { is_broken: continues && was_broken, previous: previous.filter(|_| continues), stored }
    }

    /// Records the results of the blobs that have left the pipeline.
    pub fn settle(&mut self) {
        let Some(State { pending, broken }) = self.0.as_deref_mut() else { return };
        pending.retain_mut(|(mailbox, result)| match result.try_recv() {
            Ok(stored) => stored.is_none(),
            Err(Canceled) => {
                if broken.len() == MAX_BROKEN {
                    broken.pop_front();
                }
                broken.push_back(*mailbox);
                false
            }
        });
        self.0.take_if(|state| state.pending.is_empty() && state.broken.is_empty());
    }
}

impl Chained {
    /// Waits for the result of the previous blob in the chain, and returns whether that blob was stored.
    pub async fn is_intact(&mut self) -> bool {
        match self.previous.take() {
            Some(previous) => previous.await.is_ok(),
            None => !self.is_broken,
        }
    }

    /// Records that the blob is stored, which lets the next blob in the chain proceed.
    pub fn stored(self) {
        // The receiver is gone if the client has started a new chain.
        let _ = self.stored.send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_latest_broken_chains_take_memory() {
        let mailbox = |number: usize| MailboxKey::blobs(&number.to_string());
        let mut chains = Chains::default();
        chains.append(mailbox(0), Chain::Start).stored();
        chains.settle();
        assert!(chains.0.is_none());
        (0..=MAX_BROKEN).for_each(|number| drop(chains.append(mailbox(number), Chain::Start)));
        assert!(!chains.append(mailbox(1), Chain::Continue).is_intact().await);
        assert!(chains.append(mailbox(0), Chain::Continue).is_intact().await);
    }
}
