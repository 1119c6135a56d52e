//! Measures how much of the store lies in mailboxes that nobody empties, which tells abandoned mail from growth.
//!
//! The sweep of attachments passes the counts of all mailboxes anyway, and a count says since when its mailbox has had
//! blobs. The ages of single blobs would take a reading of all of them. A count may lose that time through a blob with
//! a lifetime of its own, so such mailboxes are estimated from a few of them.

use std::time::Duration;

use super::LocalStore;
use waystation_domain::clock::Millis;
use waystation_observe::metrics::{Age, MailboxMetrics};
use waystation_store::{StoreError, UsagePage};

/// The values of the label `age`, and their hours.
const AGES: [(&str, u64); 4] = [("1h", 1), ("1d", 24), ("7d", 7 * 24), ("30d", 30 * 24)];

/// Most mailboxes without a time that are read for each page of counts, and most entries that are read of each.
const SAMPLE: usize = 32;
const SAMPLE_ENTRIES: usize = 128;

/// The bytes so far in mailboxes of at least each age.
#[derive(Default)]
pub struct Uncollected([u64; AGES.len()]);

impl LocalStore {
    /// Adds a page of the store's counts.
    pub(super) async fn add_uncollected(&self, page: &UsagePage, sums: &mut Uncollected) -> Result<(), StoreError> {
        let (at, mut undated) = (self.context.moment(), Vec::new());
        for ((mailbox, held), since) in page.mailboxes.iter().zip(&page.filled_since) {
            match since {
                Millis(0) => undated.push((*mailbox, held.bytes)),
                since => sums.add(held.bytes, at.now.since(*since)),
            }
        }
        // The keys of mailboxes are hashes, so the first ones are a random sample.
        let sample = &undated[..undated.len().min(SAMPLE)];
        let [all, sampled] =
            [&undated[..], sample].map(|some| some.iter().map(|(_, bytes)| *bytes as f64).sum::<f64>());
        for (mailbox, bytes) in sample {
            let oldest = self.blobs.summary(*mailbox, Vec::new(), SAMPLE_ENTRIES, at).await?.oldest;
            sums.add((*bytes as f64 * (all / sampled)) as u64, at.now.since(oldest.unwrap_or(at.now)));
        }
        Ok(())
    }
}

impl Uncollected {
    fn add(&mut self, bytes: u64, age: Duration) {
        let reached = self.0.iter_mut().zip(AGES).filter(|(_, (_, hours))| age >= Duration::from_hours(*hours));
        reached.for_each(|(sum, _)| *sum += bytes);
    }

    /// Sets the metric, once all pages have been added.
    pub fn report(self, metrics: &MailboxMetrics) {
        for (bytes, (age, _)) in self.0.into_iter().zip(AGES) {
            metrics.uncollected_bytes.get_or_create(&Age { age }).set(bytes.try_into().unwrap_or(i64::MAX));
        }
    }
}
