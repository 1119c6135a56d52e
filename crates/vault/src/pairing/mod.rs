//! Pairing of an agent with a vault that it has not met, and push notifications that wake a vault on a phone.
//!
//! All state is in the cluster's replicated records. So a claim that one node accepts is sent to the vault, decided and
//! polled at any other node, and survives restarts. The number of claims is limited for each vault, as far as the
//! cluster can count them, and for each node, because a stranger can use many names.
//!
//! # What the protocol cannot guarantee
//!
//! - The **verification phrase** that a vault gets is computed by the relay, the party against which it should protect.
//! - An **invite registration** is not authenticated: anybody who knows the id of a connected vault can register an
//!   invite for it. An invite stays with the first vault for which it was registered, so it cannot be redirected.
//! - A **claim** is signed by the key that it contains and by no other. Claims with a registered invite and claims that
//!   only name a vault wait in separate queues, so that a stranger who knows a vault's name cannot crowd out an agent
//!   with an invite.
//! - **Phone pairing**: until an invite is decided, anybody who sees it can approve it, and anybody who knows its id
//!   can deny it, because only the invite is signed. The first decision is final, an approval must name the signing key
//!   that owns its vault's id, and an invite's id stays with the agent's key with which it was first seen.

mod claims;
mod federation;
mod invites;
mod phones;
mod push;
mod push_tokens;
mod recent_claims;
mod records;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use moka::sync::Cache;
use serde::Serialize;
use serde_json::json;

use waystation_cluster::claims::ClaimError;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_domain::limits::MAX_ID_BYTES;
use waystation_observe::log_limiter;
use waystation_security::quota::Quota;
use waystation_store::StoreError;
use waystation_wire::dcp::claim::Claim;
use waystation_wire::dcp::stored_claim::{CLAIM_RETENTION, CLAIM_TIMEOUT, SentTo};

pub use claims::{MAX_NAMED_CLAIMS, MAX_PENDING_CLAIMS, ResolveError};
pub use federation::{Decision, ForwardError, ForwardResult};
pub use invites::{INVITE_TTL, MAX_VAULT_INVITES};
pub use phones::{MAX_PHONE_PAIRINGS, MAX_UNKNOWN_DENIALS, UNKNOWN_DENIAL_TTL};
pub use push::{PUSH_QUEUE, PUSH_TIMEOUT, Push, PushService};
pub use push_tokens::{MAX_PUSH_TOKENS, PUSH_TOKEN_TTL};
pub use recent_claims::Counts;
use recent_claims::RecentClaims;
pub use records::PairingRecords;

/// How long an undecided claim or phone pairing is kept.
pub(super) const UNDECIDED_TTL: Duration = Duration::from_secs(CLAIM_TIMEOUT.as_secs() + CLAIM_RETENTION.as_secs());

/// An HTTP response with a JSON body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PairingResponse {
    /// The status code.
    pub status: u16,
    /// The body as text, not as a parsed value, so that values which clients signed are returned exactly as spelled.
    pub body: Bytes,
    /// The error behind a response that is no fault of the client. It is for the operator only.
    pub failure: Option<String>,
}

impl PairingResponse {
    fn ok(body: &impl Serialize) -> Self {
        Self::with(200, body)
    }

    fn with(status: u16, body: &impl Serialize) -> Self {
        match serde_json::to_vec(body) {
            Ok(body) => Self { status, body: body.into(), failure: None },
            Err(error) => PairingError::from(error).into(),
        }
    }

    /// An error response of the routes whose bodies have a `success` field.
    fn refused(status: u16, error: &str) -> Self {
        Self::with(status, &json!({"success": false, "error": error}))
    }

    /// An error response of the other routes.
    fn error(status: u16, error: &str) -> Self {
        Self::with(status, &json!({"error": error}))
    }
}

impl From<PairingError> for PairingResponse {
    fn from(error: PairingError) -> Self {
        if let Some(left_out) = log_limiter::once_a_minute("pairing request") {
            tracing::error!(%error, left_out, "pairing request failed; the client is asked to try again");
        }
        Self {
            status: 503,
            body: Bytes::from_static(br#"{"success":false,"error":"Pairing is unavailable; try again"}"#),
            failure: Some(error.to_string()),
        }
    }
}

/// An internal error of pairing.
#[derive(Debug, thiserror::Error)]
pub enum PairingError {
    /// This node's store failed.
    #[error("the store failed: {0}; see to the store, clients try again by themselves")]
    Store(#[from] StoreError),
    /// A record cannot be decoded or encoded, for example after a change of its format.
    #[error("a record of pairing is malformed: {0}; it goes by itself when it expires")]
    Malformed(#[from] serde_json::Error),
    /// No store could say which key owns a vault's name.
    #[error(
        "the key of a vault could not be looked up; see to the stores and the links, clients try again by themselves"
    )]
    Owner,
}

/// The vault lookups that pairing needs.
#[async_trait]
pub trait VaultLookup: Send + Sync {
    /// Whether the vault has a live registered socket on any node of the cluster.
    async fn is_connected(&self, vault: &VaultId) -> bool;

    /// Sends a `pairing_claim` frame with that payload to the vault, on whichever node it is connected. Must not block.
    /// May fail, because the claim is sent again when the vault registers.
    fn notify(&self, vault: &VaultId, payload: &str);

    /// Whether a key owns the vault's name in this cluster.
    async fn is_owned(&self, vault: &VaultId) -> bool;

    /// The key that owns the vault's name, in this cluster or a federated one. Fails if that cannot be found out.
    async fn owner(&self, vault: &VaultId) -> Result<Option<Bytes>, ClaimError>;

    /// Sends a claim to the federated cluster that has its vault, if any.
    async fn forward_claim(&self, claim: &Claim) -> ForwardResult;

    /// The decision on a claim in the cluster to which it was sent; `None` while it is pending, or if that cluster
    /// cannot be asked.
    async fn fetch_decision(&self, sent_to: &SentTo) -> Option<Decision>;
}

/// Pairing statistics of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PairingStats {
    /// Pairing claims of remote agents.
    pub claims: Counts,
    /// Pairings with vaults on phones.
    pub phones: Counts,
    /// Push tokens registered through this node since it started that their vaults did not have before.
    pub push_tokens: u64,
}

/// The pairing service of a node; clones share it.
#[derive(Clone)]
pub struct Pairing {
    inner: Arc<Inner>,
    /// The address whose requests this handle serves; `None` for vaults on sockets, and for other clusters, which have a
    /// quota of their own.
    client: Option<AddressKey>,
}

struct Inner {
    records: Arc<dyn PairingRecords>,
    vaults: Arc<dyn VaultLookup>,
    /// Claims and invites that are being stored, by queue or vault. The store does not list them yet, but they count.
    in_progress: Quota<String>,
    /// Invites that each address has tried to register for a vault through this node.
    invites: Cache<(VaultId, AddressKey), Arc<AtomicUsize>>,
    invited_claims: RecentClaims,
    named_claims: RecentClaims,
    unknown_claims: RecentClaims,
    phones: RecentClaims,
    unknown_denials: RecentClaims,
    push_tokens: AtomicU64,
}

impl Inner {
    fn recent_claims(&self) -> [&RecentClaims; 3] {
        [&self.invited_claims, &self.named_claims, &self.unknown_claims]
    }
}

impl Pairing {
    /// Creates a service that keeps its records in `records` and looks up vaults in `vaults`.
    #[must_use]
    pub fn new(records: Arc<dyn PairingRecords>, vaults: Arc<dyn VaultLookup>) -> Self {
        let inner = Inner {
            records,
            vaults,
            in_progress: Quota::default(),
            invites: Cache::builder().max_capacity(invites::MAX_TRACKED).time_to_live(INVITE_TTL).build(),
            invited_claims: RecentClaims::new(claims::MAX_INVITED_CLAIMS, UNDECIDED_TTL),
            named_claims: RecentClaims::new(MAX_NAMED_CLAIMS, UNDECIDED_TTL),
            unknown_claims: RecentClaims::new(claims::MAX_UNKNOWN_CLAIMS, UNDECIDED_TTL),
            phones: RecentClaims::new(MAX_PHONE_PAIRINGS, UNDECIDED_TTL),
            unknown_denials: RecentClaims::new(MAX_UNKNOWN_DENIALS, UNKNOWN_DENIAL_TTL),
            push_tokens: AtomicU64::new(0),
        };
        Self { inner: Arc::new(inner), client: None }
    }

    /// Returns a handle for requests from this address. Once half of a limit is in use, it has only a share of it.
    #[must_use]
    pub fn for_client(&self, client: AddressKey) -> Self {
        Self { inner: self.inner.clone(), client: Some(client) }
    }

    /// The current statistics.
    #[must_use]
    pub fn stats(&self, now: Millis) -> PairingStats {
        let inner = &self.inner;
        PairingStats {
            claims: inner.recent_claims().iter().map(|recent| recent.counts(now)).sum(),
            phones: inner.phones.counts(now),
            push_tokens: inner.push_tokens.load(Ordering::Relaxed),
        }
    }

    fn records(&self) -> &dyn PairingRecords {
        &*self.inner.records
    }
}

/// Whether `id` is a valid id of a record, a vault or an agent.
pub(super) fn is_id(id: &str) -> bool {
    !id.is_empty() && id.len() <= MAX_ID_BYTES
}

#[cfg(test)]
mod fixture {
    //! A pairing service with records in memory, and vaults that log the frames they are sent.

    use parking_lot::Mutex;
    use serde_json::{Map, Value};

    use super::records::fake::MemoryRecords;
    use super::*;
    use waystation_crypto::ed25519::SigningKey;

    /// The time at which tests start.
    pub(super) const NOW: Millis = Millis(1_767_323_045_700);

    #[derive(Default)]
    pub(super) struct Vaults {
        pub(super) connected: Mutex<Vec<VaultId>>,
        pub(super) notified: Mutex<Vec<(String, Value)>>,
        /// The result of offering a claim to other clusters, and the decision there.
        pub(super) forward_result: Mutex<Option<ForwardResult>>,
        pub(super) decision: Mutex<Option<Decision>>,
    }

    #[async_trait]
    impl VaultLookup for Vaults {
        async fn is_connected(&self, vault: &VaultId) -> bool {
            self.connected.lock().contains(vault)
        }

        fn notify(&self, vault: &VaultId, payload: &str) {
            self.notified.lock().push((vault.to_string(), serde_json::from_str(payload).unwrap()));
        }

        async fn is_owned(&self, vault: &VaultId) -> bool {
            self.is_connected(vault).await
        }

        async fn owner(&self, vault: &VaultId) -> Result<Option<Bytes>, ClaimError> {
            Ok(self.is_connected(vault).await.then(|| key().public_key().0.to_vec().into()))
        }

        async fn forward_claim(&self, _: &Claim) -> ForwardResult {
            self.forward_result.lock().clone().unwrap_or(ForwardResult::NotFound)
        }

        async fn fetch_decision(&self, _: &SentTo) -> Option<Decision> {
            self.decision.lock().clone()
        }
    }

    /// Several nodes: pairing services that share their records.
    pub(super) struct Fixture {
        pub(super) records: Arc<MemoryRecords>,
        pub(super) vaults: Arc<Vaults>,
        pub(super) pairing: Pairing,
    }

    impl Fixture {
        /// One node; `vault_demo01` is connected.
        pub(super) fn new() -> Self {
            let records = Arc::new(MemoryRecords::default());
            let vaults = Arc::new(Vaults::default());
            vaults.connected.lock().push("vault_demo01".into());
            let pairing = Pairing::new(records.clone(), vaults.clone());
            Self { records, vaults, pairing }
        }

        /// Another node of the same cluster, or the same one after a restart.
        pub(super) fn another(&self) -> Pairing {
            Pairing::new(self.records.clone(), self.vaults.clone())
        }
    }

    /// Status and body of a response.
    pub(super) fn parts(response: &PairingResponse) -> (u16, Value) {
        (response.status, serde_json::from_slice(&response.body).unwrap())
    }

    pub(super) fn key() -> SigningKey {
        SigningKey::from_seed(&[7; 32]).unwrap()
    }

    /// A signed claim for this invite and vault.
    pub(super) fn claim(invite_id: &str, vault_id: Option<&str>) -> Vec<u8> {
        let mut claim: Map<String, Value> = Map::new();
        claim.insert("invite_id".into(), invite_id.into());
        if let Some(vault_id) = vault_id {
            claim.insert("vault_id".into(), vault_id.into());
        }
        claim.insert("agent_hostname".into(), "vps-01".into());
        claim.insert("agent_version".into(), "3.1.1".into());
        claim.insert("timestamp".into(), 1_767_323_045_678_u64.into());
        claim.insert("nonce".into(), "7c1c2b1e-7a5e-4a55-9a43-0d6c0c9d4f11".into());
        Claim::sign(claim, &key()).unwrap().to_string().into_bytes()
    }
}
