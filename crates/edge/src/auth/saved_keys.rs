//! Keeps the last JWK Set of each key server in every store, for nodes that start while the server is down.
//!
//! The keys are public, but the record is sealed (encrypted and authenticated), so that somebody with write access to
//! the database cannot add a key.

use std::time::Duration;

use anyhow::Context;
use http::Uri;

use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::{ReplicatedRecords, SharedKind};
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_security::jwk_set::JwkSet;
use waystation_security::seal::{Opened, Seal};

/// How long a saved set is valid, so that an old backup does not bring withdrawn keys back.
const LIFETIME: Duration = Duration::from_secs(30 * 86_400);

/// How often an unchanged set is written again, to extend its lifetime.
const RENEWAL: Duration = Duration::from_secs(86_400);

/// The timeout for the store, because a hanging disk must not stop the fetches.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The saved sets of a cluster.
pub struct SavedKeys {
    records: ReplicatedRecords,
    seal: Seal,
}

impl SavedKeys {
    /// Keeps the sets in `records`.
    #[must_use]
    pub fn new(records: ReplicatedRecords, seal: Seal) -> Self {
        Self { records, seal }
    }

    /// Returns the newest set that any node has saved for this URL, and the time of its fetch.
    pub(super) async fn load(&self, url: &Uri) -> Option<(JwkSet, Millis)> {
        let (record, _) = tokio::time::timeout(TIMEOUT, self.records.fetch_from_all(SharedKind::JwkSet, &id(url)))
            .await
            .ok()?
            .ok()?;
        let record = record?;
        Some((JwkSet::parse(&self.open(&record)?.plain).ok()?, Millis(record.version)))
    }

    /// Saves a set that has just been fetched.
    pub(super) async fn save(&self, url: &Uri, keys: &JwkSet) -> anyhow::Result<()> {
        tokio::time::timeout(TIMEOUT, self.write(id(url), keys.to_json())).await?
    }

    /// Writes the set to all stores, unless this node's store has a recent record with the same content that is sealed
    /// with the current cluster secret.
    async fn write(&self, id: String, json: Vec<u8>) -> anyhow::Result<()> {
        let (known, now) = (self.records.fetch_here(SharedKind::JwkSet, &id).await?.unwrap_or_default(), time::now());
        let is_saved = self.open(&known).is_some_and(|opened| opened.plain == json && !opened.is_stale);
        if is_saved && now.since(Millis(known.version)) < RENEWAL {
            return Ok(());
        }
        let record = SharedRecord {
            kind: SharedKind::JwkSet.into(),
            value: self.seal.seal(&id, json).context("the set cannot be sealed")?.into(),
            id,
            tag: String::new(),
            version: now.0.max(known.version.saturating_add(1)),
            expires_ms: now.plus(LIFETIME).0,
        };
        Ok(self.records.store(record).await?)
    }

    fn open(&self, record: &SharedRecord) -> Option<Opened> {
        self.seal.open(&record.id, &record.value)
    }
}

fn id(url: &Uri) -> String {
    hex::encode(digest(&[SharedKind::JwkSet.name().as_bytes(), url.to_string().as_bytes()]))
}
