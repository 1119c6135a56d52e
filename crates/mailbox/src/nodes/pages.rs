//! Serves requests for pages of a mailbox, which come from other nodes and from federated clusters.
//!
//! A request for another store of this cluster is forwarded to a node of that store. Each page also says where in the
//! cluster earlier blobs of the mailbox have moved, so that the reader can deliver them first.

use std::time::Duration;

use futures::future::join_all;

use super::MIN_PAGE_BYTES;
use super::{NODE_TIMEOUT, Nodes, convert};
use crate::span::{self, Timer};
use waystation_cluster::proto::{MailMove, MailPlace, PullPage, PullRequest};
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::previous_release::ORDERS_RECEIPTS;
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_runtime::budget::Direction;
use waystation_store::{MAX_PAGE_BLOB_BYTES, MAX_PAGE_BLOBS, Page, PageLimit, StoreError};

/// Maximum number of blobs that one request reads by position.
const MAX_POSITIONS: usize = 64;

/// Timeout for asking another node of the same database about its moves. It is half of the reader's timeout for the
/// whole page.
const SIBLING_TIMEOUT: Duration = Duration::from_secs(1);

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
            let page = self.context.cluster.unless_stalled(self.answer_pull(&request)).await;
            return page.map_err(|stalled| stalled.to_string())?.map_err(|error| error.to_string());
        };
        let run = self.node_of(store).ok_or_else(|| "that node is gone".to_owned())?;
        self.context.cluster.links.pull(&run, request, NODE_TIMEOUT).await.map_err(|error| error.to_string())
    }

    /// Answers a request for a page of a mailbox, or for blobs by position.
    async fn answer_pull(&self, request: &PullRequest) -> Result<PullPage, StoreError> {
        let Some(mailbox) = convert::mailbox_from(&request.mailbox) else { return Ok(PullPage::default()) };
        let timer = Timer::start();
        let page = match request.at.is_empty() {
            true => self.read_page(mailbox, request).await?,
            false => self.read_positions(mailbox, request).await?,
        };
        span::read(timer, &page.blobs);
        let moved_to = match request.at.is_empty() {
            true => self.moves_of(mailbox).await?,
            false => self.store.moves.recent(&mailbox),
        };
        Ok(PullPage {
            blobs: page.blobs.into_iter().map(convert::blob).collect(),
            more: page.more,
            now_ms: time::now().0,
            moved_to,
            orders_receipts: ORDERS_RECEIPTS,
        })
    }

    /// Returns the stores to which blobs of a mailbox have moved from this node's store, unless these are gone for good.
    /// Call this after reading the page.
    ///
    /// When all nodes of a shared database are draining, any one of them may be evacuating it, and only that node knows
    /// how it converts the timestamps. So the other draining nodes are asked too.
    pub async fn moves_of(&self, mailbox: MailboxKey) -> Result<Vec<MailMove>, StoreError> {
        let cluster = &self.context.cluster;
        if cluster.nodes().other_stores().next().is_none() && self.sees_all_stores() {
            return Ok(Vec::new());
        }
        let earlier = self.store.earlier_moves(mailbox).await?;
        let has_moved =
            self.context.is_draining() || (!earlier.is_empty() && self.store.moves.targets.contains_key(&mailbox));
        let mut moves = if has_moved { self.store.moves.recent(&mailbox) } else { Vec::new() };
        if self.context.is_draining() && cluster.is_one_database_of_several_stores() {
            // Ask for a position that does not exist. The reply then has the node's moves but no blobs, and the node
            // does not ask the others in turn.
            let at = vec![MailPlace::default()];
            let request = PullRequest { mailbox: convert::mailbox(&mailbox), at, ..PullRequest::default() };
            let view = cluster.nodes();
            let draining = view.siblings().filter(|node| node.info.draining);
            let asked: Vec<_> =
                draining.map(|node| cluster.links.pull(&node.run, request.clone(), SIBLING_TIMEOUT)).collect();
            moves.extend(join_all(asked).await.into_iter().flatten().flat_map(|page| page.moved_to));
        }
        // Another node of a shared store may be moving blobs right now.
        let is_settled = !cluster.is_store_shared();
        moves.extend(earlier.iter().map(|(store, _)| MailMove { store: store.to_string(), shift_ms: 0, is_settled }));
        moves.retain(|moved| moved.store.parse().is_ok_and(|store| self.is_expected(&store)));
        Ok(moves)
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
