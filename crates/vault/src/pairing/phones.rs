//! Pairing with a vault on a phone: the agent registers an invite, the phone approves or denies it, and the agent polls
//! for the decision. See [`super`] for what this cannot guarantee.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use super::records::RecordHeader;
use super::{Pairing, PairingError, PairingResponse, UNDECIDED_TTL, is_id};
use waystation_cluster::replicated_records::SharedKind;
use waystation_crypto::ed25519::PublicKey;
use waystation_domain::clock::Millis;
use waystation_wire::dcp::approval::{Approval, ApprovalError, denied_reason};
use waystation_wire::dcp::base64;
use waystation_wire::dcp::invite::Invite;
use waystation_wire::dcp::stored_claim::{CLAIM_RETENTION, CLAIM_TIMEOUT, ClaimStatus};

/// Most phone pairings that one node accepts within 70 minutes. 2,000 of at most 33 KiB are 65 MiB; real ones have 2
/// KiB.
pub const MAX_PHONE_PAIRINGS: usize = 2_000;

/// Most denials of unknown invites that one node keeps at a time.
pub const MAX_UNKNOWN_DENIALS: usize = 1_000;

/// How long the denial of an unknown invite is kept: as long as the invite can still be registered.
pub const UNKNOWN_DENIAL_TTL: Duration = CLAIM_TIMEOUT;

/// A phone pairing as stored.
#[derive(Serialize, Deserialize)]
struct PhonePairing {
    /// The invite exactly as sent, and the key that signed it; `None` if the id was denied before any invite was
    /// registered.
    invite: Option<(Box<RawValue>, [u8; 32])>,
    status: ClaimStatus,
    /// When it was first seen, in milliseconds since 1970.
    since: u64,
    /// When it was decided, in milliseconds since 1970.
    decided: Option<u64>,
    approved: Option<Approved>,
    denied_reason: Option<String>,
}

/// The content of an approval that the agent gets.
#[derive(Serialize, Deserialize)]
struct Approved {
    agent_id: String,
    vault_id: String,
    vault_hpke_public_key: String,
    vault_signing_public_key: String,
    approved_scopes: Vec<String>,
    approved_budget: Box<RawValue>,
}

/// The response to an agent that polls.
#[derive(Serialize)]
struct StatusResponse<'a> {
    status: ClaimStatus,
    invite_id: &'a str,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    approved: Option<&'a Approved>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

/// The response to a phone that fetches an invite.
#[derive(Serialize)]
struct InviteResponse<'a> {
    invite_id: &'a str,
    invite: Box<RawValue>,
    status: ClaimStatus,
}

impl PhonePairing {
    fn new(now: Millis) -> Self {
        Self {
            invite: None,
            status: ClaimStatus::Pending,
            since: now.0,
            decided: None,
            approved: None,
            denied_reason: None,
        }
    }

    fn has_key(&self, key: &PublicKey) -> bool {
        self.invite.as_ref().is_none_or(|(_, known)| *known == key.0)
    }

    fn set_invite(&mut self, invite: Invite) {
        self.invite = Some((invite.submitted, invite.agent_public_key.0));
    }

    fn decide(&mut self, status: ClaimStatus, now: Millis) {
        self.status = status;
        self.decided = Some(now.0);
    }

    /// Whether the agent would learn the same from both pairings, apart from the reason for a denial.
    fn agrees_with(&self, other: &Self) -> bool {
        self.status == other.status && json!(self.approved) == json!(other.approved)
    }

    /// Marks the pairing as expired if it is undecided and its time is over.
    fn expire(&mut self, now: Millis) {
        if self.status == ClaimStatus::Pending && now.since(Millis(self.since)) >= CLAIM_TIMEOUT {
            self.status = ClaimStatus::Expired;
        }
    }

    fn expires_at(&self) -> Millis {
        match (self.decided, &self.invite) {
            (Some(decided), None) => Millis(decided).plus(UNKNOWN_DENIAL_TTL),
            (Some(decided), Some(_)) => Millis(decided).plus(CLAIM_RETENTION),
            (None, _) => Millis(self.since).plus(UNDECIDED_TTL),
        }
    }
}

/// A pairing and the version that was read; 0 if it is not stored.
type Versioned = (PhonePairing, u64);

impl Pairing {
    /// POST `/v1/mobile/pairings`. A known invite stays unchanged.
    pub async fn register_phone_pairing(&self, body: &[u8], now: Millis) -> PairingResponse {
        self.try_register_phone_pairing(body, now).await.unwrap_or_else(|refused| refused)
    }

    /// GET `/v1/mobile/pairings/{invite_id}/invite`.
    pub async fn phone_invite(&self, invite_id: &str, now: Millis) -> PairingResponse {
        let pairing = match self.phone_pairing(invite_id, now).await {
            Ok(found) => found.map(|(pairing, _)| pairing).filter(|pairing| pairing.status != ClaimStatus::Expired),
            Err(error) => return error.into(),
        };
        let Some((status, Some((invite, _)))) = pairing.map(|pairing| (pairing.status, pairing.invite)) else {
            return PairingResponse::refused(404, "Pairing invite not found");
        };
        PairingResponse::ok(&InviteResponse { invite_id, invite, status })
    }

    /// POST `/v1/mobile/pairings/{invite_id}/approve`. The invite need not be registered, because the body contains it.
    pub async fn approve_phone_pairing(&self, invite_id: &str, body: &[u8], now: Millis) -> PairingResponse {
        self.try_approve_phone_pairing(invite_id, body, now).await.unwrap_or_else(|refused| refused)
    }

    /// POST `/v1/mobile/pairings/{invite_id}/deny`. The invite need not be registered, but the number of such denials
    /// is limited.
    pub async fn deny_phone_pairing(&self, invite_id: &str, body: &[u8], now: Millis) -> PairingResponse {
        self.try_deny_phone_pairing(invite_id, body, now).await.unwrap_or_else(|refused| refused)
    }

    /// GET `/v1/mobile/pairings/{invite_id}/status`. An unknown id is reported as pending.
    pub async fn phone_pairing_status(&self, invite_id: &str, now: Millis) -> PairingResponse {
        let pairing = match self.phone_pairing(invite_id, now).await {
            Ok(Some((pairing, _))) => {
                self.inner.phones.update(invite_id, pairing.status, now);
                pairing
            }
            Ok(None) => PhonePairing::new(now),
            Err(error) => return error.into(),
        };
        let approved = pairing.approved.as_ref();
        let error = pairing.denied_reason.as_deref();
        PairingResponse::ok(&StatusResponse { status: pairing.status, invite_id, approved, error })
    }

    async fn try_register_phone_pairing(&self, body: &[u8], now: Millis) -> Result<PairingResponse, PairingResponse> {
        let invite = Invite::verify(body, now).map_err(|error| PairingResponse::refused(400, &error.to_string()))?;
        let id = invite.invite_id.clone();
        let (mut pairing, version) = self.phone_pairing_for(&invite, now).await?;
        if pairing.invite.is_none() {
            pairing.set_invite(invite);
            self.store_phone_pairing(&id, &pairing, version, now).await?;
        }
        Ok(PairingResponse::ok(&json!({"success": true, "invite_id": id, "status": pairing.status})))
    }

    async fn try_approve_phone_pairing(
        &self,
        invite_id: &str,
        body: &[u8],
        now: Millis,
    ) -> Result<PairingResponse, PairingResponse> {
        let approval = Approval::verify(body, invite_id, now)
            .map_err(|error| PairingResponse::refused(400, &error.to_string()))?;
        let owner = self.inner.vaults.owner(&approval.vault_id).await.map_err(|_| PairingError::Owner)?;
        let named = base64::decode_array::<32>(&approval.vault_signing_public_key).ok();
        if owner.is_some_and(|owner| named.is_none_or(|named| owner != named[..])) {
            return Err(PairingResponse::refused(403, "vault_id is already registered to a different key"));
        }
        let known = self.phone_pairing_for(&approval.invite, now).await?;
        let answer = json!({
            "success": true,
            "invite_id": invite_id,
            "status": ClaimStatus::Approved,
            "agent_id": approval.agent_id,
            "vault_id": approval.vault_id.as_str(),
            "vault_hpke_public_key": approval.vault_hpke_public_key,
            "vault_signing_public_key": approval.vault_signing_public_key,
        });
        let mut pairing = PhonePairing { since: known.0.since, ..PhonePairing::new(now) };
        pairing.decide(ClaimStatus::Approved, now);
        pairing.set_invite(approval.invite);
        pairing.approved = Some(Approved {
            agent_id: approval.agent_id,
            vault_id: approval.vault_id.to_string(),
            vault_hpke_public_key: approval.vault_hpke_public_key,
            vault_signing_public_key: approval.vault_signing_public_key,
            approved_scopes: approval.approved_scopes,
            approved_budget: approval.approved_budget,
        });
        self.settle(invite_id, &known, &pairing, now).await?;
        Ok(PairingResponse::ok(&answer))
    }

    async fn try_deny_phone_pairing(
        &self,
        invite_id: &str,
        body: &[u8],
        now: Millis,
    ) -> Result<PairingResponse, PairingResponse> {
        if !is_id(invite_id) {
            return Err(PairingResponse::refused(400, "invite_id too long (max 256 bytes)"));
        }
        let known = self.phone_pairing(invite_id, now).await?;
        let known = known.unwrap_or_else(|| (PhonePairing::new(now), 0));
        let mut pairing =
            PhonePairing { invite: known.0.invite.clone(), since: known.0.since, ..PhonePairing::new(now) };
        pairing.decide(ClaimStatus::Denied, now);
        pairing.denied_reason = denied_reason(body);
        let recent = if pairing.invite.is_none() { &self.inner.unknown_denials } else { &self.inner.phones };
        if known.0.decided.is_none() && !recent.insert(invite_id, pairing.status, self.client, now) {
            return Err(PairingResponse::refused(429, "Too many denials; try again later"));
        }
        self.settle(invite_id, &known, &pairing, now).await?;
        Ok(PairingResponse::ok(&json!({"success": true, "invite_id": invite_id, "status": pairing.status})))
    }

    /// Stores a decision on the `known` pairing. Fails if another came first, unless the two agree, as in a retry.
    async fn settle(
        &self,
        invite_id: &str,
        (known, version): &Versioned,
        decided: &PhonePairing,
        now: Millis,
    ) -> Result<(), PairingResponse> {
        let stands = if known.decided.is_some() {
            known.agrees_with(decided)
        } else {
            self.store_phone_pairing(invite_id, decided, *version, now).await?;
            // Another caller may have decided since the pairing was read.
            self.phone_pairing(invite_id, now).await?.is_none_or(|(stored, _)| stored.agrees_with(decided))
        };
        if stands { Ok(()) } else { Err(PairingResponse::refused(409, "Pairing is already decided")) }
    }

    /// The pairing of an invite: the stored one if the same key signed it, or a new one. Fails if this node has no room
    /// for another pairing.
    async fn phone_pairing_for(&self, invite: &Invite, now: Millis) -> Result<Versioned, PairingResponse> {
        let known = self.phone_pairing(&invite.invite_id, now).await?;
        let (pairing, version) = known.unwrap_or_else(|| (PhonePairing::new(now), 0));
        if !pairing.has_key(&invite.agent_public_key) {
            return Err(PairingResponse::refused(400, &ApprovalError::InviteIdMismatch.to_string()));
        }
        if !self.inner.phones.insert(&invite.invite_id, pairing.status, self.client, now) {
            return Err(PairingResponse::refused(429, "Too many phone pairings; try again later"));
        }
        Ok((pairing, version))
    }

    async fn phone_pairing(&self, invite_id: &str, now: Millis) -> Result<Option<Versioned>, PairingError> {
        let found = self.read_record::<PhonePairing>(SharedKind::PhonePairing, invite_id, now).await?;
        Ok(found.map(|mut found| {
            found.value.expire(now);
            (found.value, found.version)
        }))
    }

    async fn store_phone_pairing(
        &self,
        invite_id: &str,
        pairing: &PhonePairing,
        version: u64,
        now: Millis,
    ) -> Result<(), PairingError> {
        let header = RecordHeader {
            kind: SharedKind::PhonePairing,
            id: invite_id,
            tag: "",
            replaces: version,
            expires: pairing.expires_at(),
        };
        // The denial of an unknown invite still has to take the invite.
        if pairing.decided.is_some() && pairing.invite.is_some() {
            self.write_final_record(header, pairing).await?;
        } else {
            self.write_record(header, pairing).await?;
        }
        self.inner.phones.update(invite_id, pairing.status, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
