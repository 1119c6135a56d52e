//! Finds blobs that are in this node's store and were never announced: the node that put them died before that, or did
//! not learn that its write had succeeded.

use std::sync::Arc;

use super::{Delivery, RETRY};
use crate::session::SHARDS;
use waystation_platform::backoff::Backoff;
use waystation_store::StoreError;

impl Delivery {
    /// Has all mailboxes looked up that have sessions on this node.
    pub fn look_for_missed(&self) {
        self.missed.notify_one();
    }

    /// The store works again after a failure: ends all waits for it, and looks for blobs of the writes that failed.
    pub fn store_recovered(&self) {
        self.retry_now.notify_waiters();
        self.store.list_again();
        self.look_for_missed();
        self.nodes.look_up_for_all();
    }

    /// Carries out the look-ups, for ever.
    pub async fn run_lookups(self: &Arc<Self>) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            self.missed.notified().await;
            while let Err(error) = self.wake_those_with_blobs().await {
                self.context.store_failed("lookup", &error);
                // A recovery of the store ends the wait early.
                drop(tokio::time::timeout(backoff.next(rand::random()), self.missed.notified()).await);
            }
            backoff.reset();
        }
    }

    async fn wake_those_with_blobs(self: &Arc<Self>) -> Result<(), StoreError> {
        for shard in 0..SHARDS {
            let mailboxes = self.sessions.locked_shard(shard, |mailboxes| mailboxes);
            for mailbox in self.store.with_blobs(&mailboxes).await? {
                self.wake_all(mailbox, None, None, false);
            }
        }
        Ok(())
    }
}
