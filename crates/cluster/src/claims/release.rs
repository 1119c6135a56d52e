//! Creates the [release](Release) of a name, and cleans up after it on each node. The release itself is in effect as
//! soon as a node knows it, because every read and merge of a binding checks for one.

use std::time::Duration;

use bytes::Bytes;

use super::Claims;
use super::bindings::Binding;
use super::spread::Source;
use crate::proto::{SharedRecord, StoredRelease};
use crate::purges::Subject;
use crate::replicated_records::{Release, ReplicatedRecords};
use waystation_domain::clock::Epoch;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_store::StoreError;

/// Delay before a release is applied again after a store error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Claims {
    /// Builds the record that takes a name from `owner` and gives it to `next_key`, or frees it if that is empty.
    /// Returns `None` if too many names have been released.
    #[must_use]
    pub fn release_record(&self, name: &Principal, owner: Binding, next_key: Bytes) -> Option<SharedRecord> {
        let blocks = &self.inner.bindings.blocks;
        let void_until = blocks.release(name).map_or(0, |earlier| earlier.at.0).max(owner.bound_at.0);
        let terms = StoredRelease { key: owner.key, void_until, next_key, ..StoredRelease::default() };
        let at = self.next_epoch(owner.bound_at).max(self.epoch_after_release(name));
        blocks.release_record(Release { name: name.clone(), at, terms })
    }

    /// Returns a new epoch that is later than the name's release, even if this node's clock is behind.
    pub(super) fn epoch_after_release(&self, name: &Principal) -> Epoch {
        let released = self.inner.bindings.blocks.release(name).map(|release| release.at).unwrap_or_default();
        self.next_epoch(released).max(Epoch(released.0.saturating_add(1)))
    }

    /// Applies each release that this node learns or loads. It never returns.
    pub(crate) async fn apply_releases(&self, records: &ReplicatedRecords) {
        let (mut changes, mut applied) = (records.blocks.changes(), 0);
        while let Ok(last) = changes.wait_for(|last| *last > applied).await.map(|last| *last) {
            for release in records.blocks.releases_after(applied).iter().filter_map(Release::of) {
                while self.apply_release(&release, records).await.inspect_err(|error| self.log_store(error)).is_err() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            applied = last;
        }
    }

    /// Rewrites the binding, ends the sessions of the old key, and removes the records that it has left.
    async fn apply_release(&self, release: &Release, records: &ReplicatedRecords) -> Result<(), StoreError> {
        let (name, is_freed) = (&release.name, release.terms.next_key.is_empty());
        let was_outdated = self.inner.bindings.rewrite(name).await?;
        let owner = self.inner.bindings.get(name).await?;
        self.notify(name, &owner.clone().unwrap_or_default());
        match owner {
            Some(owner) if was_outdated => self.pass_on(name, &owner, Source::Here),
            // The next key's binding may have arrived before the release, and lost against the old one.
            None if was_outdated => self.fall_behind(),
            _ => {}
        }
        let mailbox = name.token().unwrap_or(&name.name);
        let subject = match name.kind {
            Kind::Vault if is_freed || was_outdated => Subject::Devices(&name.name),
            // A next key voids these records by itself. A token that equals a client's id never owned that mailbox.
            Kind::Mailbox if is_freed && self.key_here(&Principal::mailbox_client(mailbox)).await?.is_none() => {
                Subject::Mailbox(MailboxKey::blobs(mailbox))
            }
            _ => return Ok(()),
        };
        records.release(subject, release.at).await
    }
}
