//! Stores and looks up the Web Push subscription of each mailbox.
//!
//! A subscription is a replicated record, so any node that stores a blob can find it. A removed subscription leaves a
//! tombstone, which is a newer version of the record with an empty value.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::author;
use crate::context::Context;
use waystation_cluster::proto::{PushSubscription, SharedRecord};
use waystation_cluster::replicated_records::SharedKind;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_security::limiter::DigestKey;
use waystation_store::StoreError;

/// Devices subscribe again on every connection. To save writes, an unchanged subscription is renewed only after its
/// lifetime divided by this number has passed.
const RENEWAL_DIVISOR: u32 = 100;

/// The result of looking up a mailbox's subscription.
pub enum SubscriptionLookup {
    /// The subscription, and its record.
    Subscription(Box<PushSubscription>, SharedRecord),
    /// The mailbox has no usable subscription.
    Nothing,
    /// No subscription was found, but a node that may have one did not answer.
    Unknown,
}

/// The subscriptions of the whole cluster.
pub struct Subscriptions {
    pub context: Arc<Context>,
    pub ttl: Duration,
}

impl Subscriptions {
    /// Replaces the subscription of a mailbox, or removes it if `subscription` is `None`. The change is durable on
    /// return.
    pub async fn set(&self, mailbox: MailboxKey, subscription: Option<&PushSubscription>) -> Result<(), StoreError> {
        let cluster = &self.context.cluster;
        let id = hex::encode(mailbox.0);
        let value = Bytes::from(subscription.map(Message::encode_to_vec).unwrap_or_default());
        let expires = time::now().plus(self.ttl);
        let (known, is_certain) = cluster.records.look_up(SharedKind::Subscription, &id).await?;
        let known = known.unwrap_or_default();
        // Another region may have a newer subscription that has not arrived here, so a removal is always written.
        let is_certain = is_certain && (subscription.is_some() || !cluster.federation.is_federated());
        if is_certain && known.value == value && expires.since(Millis(known.expires_ms)) < self.ttl / RENEWAL_DIVISOR {
            cluster.records.confirm_subscriber(mailbox);
            return Ok(());
        }
        let version = cluster.claims.next_epoch(Epoch(known.version)).0.max(known.version.saturating_add(1));
        // The new record must not expire before the old one, or a node's leftover copy of the old one would become
        // valid again.
        let expires_ms = expires.0.max(known.expires_ms);
        let kind = SharedKind::Subscription.into();
        cluster.records.store(SharedRecord { kind, id, tag: String::new(), value, version, expires_ms }).await?;
        if subscription.is_some() {
            cluster.records.announce_subscriber(mailbox).await;
        }
        Ok(())
    }

    /// Looks up the subscription of a mailbox. A subscription is ignored if its subscriber is blocked or has lost the
    /// mailbox to another key.
    pub async fn find(&self, mailbox: MailboxKey) -> Result<SubscriptionLookup, StoreError> {
        let record =
            match self.context.cluster.records.look_up(SharedKind::Subscription, &hex::encode(mailbox.0)).await? {
                (Some(record), _) if !record.value.is_empty() => record,
                (_, true) => return Ok(SubscriptionLookup::Nothing),
                (_, false) => return Ok(SubscriptionLookup::Unknown),
            };
        let Ok(subscription) = PushSubscription::decode(record.value.clone()) else {
            return Ok(SubscriptionLookup::Nothing);
        };
        let mut digests = subscription.subscriber.iter().filter_map(|digest| digest[..].try_into().ok());
        if digests.any(|digest| self.context.cluster.blocklist().has(DigestKey(digest))) {
            return Ok(SubscriptionLookup::Nothing);
        }
        // A client that has lost the mailbox to another key must not learn when the new owner gets mail.
        let is_void = author::is_void(&self.context, subscription.author.as_ref()).await?;
        Ok(if is_void {
            SubscriptionLookup::Nothing
        } else {
            SubscriptionLookup::Subscription(Box::new(subscription), record)
        })
    }

    /// Removes a subscription that its push service has reported as gone. The tombstone is only one version newer than
    /// `record`, so it does not override a subscription that the device has made since.
    pub async fn end(&self, record: SharedRecord) -> Result<(), StoreError> {
        let version = record.version.saturating_add(1);
        self.context.cluster.records.store(SharedRecord { value: Bytes::new(), version, ..record }).await
    }
}
