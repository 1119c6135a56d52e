//! The ACME state that nodes share: replicated records whose values are JSON, sealed with the cluster secret.
//!
//! The members of these types are on disk, so they may be added to, and none renamed. An id names the authority, so a
//! cluster that changes from a staging authority to the real one finds no certificate, and orders one. The few
//! records that nodes with different authorities must find have `any` in its place.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::backoff::Backoff;
use super::failure::{Cause, Failure};
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::{ReplicatedRecords, SharedKind};
use waystation_config::AcmeChallenge;
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_platform::time;
use waystation_security::seal::Seal;

const DAY: Duration = Duration::from_secs(86_400);

/// Stands for the authority in the ids of the records that are the same for all.
const ANY_AUTHORITY: &str = "any";

/// Most accounts, and most certificates, among which a node looks for the authorities that the cluster has used.
const MAX_SCANNED: usize = 2000;

/// The value of a record.
pub(super) trait Value: Serialize + DeserializeOwned {
    /// The start of its ids.
    const PREFIX: &'static str;
    /// How long it is kept after it was written.
    const LIFETIME: Duration;
}

/// The cluster's account at the authority.
#[derive(Serialize, Deserialize)]
pub(super) struct Account {
    /// The `AccountCredentials` of instant-acme, which keeps their form readable.
    pub credentials: serde_json::Value,
    pub email: Option<String>,
    /// The id of the external account to which it is bound; empty without one. Records from earlier releases lack it.
    pub external: Option<String>,
    /// The ids that the cluster had before. A node that still has one of them must not undo the change.
    #[serde(default)]
    pub former_external: Vec<String>,
    /// When it was made in place of an account that the authority had refused.
    pub replaced_ms: Option<u64>,
}

impl Value for Account {
    const PREFIX: &'static str = "account";
    const LIFETIME: Duration = DAY.saturating_mul(3650);
}

/// The newest certificate of a name.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Certificate {
    /// The chain and the private key, in PEM.
    pub chain: String,
    pub key: String,
    /// The challenge that has proven the name, and is tried first the next time.
    pub challenge: AcmeChallenge,
    pub obtained_ms: u64,
    /// When the authority wants it renewed (RFC 9773), if it has said so.
    pub renew_ms: Option<u64>,
}

impl Value for Certificate {
    const PREFIX: &'static str = "certificate";
    /// Browsers accept no certificate that lasts longer than 398 days.
    const LIFETIME: Duration = DAY.saturating_mul(430);
}

/// The authority whose certificate of a name was put into effect last, as ids have it.
#[derive(Serialize, Deserialize)]
pub(super) struct InEffect {
    pub authority: String,
}

impl Value for InEffect {
    const PREFIX: &'static str = "in-effect";
    const LIFETIME: Duration = Account::LIFETIME;
}

/// The efforts to replace the certificate of a name. The record is void if that of the certificate is newer.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Attempt {
    /// How many have begun.
    pub count: u32,
    /// No other begins before this time. It is written before the authority is called, so a crash loop keeps to it too.
    pub not_before_ms: u64,
    /// The id and generation of the node that is at work, and when it began.
    pub running: Option<(String, u64, u64)>,
    /// An order that may still be completed, by any node.
    pub order: Option<OpenOrder>,
    pub error: Option<String>,
    /// Records from earlier releases lack it.
    #[serde(default)]
    pub backoff: Backoff,
}

impl Value for Attempt {
    const PREFIX: &'static str = "attempt";
    const LIFETIME: Duration = DAY.saturating_mul(30);
}

/// An order at the authority.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct OpenOrder {
    pub url: String,
    /// The private key of the certificate, in PEM.
    pub key: String,
    pub challenge: AcmeChallenge,
    /// How many attempts have failed to complete it.
    #[serde(default)]
    pub failures: u32,
}

/// The answer to a challenge: its key authorization (RFC 8555, section 8.1).
#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    pub name: String,
    pub key_authorization: String,
}

impl Value for Answer {
    const PREFIX: &'static str = "challenge";
    const LIFETIME: Duration = Duration::from_secs(3600);
}

/// A record as a node has read it.
pub(super) struct Stored<T> {
    /// Zero if there is no record.
    pub version: u64,
    /// `None` also if no secret of this node opens it.
    pub value: Option<T>,
    /// Whether it is sealed with the secondary secret.
    pub is_stale: bool,
}

impl<T> Default for Stored<T> {
    fn default() -> Self {
        Self { version: 0, value: None, is_stale: false }
    }
}

/// The records about one authority. Clones share them.
#[derive(Clone)]
pub(super) struct Records {
    replicated: ReplicatedRecords,
    seal: Arc<Seal>,
    authority: Arc<str>,
}

impl Records {
    pub(super) fn new(replicated: ReplicatedRecords, seal: Seal, directory: &str) -> Self {
        let authority = hex::encode(&digest(&[directory.as_bytes()])[..8]).into();
        Self { replicated, seal: Arc::new(seal), authority }
    }

    /// Returns the authority as ids have it.
    pub(super) fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the records that are the same for all authorities.
    pub(super) fn common(&self) -> Self {
        self.of(ANY_AUTHORITY)
    }

    /// Returns the records about each other authority of which this node has an account or a certificate, and about
    /// `also`.
    pub(super) async fn of_other_authorities(&self, also: Option<&str>) -> Result<Vec<Self>, Failure> {
        let mut ids = Vec::new();
        for prefix in [Account::PREFIX, Certificate::PREFIX] {
            ids.extend(self.replicated.ids_here(SharedKind::Acme, prefix, MAX_SCANNED).await?);
        }
        let authorities: BTreeSet<_> = ids.iter().filter_map(|id| id.split('/').nth(1)).chain(also).collect();
        Ok(authorities.into_iter().filter(|other| *other != self.authority()).map(|other| self.of(other)).collect())
    }

    fn of(&self, authority: &str) -> Self {
        Self { authority: authority.into(), ..self.clone() }
    }

    /// Returns the id of the record about `subject`.
    pub(super) fn id<T: Value>(&self, subject: &str) -> String {
        format!("{}/{}/{subject}", T::PREFIX, self.authority)
    }

    /// Reads this node's copy.
    pub(super) async fn here<T: Value>(&self, subject: &str) -> Result<Stored<T>, Failure> {
        Ok(self.open(self.replicated.fetch_here(SharedKind::Acme, &self.id::<T>(subject)).await?))
    }

    /// Reads the newest version that any live node has, and keeps a copy. Also returns whether all of them answered.
    pub(super) async fn newest<T: Value>(&self, subject: &str) -> Result<(Stored<T>, bool), Failure> {
        let (record, is_complete) = self.replicated.fetch_from_all(SharedKind::Acme, &self.id::<T>(subject)).await?;
        Ok((self.open(record), is_complete))
    }

    /// Stores a value here, and at all live nodes that answer. Returns its version, which is larger than `after`.
    pub(super) async fn store<T: Value>(&self, subject: &str, value: &T, after: u64) -> Result<u64, Failure> {
        let id = self.id::<T>(subject);
        let sealed = serde_json::to_vec(value).ok().and_then(|json| self.seal.seal(&id, json));
        let sealed = sealed.ok_or_else(|| Failure::new(Cause::Other, "a record cannot be sealed"))?;
        let now = time::now();
        let Millis(expires_ms) = now.plus(T::LIFETIME);
        let version = now.0.max(after.saturating_add(1));
        let record = SharedRecord {
            kind: SharedKind::Acme.into(),
            id,
            tag: String::new(),
            value: sealed.into(),
            version,
            expires_ms,
        };
        self.replicated.store(record).await?;
        Ok(version)
    }

    fn open<T: Value>(&self, record: Option<SharedRecord>) -> Stored<T> {
        let Some(record) = record else { return Stored::default() };
        let opened = self.seal.open(&record.id, &record.value);
        Stored {
            version: record.version,
            is_stale: opened.as_ref().is_some_and(|opened| opened.is_stale),
            value: opened.and_then(|opened| serde_json::from_slice(&opened.plain).ok()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_records_of_older_releases_are_read() {
        let account: Account = from_value(json!({"credentials": {}, "email": null})).unwrap();
        assert_eq!((account.external, account.replaced_ms), (None, None));
        let order = json!({"url": "https://ca.example/1", "key": "", "challenge": "http-01"});
        let attempt = json!({"count": 7, "not_before_ms": 5, "running": null, "order": order, "error": "no"});
        let attempt: Attempt = from_value(attempt).unwrap();
        assert_eq!((attempt.count, attempt.order.unwrap().failures), (7, 0));
        assert_eq!(attempt.backoff.after_restart("", 2), Millis(0));
    }
}
