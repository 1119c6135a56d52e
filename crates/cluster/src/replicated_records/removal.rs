//! Removes a user's records when the user is erased, or when a name is released.
//!
//! A record is overwritten with a newer, blank version. If it were deleted, a comparison would bring it back from
//! another store.

use bytes::Bytes;
use futures::future::try_join_all;
use hex::FromHex;

use super::kinds::{Removal, Rules, SharedKind};
use super::{ReplicatedRecords, proof, row};
use crate::belongings;
use crate::proto::SharedRecord;
use crate::purges::Subject;
use waystation_crypto::identity::ClientId;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::mailbox::attachment::OwnerHash;
use waystation_store::StoreError;

/// The number of records that are removed concurrently.
const PARALLEL: usize = 16;

impl ReplicatedRecords {
    /// Removes this store's records of a subject, except those that were written after `until`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn erase(&self, subject: Subject<'_>, until: Millis) -> Result<(), StoreError> {
        let mut blanks = Vec::new();
        for kind in SharedKind::ALL {
            let records = self.records_of(subject, *kind).await?;
            blanks.extend(records.into_iter().filter_map(|record| erased(&record, until)));
        }
        for some in blanks.chunks(PARALLEL) {
            try_join_all(some.iter().map(|blank| self.store(blank.clone()))).await?;
        }
        Ok(())
    }

    /// Removes this store's records of a mailbox or a vault whose name was released `at` this epoch.
    pub(crate) async fn release(&self, subject: Subject<'_>, at: Epoch) -> Result<(), StoreError> {
        for kind in SharedKind::ALL {
            if matches!(kind.rules().removal, Removal::WithMailbox | Removal::WithVault) {
                for old in self.records_of(subject, *kind).await?.into_iter().filter(|old| old.version < at.0) {
                    self.store(blank(&old, at.0)).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the blank version of a record that arrives after its user was erased here, or `None` if it may stay.
    pub(super) async fn if_erased(&self, record: &SharedRecord) -> Result<Option<SharedRecord>, StoreError> {
        let name;
        let subject = match Rules::of(&record.kind).removal {
            Removal::Never => None,
            Removal::WithMailbox => FromHex::from_hex(&record.id).ok().map(|key| Subject::Mailbox(MailboxKey(key))),
            Removal::WithVault => Some(Subject::Devices(&record.id)),
            Removal::WithKey => {
                name = proof::owner(record).map(hex::encode);
                name.as_deref().map(Subject::Devices)
            }
            Removal::WithPeer => {
                name = ClientId::from_peer_id(&record.id).map(|key| key.to_string());
                Some(Subject::Devices(name.as_deref().unwrap_or(&record.id)))
            }
        };
        let Some((subject, purges)) = subject.zip(self.rows.purges.get()) else { return Ok(None) };
        Ok(purges.erased_until(subject).await?.and_then(|until| erased(record, until)))
    }

    /// This store's records of one kind that belong to a subject.
    async fn records_of(&self, subject: Subject<'_>, kind: SharedKind) -> Result<Vec<SharedRecord>, StoreError> {
        let key = if let Subject::Devices(name) = subject { <[u8; 32]>::from_hex(name).ok() } else { None };
        let rows = match (kind.rules().removal, subject, key) {
            (Removal::WithMailbox, Subject::Mailbox(mailbox), _) => vec![row(kind.name(), &hex::encode(mailbox.0))],
            (Removal::WithPeer, _, Some(key)) => vec![row(kind.name(), &ClientId(key).peer_id())],
            (Removal::WithVault | Removal::WithPeer, Subject::Devices(name), _) => vec![row(kind.name(), name)],
            (Removal::WithKey, _, Some(key)) => {
                belongings::list(&*self.records, OwnerHash::of(&key), &kind.prefix()).await?
            }
            _ => Vec::new(),
        };
        let found = try_join_all(rows.iter().map(|row| self.read(row))).await?.into_iter().flatten();
        Ok(found.filter(|record| !kind.has_owner() || proof::owner(record) == key).collect())
    }
}

/// Returns the blank that replaces a record, unless the record is blank already or was written after `until`.
fn erased(record: &SharedRecord, until: Millis) -> Option<SharedRecord> {
    // The version of a pass is a plain time, and that of the others an epoch.
    let is_pass = Rules::of(&record.kind).removal == Removal::WithPeer;
    let written = if is_pass { Millis(record.version) } else { Epoch(record.version).time() };
    Some(blank(record, record.version.saturating_add(1)))
        .filter(|blank| blank.value != record.value && written <= until)
}

fn blank(record: &SharedRecord, version: u64) -> SharedRecord {
    let value = match Rules::of(&record.kind).removal {
        Removal::WithVault => Bytes::from_static(b"[]"),
        Removal::WithKey => proof::encode(None, None),
        Removal::Never | Removal::WithMailbox | Removal::WithPeer => Bytes::new(),
    };
    SharedRecord { tag: String::new(), value, version, ..record.clone() }
}
