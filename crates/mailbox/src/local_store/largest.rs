//! Finds the largest mailboxes of this node, and adds up its attachments, by a scan of all mailbox sizes. The scan runs
//! in the background, and only on request.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::context::Context;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, Usage};
use waystation_platform::time;
use waystation_store::{Mailboxes, StoreError, UsageCursor};

/// Maximum number of mailboxes in the result.
pub const MAX_LARGEST: usize = 1000;

/// Returns how long a result is used without a new scan, given how long its scan took.
type MaxAge = fn(Duration) -> Duration;

/// Name of the scan among the node's tasks.
const TASK: &str = "mailbox census";

/// Result of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LargestMailboxes {
    /// The largest mailboxes, in descending order of size.
    pub largest: Vec<(MailboxKey, Usage)>,
    /// Number of mailboxes that the scan counted.
    pub counted: u64,
    /// Number of attachments of which the store has a part, and the sum of those parts.
    pub attachments: (u64, Usage),
    /// How long the scan took.
    took: Duration,
    /// End of the scan; `None` if none has ended yet.
    pub ended: Option<Millis>,
    /// Whether a scan is running.
    pub under_way: bool,
    /// The error of the latest scan, if it failed. The other fields then describe an earlier scan.
    pub error: Option<String>,
}

/// Runs the scans, and keeps the last result.
pub struct LargestScan {
    context: Arc<Context>,
    blobs: Arc<dyn Mailboxes>,
    max_age: MaxAge,
    last: watch::Sender<Arc<LargestMailboxes>>,
}

impl LargestScan {
    pub fn new(context: &Arc<Context>, blobs: Arc<dyn Mailboxes>, max_age: MaxAge) -> Arc<Self> {
        Arc::new(Self { context: context.clone(), blobs, max_age, last: watch::channel(Arc::default()).0 })
    }

    /// See [`MailboxService::largest`](crate::MailboxService::largest).
    pub async fn result(self: &Arc<Self>, anew: bool, timeout: Duration) -> Arc<LargestMailboxes> {
        let begins = self.last.send_if_modified(|last| {
            let old = last.ended.is_none_or(|ended| time::now().since(ended) >= (self.max_age)(last.took));
            let begins = !last.under_way && (anew || old);
            if begins {
                *last = Arc::new(LargestMailboxes { under_way: true, ..LargestMailboxes::clone(last) });
            }
            begins
        });
        if begins {
            let this = self.clone();
            self.context.run(TASK, async move { this.scan().await });
        }
        let mut watch = self.last.subscribe();
        // After the timeout the previous result is returned.
        drop(tokio::time::timeout(timeout, watch.wait_for(|last| !last.under_way)).await);
        self.last.borrow().clone()
    }

    async fn scan(&self) {
        let scanned = self.scan_all().await;
        self.last.send_modify(|last| match scanned {
            Ok(found) => *last = Arc::new(found),
            Err(error) => {
                self.context.loop_failed(TASK, "largest mailboxes", &error);
                let error = Some(error.to_string());
                *last = Arc::new(LargestMailboxes { under_way: false, error, ..LargestMailboxes::clone(last) });
            }
        });
    }

    async fn scan_all(&self) -> Result<LargestMailboxes, StoreError> {
        let (mut found, started) = (LargestMailboxes::default(), Instant::now());
        let mut from = None::<UsageCursor>;
        loop {
            let begun = Instant::now();
            let part = self.blobs.usage_page(from).await?;
            for (mailbox, held) in part.mailboxes.into_iter().filter(|(_, held)| held.blobs > 0) {
                if mailbox.is_attachment() {
                    found.attachments = (found.attachments.0 + 1, found.attachments.1 + held);
                } else {
                    found.counted += 1;
                    found.largest.push((mailbox, held));
                }
            }
            keep_largest(&mut found.largest);
            from = part.next;
            if from.is_none() {
                break;
            }
            self.context.cluster.rows.pace.rest(begun).await;
        }
        found.largest.shrink_to_fit();
        Ok(LargestMailboxes { ended: Some(time::now()), took: started.elapsed(), ..found })
    }
}

/// Sorts mailboxes by size, the largest first, and keeps [`MAX_LARGEST`] of them.
fn keep_largest(mailboxes: &mut Vec<(MailboxKey, Usage)>) {
    mailboxes.sort_unstable_by_key(|(mailbox, held)| Reverse((held.bytes, held.blobs, *mailbox)));
    mailboxes.truncate(MAX_LARGEST);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_mailboxes_are_kept_and_sorted_by_size() {
        let sizes = (0..2 * MAX_LARGEST as u64).map(|n| n * 7919 % (2 * MAX_LARGEST as u64));
        let mut largest: Vec<_> = sizes.map(|bytes| (MailboxKey([7; 32]), Usage { blobs: 1, bytes })).collect();
        keep_largest(&mut largest);
        let kept: Vec<_> = largest.iter().map(|(_, held)| held.bytes).collect();
        let expected: Vec<_> = (MAX_LARGEST as u64..2 * MAX_LARGEST as u64).rev().collect();
        assert_eq!(kept, expected);
    }
}
