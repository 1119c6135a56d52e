//! The approval with which a vault on a phone answers a pairing invite.

use serde_json::value::RawValue;

use super::fields::{self, Fields};
use super::invite::{Invite, InviteError, MAX_PAIRING_BYTES, list};
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_domain::limits::MAX_ID_BYTES;

/// Longest reason for a denial that is forwarded to the agent, in bytes.
pub const MAX_REASON_BYTES: usize = 1024;

/// Reasons to reject an approval. `Display` gives the `error` of the HTTP 400 body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApprovalError {
    /// The invite in the approval is rejected.
    #[error(transparent)]
    Invite(#[from] InviteError),
    /// The body is not a JSON object.
    #[error("Missing approval body")]
    MissingApproval,
    /// The invite id differs from the one in the request's path.
    #[error("Invite ID mismatch")]
    InviteIdMismatch,
    /// The vault id or the agent id is missing or longer than [`MAX_ID_BYTES`].
    #[error("Missing vault_id or agent_id")]
    MissingIds,
    /// The approval is for another agent than the one that made the invite.
    #[error("Agent ID mismatch")]
    AgentIdMismatch,
    /// A public key of the vault is missing.
    #[error("Missing vault relay public keys")]
    MissingVaultKeys,
    /// `approved_scopes` is not an array.
    #[error("approved_scopes must be an array")]
    ScopesNotAnArray,
    /// `approved_budget` is not an object with a number `daily`.
    #[error("approved_budget is required")]
    MissingBudget,
    /// The phone approved a scope that the agent did not request.
    #[error("Approved scope was not requested: {0}")]
    ScopeNotRequested(String),
}

/// An approval by a phone: the invite, the granted rights, and the keys with which the agent reaches the vault.
#[derive(Debug, Clone)]
pub struct Approval {
    /// The invite, verified again.
    pub invite: Invite,
    /// The vault on the phone.
    pub vault_id: VaultId,
    /// The agent's id, as requested in the invite.
    pub agent_id: String,
    /// The vault's HPKE key, as sent.
    pub vault_hpke_public_key: String,
    /// The vault's signing key, as sent.
    pub vault_signing_public_key: String,
    /// The scopes granted to the agent; the invite requested each of them.
    pub approved_scopes: Vec<String>,
    /// The agent's spending budget, as sent; `daily` is a number.
    pub approved_budget: Box<RawValue>,
}

impl Approval {
    /// Reads and checks the body of POST `/v1/mobile/pairings/{invite_id}/approve`. Only the invite is signed, so the
    /// body does not prove that the phone speaks for `vault_id`.
    ///
    /// # Errors
    /// [`ApprovalError`] for the first check that fails.
    pub fn verify(body: &[u8], invite_id: &str, now: Millis) -> Result<Self, ApprovalError> {
        if body.len() > MAX_PAIRING_BYTES {
            return Err(InviteError::TooLarge.into());
        }
        let fields = Fields::parse(body).ok_or(ApprovalError::MissingApproval)?;
        let invite = Invite::within(&fields, now)?;
        if invite.invite_id != invite_id {
            return Err(ApprovalError::InviteIdMismatch);
        }
        let id = |name| fields.text(name).filter(|id| id.len() <= MAX_ID_BYTES).ok_or(ApprovalError::MissingIds);
        let vault_id = id("vault_id")?;
        let agent_id = id("agent_id")?;
        if agent_id != invite.requested_agent_id {
            return Err(ApprovalError::AgentIdMismatch);
        }
        let key = |name| fields.text(name).map(String::from).ok_or(ApprovalError::MissingVaultKeys);
        let vault_hpke_public_key = key("vault_hpke_public_key")?;
        let vault_signing_public_key = key("vault_signing_public_key")?;
        let scopes = fields.raw("approved_scopes").and_then(list).ok_or(ApprovalError::ScopesNotAnArray)?;
        let approved_budget = budget(&fields).ok_or(ApprovalError::MissingBudget)?;
        let approved_scopes = approved_scopes(&scopes, &invite)?;
        Ok(Self {
            vault_id: VaultId::from(&*vault_id),
            agent_id: agent_id.into_owned(),
            vault_hpke_public_key,
            vault_signing_public_key,
            approved_scopes,
            approved_budget: approved_budget.to_owned(),
            invite,
        })
    }
}

/// Returns the reason in the body of POST `/v1/mobile/pairings/{invite_id}/deny`; `None` if it is missing or longer
/// than [`MAX_REASON_BYTES`]. Any body denies the pairing.
#[must_use]
pub fn denied_reason(body: &[u8]) -> Option<String> {
    let reason = Fields::parse(body)?.text("denied_reason")?.into_owned();
    Some(reason).filter(|reason| reason.len() <= MAX_REASON_BYTES)
}

/// Returns the approved scopes if the invite requested each of them.
fn approved_scopes(scopes: &[&RawValue], invite: &Invite) -> Result<Vec<String>, ApprovalError> {
    let approved = |scope: &&RawValue| match fields::text(scope) {
        Some(text) if invite.requested_scopes.iter().any(|requested| *requested == text) => Ok(text.into_owned()),
        Some(text) => Err(ApprovalError::ScopeNotRequested(text.into_owned())),
        None => Err(ApprovalError::ScopeNotRequested(scope.get().to_owned())),
    };
    scopes.iter().map(approved).collect()
}

fn budget<'a>(fields: &Fields<'a>) -> Option<&'a RawValue> {
    fields.object("approved_budget")?.number("daily")?;
    fields.raw("approved_budget")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dcp::{with, without};
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use waystation_crypto::ed25519::SigningKey;

    const NOW: Millis = Millis(1_767_323_045_678);

    fn invite(id: &str) -> Value {
        let Value::Object(invite) = json!({
            "type": "dcp_agent_pairing",
            "version": "1.0",
            "invite_id": id,
            "requested_agent_id": "agent_demo",
            "requested_scopes": ["sign:solana", "read:address"],
            "expires_at": "2026-01-02T03:14:05.678Z",
        }) else {
            panic!("not an object")
        };
        Invite::sign(invite, &SigningKey::from_seed(&[7; 32]).unwrap()).unwrap()
    }

    fn approval() -> Value {
        json!({
            "invite": invite("mob_0123456789abcdef"),
            "vault_id": "vault_demo01",
            "agent_id": "agent_demo",
            "vault_hpke_public_key": "hpke",
            "vault_signing_public_key": "ed25519",
            "approved_scopes": ["read:address"],
            "approved_budget": {"daily": 0.25, "currency": "SOL"},
        })
    }

    fn approve(body: &Value) -> Result<Approval, String> {
        let body = body.to_string();
        Approval::verify(body.as_bytes(), "mob_0123456789abcdef", NOW).map_err(|error| error.to_string())
    }

    #[test]
    fn an_approval_of_requested_scopes_is_read() {
        let approved = approve(&approval()).unwrap();
        assert_eq!(approved.vault_id.as_str(), "vault_demo01");
        assert_eq!(approved.approved_scopes, ["read:address"]);
        assert_eq!(approved.approved_budget.get(), r#"{"daily":0.25,"currency":"SOL"}"#);
    }

    #[test]
    fn each_check_of_an_approval_has_its_own_error() {
        for (body, expected) in [
            (json!(null), "Missing approval body"),
            (without(approval(), "invite"), "Missing pairing invite"),
            (with(approval(), "invite", invite("mob_other")), "Invite ID mismatch"),
            (without(approval(), "vault_id"), "Missing vault_id or agent_id"),
            (with(approval(), "agent_id", ""), "Missing vault_id or agent_id"),
            (with(approval(), "agent_id", "agent_other"), "Agent ID mismatch"),
            (without(approval(), "vault_hpke_public_key"), "Missing vault relay public keys"),
            (without(approval(), "vault_signing_public_key"), "Missing vault relay public keys"),
            (with(approval(), "approved_scopes", "all"), "approved_scopes must be an array"),
            (without(approval(), "approved_budget"), "approved_budget is required"),
            (with(approval(), "approved_budget", json!({"daily": "1"})), "approved_budget is required"),
            (with(approval(), "approved_scopes", json!(["write:all"])), "Approved scope was not requested: write:all"),
            (with(approval(), "approved_scopes", json!([7])), "Approved scope was not requested: 7"),
        ] {
            assert_eq!(approve(&body).unwrap_err(), expected, "{body}");
        }
        let large = [b' '; MAX_PAIRING_BYTES + 1];
        assert_eq!(Approval::verify(&large, "mob", NOW).unwrap_err(), InviteError::TooLarge.into());
    }

    #[test]
    fn a_denial_may_have_a_short_reason() {
        assert_eq!(denied_reason(br#"{"denied_reason":"not mine"}"#).as_deref(), Some("not mine"));
        assert_eq!(denied_reason(b"{}"), None);
        assert_eq!(
            denied_reason(json!({"denied_reason": "x".repeat(MAX_REASON_BYTES + 1)}).to_string().as_bytes()),
            None
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Approval::verify(&bytes, "mob", NOW).is_err());
            prop_assert_eq!(denied_reason(&bytes), None);
        }
    }
}
