//! Lists this node in the index for the mailboxes of which its own store has blobs or tombstones.
//!
//! A mailbox is inserted after each write that gives it a blob. It leaves the index when a visit finds it empty, or
//! with the next reading of the store, so acknowledgments cost nothing here. A node that has never seen another lists
//! nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::LocalStore;
use waystation_cluster::index::Topic;
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::backoff::Backoff;
use waystation_store::StoreError;

/// Name of the task that reads the store.
pub const LISTING: &str = "mailbox index";

/// Retry delays, from first to longest, while the store fails.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// Shortest interval between two readings of the store, however often it is swept.
const MIN_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Listing {
    is_on: AtomicBool,
    read_again: Notify,
}

impl LocalStore {
    /// Lists a mailbox, after a write that has given it a blob or a tombstone.
    pub fn list(&self, topic: Topic, mailbox: MailboxKey) {
        let index = &self.context.cluster.index;
        match self.listing.is_on.load(Ordering::SeqCst) {
            // No announcement follows a chunk, and its sender may finish the upload at another node at once.
            true if mailbox.is_attachment() => index.insert_now(topic, mailbox.into()),
            true => index.insert(topic, mailbox.into()),
            false => {}
        }
    }

    /// Like [`LocalStore::with_blobs`]. The other mailboxes are no longer listed for their blobs, but still for the
    /// tombstones that those may have left.
    pub async fn with_blobs_or_unlist(&self, mailboxes: &[MailboxKey]) -> Result<Vec<MailboxKey>, StoreError> {
        let index = &self.context.cluster.index;
        let begun = index.stamp();
        let mut held = self.with_blobs(mailboxes).await?;
        for mailbox in mailboxes {
            match held.contains(mailbox) {
                true => {}
                // The reader learns from a page where the blobs have just gone.
                false if !mailbox.is_attachment() && !self.moves.recent(mailbox).is_empty() => held.push(*mailbox),
                false => index.move_to(Topic::Blobs, Topic::Tombstones, (*mailbox).into(), begun),
            }
        }
        Ok(held)
    }

    /// Has the store read again, because writes that seemed to fail may have succeeded.
    pub fn list_again(&self) {
        self.listing.read_again.notify_one();
    }

    /// Reads the store into the index once there is another node, and then as often as it is swept.
    pub async fn keep_listed(&self) {
        let cluster = &self.context.cluster;
        if cluster.is_store_shared() {
            cluster.index.set_loaded(Topic::Blobs | Topic::Tombstones);
            return std::future::pending().await;
        }
        if cluster.view.clone().wait_for(|view| view.members.len() > 1).await.is_err() {
            return std::future::pending().await;
        }
        // Until the mailboxes are listed, the other nodes ask this one about all of them.
        self.merged().await;
        self.listing.is_on.store(true, Ordering::SeqCst);
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            let pause = match self.list_all().await {
                Ok(()) => self.context.config.cleanup_interval.max(MIN_INTERVAL),
                Err(error) => {
                    self.context.loop_failed(LISTING, "index", &error);
                    backoff.next(rand::random())
                }
            };
            drop(tokio::time::timeout(pause, self.listing.read_again.notified()).await);
        }
    }

    /// Blobs are read before tombstones, so a mailbox whose last blob is deleted meanwhile is found at least once.
    async fn list_all(&self) -> Result<(), StoreError> {
        let index = &self.context.cluster.index;
        let begun = index.stamp();
        for topic in [Topic::Blobs, Topic::Tombstones] {
            let mut from = None;
            loop {
                let step = Instant::now();
                let mailboxes: Vec<_>;
                (mailboxes, from) = if topic == Topic::Blobs {
                    let page = self.blobs.usage_page(from).await?;
                    let held = page.mailboxes.into_iter().filter(|(_, held)| held.blobs > 0);
                    (held.map(|(mailbox, _)| mailbox).collect(), page.next)
                } else {
                    self.blobs.tombstone_page(from).await.map(|page| (page.mailboxes, page.next))?
                };
                mailboxes.into_iter().for_each(|mailbox| index.insert(topic, mailbox.into()));
                if from.is_none() {
                    break;
                }
                self.context.cluster.rows.pace.rest(step).await;
            }
        }
        index.remove_all(Topic::Blobs, begun).await;
        index.remove_all(Topic::Tombstones, begun).await;
        index.set_loaded(Topic::Blobs | Topic::Tombstones);
        Ok(())
    }
}
