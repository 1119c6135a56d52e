//! Attachments: files that are uploaded once, and that each recipient downloads when it likes.
//!
//! An attachment is a [mailbox of its own](waystation_domain::mailbox::attachment), and has no state except for the
//! blobs in it. Stores, backups, evacuation and offload therefore carry it like any other mail, and a node of an older
//! release can hold and serve it. Each blob stays where it arrived, so an upload that has changed nodes is spread over
//! several stores.
//!
//! Blobs are only ever added, until the whole mailbox is deleted. A finished attachment is deleted once a release has
//! been *seen* for every recipient, so a store that does not answer can delay the deletion, but never cause it.
//!
//! | file | content |
//! |---|---|
//! | `holders` | finds the stores that have blobs of an attachment, and reads and deletes them there |
//! | `manifest` | the stored list of recipients |
//! | `sweep` | deletes abandoned uploads, and what a store that was down has missed |

mod holders;
mod manifest;
mod sweep;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use super::acks::Acks;
use super::context::Context;
use super::local_store::LocalStore;
use super::nodes::Nodes;
use super::purges::{Purges, Subject};
use super::refusal::BlobRefusal;
use super::session::Location;
use holders::Holders;
pub use manifest::{MAX_RECIPIENTS, Manifest};
use waystation_cluster::index::Topic;
use waystation_domain::mailbox::attachment::{MANIFEST_RANK, MAX_CHUNKS, RELEASE_RANK};
use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation_platform::time;
use waystation_store::{MAX_MESSAGES, NewBlob, Put, StoredBlob};

/// The time within which an upload must be finished.
const UPLOAD_TIME: Duration = Duration::from_hours(20);

/// How often all stores are searched before a blob counts as missing. One search can miss a blob that is just moving
/// from a store that is read later to one that was read earlier.
const SEARCHES: usize = 2;

/// Reads and deletes the attachments in all stores of all regions.
pub struct Attachments {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    nodes: Arc<Nodes>,
    purges: Arc<Purges>,
    acks: Arc<Acks>,
    /// Whether a link has come up since the last sweep, so that this store may have missed a deletion.
    has_new_link: AtomicBool,
}

/// A finished attachment.
struct Finished {
    manifest: Manifest,
    /// The recipients whose release was not found.
    waiting: HashSet<MessageKey>,
    manifest_holders: Vec<Location>,
    other_holders: Vec<Location>,
}

/// Returns the chunk or the manifest with this rank as a blob.
pub fn blob(mailbox: MailboxKey, rank: u64, from: SenderKey, body: Bytes, lifetime: Option<Duration>) -> NewBlob {
    let message = MessageKey::of_rank(mailbox, rank);
    NewBlob { mailbox, message, rank, from, header: Bytes::new(), receipt: Bytes::new(), body, lifetime }
}

impl Attachments {
    pub fn new(
        context: Arc<Context>,
        store: Arc<LocalStore>,
        nodes: Arc<Nodes>,
        purges: Arc<Purges>,
        acks: Arc<Acks>,
    ) -> Arc<Self> {
        Arc::new(Self { context, store, nodes, purges, acks, has_new_link: AtomicBool::new(true) })
    }

    /// Lists an attachment after a blob of it was stored here, so that other nodes and an erasure find it.
    pub async fn list(&self, attachment: MailboxKey) -> Result<(), BlobRefusal> {
        self.store.list(Topic::Blobs, attachment);
        let listed = self.store.list_attachments(&[attachment]).await;
        listed.map_err(|error| self.context.record_refused("attachment", &error))
    }

    /// Deletes a blob that was stored after the withdrawal of its attachment, and then fails. Such a blob was still on
    /// its way, usually on a connection that its client has left.
    pub async fn delete_if_withdrawn(&self, attachment: MailboxKey) -> Result<(), BlobRefusal> {
        let (subject, failed) =
            (Subject::Mailbox(attachment), |error| self.context.record_refused("attachment", &error));
        self.purges.until_applied(&[subject]).await;
        if self.purges.latest(subject, |_| true).await.map_err(failed)?.is_none() {
            return Ok(());
        }
        self.store.purge_all(attachment).await.map_err(failed)?;
        Err(BlobRefusal::NotFound)
    }

    /// Applies an attachment's withdrawal and its owner's erasure, in case this store has missed them.
    pub async fn learn_purges(&self, attachment: MailboxKey, owner: &[u8; 32]) -> Result<(), BlobRefusal> {
        let owner = hex::encode(owner);
        let subjects = [Subject::Mailbox(attachment), Subject::Devices(&owner)];
        let has_learnt = self.context.cluster.roll.retry_after_pause(|| self.purges.learn(&subjects), |_| false).await;
        if has_learnt { Ok(()) } else { Err(BlobRefusal::NoAnswer) }
    }

    /// Reads a chunk from the store that is likely to have it, without searching any other.
    pub async fn chunk_at(&self, holder: &Location, attachment: MailboxKey, rank: u64) -> Option<StoredBlob> {
        self.read(holder, attachment, rank, 1).await.ok()?.pop().filter(|blob| blob.position.rank == rank)
    }

    /// Searches this cluster for a chunk, and then the federated ones. Returns it with its holder.
    pub async fn find_chunk(&self, attachment: MailboxKey, rank: u64) -> Result<(StoredBlob, Location), BlobRefusal> {
        for _ in 0..SEARCHES {
            let mut is_complete = true;
            for is_federated in [false, true] {
                let holders = match is_federated {
                    false => self.holders_in_cluster(attachment).await,
                    true => self.federated_holders(attachment).await,
                };
                is_complete &= holders.is_complete;
                // The holders are read one after the other, because one that lacks the chunk returns its next one.
                for holder in holders.stores {
                    match self.read(&holder, attachment, rank, 1).await.map(|mut blobs| blobs.pop()) {
                        Ok(Some(blob)) if blob.position.rank == rank => return Ok((blob, holder)),
                        Ok(_) => {}
                        Err(_) => is_complete = false,
                    }
                }
            }
            if !is_complete {
                return Err(self.unanswered(attachment).await);
            }
        }
        Err(BlobRefusal::NotFound)
    }

    /// Fails unless all chunks of an upload are found, and the sweep is not about to delete them as abandoned. Its
    /// sender would otherwise announce a file that nobody can fetch.
    pub async fn check_upload(&self, attachment: MailboxKey, chunks: u64) -> Result<(), BlobRefusal> {
        let (first, _) = self.find_chunk(attachment, 1).await?;
        if time::now().since(first.position.id.time()) >= UPLOAD_TIME {
            // The request may be a repeat of one that has succeeded in time.
            return self.find_finished(attachment).await.map(drop);
        }
        if chunks > MAX_CHUNKS {
            return Err(BlobRefusal::AttachmentSize);
        }
        for from in (2..=chunks).step_by(MAX_MESSAGES) {
            let ranks = (from..=chunks).take(MAX_MESSAGES).collect();
            // The look-up reads no contents. Only a search can tell whether a chunk that it has missed is gone.
            for rank in self.look_up_missing(attachment, ranks).await? {
                self.find_chunk(attachment, rank).await?;
            }
        }
        Ok(())
    }

    /// Notes that a recipient needs an attachment no longer, and deletes it if no other recipient does.
    pub async fn release(&self, attachment: MailboxKey, recipient: &[u8; 32]) -> Result<(), BlobRefusal> {
        let message = MessageKey::of_release(attachment, recipient);
        let mut finished = match self.find_finished(attachment).await {
            Err(BlobRefusal::NotFound) => return Ok(()),
            found => found?,
        };
        if !finished.manifest.recipients.contains(&message) {
            return Err(BlobRefusal::Unproven);
        }
        if finished.waiting.remove(&message) && !finished.waiting.is_empty() {
            self.store_release(attachment, message, &finished.manifest).await?;
            // Look again, so that of the last two recipients at least one sees the release of the other.
            finished = self.find_finished(attachment).await.unwrap_or(finished);
        }
        if finished.waiting.is_empty() { self.delete(attachment, &finished).await } else { Ok(()) }
    }

    /// Stores a release beyond all quotas, because releases are what empties a full store. Each recipient has only one.
    async fn store_release(
        &self,
        attachment: MailboxKey,
        message: MessageKey,
        of: &Manifest,
    ) -> Result<(), BlobRefusal> {
        let at = self.context.moment();
        let lifetime = Some(of.expires.since(at.now).max(Duration::from_secs(1)));
        let release = NewBlob { message, ..blob(attachment, RELEASE_RANK, of.sender, Bytes::new(), lifetime) };
        let put = self.store.blobs.put(release, Quota::UNLIMITED, at).await;
        match put.map_err(|error| self.context.record_refused("put", &error))? {
            Put::Stored(_) => self.context.count_blobs(1, 0),
            Put::Duplicate(_) | Put::Tombstone => {}
            Put::Refused(full) => return Err(full.into()),
        }
        self.list(attachment).await
    }

    /// Reads the manifest and the releases from all holders. Fails with `NotFound` only if no store has a manifest.
    async fn find_finished(&self, attachment: MailboxKey) -> Result<Finished, BlobRefusal> {
        for _ in 0..SEARCHES {
            let Holders { stores, is_complete } = self.all_holders(attachment).await;
            let read = |holder| self.read(holder, attachment, MANIFEST_RANK, MAX_RECIPIENTS + 1);
            let pages = join_all(stores.iter().map(read)).await;
            let blobs = || pages.iter().flatten().flatten();
            let first = blobs().filter(|blob| blob.position.rank == MANIFEST_RANK).min_by_key(|blob| blob.position);
            if let Some(manifest) = first.and_then(|blob| Manifest::decode(&blob.body)) {
                let waiting = &manifest.recipients - &blobs().map(|blob| blob.position.id.message()).collect();
                let (mut manifest_holders, mut other_holders) = (Vec::new(), Vec::new());
                for (store, page) in stores.into_iter().zip(&pages) {
                    match page.iter().flatten().any(|blob| blob.position.rank == MANIFEST_RANK) {
                        true => manifest_holders.push(store),
                        false => other_holders.push(store),
                    }
                }
                return Ok(Finished { manifest, waiting, manifest_holders, other_holders });
            }
            if !is_complete || first.is_some() || pages.iter().any(Result::is_err) {
                return Err(self.unanswered(attachment).await);
            }
        }
        Err(BlobRefusal::NotFound)
    }

    /// Returns the result of a search that some store has not answered. Only a withdrawal proves that the blob is gone.
    async fn unanswered(&self, attachment: MailboxKey) -> BlobRefusal {
        match self.purges.latest(Subject::Mailbox(attachment), |_| true).await {
            Ok(Some(_)) => BlobRefusal::NotFound,
            Ok(None) | Err(_) => BlobRefusal::NoAnswer,
        }
    }
}
