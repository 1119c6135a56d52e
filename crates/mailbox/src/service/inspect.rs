//! The calls by which an operator looks at one user. None of them changes anything.

use std::time::Duration;

use prost::Message;

use super::{MailboxService, info};
use crate::author;
use waystation_cluster::proto::{PushSubscription, RefusedSender};
use waystation_cluster::replicated_records::SharedKind;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, SenderKey, Usage};
use waystation_runtime::session_info::SessionInfo;
use waystation_security::limiter::DigestKey;
use waystation_security::subject::Subject;
use waystation_store::{StoreError, Summary};

/// Most blobs and tombstones of one mailbox that are read.
const MAX_ENTRIES: usize = 200_000;

impl MailboxService {
    /// Returns this node's sessions of these clients and mailboxes, and of this subject, each with its own subject.
    /// Sessions have no index by subject, so all are passed if one is given.
    #[must_use]
    pub fn sessions_under(
        &self,
        names: &[String],
        subject: Option<DigestKey>,
    ) -> Vec<(SessionInfo, Option<DigestKey>)> {
        let sessions = &self.inner.parts.sessions;
        let named = names.iter().flat_map(|name| [sessions.of(&MailboxKey::blobs(name)), sessions.of_client(name)]);
        let mut found = Vec::from_iter(named.flatten());
        if subject.is_some() {
            found.extend(sessions.all().filter(|session| session.who.subject.as_ref().map(Subject::key) == subject));
        }
        found.sort_by_key(|session| session.number);
        found.dedup_by_key(|session| session.number);
        found.iter().map(|session| (info(session), session.who.subject.as_ref().map(Subject::key))).collect()
    }

    /// Sums up what this node's store has of a mailbox, and how much of that is of `senders`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn summary(&self, mailbox: MailboxKey, senders: &[SenderKey]) -> Result<Summary, StoreError> {
        self.inner.parts.store.blobs.summary(mailbox, senders.to_vec(), MAX_ENTRIES, self.moment()).await
    }

    /// Returns the mailboxes in this node's store with messages between the devices of a client.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn device_mailboxes(&self, client_id: &str) -> Result<Vec<MailboxKey>, StoreError> {
        self.inner.parts.store.device_mailboxes(client_id).await
    }

    /// Returns what these senders have in this node's store, with the age of that count unless it is new. A large store
    /// may not know, unless `is_thorough` has it read all its counts.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn sent(
        &self,
        senders: &[SenderKey],
        is_thorough: bool,
    ) -> Result<Option<(Usage, Option<Duration>)>, StoreError> {
        self.inner.parts.senders.sent(senders, is_thorough).await
    }

    /// Returns the senders whom a mailbox refuses or mutes, and whether all nodes that were asked have answered.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn refused_senders(&self, mailbox: MailboxKey) -> Result<(Vec<RefusedSender>, bool), StoreError> {
        self.inner.parts.refused.list_of(mailbox).await
    }

    /// Likewise returns the push subscription of a mailbox with its expiry, even if its subscriber is blocked.
    ///
    /// # Errors
    /// When this node's store fails.
    pub async fn subscription(
        &self,
        mailbox: MailboxKey,
    ) -> Result<(Option<(PushSubscription, Millis)>, bool), StoreError> {
        let context = &self.inner.context;
        let (record, is_certain) =
            context.cluster.records.look_up(SharedKind::Subscription, &hex::encode(mailbox.0)).await?;
        let record = record.unwrap_or_default();
        let found = PushSubscription::decode(record.value).unwrap_or_default();
        let is_in_effect = !found.endpoint.is_empty() && !author::is_void(context, found.author.as_ref()).await?;
        Ok((is_in_effect.then_some((found, Millis(record.expires_ms))), is_certain))
    }
}
