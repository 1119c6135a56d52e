//! Pairing claims of remote agents: a node accepts the claim and sends it to the vault, the vault decides, and the
//! agent polls for the decision.
//!
//! Each claim is one record, found by its id. While the claim is pending, a second, small record lists it under its
//! vault and queue. So a vault that registers finds its pending claims, however many others have ended.

use futures::future::try_join_all;
use serde_json::json;

use super::recent_claims::RecentClaims;
use super::records::{RecordHeader, StoredRecord};
use super::{Pairing, PairingError, PairingResponse};
use waystation_cluster::replicated_records::MAX_TAGGED;
use waystation_cluster::replicated_records::SharedKind;
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_wire::dcp::claim::Claim;
use waystation_wire::dcp::stored_claim::{CLAIM_TIMEOUT, ClaimStatus, PairingResult, StoredClaim, claim_id};

/// Most pending claims of one vault in one queue: claims with a registered invite, or claims without.
pub const MAX_PENDING_CLAIMS: usize = 20;

/// Most claims without a registered invite that one node accepts within 70 minutes. 4,000 claims of at most 17 KiB are
/// 66 MiB; real ones have half a KiB.
pub const MAX_NAMED_CLAIMS: usize = 4_000;

/// Most claims with a registered invite that one node accepts, as [`MAX_NAMED_CLAIMS`].
pub(super) const MAX_INVITED_CLAIMS: usize = 4_000;

/// Most claims without invite or vault that one node accepts within 70 minutes. No vault will ever decide them.
pub(super) const MAX_UNKNOWN_CLAIMS: usize = 200;

/// The reason why a vault's decision is refused. Displays as the message of the `error` frame.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// The socket is not registered for the vault that the frame names.
    #[error("pairing_result vault_id mismatch")]
    VaultMismatch,
    /// The claim is for another vault, or for none.
    #[error("claim does not belong to this vault")]
    NotOwner,
    /// The decision could not be stored.
    #[error("Pairing is unavailable; try again")]
    Unavailable(#[from] PairingError),
}

impl ResolveError {
    /// The protocol's error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::VaultMismatch | Self::NotOwner => "RELAY_UNAUTHORIZED",
            Self::Unavailable(_) => "RELAY_UNAVAILABLE",
        }
    }
}

/// The queue of a pending claim.
enum Queue<'a> {
    /// The invite was registered for this vault.
    Invited(&'a VaultId),
    /// The claim names this vault.
    Named(&'a VaultId),
    /// None: the claim has no registered invite and names no vault.
    Unknown,
}

impl Queue<'_> {
    /// The tag under which the queue's records are listed, if any.
    fn tag(&self) -> Option<String> {
        match self {
            Self::Invited(vault) => Some(format!("invited/{vault}")),
            Self::Named(vault) => Some(format!("named/{vault}")),
            Self::Unknown => None,
        }
    }
}

impl Pairing {
    /// POST `/v1/pairing-claims`.
    pub async fn submit_claim(&self, body: &[u8], now: Millis) -> PairingResponse {
        self.try_submit_claim(body, now).await.unwrap_or_else(|refused| refused)
    }

    /// GET `/v1/pairing-claims/{claim_id}/status`.
    pub async fn claim_status(&self, claim_id: &str, now: Millis) -> PairingResponse {
        match self.refresh_claim(claim_id, now).await {
            Ok(Some(claim)) => {
                self.update_claim_counts(&claim, now);
                PairingResponse::ok(&claim.answer())
            }
            Ok(None) => {
                let body = json!({"status": "not_found", "error": "Claim not found or expired"});
                PairingResponse::with(404, &body)
            }
            Err(error) => error.into(),
        }
    }

    /// The pending claims of a vault, oldest first, as payloads of `pairing_claim` frames. Sent when the vault
    /// registers.
    ///
    /// # Errors
    /// [`PairingError`].
    pub async fn pending_claims(&self, vault: &VaultId, now: Millis) -> Result<Vec<String>, PairingError> {
        self.pending(vault, now).await?.iter().map(|found| payload(&found.value)).collect()
    }

    /// The pending claims of a vault, oldest first.
    pub(super) async fn pending(
        &self,
        vault: &VaultId,
        now: Millis,
    ) -> Result<Vec<StoredRecord<StoredClaim>>, PairingError> {
        let mut ids = Vec::new();
        for tag in [Queue::Invited(vault), Queue::Named(vault)].iter().filter_map(Queue::tag) {
            ids.extend(
                self.queued(&tag, now).await?.into_iter().filter(|(_, is_pending)| *is_pending).map(|(id, _)| id),
            );
        }
        let found = try_join_all(ids.iter().map(|id| self.claim(id, now))).await?;
        let mut claims: Vec<_> = found.into_iter().flatten().collect();
        claims.retain(|claim| claim.value.status == ClaimStatus::Pending);
        claims.sort_by_cached_key(|claim| (claim.value.received_at, claim.value.claim_id.clone()));
        Ok(claims)
    }

    /// Handles a `pairing_result` frame from a socket that is registered for `socket_vault`, if it is registered.
    /// Returns the claim's status for the `ack` frame: `approved`, `denied`, or `not_found`. The first decision stands.
    ///
    /// # Errors
    /// [`ResolveError`]; the claim is unchanged.
    pub async fn resolve_claim(
        &self,
        socket_vault: Option<&VaultId>,
        decision: &PairingResult,
        now: Millis,
    ) -> Result<&'static str, ResolveError> {
        if socket_vault != Some(&decision.vault_id) {
            return Err(ResolveError::VaultMismatch);
        }
        let claim_id = &decision.claim_id;
        let Some(mut found) = self.claim(claim_id, now).await? else { return Ok("not_found") };
        if found.value.vault_id.as_deref() != Some(decision.vault_id.as_str()) {
            return Err(ResolveError::NotOwner);
        }
        if !matches!(found.value.status, ClaimStatus::Approved | ClaimStatus::Denied) {
            found.value.end(decision.status, decision.agent_id.clone(), now);
            self.store_claim(&found.value, found.version).await?;
        }
        self.dequeue(claim_id, now).await?;
        if !self.update_claim_counts(&found.value, now) {
            self.inner.named_claims.insert(claim_id, found.value.status, self.client, now);
        }
        Ok(found.value.status.as_str())
    }

    async fn try_submit_claim(&self, body: &[u8], now: Millis) -> Result<PairingResponse, PairingResponse> {
        let claim = Claim::verify(body, now).map_err(|error| PairingResponse::refused(400, &error.to_string()))?;
        let invited = self.vault_of_invite(&claim.invite_id, now).await?;
        let sent = if invited.is_none() { self.forward_claim(&claim, now).await? } else { None };
        let stored = match sent {
            Some(stored) => stored,
            None => self.accept_claim(claim, invited, now).await?,
        };
        let body = json!({
            "success": true,
            "claim_id": stored.claim_id,
            "verification_phrase": stored.verification_phrase,
        });
        Ok(PairingResponse::with(201, &body))
    }

    /// Stores a claim for a vault of this cluster, and sends it to the vault.
    pub(super) async fn accept_claim(
        &self,
        claim: Claim,
        invited: Option<VaultId>,
        now: Millis,
    ) -> Result<StoredClaim, PairingResponse> {
        let named = claim.vault_id.clone();
        let queue = match (&invited, &named) {
            (Some(vault), _) => Queue::Invited(vault),
            (None, Some(vault)) => Queue::Named(vault),
            (None, None) => Queue::Unknown,
        };
        let stored = StoredClaim::new(claim_id(rand::random()), claim, invited.clone(), now);
        self.enqueue(&queue, &stored, now).await?;
        if let Queue::Invited(vault) | Queue::Named(vault) = queue {
            self.inner.vaults.notify(vault, &payload(&stored)?);
        }
        Ok(stored)
    }

    /// Stores a new claim, if its queue and this node have room.
    async fn enqueue(&self, queue: &Queue<'_>, claim: &StoredClaim, now: Millis) -> Result<(), PairingResponse> {
        let Some(tag) = queue.tag() else {
            self.admit(&self.inner.unknown_claims, claim, now)?;
            return Ok(self.store_claim(claim, 0).await?);
        };
        let full = || PairingResponse::refused(429, "Too many pending claims for this vault; try again later");
        let _permit = self.inner.in_progress.take_one(tag.clone(), MAX_PENDING_CLAIMS).ok_or_else(full)?;
        let others = self.inner.in_progress.used(&tag) - 1;
        let listed = self.queued(&tag, now).await?;
        let pending = listed.iter().filter(|(_, is_pending)| *is_pending).count() + others;
        // A truncated list may omit pending claims, so it counts as full.
        if pending >= MAX_PENDING_CLAIMS || listed.len() >= MAX_TAGGED {
            return Err(full());
        }
        let is_invited = matches!(queue, Queue::Invited(_));
        self.admit(if is_invited { &self.inner.invited_claims } else { &self.inner.named_claims }, claim, now)?;
        self.store_claim(claim, 0).await?;
        let expires = now.plus(CLAIM_TIMEOUT);
        let header =
            RecordHeader { kind: SharedKind::PairingWaiting, id: &claim.claim_id, tag: &tag, replaces: 0, expires };
        Ok(self.write_record(header, &true).await?)
    }

    fn admit(&self, recent: &RecentClaims, claim: &StoredClaim, now: Millis) -> Result<(), PairingResponse> {
        if recent.insert(&claim.claim_id, claim.status, self.client, now) {
            Ok(())
        } else {
            Err(PairingResponse::refused(429, "Too many pairing claims; try again later"))
        }
    }

    /// The claim of that id, marked as expired if its time is over.
    pub(super) async fn claim(
        &self,
        claim_id: &str,
        now: Millis,
    ) -> Result<Option<StoredRecord<StoredClaim>>, PairingError> {
        let mut found = self.read_record::<StoredClaim>(SharedKind::PairingClaim, claim_id, now).await?;
        if let Some(found) = &mut found {
            found.value.expire(now);
        }
        Ok(found)
    }

    pub(super) async fn store_claim(&self, claim: &StoredClaim, version: u64) -> Result<(), PairingError> {
        let header = RecordHeader {
            kind: SharedKind::PairingClaim,
            id: &claim.claim_id,
            tag: "",
            replaces: version,
            expires: claim.forget_at(),
        };
        self.write_record(header, claim).await
    }

    /// The claim ids in a queue, and whether each claim is still pending.
    async fn queued(&self, tag: &str, now: Millis) -> Result<Vec<(String, bool)>, PairingError> {
        self.tagged_records(SharedKind::PairingWaiting, tag, now).await
    }

    /// Removes a claim from its queue, if it is in one.
    pub(super) async fn dequeue(&self, claim_id: &str, now: Millis) -> Result<(), PairingError> {
        let Some(found) = self.read_record::<bool>(SharedKind::PairingWaiting, claim_id, now).await? else {
            return Ok(());
        };
        let StoredRecord { tag, version, expires, .. } = found;
        let header =
            RecordHeader { kind: SharedKind::PairingWaiting, id: claim_id, tag: &tag, replaces: version, expires };
        self.write_record(header, &false).await
    }

    /// Updates the statistics of a claim. Returns false if this node has not seen the claim.
    fn update_claim_counts(&self, claim: &StoredClaim, now: Millis) -> bool {
        self.inner.recent_claims().iter().any(|recent| recent.update(&claim.claim_id, claim.status, now))
    }
}

/// Whether a claim was refused because a limit is reached.
pub(super) fn is_limit_reached(refused: &PairingResponse) -> bool {
    refused.status == 429
}

fn payload(claim: &StoredClaim) -> Result<String, PairingError> {
    Ok(serde_json::to_string(claim)?)
}

#[cfg(test)]
mod tests;
