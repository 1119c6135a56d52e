//! Puts a [`MailSender`] to all stores of all regions: first to learn who has sent a blob, and then to delete the other
//! blobs of that sender. A store that is down keeps its blobs, and the recipient gets them when it returns.

use bytes::Bytes;

use super::{RefusedSenders, names_at};
use crate::author;
use crate::local_store::{BlobHeader, Receipt};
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
                    && (is_refused(blob.from.0)
                        || names_at(self.spellings(blob.from), &blob.header).any(|name| is_refused(name.0)))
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
                    return self.sender_of(&blob).await;
                }
            }
        }
        Ok(found)
    }

    /// Returns what a refusal of this blob's sender covers.
    async fn sender_of(&self, blob: &TransferBlob) -> Result<MailSenderFound, StoreError> {
        let (from, found) = (Bytes::copy_from_slice(&blob.from.0), MailSenderFound::default());
        if self.is_of_one_user(blob).await? {
            return Ok(MailSenderFound { sender: from, ..found });
        }
        // A blob from before 0.6.0 has the plain hash of its address, which must not get into the list.
        let address = self.context.cluster.addresses().conceal(DigestKey(blob.from.0));
        Ok(match names_at([address], &blob.header).next() {
            Some(name) => MailSenderFound { sender: Bytes::copy_from_slice(&name.0), address: from, ..found },
            None => MailSenderFound { is_anonymous: true, ..found },
        })
    }

    /// Whether the store counts a blob for a subject or a key, and not for an address. The digests look alike, so this
    /// goes by the services that need tokens, and by the key that owns the sender's name.
    async fn is_of_one_user(&self, blob: &TransferBlob) -> Result<bool, StoreError> {
        let needs_token = |service| self.context.admitted.is_some_and(|services| services.has(service));
        let sender_id = BlobHeader::decode(&blob.header).map(|header| header.sender_id).unwrap_or_default();
        let routing_id = Receipt::decode(&blob.receipt).map(|receipt| receipt.routing_id);
        // Posts have no receipt, and Vauchi's clients give a `sender_id`.
        let may_be_of_peer = routing_id.is_some() && sender_id.is_empty();
        if needs_token(Service::Mailbox) || (may_be_of_peer && needs_token(Service::P2p)) {
            return Ok(true);
        }
        let name = routing_id.unwrap_or(sender_id);
        let is_sender = |key: &[u8]| DigestKey::of_key(key).0 == blob.from.0;
        if hex::decode(&name).is_ok_and(|key| is_sender(&key)) {
            return Ok(true);
        }
        let owner = self.context.cluster.claims.key_here(&Principal::mailbox_token(&name)).await?;
        Ok(owner.is_some_and(|key| is_sender(&key)))
    }

    /// Another region, or this one under a former secret, has another digest for the same address.
    fn spellings(&self, address: SenderKey) -> impl Iterator<Item = DigestKey> + use<> {
        self.context.cluster.addresses().respellings(DigestKey(address.0))
    }

    /// Deletes those blobs of an address that have one `sender_id`.
    async fn purge_name(&self, mailbox: MailboxKey, address: SenderKey, name: DigestKey) -> Result<(), StoreError> {
        let has_name = |blob: &TransferBlob| names_at(self.spellings(address), &blob.header).any(|it| it == name);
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
