//! Puts a [`MailSender`] to all stores of all regions: first to learn who has sent a blob, and then to delete the other
//! blobs of that sender. A store that is down keeps its blobs, and the recipient gets them when it returns.

use bytes::Bytes;

use super::RefusedSenders;
use super::names::Names;
use crate::author;
use crate::nodes::convert;
use waystation_cluster::proto::{MailSender, MailSenderFound, RefusedSender, frame::Body, reply};
use waystation_cluster::replicated_records::{SharedKind, lists::List};
use waystation_cluster::roll::Whom;
use waystation_config::Service;
use waystation_domain::mailbox::{MailboxKey, SenderKey};
use waystation_domain::principal::Principal;
use waystation_security::limiter::DigestKey;
use waystation_store::{PageLimit, StoreError, TransferBlob};

/// The part of a mailbox that is searched for refused senders at a time.
const PAGE: PageLimit = PageLimit { blobs: 64, bytes: 1 << 20 };

impl RefusedSenders {
    /// Asks this cluster and, unless that has found the sender, all federated clusters.
    pub(super) async fn ask_everywhere(&self, request: &MailSender) -> MailSenderFound {
        self.ask_further(Whom::Regions, request, self.ask_cluster(request).await).await
    }

    /// Asks this node's store and, unless that has found the sender, the other stores of this cluster.
    pub async fn ask_cluster(&self, request: &MailSender) -> MailSenderFound {
        let found = self.ask_here(request).await.unwrap_or_else(|error| {
            self.context.store_failed("refused senders", &error);
            MailSenderFound { is_uncertain: true, ..MailSenderFound::default() }
        });
        self.ask_further(Whom::Stores, request, found).await
    }

    async fn ask_further(&self, whom: Whom<'_>, request: &MailSender, known: MailSenderFound) -> MailSenderFound {
        if is_found(&known) {
            return known;
        }
        let roll = self.nodes.ask_all(whom, &Body::MailSender(request.clone())).await;
        let known = MailSenderFound { is_uncertain: known.is_uncertain || !roll.absent.is_empty(), ..known };
        roll.answered.into_iter().map(|(_, reply)| reply).fold(known, add_reply)
    }

    /// Deletes this store's blobs of all senders whom a mailbox refuses.
    pub async fn delete_all_here(&self, mailbox: MailboxKey) -> Result<(), StoreError> {
        let record =
            self.context.cluster.records.fetch_here(SharedKind::RefusedSenders, &hex::encode(mailbox.0)).await?;
        let list = List::<RefusedSender>::of(&record.unwrap_or_default());
        let refused: Vec<_> = list.entries.iter().filter(|entry| !entry.is_muted).map(|entry| &entry.sender).collect();
        if refused.is_empty() || author::is_void(&self.context, list.author.as_ref()).await? {
            return Ok(());
        }
        let is_refused = |digest: [u8; 16]| refused.iter().any(|sender| sender[..] == digest);
        // The entry of a name does not tell its address, so the whole mailbox is read.
        let mut after = None;
        loop {
            let (page, mut unwanted) = (self.store.page(mailbox, after, PAGE).await?, Vec::new());
            for stored in &page.blobs {
                let message = stored.position.id.message();
                if let Some(blob) = self.store.blob_of(mailbox, message).await?
                    && (is_refused(blob.from.0) || self.digests_of(&blob).any(|name| is_refused(name.0)))
                {
                    unwanted.push((message, 0));
                }
            }
            self.senders.delete(mailbox, &unwanted).await?;
            after = page.blobs.last().map(|blob| blob.position).filter(|_| page.more);
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Answers from this node's store. A deletion finds no sender, so it goes on to all other stores.
    pub async fn ask_here(&self, request: &MailSender) -> Result<MailSenderFound, StoreError> {
        let found = MailSenderFound::default();
        let Some((mailbox, message)) =
            convert::mailbox_from(&request.mailbox).zip(convert::message_from(request.message))
        else {
            return Ok(found);
        };
        if author::is_void(&self.context, request.author.as_ref()).await? {
            return Ok(found);
        }
        match (request.sender[..].try_into(), request.address[..].try_into()) {
            (Ok(name), Ok(address)) => {
                for spelling in self.spellings(SenderKey(address)) {
                    self.purge_name(mailbox, SenderKey(spelling.0), DigestKey(name)).await?;
                }
            }
            (Ok(sender), Err(_)) => drop(self.senders.purge_in(mailbox, SenderKey(sender), None).await?),
            (Err(_), _) => {
                if let Some(blob) = self.store.blob_of(mailbox, message).await? {
                    return self.sender_of(&blob, request.whole_user).await;
                }
            }
        }
        Ok(found)
    }

    /// Returns what a refusal of this blob's sender covers.
    async fn sender_of(&self, blob: &TransferBlob, whole_user: bool) -> Result<MailSenderFound, StoreError> {
        let from = DigestKey(blob.from.0);
        let names = Names::of(&blob.header, &blob.receipt);
        let bytes = |digest: DigestKey| Bytes::copy_from_slice(&digest.0);
        let is_of_subject = self.is_subject(from, &names);
        if (is_of_subject && whole_user) || self.is_key(from, &names).await? {
            return Ok(MailSenderFound { sender: bytes(from), ..MailSenderFound::default() });
        }
        let name = if is_of_subject {
            Some(names.within_subject(from))
        } else {
            // A blob from before 0.6.0 has the plain hash of its address, which must not get into the list.
            names.of_sender_id(self.context.cluster.addresses().conceal(from))
        };
        Ok(match name {
            Some(name) => MailSenderFound { sender: bytes(name), address: bytes(from), ..MailSenderFound::default() },
            None => MailSenderFound { is_anonymous: true, ..MailSenderFound::default() },
        })
    }

    /// Whether the store counts a blob for the key that owns its sender's name.
    async fn is_key(&self, from: DigestKey, names: &Names) -> Result<bool, StoreError> {
        let is_sender = |key: &[u8]| DigestKey::of_key(key) == from;
        if hex::decode(names.mailbox()).is_ok_and(|key| is_sender(&key)) {
            return Ok(true);
        }
        let owner = self.context.cluster.claims.key_here(&Principal::mailbox_token(names.mailbox())).await?;
        Ok(owner.is_some_and(|key| is_sender(&key)))
    }

    /// Whether the store counts a blob for a subject, unless it is for a key. Only the digest of an address can be
    /// recognized, so this goes by the services that need tokens.
    fn is_subject(&self, from: DigestKey, names: &Names) -> bool {
        let needs_token = |service| self.context.admitted.is_some_and(|services| services.has(service));
        let is_address = self.context.cluster.addresses().conceal(from) == from;
        // Posts have no receipt, and Vauchi's clients give a `sender_id`.
        let may_be_of_peer = names.routing_id.is_some() && names.sender_id.is_empty();
        !is_address && (needs_token(Service::Mailbox) || (may_be_of_peer && needs_token(Service::P2p)))
    }

    /// Returns the digests by which a list may name a blob's sender among those of its subject or address.
    fn digests_of(&self, blob: &TransferBlob) -> impl Iterator<Item = DigestKey> + use<> {
        Names::of(&blob.header, &blob.receipt).under(self.spellings(blob.from))
    }

    /// Another region, or this one under a former secret, has another digest for the same address.
    fn spellings(&self, address: SenderKey) -> impl Iterator<Item = DigestKey> + use<> {
        self.context.cluster.addresses().respellings(DigestKey(address.0))
    }

    /// Deletes those blobs of an address or a subject whose sender has this name.
    async fn purge_name(&self, mailbox: MailboxKey, address: SenderKey, name: DigestKey) -> Result<(), StoreError> {
        let has_name = |blob: &TransferBlob| self.digests_of(blob).any(|it| it == name);
        let mut after = None;
        loop {
            let (page, mut named) = (self.store.blobs.sent_by(mailbox, address, after).await?, Vec::new());
            for (message, charge) in page.blobs {
                let blob = self.store.blob_of(mailbox, message).await?;
                named.extend(blob.filter(has_name).map(|_| (message, charge)));
            }
            self.senders.delete(mailbox, &named).await?;
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}

fn is_found(found: &MailSenderFound) -> bool {
    found.sender.len() == size_of::<SenderKey>() || found.is_anonymous
}

fn add_reply(known: MailSenderFound, reply: reply::Body) -> MailSenderFound {
    match reply {
        _ if is_found(&known) => known,
        reply::Body::MailSender(found) if is_found(&found) => found,
        reply::Body::MailSender(found) if !found.is_uncertain => known,
        _ => MailSenderFound { is_uncertain: true, ..known },
    }
}
