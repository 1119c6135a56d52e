//! Keeps the keys under which blocks and refusals may name an address, besides the one that follows from the cluster
//! secret: those of former secrets, and those of other regions. Each is a record of its own, sealed with the secret.

use std::time::Duration;

use super::blocks::FOR_EVER;
use super::{ReplicatedRecords, SharedKind};
use crate::proto::SharedRecord;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_security::seal::Seal;
use waystation_store::StoreError;

/// Delay before the keys are saved again after a store error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl ReplicatedRecords {
    /// Sets the node's own key, and puts the saved ones into effect. Keys are saved with the first of `seals`, and are
    /// opened with any.
    pub async fn load_address_keys(&self, own: [u8; 32], seals: Vec<Seal>) {
        self.blocks.list.addresses.set_key(own);
        self.seals.get_or_init(|| seals);
        // After a failure, `keep_address_keys` reads them.
        let _ = self.for_each_here(SharedKind::AddressKey, |record| self.note_address_key(&record)).await;
    }

    /// Adds the keys of secrets that are about to go, and seals all saved keys with the present secret. Returns when
    /// the store has taken them.
    pub fn keep_address_keys(&self, former: &[[u8; 32]]) -> impl Future<Output = ()> + use<> {
        former.iter().for_each(|key| self.blocks.list.addresses.add_key(*key));
        let this = self.clone();
        async move {
            while this.save_address_keys().await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Saves each key but the node's own, unless the store has it under the present secret.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn save_address_keys(&self) -> Result<(), StoreError> {
        let Some(seal) = self.seals.get().and_then(|seals| seals.first()) else { return Ok(()) };
        let mut saved = Vec::new();
        self.for_each_here(SharedKind::AddressKey, |record| saved.push(record)).await?;
        saved.iter().for_each(|record| self.note_address_key(record));
        for key in self.blocks.list.addresses.keys().into_iter().skip(1) {
            let id = hex::encode(&digest(&[SharedKind::AddressKey.name().as_bytes(), &key])[..16]);
            let known = saved.iter().find(|record| record.id == id);
            let is_saved = known.and_then(|known| seal.open(&id, &known.value)).is_some_and(|opened| !opened.is_stale);
            let Some(value) = seal.seal(&id, key.into()).filter(|_| !is_saved) else { continue };
            let now = time::now();
            let record = SharedRecord {
                kind: SharedKind::AddressKey.into(),
                id,
                tag: String::new(),
                value: value.into(),
                version: now.0.max(known.map_or(0, |known| known.version.saturating_add(1))),
                expires_ms: now.plus(FOR_EVER).0,
            };
            self.store(record).await?;
        }
        Ok(())
    }

    /// Puts a record into effect if it has a key that this node can open.
    pub(super) fn note_address_key(&self, record: &SharedRecord) {
        if record.kind == SharedKind::AddressKey
            && let Some(opened) =
                self.seals.get().into_iter().flatten().find_map(|it| it.open(&record.id, &record.value))
            && let Ok(key) = opened.plain.try_into()
        {
            self.blocks.list.addresses.add_key(key);
        }
    }
}
