//! Erases all data that the relay holds about a user, at an operator's request.
//!
//! An erasure is a purge with the flag `erases`. Like any purge, it reaches every store of every federated cluster, and
//! a store that is down gets it on its return. Each store deletes the user's mail and uploaded attachments, and its
//! own copies of the user's records: push subscriptions, refused senders, devices, recovery proofs and profiles.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;

use super::{PurgeError, Purges, Subject};
use crate::proof;
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::remote::Remote;
use waystation_cluster::replicated_records::{PUSH_TOKENS, RECOVERY_PROOF, REFUSED_SENDERS, SUBSCRIPTION};
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_store::StoreError;

/// The number of purges, or of record writes, that run concurrently.
const PARALLEL: usize = 16;

/// The result of an erasure.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Erased {
    /// The number of the user's names that are bound to a key.
    pub names: u64,
    /// The number of deleted blobs and messages between devices.
    pub blobs: u64,
    /// The live nodes and the federated clusters that have not confirmed the erasure.
    pub unconfirmed: BTreeSet<String>,
}

impl Purges {
    /// Erases the data under a name. If the name is a public key, pass it as `key` too, which also erases the data
    /// under all other names that are bound to that key.
    pub async fn erase(self: &Arc<Self>, name: &str, key: Option<[u8; 32]>) -> Result<Erased, PurgeError> {
        let is_own =
            |principal: &Principal, bound: &[u8]| name_of(principal) == name || key.is_some_and(|key| key == bound);
        let claims = &self.context.cluster.claims;
        let bound = claims.names_here(is_own).await?;
        let mut subjects = vec![Subject::Mailbox(MailboxKey::blobs(name)), Subject::Devices(name)];
        for principal in bound.iter().filter(|principal| name_of(principal) != name) {
            let other = name_of(principal);
            // Skip a name that is another user's client id. Anybody can claim such an id as a routing token or vault
            // id, and erasing the claimant must not erase that other user.
            if claims.key_here(&Principal::mailbox_client(other)).await?.is_none() {
                subjects.push(if principal.kind == Kind::Mailbox {
                    Subject::Mailbox(MailboxKey::blobs(other))
                } else {
                    Subject::Devices(other)
                });
            }
        }
        let stores = self.nodes.other_stores().into_iter().map(|(_, run)| Remote::Node(run));
        let expected: Vec<_> = self.clusters().chain(stores).collect();
        let mut erased = Erased { names: bound.len() as u64, ..Erased::default() };
        for some in subjects.chunks(PARALLEL) {
            for confirmed in
                try_join_all(some.iter().map(|subject| self.purge_everywhere(*subject, None, true))).await?
            {
                erased.blobs += confirmed.deleted;
                let missing = expected.iter().filter(|remote| !confirmed.remotes.contains(remote));
                erased.unconfirmed.extend(missing.filter_map(|remote| match remote {
                    Remote::Node(run) => Some(run.node.to_string()),
                    Remote::Cluster(name) => Some(name.to_string()),
                    Remote::Caller(_) => None,
                }));
            }
        }
        Ok(erased)
    }

    /// Deletes what a client has uploaded to this store until that time. Returns the number of blobs.
    pub(super) async fn erase_attachments(&self, subject: Subject<'_>, until: Millis) -> Result<u64, StoreError> {
        let Subject::Devices(name) = subject else { return Ok(0) };
        let Ok(owner) = hex::FromHex::from_hex(name) else { return Ok(0) };
        let (mut deleted, mut from) = (0, None);
        loop {
            let (attachments, next) = self.store.attachments(from).await?;
            for attachment in attachments.into_iter().filter(|attachment| attachment.is_attachment_of(&owner)) {
                deleted += self.store.purge(attachment, until).await?;
            }
            let Some(next) = next else { return Ok(deleted) };
            from = Some(next);
        }
    }

    /// Removes this store's records for a mailbox or a client, except those that the user has written after `until`.
    pub(super) async fn erase_records(&self, subject: Subject<'_>, until: Millis) -> Result<(), StoreError> {
        let cluster = &self.context.cluster;
        let records = &cluster.records;
        let mut blanks = Vec::new();
        // Overwrite each record with a newer, empty version. If the record were deleted, replication would restore it
        // from another store.
        let mut blank = |record: Option<SharedRecord>, value: Bytes| {
            let old = record.filter(|record| record.value != value && Epoch(record.version).time() <= until);
            blanks.extend(old.map(|record| SharedRecord {
                value,
                version: record.version.saturating_add(1),
                ..record
            }));
        };
        match subject {
            Subject::Mailbox(mailbox) => {
                for kind in [SUBSCRIPTION, REFUSED_SENDERS] {
                    blank(records.fetch_here(kind, &hex::encode(mailbox.0)).await?, Bytes::new());
                }
            }
            Subject::Devices(name) => {
                self.store.forget_devices(name).await?;
                blank(records.fetch_here(PUSH_TOKENS, name).await?, "[]".into());
                let is_own = |record: &SharedRecord| {
                    proof::decode(&record.value, 0)
                        .and_then(|proof| proof.owner)
                        .is_some_and(|key| hex::encode(key.0) == name)
                };
                records
                    .for_each_here(RECOVERY_PROOF, |record| {
                        blank(Some(record).filter(is_own), proof::encode(None, None))
                    })
                    .await?;
                if let Some(profiles) = cluster.services.profiles.get() {
                    profiles.erase(name, until).await?;
                }
            }
        }
        for some in blanks.chunks(PARALLEL) {
            try_join_all(some.iter().map(|record| records.store(record.clone()))).await?;
        }
        Ok(())
    }
}

fn name_of(principal: &Principal) -> &str {
    principal.token().unwrap_or(&principal.name)
}
