//! Serves requests for pages of a mailbox, which come from other nodes and from federated clusters.
//!
//! A request for another store of this cluster is forwarded to a node of that store. Each page also says where in the
//! cluster blobs of the mailbox have just moved, so that the reader can deliver them in order.

use std::collections::BTreeSet;

use super::MIN_PAGE_BYTES;
use super::{NODE_TIMEOUT, Nodes, convert};
use crate::author;
use crate::local_store::Target;
use crate::span::{self, Timer};
use waystation_cluster::proto::{MailMove, PullPage, PullRequest};
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_runtime::budget::Direction;
use waystation_store::{MAX_PAGE_BLOB_BYTES, MAX_PAGE_BLOBS, Page, PageLimit, StoreError};

/// Maximum number of blobs that one request reads by position.
const MAX_POSITIONS: usize = 64;

impl Nodes {
    /// Reads a page from the given store of this cluster, or from this node's store if `store` is `None`.
    pub async fn serve_page(&self, store: Option<&StoreId>, mut request: PullRequest) -> Result<PullPage, String> {
        // When memory is short, shrink a large page instead of waiting for memory. Two nodes that both waited could
        // deadlock.
        if request.bytes as usize > MIN_PAGE_BYTES {
            let room = (self.context.budget.spare(Direction::Outgoing) / 8).max(MIN_PAGE_BYTES);
            request.bytes = room.min(request.bytes as usize) as u32;
        }
        let Some(store) = store.filter(|store| **store != self.context.cluster.store) else {
            // The backup alone has blobs that were acknowledged since, and lacks those that must come between others.
            if *self.store.is_merging.borrow() {
                return Err("its restore has not finished".to_owned());
            }
            let page = self.context.cluster.unless_stalled(self.answer_pull(&request)).await;
            let page = page.map_err(|stalled| stalled.to_string())?.map_err(|error| error.to_string())?;
            return page.ok_or_else(|| "another key owns that mailbox".to_owned());
        };
        let run = self.node_of(store).ok_or_else(|| "that node is gone".to_owned())?;
        self.context.cluster.links.pull(&run, request, NODE_TIMEOUT).await.map_err(|error| error.to_string())
    }

    /// Answers a request for a page of a mailbox, or for blobs by position. Returns `None` if the request is void.
    async fn answer_pull(&self, request: &PullRequest) -> Result<Option<PullPage>, StoreError> {
        let Some(mailbox) = convert::mailbox_from(&request.mailbox) else { return Ok(Some(PullPage::default())) };
        let timer = Timer::start();
        let page = match request.at.is_empty() {
            true => self.read_page(mailbox, request).await?,
            false => self.read_positions(mailbox, request).await?,
        };
        // The bindings are read after the page, so they include those that were stored for its blobs.
        if !page.blobs.is_empty() && author::is_void(&self.context, request.reader.as_ref()).await? {
            return Ok(None);
        }
        span::read(timer, &page.blobs);
        let moved_to = self.moves_of(mailbox).await?;
        let cluster = &self.context.cluster;
        Ok(Some(PullPage {
            is_in_doubt: !page.more && cluster.roll.now().in_doubt.contains(&Target::Store(cluster.store.clone())),
            blobs: page.blobs.into_iter().map(convert::blob).collect(),
            more: page.more,
            now_ms: time::now().0,
            moved_to,
        }))
    }

    /// Returns the live stores to which blobs of a mailbox have recently moved from this node's store. Call this after
    /// reading the page.
    pub async fn moves_of(&self, mailbox: MailboxKey) -> Result<Vec<MailMove>, StoreError> {
        let mut stores = BTreeSet::from_iter(self.store.moves.recent(&mailbox));
        // Another node of a shared store may be moving blobs right now, which only the forwarding entries tell.
        if self.context.cluster.is_one_database_of_several_stores() {
            let entries = self.store.moved_blobs(mailbox, MAX_PAGE_BLOBS).await?;
            stores.extend(entries.iter().filter_map(|entry| Target::decode(&entry.destination)?.store().cloned()));
        }
        let live = stores.into_iter().filter(|store| self.node_of(store).is_some());
        Ok(live.map(|store| MailMove { store: store.to_string() }).collect())
    }

    async fn read_page(&self, mailbox: MailboxKey, request: &PullRequest) -> Result<Page, StoreError> {
        let limit = PageLimit {
            blobs: (request.blobs as usize).clamp(1, MAX_PAGE_BLOBS),
            bytes: (request.bytes as usize).clamp(1, MAX_PAGE_BLOB_BYTES),
        };
        let after = request.after.as_ref().and_then(convert::position_from);
        let page = self.store.page(mailbox, after, limit).await;
        self.context.metrics.work.record(Work::Deliveries, &page);
        page
    }

    async fn read_positions(&self, mailbox: MailboxKey, request: &PullRequest) -> Result<Page, StoreError> {
        // A request by position need not have a byte limit.
        let most =
            if request.bytes == 0 { MAX_PAGE_BLOB_BYTES } else { MAX_PAGE_BLOB_BYTES.min(request.bytes as usize) };
        let mut page = Page::default();
        let mut bytes = 0;
        for position in request.at.iter().filter_map(convert::position_from).take(MAX_POSITIONS) {
            // The byte limit of pages applies: a few large blobs could exceed what the requester accepts, and the
            // memory that one request may use here.
            page.more = bytes >= most;
            if page.more {
                break;
            }
            if let Some(blob) = self.store.blobs.get(mailbox, position, self.context.moment()).await? {
                bytes += blob.body.len();
                page.blobs.push(blob);
            }
        }
        Ok(page)
    }
}
