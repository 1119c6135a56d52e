//! Lets the owner of a mailbox *refuse* a sender, whose blobs are then dropped, or *mute* a key, whose blobs are stored
//! but cause no push.
//!
//! A mailbox's list is one replicated record, which every store of every region keeps, and which merges by entry. Each
//! node has a filter of all entries in memory, so only the blobs of listed senders wait for a look-up of that record.
//! The owner names a sender by one of its blobs, and the refusal covers that sender's proven key. The store counts
//! other blobs under their token's subject or their address, which many senders may share. For those, the refusal covers
//! one name under that subject or address, unless the owner asks for the subject as a whole.
//!
//! | file | content |
//! |---|---|
//! | `names` | the digests of the senders that share a subject or an address |
//! | `stores` | finds the sender of a blob, and deletes its blobs, in all stores of all regions |

mod names;
mod stores;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;

use super::author;
use super::context::Context;
use super::local_store::LocalStore;
use super::nodes::{Nodes, convert};
use super::refusal::BlobRefusal;
use super::senders::Senders;
use super::session::{MailboxKind, Origin, Session};
use names::Names;
use waystation_cluster::proto::{MailSender, RefusedSender, SharedRecord};
use waystation_cluster::replicated_records::SharedKind;
use waystation_cluster::replicated_records::lists::{self, Entry};
use waystation_domain::clock::Epoch;
use waystation_domain::mailbox::{BlobId, MailboxKey};
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_security::limiter::DigestKey;
use waystation_store::{NewBlob, StoreError};

/// A list lasts until its owner changes it.
const FOR_EVER: Duration = Duration::from_secs(36_500 * 86_400);

/// What a mailbox does with the blobs of a sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Allowed,
    Muted,
    Refused,
}

/// The lists of all mailboxes.
pub struct RefusedSenders {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    senders: Arc<Senders>,
    nodes: Arc<Nodes>,
    /// Keeps two sessions of a mailbox from overwriting each other's change. The locks are striped by the first byte of
    /// the mailbox's key.
    changing: [Mutex<()>; 256],
}

/// A mailbox's list, as a look-up has found it.
struct List {
    stored: lists::List<RefusedSender>,
    version: u64,
    /// Whether all nodes that were asked have answered.
    is_certain: bool,
}

impl RefusedSenders {
    pub fn new(context: Arc<Context>, store: Arc<LocalStore>, senders: Arc<Senders>, nodes: Arc<Nodes>) -> Arc<Self> {
        Arc::new(Self { context, store, senders, nodes, changing: std::array::from_fn(|_| Mutex::new(())) })
    }

    /// Whether a blob needs a [verdict](Self::verdict). This reads only memory.
    pub fn may_refuse(&self, blob: &NewBlob, origin: &Origin) -> bool {
        let records = &self.context.cluster.records;
        records.may_refuse_anybody() && self.names_of(blob, origin).any(|name| records.may_refuse(blob.mailbox, &name))
    }

    /// Looks a sender up. If the list cannot be read, the sender is allowed, because a dropped blob is lost for good.
    pub async fn verdict(&self, blob: &NewBlob, origin: &Origin) -> Verdict {
        let Ok(Ok(list)) = self.context.cluster.unless_stalled(self.read(blob.mailbox)).await else {
            return Verdict::Allowed;
        };
        let names: Vec<_> = self.names_of(blob, origin).collect();
        let entries = list.stored.entries.iter().filter(|entry| names.iter().any(|name| entry.sender == name[..]));
        let verdicts = entries.map(|entry| if entry.is_muted { Verdict::Muted } else { Verdict::Refused });
        verdicts.max().unwrap_or(Verdict::Allowed)
    }

    /// Refuses the sender of a waiting blob, and deletes its blobs in all stores that answer. With `whole_user`, the
    /// sender is the subject of the blob's token, if it had one.
    pub async fn refuse(
        &self,
        session: &Session,
        blob: BlobId,
        sender_id: Option<[u8; 32]>,
        whole_user: bool,
    ) -> Result<(), BlobRefusal> {
        let (mailbox, message) = (convert::mailbox(&session.blobs), convert::message(blob.message()));
        let author = author::of(session, MailboxKind::Blobs);
        let request = MailSender { mailbox, message, author, whole_user, ..MailSender::default() };
        let found = self.ask_everywhere(&request).await;
        if found.is_anonymous {
            return Err(BlobRefusal::Anonymous);
        }
        if found.sender.is_empty() {
            return Err(if found.is_uncertain { BlobRefusal::NoAnswer } else { BlobRefusal::NotFound });
        }
        self.add(session, found.sender.clone(), sender_id, false).await?;
        self.ask_everywhere(&MailSender { sender: found.sender, address: found.address, ..request }).await;
        Ok(())
    }

    pub async fn mute(&self, session: &Session, key: [u8; 32]) -> Result<(), BlobRefusal> {
        self.add(session, Bytes::copy_from_slice(&DigestKey::of_key(&key).0), Some(key), true).await
    }

    /// Removes the entries that have this id of their own, or this id of a sender.
    pub async fn allow(&self, session: &Session, id: &[u8]) -> Result<(), BlobRefusal> {
        self.change(session, |entries| {
            let is_named = |entry: &mut RefusedSender| entry.id.to_be_bytes() == id || entry.sender_id == id;
            if entries.extract_if(.., is_named).count() > 0 { Ok(()) } else { Err(BlobRefusal::NotFound) }
        })
        .await
    }

    pub async fn list(&self, session: &Session) -> Result<Vec<RefusedSender>, BlobRefusal> {
        Ok(self.read_for_certain(session.blobs).await?.stored.entries)
    }

    /// Returns a mailbox's list for an operator, and whether no newer one can exist.
    pub async fn list_of(&self, mailbox: MailboxKey) -> Result<(Vec<RefusedSender>, bool), StoreError> {
        self.read(mailbox).await.map(|list| (list.stored.entries, list.is_certain))
    }

    async fn add(
        &self,
        session: &Session,
        sender: Bytes,
        sender_id: Option<[u8; 32]>,
        is_muted: bool,
    ) -> Result<(), BlobRefusal> {
        let sender_id = sender_id.map(|id| Bytes::copy_from_slice(&id)).unwrap_or_default();
        let entry =
            RefusedSender { sender: sender.clone(), id: rand::random(), sender_id, since_ms: time::now().0, is_muted };
        self.change(session, |entries| insert(entries, entry)).await?;
        self.context.cluster.records.announce_refusal(session.blobs, &sender).await;
        Ok(())
    }

    /// Changes a list. That is durable on return.
    async fn change(
        &self,
        session: &Session,
        change: impl FnOnce(&mut Vec<RefusedSender>) -> Result<(), BlobRefusal>,
    ) -> Result<(), BlobRefusal> {
        let (cluster, mailbox) = (&self.context.cluster, session.blobs);
        let _changing = self.changing[usize::from(mailbox.0[0])].lock().await;
        let List { mut stored, version, .. } = self.read_for_certain(mailbox).await?;
        let mut senders = stored.entries.clone();
        change(&mut senders)?;
        if senders == stored.entries {
            return Ok(());
        }
        stored.author = author::of(session, MailboxKind::Blobs);
        let record = SharedRecord {
            kind: SharedKind::RefusedSenders.into(),
            id: hex::encode(mailbox.0),
            tag: String::new(),
            value: stored.replace(senders),
            version: cluster.claims.next_epoch(Epoch(version)).0.max(version.saturating_add(1)),
            expires_ms: time::now().plus(FOR_EVER).0,
        };
        let stored = cluster.records.store(record).await;
        self.context.metrics.work.record(Work::Records, &stored);
        stored.map_err(|error| self.context.record_refused("refused senders", &error))
    }

    /// Like [`Self::read`], but fails if a newer list may exist, which the caller would overwrite or misreport.
    async fn read_for_certain(&self, mailbox: MailboxKey) -> Result<List, BlobRefusal> {
        let list = self.read(mailbox).await.map_err(|error| self.context.record_refused("refused senders", &error))?;
        if list.is_certain { Ok(list) } else { Err(BlobRefusal::NoAnswer) }
    }

    async fn read(&self, mailbox: MailboxKey) -> Result<List, StoreError> {
        let (record, is_certain) =
            self.context.cluster.records.look_up(SharedKind::RefusedSenders, &hex::encode(mailbox.0)).await?;
        let record = record.unwrap_or_default();
        let mut stored = lists::List::of(&record);
        // A client that has lost the mailbox to another key has no say in who writes to the new owner.
        if author::is_void(&self.context, stored.author.as_ref()).await? {
            stored.entries.clear();
        }
        Ok(List { stored, version: record.version, is_certain })
    }

    /// Returns the digests under which a list may name the sender of a new blob.
    fn names_of(&self, blob: &NewBlob, origin: &Origin) -> impl Iterator<Item = [u8; 16]> + use<> {
        let from = DigestKey(blob.from.0);
        let addresses = self.context.cluster.addresses();
        let names = || Names::of(&blob.header, &blob.receipt);
        let digests = match (&origin.subject, origin.key_digest()) {
            (None, Some(key)) => vec![key],
            // A key that was refused before the relay asked for tokens stays refused, whichever subject uses it now.
            (Some(_), key) => {
                // A refused key does not get through by opening the mailbox of a routing token.
                let own = origin.key.map(|key| names::of_mailbox(from, &hex::encode(key.0)));
                [from].into_iter().chain(key).chain(own).chain(names().under(addresses.respellings(from))).collect()
            }
            // Releases before 0.6.0 have refused whole addresses.
            (None, None) => {
                let whole = Vec::from_iter(addresses.spellings(origin.address));
                whole.iter().copied().chain(names().under(whole.iter().copied())).collect()
            }
        };
        digests.into_iter().map(|digest| digest.0)
    }
}

/// Adds an entry, unless the list has one that does as much. A full list gives up its oldest mute, which costs at most
/// a push, but never a refusal.
fn insert(entries: &mut Vec<RefusedSender>, new: RefusedSender) -> Result<(), BlobRefusal> {
    if entries.iter().any(|entry| entry.sender == new.sender && (new.is_muted || !entry.is_muted)) {
        return Ok(());
    }
    entries.retain(|entry| entry.sender != new.sender);
    if entries.len() >= RefusedSender::MAX {
        entries.remove(entries.iter().position(|entry| entry.is_muted).ok_or(BlobRefusal::TooManyRefused)?);
    }
    entries.push(new);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: usize, is_muted: bool) -> RefusedSender {
        let sender = Bytes::copy_from_slice(&(number as u128).to_be_bytes());
        RefusedSender { sender, id: u64::MAX, sender_id: vec![1; 32].into(), since_ms: 1 << 48, is_muted }
    }

    #[test]
    fn a_refusal_replaces_a_mute_and_not_the_other_way_round() {
        let mut entries = Vec::new();
        for (is_muted, stays_muted) in [(true, true), (true, true), (false, false), (true, false), (false, false)] {
            insert(&mut entries, entry(1, is_muted)).unwrap();
            assert_eq!(entries, [entry(1, stays_muted)]);
        }
    }

    #[test]
    fn a_full_list_drops_mutes_and_then_takes_no_more() {
        let mut entries = Vec::new();
        (0..RefusedSender::MAX).for_each(|number| insert(&mut entries, entry(number, true)).unwrap());
        (RefusedSender::MAX..2 * RefusedSender::MAX)
            .for_each(|number| insert(&mut entries, entry(number, false)).unwrap());
        for is_muted in [true, false] {
            assert_eq!(insert(&mut entries, entry(0, is_muted)), Err(BlobRefusal::TooManyRefused));
        }
        assert!(entries.len() == RefusedSender::MAX && entries.iter().all(|entry| !entry.is_muted));
    }
}
