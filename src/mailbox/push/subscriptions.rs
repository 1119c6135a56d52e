//! The subscriptions of mailboxes, as replicated records. An empty record says that one has been removed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::cluster::proto::{PushSubscription, SharedRecord};
use crate::cluster::replicated_records::SUBSCRIPTION;
use crate::domain::clock::{Epoch, Millis};
use crate::domain::mailbox::MailboxKey;
use crate::mailbox::author;
use crate::mailbox::context::Context;
use crate::runtime::time;
use crate::security::limiter::DigestKey;
use crate::store::StoreError;

/// A repeat is written only when this part of the lifetime has passed, because devices repeat at every connection.
const RENEWAL_DIVISOR: u32 = 100;

/// What a look-up has found.
pub enum Found {
    /// The subscription, and its record.
    Subscription(Box<PushSubscription>, SharedRecord),
    Nothing,
    /// A node that may have one has not answered.
    Unknown,
}

/// The subscriptions of the whole cluster.
pub struct Subscriptions {
    pub context: Arc<Context>,
    pub ttl: Duration,
}

impl Subscriptions {
    /// Replaces the subscription of a mailbox, or removes it. That is durable on return.
    pub async fn set(&self, mailbox: MailboxKey, subscription: Option<&PushSubscription>) -> Result<(), StoreError> {
        let cluster = &self.context.cluster;
        let id = hex::encode(mailbox.0);
        let value = Bytes::from(subscription.map(Message::encode_to_vec).unwrap_or_default());
        let expires = time::now().plus(self.ttl);
        let (known, is_certain) = cluster.records.look_up(SUBSCRIPTION, &id).await?;
        let known = known.unwrap_or_default();
        // Another region may have a newer subscription that has not arrived here, so a removal is always written.
        let is_certain = is_certain && (subscription.is_some() || !cluster.federation.is_federated());
        if is_certain && known.value == value && expires.since(Millis(known.expires_ms)) < self.ttl / RENEWAL_DIVISOR {
            cluster.records.confirm_subscriber(mailbox);
            return Ok(());
        }
        let version = cluster.claims.next_epoch(Epoch(known.version)).0.max(known.version.saturating_add(1));
        // The record outlasts the one that it replaces, of which a node may still have a copy.
        let expires_ms = expires.0.max(known.expires_ms);
        let kind = SUBSCRIPTION.to_owned();
        cluster.records.store(SharedRecord { kind, id, tag: String::new(), value, version, expires_ms }).await?;
        if subscription.is_some() {
            cluster.records.announce_subscriber(mailbox).await;
        }
        Ok(())
    }

    pub async fn find(&self, mailbox: MailboxKey) -> Result<Found, StoreError> {
        let record = match self.context.cluster.records.look_up(SUBSCRIPTION, &hex::encode(mailbox.0)).await? {
            (Some(record), _) if !record.value.is_empty() => record,
            (_, true) => return Ok(Found::Nothing),
            (_, false) => return Ok(Found::Unknown),
        };
        let Ok(subscription) = PushSubscription::decode(record.value.clone()) else { return Ok(Found::Nothing) };
        let mut digests = subscription.subscriber.iter().filter_map(|digest| digest[..].try_into().ok());
        if digests.any(|digest| self.context.cluster.blocklist().has(DigestKey(digest))) {
            return Ok(Found::Nothing);
        }
        // Whoever has lost the name of a mailbox must not learn when its owner gets mail.
        let is_void = author::is_void(&self.context, subscription.author.as_ref()).await?;
        Ok(if is_void { Found::Nothing } else { Found::Subscription(Box::new(subscription), record) })
    }

    /// Removes a subscription that its push service has ended. A newer one of the same mailbox stays.
    pub async fn end(&self, record: SharedRecord) -> Result<(), StoreError> {
        let version = record.version.saturating_add(1);
        self.context.cluster.records.store(SharedRecord { value: Bytes::new(), version, ..record }).await
    }
}
