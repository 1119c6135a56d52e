//! The record of a pairing claim, which the relay stores, pushes to the vault and returns to the polling agent.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::claim::Claim;
use super::fields::Fields;
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_domain::limits::MAX_ID_BYTES;

/// Time-out of a claim that waits for the user's decision.
pub const CLAIM_TIMEOUT: Duration = Duration::from_secs(600);

/// Time for which a resolved claim is kept, so that the agent can read the result.
pub const CLAIM_RETENTION: Duration = Duration::from_secs(3600);

/// The status of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClaimStatus {
    /// The user has not decided yet.
    Pending,
    /// The user approved the claim.
    Approved,
    /// The user denied the claim.
    Denied,
    /// The user did not decide within [`CLAIM_TIMEOUT`].
    Expired,
}

impl ClaimStatus {
    /// The status as the protocol writes it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Approved => "approved",
            Self::Denied => "denied",
            Self::Expired => "expired",
        }
    }
}

/// A stored claim. Its JSON form is the payload of a `pairing_claim` frame.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredClaim {
    /// The id that the relay gave the claim, see [`claim_id`].
    pub claim_id: String,
    /// The claim exactly as sent.
    pub claim: Box<RawValue>,
    /// The verification phrase for the user to compare.
    pub verification_phrase: String,
    /// Arrival time, in milliseconds since 1970.
    pub received_at: u64,
    /// The status.
    pub status: ClaimStatus,
    /// The vault that decides, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault_id: Option<String>,
    /// The agent id that the vault assigned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_id: Option<String>,
    /// Time at which the claim was resolved, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved_at: Option<u64>,
    /// The federated cluster that decides. This record is then a copy, which is not pushed to any vault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_to: Option<SentTo>,
}

/// The federated cluster that stores a claim, because the vault is connected there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentTo {
    /// The URL at which this cluster calls the other one.
    #[serde(rename = "peer")]
    pub cluster: String,
    /// The id of the claim in that cluster.
    pub claim_id: String,
}

impl StoredClaim {
    /// Makes the record of a new claim. `vault_id` is the vault of the invite; without it, the vault that the claim
    /// names decides.
    #[must_use]
    pub fn new(claim_id: String, claim: Claim, vault_id: Option<VaultId>, now: Millis) -> Self {
        Self {
            claim_id,
            verification_phrase: claim.phrase(),
            received_at: now.0,
            status: ClaimStatus::Pending,
            vault_id: vault_id.or(claim.vault_id).map(|id| id.as_str().to_owned()),
            agent_id: None,
            resolved_at: None,
            sent_to: None,
            claim: claim.submitted,
        }
    }

    /// Records the result of the claim.
    pub fn end(&mut self, status: ClaimStatus, agent_id: Option<String>, now: Millis) {
        (self.status, self.agent_id, self.resolved_at) = (status, agent_id, Some(now.0));
    }

    /// Marks the claim as expired if it has been pending for [`CLAIM_TIMEOUT`]. Returns whether it did.
    pub fn expire(&mut self, now: Millis) -> bool {
        let is_due = self.status == ClaimStatus::Pending && now.since(Millis(self.received_at)) >= CLAIM_TIMEOUT;
        if is_due {
            self.status = ClaimStatus::Expired;
            self.resolved_at = Some(now.0);
        }
        is_due
    }

    /// The time from which the record may be deleted.
    #[must_use]
    pub fn forget_at(&self) -> Millis {
        let ended = self.resolved_at.map_or_else(|| Millis(self.received_at).plus(CLAIM_TIMEOUT), Millis);
        ended.plus(CLAIM_RETENTION)
    }

    /// The response to an agent that polls the status of its claim.
    #[must_use]
    pub fn answer(&self) -> ClaimAnswer<'_> {
        ClaimAnswer { status: self.status, agent_id: self.agent_id.as_deref(), vault_id: self.vault_id.as_deref() }
    }
}

/// Body of GET `/v1/pairing-claims/{claim_id}/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClaimAnswer<'a> {
    /// The status.
    pub status: ClaimStatus,
    /// The agent id that the vault assigned; present if the status is `approved`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_id: Option<&'a str>,
    /// The vault that decides, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vault_id: Option<&'a str>,
}

/// A vault's decision: the payload of a `pairing_result` frame. The caller checks whether the vault may decide on this
/// claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PairingResult {
    /// The id of the claim.
    pub claim_id: String,
    /// The user's decision: approved or denied.
    pub status: ClaimStatus,
    /// The agent id that the vault assigns.
    pub agent_id: Option<String>,
    /// The vault that decides.
    pub vault_id: VaultId,
}

/// The payload of a `pairing_result` frame is invalid. `Display` gives the message of the `error` frame, whose code is
/// `RELAY_INVALID_ENVELOPE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid pairing_result payload")]
pub struct InvalidPairingResult;

impl PairingResult {
    /// Reads the payload of a `pairing_result` frame.
    ///
    /// # Errors
    /// [`InvalidPairingResult`] if a field is missing, unknown or longer than [`MAX_ID_BYTES`].
    pub fn parse(payload: &[u8]) -> Result<Self, InvalidPairingResult> {
        let fields = Fields::parse(payload).ok_or(InvalidPairingResult)?;
        let text = |name| match fields.text(name) {
            Some(text) if text.len() > MAX_ID_BYTES => Err(InvalidPairingResult),
            text => Ok(text),
        };
        Ok(Self {
            claim_id: text("claim_id")?.ok_or(InvalidPairingResult)?.into_owned(),
            status: match text("action")?.as_deref() {
                Some("approve") => ClaimStatus::Approved,
                Some("deny") => ClaimStatus::Denied,
                _ => return Err(InvalidPairingResult),
            },
            agent_id: text("agent_id")?.map(String::from),
            vault_id: VaultId::from(&*text("vault_id")?.ok_or(InvalidPairingResult)?),
        })
    }
}

/// Makes a claim id from 64 random bits: `claim_` and 16 hexadecimal digits.
#[must_use]
pub fn claim_id(random: u64) -> String {
    format!("claim_{random:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;
    use waystation_crypto::ed25519::PublicKey;

    const RECEIVED: Millis = Millis(1_767_323_045_700);

    fn stored(vault: Option<&str>) -> StoredClaim {
        let claim = Claim {
            received_at: Millis::default(),
            invite_id: "inv_test123".into(),
            vault_id: Some("vault_of_claim".into()),
            agent_public_key: PublicKey([1; 32]),
            agent_version: Some("3.1.1".into()),
            submitted: serde_json::from_str(r#"{"invite_id":"inv_test123","timestamp":1.0e3}"#).unwrap(),
        };
        StoredClaim::new(claim_id(0x0f1e_2d3c_4b5a_6978), claim, vault.map(VaultId::from), RECEIVED)
    }

    #[test]
    fn the_record_has_the_format_of_the_protocol_and_the_unchanged_claim() {
        let json = serde_json::to_string(&stored(Some("vault_demo01"))).unwrap();
        assert_eq!(
            json,
            concat!(
                r#"{"claim_id":"claim_0f1e2d3c4b5a6978","claim":{"invite_id":"inv_test123","timestamp":1.0e3},"#,
                r#""verification_phrase":"earn-bracket-valve-cousin","received_at":1767323045700,"#,
                r#""status":"pending","vault_id":"vault_demo01"}"#
            )
        );
        let back: StoredClaim = serde_json::from_str(&json).unwrap();
        assert_eq!(serde_json::to_string(&back).unwrap(), json);
        assert_eq!(stored(None).vault_id.as_deref(), Some("vault_of_claim"));
    }

    #[test]
    fn a_later_decision_replaces_an_earlier_one() {
        let mut claim = stored(Some("vault_demo01"));
        claim.end(ClaimStatus::Denied, None, RECEIVED.plus(Duration::from_secs(1)));
        assert_eq!(claim.status.as_str(), "denied");
        let decided = RECEIVED.plus(Duration::from_secs(2));
        claim.end(ClaimStatus::Approved, Some("vps_1a2b3c4d".into()), decided);
        assert_eq!(
            serde_json::to_value(claim.answer()).unwrap(),
            json!({"status": "approved", "agent_id": "vps_1a2b3c4d", "vault_id": "vault_demo01"})
        );
        assert_eq!(claim.forget_at(), decided.plus(CLAIM_RETENTION));
        assert!(!claim.expire(decided.plus(CLAIM_TIMEOUT)), "a decided claim does not expire");
    }

    #[test]
    fn an_undecided_claim_expires_and_is_deleted() {
        let mut claim = stored(None);
        assert!(!claim.expire(RECEIVED.plus(CLAIM_TIMEOUT - Duration::from_millis(1))));
        let deleted = claim.forget_at();
        assert!(claim.expire(RECEIVED.plus(CLAIM_TIMEOUT)));
        assert_eq!(claim.status, ClaimStatus::Expired);
        assert_eq!(claim.forget_at(), deleted);
    }

    #[test]
    fn a_decision_is_read_or_rejected() {
        let payload = json!({"claim_id": claim_id(1), "action": "approve", "agent_id": "vps_1a2b3c4d", "vault_id": "vault_demo01"});
        let decision = PairingResult {
            claim_id: claim_id(1),
            status: ClaimStatus::Approved,
            agent_id: Some("vps_1a2b3c4d".into()),
            vault_id: "vault_demo01".into(),
        };
        assert_eq!(PairingResult::parse(payload.to_string().as_bytes()), Ok(decision));
        for (field, value) in [
            ("claim_id", json!(null)),
            ("action", json!("maybe")),
            ("vault_id", json!("")),
            ("claim_id", json!("c".repeat(MAX_ID_BYTES + 1))),
            ("agent_id", json!("a".repeat(MAX_ID_BYTES + 1))),
        ] {
            let mut bad = payload.clone();
            bad[field] = value;
            assert_eq!(PairingResult::parse(bad.to_string().as_bytes()), Err(InvalidPairingResult), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(PairingResult::parse(&bytes).is_err());
        }
    }
}
