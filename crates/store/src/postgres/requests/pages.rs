//! Pages and counts of mailboxes.

use tokio_postgres::Row;

use super::columns::{self, Columns, small, split};
use crate::postgres::database::{BATCH_BYTES, BATCH_ITEMS, Call, Failure, Request};
use crate::{Moment, Page, PageLimit, StoredBlob};
use waystation_domain::mailbox::{BlobPosition, MailboxKey, Usage};

/// Most pages in a batch. Each may exceed its limit of bytes by one blob.
const BATCH_PAGES: usize = 32;

/// Reads a page of a mailbox.
pub struct ReadPage {
    pub mailbox: MailboxKey,
    pub after: Option<BlobPosition>,
    pub limit: PageLimit,
    pub at: Moment,
}

/// Reads the counts of mailboxes.
pub struct ReadUsage(pub Vec<MailboxKey>);

impl ReadPage {
    /// The rank, stamp and message after which the page begins. It skips the expired blobs of that rank.
    fn start(&self) -> (i64, i64, i64) {
        let first_live = (columns::first_live_stamp(self.at), -1);
        let after = self.after.map(|after| (columns::stamp(after.id), columns::message(after.id.message())));
        let (stamp, message) = after.map_or(first_live, |after| after.max(first_live));
        (columns::rank(self.after.map_or(0, |after| after.rank)), stamp, message)
    }
}

impl Request for ReadPage {
    type Answer = Page;

    /// The pages of a batch together ask for no more than [`BATCH_BYTES`].
    fn items(&self) -> usize {
        (self.limit.clamped().bytes / (BATCH_BYTES / BATCH_ITEMS)).max(BATCH_ITEMS / BATCH_PAGES)
    }

    fn call(batch: &[Self]) -> Call<'_> {
        Call::new("pages_v1")
            .array(batch.iter().map(|page| page.mailbox))
            .array(batch.iter().map(|page| page.start().0))
            .array(batch.iter().map(|page| page.start().1))
            .array(batch.iter().map(|page| page.start().2))
            .array(batch.iter().map(|page| small(page.limit.clamped().blobs)))
            .array(batch.iter().map(|page| small(page.limit.clamped().bytes)))
            .array(batch.iter().map(|page| columns::now(page.at)))
            .array(batch.iter().map(|page| columns::horizon(page.at)))
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Page>, Failure> {
        let mut pages = vec![Page::default(); batch.len()];
        for row in rows {
            let page = row.item(&mut pages)?;
            match row.optional_bytes("body")? {
                Some(body) => {
                    let position = row.position(row.message()?)?;
                    let header = row.bytes("header")?;
                    page.blobs.push(StoredBlob { position, header, body });
                }
                None => page.more = true,
            }
        }
        Ok(pages)
    }
}

impl Request for ReadUsage {
    type Answer = Vec<Usage>;

    fn items(&self) -> usize {
        self.0.len()
    }

    fn bytes(&self) -> usize {
        size_of_val(&self.0[..])
    }

    fn call(batch: &[Self]) -> Call<'_> {
        Call::new("mailbox_usage_v1").array(batch.iter().flat_map(|usage| &usage.0).copied())
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Vec<Usage>>, Failure> {
        let mut all = vec![Usage::default(); batch.iter().map(Self::items).sum()];
        for row in rows {
            *row.item(&mut all)? = row.usage()?;
        }
        Ok(split(all, batch.iter().map(Self::items)))
    }
}
