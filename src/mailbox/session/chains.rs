//! Keeps the blobs of a [`Chain`] from overtaking one that is refused, so that a client can have many in flight.

use std::collections::VecDeque;

use futures::channel::oneshot::{Canceled, Receiver, Sender, channel};

use crate::domain::mailbox::MailboxKey;
use crate::wire::vauchi::payload::Chain;

/// Broken chains that a connection remembers. A client with no more unanswered blobs than this hears of a refusal before
/// its chain is forgotten.
const MAX_BROKEN: usize = 256;

/// The chains of one connection. It takes no memory once all their blobs are stored.
#[derive(Default)]
pub struct Chains(Option<Box<State>>);

#[derive(Default)]
struct State {
    /// The last blob of each chain, while it is in the pipeline.
    pending: Vec<(MailboxKey, Receiver<()>)>,
    broken: VecDeque<MailboxKey>,
}

/// A blob in a chain. Dropping it breaks the chain, so no kind of refusal can be overlooked.
pub struct Chained {
    is_broken: bool,
    previous: Option<Receiver<()>>,
    stored: Sender<()>,
}

impl Chains {
    /// Makes a blob the last of its mailbox's chain.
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
    /// Waits for the blob before this one, and returns whether that is stored.
    pub async fn is_intact(&mut self) -> bool {
        match self.previous.take() {
            Some(previous) => previous.await.is_ok(),
            None => !self.is_broken,
        }
    }

    pub fn stored(self) {
        // Nobody listens if the client has started a new chain.
        self.stored.send(()).unwrap_or_default();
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
