//! Tells an operator how much of the store is one user's.
//!
//! The store has no index by sender, so only a reading of all its counts gives that. A small store is read for each
//! question. A large one answers from its last census, so that the cost does not grow with the number of users.

use std::time::Duration;

use tokio::time::Instant;

use super::Senders;
use waystation_domain::mailbox::{SenderKey, Usage};
use waystation_store::StoreError;

/// A store with at most so many blobs is small.
const SMALL_STORE: u64 = 50_000;

/// The reading of a store is given up after this time, so that the node still answers the rest of the question.
const MAX_TIME: Duration = Duration::from_secs(6);

impl Senders {
    /// Returns what these senders have in the store, with the age of the census if it is from that, or `None` if it
    /// is unknown. With `is_thorough`, a large store is read too.
    pub async fn sent(
        &self,
        senders: &[SenderKey],
        is_thorough: bool,
    ) -> Result<Option<(Usage, Option<Duration>)>, StoreError> {
        if is_thorough || self.store.blobs.usage().await?.blobs <= SMALL_STORE {
            let (mut sum, mut from, begun) = (Usage::default(), None, Instant::now());
            while begun.elapsed() < MAX_TIME {
                let page = self.store.blobs.sender_page(from).await?;
                let own = page.counts.iter().filter(|(_, sender, _)| senders.contains(sender));
                (sum, from) = (sum + own.map(|(.., usage)| *usage).sum::<Usage>(), page.next);
                if from.is_none() {
                    return Ok(Some((sum, None)));
                }
            }
        }
        let census = self.censuses.last().filter(|census| census.error.is_none());
        let counted = self.table.lock().counted_for(senders, self.context.limits.tracked_addresses / 2);
        Ok(counted.zip(census).map(|(usage, census)| (usage, Some(census.begun.elapsed()))))
    }
}
