//! Trust on first use, for relays whose certificates name no relay: each relay keeps the key that it was first seen
//! with, and each key is valid only for the relay that it was first used for.
//!
//! All nodes of a cluster trust the same keys. A new key is accepted only after every other live node has confirmed
//! that it knows neither the key nor the relay. It is then stored durably, like other shared records, also by every
//! node that sees it again. If two nodes accept two keys at the same time, or during a network partition, the older one
//! wins as soon as they are connected again.

use std::sync::Arc;

use bytes::Bytes;

use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::{ReplicatedRecords, SharedKind};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeId;
use waystation_platform::time;
use waystation_security::relay_certificate::KeyDigest;
use waystation_store::{RecordKind, Records, StoreError};

/// Record prefix of keys that only this node knew, from before they were shared with all nodes.
const LOCAL_PREFIX: &[u8] = RecordKind::RelayKey.prefix().as_bytes();

/// Most keys that a node accepts on first use. A federation has fewer, and unknown relays cannot fill the disk.
const MAX_KEYS: usize = 1000;

/// The last time with a four-digit year: the keys never expire.
const NEVER_MS: u64 = 253_402_300_799_999;

/// Why the other side is rejected: `reason` is a metric label, `detail` a text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct Rejected {
    pub reason: &'static str,
    pub detail: String,
}

impl Rejected {
    pub fn new(reason: &'static str, detail: impl Into<String>) -> Self {
        Self { reason, detail: detail.into() }
    }
}

/// The first keys of relays, as far as this node knows them.
pub struct FirstKeys {
    shared: ReplicatedRecords,
    records: Arc<dyn Records>,
}

impl FirstKeys {
    /// `shared` holds the keys; `records` may hold keys that only this node knew in older versions.
    pub fn new(shared: ReplicatedRecords, records: Arc<dyn Records>) -> Self {
        Self { shared, records }
    }

    /// Checks with all nodes that the relay has this key, and the key no other relay. If neither is known yet, both are
    /// stored.
    pub async fn trust_first(&self, relay: &NodeId, key: KeyDigest) -> Result<(), Rejected> {
        self.share_local_key(relay).await.map_err(store_error)?;
        if self.is_known(relay, key).await? {
            return Ok(());
        }
        if self.shared.count_here(SharedKind::KeyRelay, MAX_KEYS).await.map_err(store_error)? >= MAX_KEYS {
            return Err(Rejected::new("too_many_keys", "the keys of too many relays are remembered"));
        }
        // The relay of the key is stored first: if a key is used for two relays at two nodes at once, it then takes
        // neither relay from its owner.
        for (kind, id, value) in [
            (SharedKind::KeyRelay, key.to_string(), Bytes::copy_from_slice(relay.as_str().as_bytes())),
            (SharedKind::RelayKey, relay.to_string(), Bytes::copy_from_slice(&key.0)),
        ] {
            self.shared.store(record(kind, id, value, time::now())).await.map_err(store_error)?;
            // Another node may have stored a different key meanwhile.
            self.is_known(relay, key).await?;
        }
        tracing::info!(%relay, %key, "stored the first key of a relay (trust on first use)");
        Ok(())
    }

    /// Whether this node knows that the relay has this key, without asking others: for calls beside a link.
    pub async fn is_trusted(&self, relay: &NodeId, key: KeyDigest) -> Result<bool, Rejected> {
        let known = self.shared.fetch_here(SharedKind::RelayKey, relay.as_str()).await.map_err(store_error)?;
        Ok(known.is_some_and(|known| known.value == key.0.as_slice()))
    }

    /// Returns the relay that has this key, as far as any node knows.
    pub async fn relay_of(&self, key: KeyDigest) -> Result<Option<String>, Rejected> {
        let (known, _) =
            self.shared.fetch_from_all(SharedKind::KeyRelay, &key.to_string()).await.map_err(store_error)?;
        Ok(known.and_then(|known| String::from_utf8(known.value.into()).ok()))
    }

    /// Shares a relay's key that only this node knew. It counts as older than any that the others have stored since.
    async fn share_local_key(&self, relay: &NodeId) -> Result<(), StoreError> {
        let key = Bytes::from([LOCAL_PREFIX, relay.as_str().as_bytes()].concat());
        if let Some(local) = self.records.get(&key, time::now()).await? {
            self.shared.store(record(SharedKind::RelayKey, relay.to_string(), local.value, Millis(0))).await?;
            self.records.delete(key, time::now()).await?;
        }
        Ok(())
    }

    /// Whether the relay is known to have this key, and the key this relay. Fails if either is known otherwise.
    async fn is_known(&self, relay: &NodeId, key: KeyDigest) -> Result<bool, Rejected> {
        let id = key.to_string();
        let asked = tokio::try_join!(
            self.shared.fetch_from_all(SharedKind::RelayKey, relay.as_str()),
            self.shared.fetch_from_all(SharedKind::KeyRelay, &id)
        );
        let ((its_key, all_answered), (its_relay, _)) = asked.map_err(store_error)?;
        match (&its_key, &its_relay) {
            (Some(first), _) if first.value != key.0.as_slice() => Err(Rejected::new("other_key", {
                let first = hex::encode(&first.value);
                format!(
                    "relay {relay} has the key {key} and had {first} before: if that is right, list it in \
                     RELAY_FEDERATION_PINS"
                )
            })),
            (_, Some(first)) if first.value != relay.as_str() => Err(Rejected::new("other_relay", {
                let first = String::from_utf8_lossy(&first.value);
                format!(
                    "the key {key} is that of relay {first}, and comes as {relay}: give each relay a key of its own, \
                     or a certificate that names it, or list it in RELAY_FEDERATION_PINS"
                )
            })),
            (Some(_), Some(_)) => Ok(true),
            _ if all_answered => Ok(false),
            _ => Err(Rejected::new(
                "unsure",
                "a node of this cluster does not say whether it has met that relay: call again",
            )),
        }
    }
}

/// Encodes the time so that the older record wins: of two versions the larger one does.
fn record(kind: SharedKind, id: String, value: Bytes, first_seen: Millis) -> SharedRecord {
    let tie = u64::from(rand::random::<u16>());
    let version = u64::MAX - (first_seen.0 << 16 | tie);
    SharedRecord { kind: kind.into(), id, tag: String::new(), value, version, expires_ms: NEVER_MS }
}

fn store_error(error: StoreError) -> Rejected {
    Rejected::new("store", format!("its key cannot be looked up: {error}"))
}
