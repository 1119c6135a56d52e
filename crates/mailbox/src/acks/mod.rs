//! Acknowledged messages: deletes them here and wherever they were moved, and recognizes them on all nodes while copies
//! are still stored somewhere.

mod forward;
mod owed;
mod retries;
mod tombstone_quota;
mod tombstones;

use std::sync::Arc;

use tokio::sync::RwLock;

use super::author;
use super::context::Context;
use super::local_store::{LocalStore, Target};
use super::nodes::{Ack, AckResult, Nodes};
use super::purges::Purges;
use super::session::Receipts;
use waystation_cluster::proto::MailAuthor;
use waystation_cluster::resync::Resync;
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_store::{Acked, StoreError};
use waystation_wire::vauchi::payload::Status;

pub use tombstone_quota::Requester;
use tombstone_quota::TombstoneQuota;
pub use tombstones::KnownMessages;

pub struct Acks {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    nodes: Arc<Nodes>,
    purges: Arc<Purges>,
    quota: TombstoneQuota,
    /// The stores and federated clusters that may be owed acknowledgments.
    owed: Resync<Target>,
    /// Locks that keep the receipts `Delivered` and `ReceivedByRecipient` in order, striped by the first byte of the
    /// mailbox's key. A delivery mark holds a read lock until its receipts are sent.
    marking: [RwLock<()>; 256],
}

impl Acks {
    pub fn new(context: Arc<Context>, store: Arc<LocalStore>, nodes: Arc<Nodes>, purges: Arc<Purges>) -> Arc<Self> {
        let quota = TombstoneQuota::new(context.config.ttl);
        let marking = std::array::from_fn(|_| RwLock::default());
        Arc::new(Self { context, store, nodes, purges, quota, owed: Resync::default(), marking })
    }

    /// Whether this node's store must ignore an author's acknowledgments, because it binds the author's name to another
    /// key.
    pub async fn is_void(&self, author: Option<&MailAuthor>) -> Result<bool, StoreError> {
        author::is_void(&self.context, author).await
    }

    /// Marks messages in this node's store as delivered, and sends receipts to their senders.
    pub async fn mark_delivered(&self, mailbox: MailboxKey, messages: Vec<MessageKey>) -> Result<(), StoreError> {
        let _marking = self.marking[usize::from(mailbox.0[0])].read().await;
        let receipts = self.store.mark_delivered(mailbox, messages).await?;
        self.nodes.send_receipts(&receipts, Status::Delivered);
        Ok(())
    }

    /// Deletes a message from this node's store, and sends receipts to its sender.
    pub async fn acknowledge(self: &Arc<Self>, ack: Ack<'_>) -> Result<AckResult, StoreError> {
        let Ack { mailbox, message, receipts, .. } = ack;
        match self.store.acknowledge(mailbox, message).await? {
            Some(Acked::Blob { delivered, receipt, .. }) => {
                let receipt = [Some(receipt)];
                // The sender gets `Delivered` once, and before `ReceivedByRecipient`.
                if !delivered && receipts != Receipts::None {
                    self.nodes.send_receipts(&receipt, Status::Delivered);
                }
                if receipts == Receipts::Received {
                    if delivered {
                        // The delivery mark may have been committed in the same write as this acknowledgment, and may
                        // not have sent `Delivered` yet. Wait until it has.
                        drop(self.marking[usize::from(mailbox.0[0])].write().await);
                    }
                    self.nodes.send_receipts(&receipt, Status::ReceivedByRecipient);
                }
                Ok(AckResult { deleted: 1, has_tombstone: true })
            }
            Some(Acked::Forwarded { destination }) => {
                self.keep_author(ack).await?;
                self.forward(ack, destination);
                Ok(AckResult { deleted: 1, has_tombstone: false })
            }
            None => {
                let known = self.look_up_here(mailbox, vec![message]).await?;
                Ok(AckResult { deleted: 0, has_tombstone: !known.acknowledged.is_empty() })
            }
        }
    }
}
