//! Erases all data that the relay holds about a user, at an operator's request.
//!
//! An erasure is a purge with the flag `erases`. Like any purge, it reaches every store of every federated cluster, and
//! a store that is down gets it on its return. Each store deletes the user's mail and uploaded attachments, and its own
//! copies of the user's records. It finds them among the key's [belongings](waystation_cluster::belongings), so the
//! cost does not depend on the number of users.
//!
//! The erasure of a key covers all names that were bound to it by then. The node that makes the erasure may not know
//! all of them, so each store adds those that it knows or learns later, under the same epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use hex::FromHex;

use super::{PurgeError, Purged, Purges, Subject, covers};
use waystation_cluster::belongings;
use waystation_cluster::proto::MailPurge;
use waystation_cluster::roll::Roll;
use waystation_crypto::identity::ClientId;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_store::StoreError;

/// The number of purges that run concurrently.
const PARALLEL: usize = 16;

/// The result of an erasure, or of an operator's purge.
#[derive(Debug, Default)]
pub struct Erased {
    /// The number of the user's names that are bound to a key.
    pub names: u64,
    /// The number of deleted blobs and messages between devices.
    pub blobs: u64,
    /// The stores and federated clusters that may still have some of the data.
    pub roll: Roll,
}

impl Erased {
    fn and(mut self, (deleted, roll): (u64, Roll<Purged>)) -> Self {
        self.roll.add_missing(roll);
        Self { blobs: self.blobs.saturating_add(deleted), ..self }
    }
}

impl Purges {
    /// Purges one mailbox, and reports like an erasure who has not confirmed that.
    pub async fn purge_for_operator(self: &Arc<Self>, mailbox: MailboxKey) -> Result<Erased, PurgeError> {
        Ok(Erased::default().and(self.purge_everywhere(Subject::Mailbox(mailbox).purge()).await?))
    }

    /// Erases the data under a name. If the name is a public key, pass it as `key` too, which also erases the data
    /// under all other names that are bound to that key.
    pub async fn erase(self: &Arc<Self>, name: &str, key: Option<[u8; 32]>) -> Result<Erased, PurgeError> {
        let claims = &self.context.cluster.claims;
        let mut bound = BTreeSet::new();
        for own in [Principal::mailbox_client(name), Principal::mailbox_token(name), Principal::vault(name)] {
            bound.extend(claims.key_here(&own).await?.map(|_| own));
        }
        let mut others = Vec::new();
        if let Some(key) = key {
            self.store.complete_belongings().await?;
            for (other, _) in claims.names_of(&key).await? {
                others.extend(self.is_only_name_of(&other, key).await?.then(|| other.clone()));
                bound.insert(other);
            }
        }
        let (others, own) = (subjects_of(&others), [Subject::Mailbox(MailboxKey::blobs(name)), Subject::Devices(name)]);
        let epoch = self.next_epoch(&[&others[..], &own].concat()).await?;
        let mut erased = Erased { names: bound.len() as u64, ..Erased::default() };
        // The key comes last, so that no store has to find the names that this one knows.
        for some in others.chunks(PARALLEL).chain([&own[..]]).collect::<Vec<_>>() {
            let erase =
                |subject: &Subject<'_>| self.purge_everywhere(MailPurge { epoch, erases: true, ..subject.purge() });
            erased =
                try_join_all(some.iter().map(erase).collect::<Vec<_>>()).await?.into_iter().fold(erased, Erased::and);
        }
        Ok(erased)
    }

    /// Removes from this store what an erasure covers beside mail, except what the user has added after `until`.
    /// Returns the number of deleted blobs.
    pub(super) async fn erase_here(
        self: &Arc<Self>,
        subject: Subject<'_>,
        erasure: &MailPurge,
        until: Millis,
    ) -> Result<u64, StoreError> {
        let (cluster, mut deleted) = (&self.context.cluster, 0);
        if let Subject::Devices(name) = subject {
            let key = key_of(name);
            if let Some(key) = key {
                self.store.complete_belongings().await?;
                for attachment in self.store.attachments_of(&key).await? {
                    deleted += self.store.purge(attachment, until).await?;
                }
                deleted += self.erase_names(key, erasure).await?;
            }
            if let Some(profiles) = cluster.services.profiles.get() {
                profiles.erase(&key.map_or_else(|| name.to_owned(), |key| ClientId(key).peer_id()), until).await?;
            }
        }
        cluster.records.erase(subject, until).await?;
        Ok(deleted)
    }

    /// Extends a client's recorded erasure, if it has one, to the names whose bindings have arrived since.
    pub(super) async fn erase_later_names(self: &Arc<Self>, client_id: &str) -> Result<(), StoreError> {
        let Some(key) = key_of(client_id) else { return Ok(()) };
        let Some(erasure) = self.latest(Subject::Devices(client_id), |purge| purge.erases).await? else {
            return Ok(());
        };
        self.erase_names(key, &erasure).await.map(drop)
    }

    /// Erases those names of an erased key that have no such erasure here yet, and tells the other stores of them. The
    /// future is boxed, because it applies further erasures.
    fn erase_names<'a>(
        self: &'a Arc<Self>,
        key: [u8; 32],
        of: &'a MailPurge,
    ) -> BoxFuture<'a, Result<u64, StoreError>> {
        async move {
            let (mut names, mut deleted) = (Vec::new(), 0);
            for (name, bound_at) in self.context.cluster.claims.names_of(&key).await? {
                if bound_at.time().0 <= of.until_ms.max(of.your_until_ms) && self.is_only_name_of(&name, key).await? {
                    names.push(name);
                }
            }
            for subject in subjects_of(&names) {
                let erasure = MailPurge { until_ms: of.until_ms, epoch: of.epoch, erases: true, ..subject.purge() };
                if self.latest(subject, |known| covers(known, &erasure)).await?.is_none() {
                    deleted +=
                        self.apply(&MailPurge { your_until_ms: of.your_until_ms, ..erasure.clone() }).await?.deleted;
                    self.send_in_background(self.nodes.remotes().collect(), erasure);
                }
            }
            Ok(deleted)
        }
        .boxed()
    }

    /// Whether a name of `key` stands for no key or peer besides. Anybody can claim another user's id as a routing
    /// token or a vault id, and erasing the claimant must not erase that user.
    async fn is_only_name_of(&self, name: &Principal, key: [u8; 32]) -> Result<bool, StoreError> {
        let (claims, text) = (&self.context.cluster.claims, name.token().unwrap_or(&name.name));
        let is_other_key = match (name.kind, key_of(text)) {
            (_, Some(named)) if named == key => true,
            (Kind::Vault, Some(named)) => !claims.names_of(&named).await?.is_empty(),
            (Kind::Vault, None) => ClientId::from_peer_id(text).is_some_and(|peer| peer.0 != key),
            _ => false,
        };
        let client = claims.key_here(&Principal::mailbox_client(text)).await?;
        Ok(!is_other_key && client.is_none_or(|client| client == key[..]))
    }

    /// Returns the recorded erasure of the user who has uploaded an attachment.
    pub(super) async fn erasure_of_uploader(&self, mailbox: &MailboxKey) -> Result<Option<MailPurge>, StoreError> {
        let (Some(uploader), prefix) = (mailbox.uploader(), Subject::Devices("").key()) else { return Ok(None) };
        let Some(record) = belongings::list(&*self.store.records, uploader, &prefix).await?.pop() else {
            return Ok(None);
        };
        self.latest(Subject::Devices(&String::from_utf8_lossy(&record[prefix.len()..])), |purge| purge.erases).await
    }
}

/// The key that a name is, if it is written as clients write their ids.
fn key_of(name: &str) -> Option<[u8; 32]> {
    FromHex::from_hex(name).ok().filter(|key: &[u8; 32]| hex::encode(key) == name)
}

/// What is kept under these names. A routing token has a mailbox, a vault has its phones, and a client id has both.
fn subjects_of(names: &[Principal]) -> Vec<Subject<'_>> {
    let mut subjects = Vec::new();
    for name in names {
        let mailbox = MailboxKey::blobs(name.token().unwrap_or(&name.name));
        subjects.extend((name.kind == Kind::Mailbox).then_some(Subject::Mailbox(mailbox)));
        subjects.extend(name.token().is_none().then_some(Subject::Devices(&name.name)));
    }
    subjects
}
