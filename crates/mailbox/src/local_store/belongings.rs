//! Lists attachments among the [belongings] of their uploaders, and adds the entries that older releases did not write.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::LocalStore;
use waystation_cluster::belongings::{self, Entry, MARGIN};
use waystation_cluster::capabilities::Capability;
use waystation_cluster::view::View;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::mailbox::attachment::OwnerHash;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_store::StoreError;

/// Name of the task that adds the missing entries.
pub const BELONGINGS: &str = "belongings";

/// An attachment is listed under this prefix and the key of its mailbox.
const PREFIX: &[u8] = b"attachment/";

/// Retry delays, from first to longest, while the store fails.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

impl LocalStore {
    /// Lists those of these mailboxes that are attachments. An entry lasts for a day, and each sweep of attachments
    /// renews it, so it ends soon after its attachment.
    pub async fn list_attachments(&self, mailboxes: &[MailboxKey]) -> Result<(), StoreError> {
        let needed = Some(time::now().plus(MARGIN));
        let entry =
            |mailbox: &MailboxKey| Some(Entry::new(mailbox.uploader()?, &[PREFIX, &mailbox.0].concat(), needed));
        belongings::renew(&*self.records, mailboxes.iter().filter_map(entry).collect()).await
    }

    /// Returns the attachments that a key may have in this store.
    pub async fn attachments_of(&self, key: &[u8]) -> Result<Vec<MailboxKey>, StoreError> {
        let listed = belongings::list(&*self.records, OwnerHash::of(key), PREFIX).await?;
        Ok(listed.iter().filter_map(|item| item[PREFIX.len()..].try_into().ok().map(MailboxKey)).collect())
    }

    /// Returns once all belongings in the store are listed. That takes a reading of the whole store after a start, and
    /// each time while a node of an older release writes to the same database.
    pub async fn complete_belongings(&self) -> Result<(), StoreError> {
        let has_older = has_older_sibling(&self.context.cluster.nodes());
        let wanted = self.unlisted.fetch_add(has_older.into(), Ordering::Relaxed) + u64::from(has_older);
        let mut listed = self.listed.lock().await;
        if listed.is_none_or(|listed| listed < wanted) {
            let (covered, mut from) = (self.unlisted.load(Ordering::Relaxed), None);
            belongings::renew_records(&*self.records).await?;
            loop {
                let (attachments, next) = self.attachments(from).await?;
                self.list_attachments(&attachments).await?;
                let Some(next) = next else { break };
                from = Some(next);
            }
            *listed = Some(covered);
        }
        Ok(())
    }

    /// Lists all belongings now, and again when the last node of an older release has left this database, so that no
    /// erasure has to wait for that. It never returns.
    pub async fn keep_belongings_listed(&self) {
        let mut views = self.context.cluster.view.clone();
        loop {
            let mut backoff = Backoff::new(RETRY.0, RETRY.1);
            while let Err(error) = self.complete_belongings().await {
                self.context.loop_failed(BELONGINGS, "belongings", &error);
                backoff.wait().await;
            }
            for has_older in [true, false] {
                if views.wait_for(|view| has_older_sibling(view) == has_older).await.is_err() {
                    return std::future::pending().await;
                }
                self.unlisted.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

fn has_older_sibling(view: &View) -> bool {
    view.siblings().any(|node| !node.info.has(Capability::ComparesRows))
}
