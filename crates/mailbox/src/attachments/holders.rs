//! Finds the stores that have blobs of an attachment, and reads and deletes the blobs there. The requests are those for
//! any mailbox.

use futures::future::join_all;

use super::{Attachments, Finished};
use crate::local_store::Target;
use crate::nodes::{MAX_HOLDERS, Unreadable, convert};
use crate::refusal::BlobRefusal;
use crate::session::Location;
use waystation_cluster::proto::{Done, MailDone, MailHeld, MailHolds, MailPurge, frame::Body, reply};
use waystation_cluster::roll::Whom;
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey};
use waystation_observe::work::Work;
use waystation_store::{PageLimit, StoredBlob};

/// The size of a page, which is enough for the largest manifest with its releases. A page always has its first blob.
const PAGE_BYTES: usize = 16 << 10;

/// The stores that may have blobs of an attachment.
#[derive(Default)]
pub(super) struct Holders {
    pub stores: Vec<Location>,
    /// Whether every store was reached, so that no other has any.
    pub is_complete: bool,
}

impl Holders {
    fn from_reply(held: &MailHeld, locate: impl Fn(StoreId) -> Location) -> Self {
        // A node names its own store last, and that one is the cheapest to read.
        let stores = held.holders.iter().rev().take(MAX_HOLDERS).filter_map(|holder| holder.store.parse().ok());
        let stores: Vec<_> = stores.map(locate).collect();
        Self { is_complete: held.complete && stores.len() == held.holders.len(), stores }
    }

    fn and(mut self, other: Self) -> Self {
        self.stores.extend(other.stores);
        Self { is_complete: self.is_complete && other.is_complete, ..self }
    }
}

impl Attachments {
    /// The location of this node's store.
    pub fn here(&self) -> Location {
        Location::Store(self.context.cluster.store.clone())
    }

    pub(super) async fn all_holders(&self, attachment: MailboxKey) -> Holders {
        let (near, far) = tokio::join!(self.holders_in_cluster(attachment), self.federated_holders(attachment));
        near.and(far)
    }

    pub(super) async fn holders_in_cluster(&self, attachment: MailboxKey) -> Holders {
        Holders::from_reply(&self.nodes.holders_in_cluster(&[attachment]).await, Location::Store)
    }

    pub(super) async fn federated_holders(&self, attachment: MailboxKey) -> Holders {
        let question = Body::MailHolds(MailHolds { mailboxes: convert::mailbox(&attachment), with_pages: false });
        let roll = self.nodes.ask_all(Whom::Regions, &question).await;
        let found = roll.answered.iter().map(|answer| match answer {
            (Target::Cluster(cluster), reply::Body::MailHeld(held)) => {
                Holders::from_reply(held, |store| Location::Federated(cluster.clone(), store))
            }
            _ => Holders::default(),
        });
        found.fold(Holders { stores: Vec::new(), is_complete: roll.is_complete() }, Holders::and)
    }

    /// Reads a holder's first `blobs` blobs of at least this rank.
    pub(super) async fn read(
        &self,
        holder: &Location,
        attachment: MailboxKey,
        rank: u64,
        blobs: usize,
    ) -> Result<Vec<StoredBlob>, Unreadable> {
        let after = BlobId::first_after(Millis(0)).map(|id| BlobPosition { rank, id });
        let limit = PageLimit { blobs, bytes: PAGE_BYTES };
        if *holder == self.here() {
            let page = self.store.page(attachment, after, limit).await;
            self.context.metrics.work.record(Work::Deliveries, &page);
            let page = page.inspect_err(|error| self.context.store_failed("page", error));
            return page.map(|page| page.blobs).map_err(|_| Unreadable);
        }
        let (to, store) = self.nodes.route_to(holder.clone()).ok_or(Unreadable)?;
        // The holder may have missed that the attachment was withdrawn, or that its owner was erased.
        for purge in self.purges.all_of(&attachment, None).await.map_err(|_| Unreadable)? {
            self.purges.send(&to, Some(&store), &purge).await.map_err(|_| Unreadable)?;
        }
        let request = convert::page_request(attachment, after, limit);
        let page = self.nodes.ask_for_page(&to, &store, request).await;
        page.map_err(|_| Unreadable)?.blobs.into_iter().map(|blob| convert::blob_from(blob).ok_or(Unreadable)).collect()
    }

    /// Returns those of the ranks for which no store that answers, in any region, reports a blob.
    pub(super) async fn look_up_missing(&self, of: MailboxKey, mut ranks: Vec<u64>) -> Result<Vec<u64>, BlobRefusal> {
        let keys = |ranks: &[u64]| ranks.iter().map(|rank| MessageKey::of_rank(of, *rank)).collect::<Vec<_>>();
        let near = self.acks.look_up(of, keys(&ranks), &[]).await;
        let near = near.map_err(|error| self.context.record_refused("attachment", &error))?.copies;
        ranks.retain(|rank| near.iter().all(|(_, copy)| copy.rank != *rank));
        if !ranks.is_empty() {
            let far = self.look_up_in_regions(of, &keys(&ranks)).await;
            let far: Vec<_> = far.iter().flat_map(|known| &known.waiting).filter_map(convert::position_from).collect();
            ranks.retain(|rank| far.iter().all(|copy| copy.rank != *rank));
        }
        Ok(ranks)
    }

    /// Returns what the federated clusters that answer know of these blobs.
    pub(super) async fn look_up_in_regions(&self, attachment: MailboxKey, messages: &[MessageKey]) -> Vec<MailDone> {
        let roll = self.nodes.ask_all(Whom::Regions, &convert::known_request(attachment, messages)).await;
        let known = |(_, reply)| if let reply::Body::MailDone(done) = reply { Some(done) } else { None };
        roll.answered.into_iter().filter_map(known).collect()
    }

    /// Deletes an attachment that all its recipients have released. Fails if a holder does not confirm that.
    ///
    /// The manifest goes first. Its tombstone tells the other stores to finish the deletion, whereas a manifest that
    /// had outlived the releases would wait for them again.
    pub(super) async fn delete(&self, attachment: MailboxKey, finished: &Finished) -> Result<(), BlobRefusal> {
        let purge = MailPurge { mailbox: convert::mailbox(&attachment), released: true, ..MailPurge::default() };
        for holders in [&finished.manifest_holders, &finished.other_holders] {
            if join_all(holders.iter().map(|holder| self.delete_at(holder, &purge))).await.contains(&false) {
                return Err(BlobRefusal::NoAnswer);
            }
        }
        Ok(())
    }

    async fn delete_at(&self, holder: &Location, purge: &MailPurge) -> bool {
        if *holder == self.here() {
            let applied = self.purges.apply(purge).await.inspect_err(|error| self.context.store_failed("purge", error));
            return applied.is_ok_and(|purged| purged.is_safe);
        }
        let Some((to, store)) = self.nodes.route_to(holder.clone()) else { return false };
        let answer = self.nodes.ask_store(&to, Some(&store), Body::MailPurge(purge.clone())).await;
        matches!(answer, Ok(reply::Body::Done(Done { yes: false, .. })))
    }
}
