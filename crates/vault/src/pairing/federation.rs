//! Pairing claims for vaults in other clusters. The vault's cluster keeps the claim, sends it to the vault, and is
//! asked for the decision whenever the agent polls. A copy is stored in this cluster, so that the agent can poll at any
//! node.

use std::time::Duration;

use super::claims::is_limit_reached;
use super::{Pairing, PairingError, PairingResponse};
use waystation_cluster::proto::pairing_taken::Outcome;
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_wire::dcp::claim::Claim;
use waystation_wire::dcp::stored_claim::{CLAIM_TIMEOUT, ClaimStatus, SentTo, StoredClaim, claim_id};

/// The result of offering a claim to other clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardResult {
    /// No other cluster has the vault.
    NotFound,
    /// The vault's cluster has accepted the claim, for this vault if it says so.
    Accepted(SentTo, Option<VaultId>),
    /// The vault's cluster has refused the claim.
    Refused(ForwardError),
}

/// The reason why the vault's cluster refuses a claim. Displays as the `error` of the HTTP body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// The cluster has its maximum number of claims.
    #[error("Too many pending claims for this vault; try again later")]
    Full,
    /// The claim is valid by this node's clock, but not by that cluster's.
    #[error("The relay of the vault's region does not accept the claim; check the clock")]
    Invalid,
    /// The cluster does not reply, or its store failed.
    #[error("The relay of the vault's region cannot be reached; try again")]
    Unreachable,
}

impl From<ForwardError> for PairingResponse {
    fn from(error: ForwardError) -> Self {
        let status = match error {
            ForwardError::Full => 429,
            ForwardError::Invalid => 400,
            ForwardError::Unreachable => 503,
        };
        Self::refused(status, &error.to_string())
    }
}

/// The decision on a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The final status, never pending.
    pub status: ClaimStatus,
    /// The id that the vault gave the agent.
    pub agent_id: Option<String>,
}

impl Pairing {
    /// Sends a claim to the cluster of its vault, if that is another one. Returns the copy that is stored here.
    pub(super) async fn forward_claim(
        &self,
        claim: &Claim,
        now: Millis,
    ) -> Result<Option<StoredClaim>, PairingResponse> {
        // Copies count against the same limits as claims for vaults of this cluster.
        let inner = &self.inner;
        let recent = if claim.vault_id.is_some() { &inner.named_claims } else { &inner.unknown_claims };
        if !recent.has_room(self.client, now) {
            return Ok(None);
        }
        let (sent_to, vault) = match inner.vaults.forward_claim(claim).await {
            ForwardResult::NotFound => return Ok(None),
            ForwardResult::Refused(error) => return Err(error.into()),
            ForwardResult::Accepted(sent_to, vault) => (sent_to, vault),
        };
        let mut copy = StoredClaim::new(claim_id(rand::random()), claim.clone(), vault, now);
        copy.sent_to = Some(sent_to);
        recent.insert(&copy.claim_id, copy.status, self.client, now);
        self.store_claim(&copy, 0).await?;
        Ok(Some(copy))
    }

    /// Sends the claims that wait here for a vault to the cluster in which it has registered.
    ///
    /// # Errors
    /// [`PairingError`].
    pub async fn forward_pending(&self, vault: &VaultId, now: Millis) -> Result<(), PairingError> {
        let Some(_permit) = self.inner.in_progress.take_one(format!("forwarded/{vault}"), 1) else { return Ok(()) };
        for mut found in self.pending(vault, now).await? {
            let stored = &mut found.value;
            if let Ok(claim) = Claim::verify(stored.claim.get().as_bytes(), Millis(stored.received_at))
                && claim.vault_id.as_ref() == Some(vault)
                && let ForwardResult::Accepted(sent_to, _) = self.inner.vaults.forward_claim(&claim).await
            {
                stored.sent_to = Some(sent_to);
                self.store_claim(stored, found.version).await?;
                self.dequeue(&stored.claim_id, now).await?;
            }
        }
        Ok(())
    }

    /// The claim of that id. If another cluster has it and the copy here is pending, that cluster is asked for the
    /// decision.
    pub(super) async fn refresh_claim(&self, claim_id: &str, now: Millis) -> Result<Option<StoredClaim>, PairingError> {
        let Some(mut found) = self.claim(claim_id, now).await? else { return Ok(None) };
        let claim = &mut found.value;
        if let Some(sent_to) = claim.sent_to.as_ref().filter(|_| claim.status == ClaimStatus::Pending)
            && let Some(Decision { status, agent_id }) = self.inner.vaults.fetch_decision(sent_to).await
        {
            claim.end(status, agent_id, now);
            self.store_claim(claim, found.version).await?;
        }
        Ok(Some(found.value))
    }

    /// Accepts a claim that has waited in another cluster for `age`, for a vault of this one. `has_quota` checks that
    /// cluster's quota, and is called last.
    ///
    /// # Errors
    /// The reason, as that cluster is told it.
    pub async fn receive_claim(
        &self,
        body: &[u8],
        age: Duration,
        has_quota: impl FnOnce() -> bool + Send,
        now: Millis,
    ) -> Result<StoredClaim, Outcome> {
        let received_at = Millis(now.0.saturating_sub(age.min(CLAIM_TIMEOUT).as_millis() as u64));
        let claim = Claim::verify(body, received_at).map_err(|_| Outcome::Unfit)?;
        let invited = self.vault_of_invite(&claim.invite_id, now).await.map_err(|_| Outcome::Unavailable)?;
        let is_known = match (&invited, &claim.vault_id) {
            (Some(_), _) => true,
            (None, Some(vault)) => self.inner.vaults.is_owned(vault).await,
            (None, None) => false,
        };
        if !is_known {
            return Err(Outcome::NotHere);
        }
        if !has_quota() {
            return Err(Outcome::Full);
        }
        let stored = self.accept_claim(claim, invited, now).await;
        stored.map_err(|refused| if is_limit_reached(&refused) { Outcome::Full } else { Outcome::Unavailable })
    }

    /// The state of a claim that another cluster has sent.
    ///
    /// # Errors
    /// [`PairingError`].
    pub async fn claim_of_caller(&self, claim_id: &str, now: Millis) -> Result<Option<Decision>, PairingError> {
        // The claim may have followed its vault to yet another cluster.
        let found = self.refresh_claim(claim_id, now).await?;
        Ok(found.map(|found| Decision { status: found.status, agent_id: found.agent_id }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixture::{Fixture, NOW, claim, parts};
    use super::*;
    use crate::pairing::Counts;

    const AWAY: Option<&str> = Some("vault_away");

    fn sent_to() -> SentTo {
        SentTo { cluster: "https://eu.example:7402".to_owned(), claim_id: "claim_there".to_owned() }
    }

    #[tokio::test]
    async fn a_claim_that_another_cluster_has_is_polled_here_until_its_vault_decides() {
        let fixture = Fixture::new();
        *fixture.vaults.forward_result.lock() = Some(ForwardResult::Accepted(sent_to(), None));
        let (status, answer) = parts(&fixture.pairing.submit_claim(&claim("inv_1", AWAY), NOW).await);
        assert_eq!((status, &answer["success"]), (201, &json!(true)));
        assert!(fixture.vaults.notified.lock().is_empty(), "its vault is not here");
        let id = answer["claim_id"].as_str().unwrap();
        assert!(fixture.pairing.pending_claims(&"vault_away".into(), NOW).await.unwrap().is_empty());
        let polled = async || parts(&fixture.another().claim_status(id, NOW).await);
        assert_eq!(polled().await, (200, json!({"status": "pending", "vault_id": "vault_away"})));
        let approved = Decision { status: ClaimStatus::Approved, agent_id: Some("vps_1".to_owned()) };
        *fixture.vaults.decision.lock() = Some(approved);
        let expected = json!({"status": "approved", "agent_id": "vps_1", "vault_id": "vault_away"});
        assert_eq!(polled().await, (200, expected.clone()));
        // Once decided, the other cluster is not asked any more.
        *fixture.vaults.decision.lock() = None;
        assert_eq!(polled().await, (200, expected));
    }

    #[tokio::test]
    async fn an_agent_is_told_at_once_why_the_cluster_of_its_vault_does_not_take_the_claim() {
        let fixture = Fixture::new();
        for (error, expected) in
            [(ForwardError::Full, 429), (ForwardError::Invalid, 400), (ForwardError::Unreachable, 503)]
        {
            *fixture.vaults.forward_result.lock() = Some(ForwardResult::Refused(error));
            let (status, answer) = parts(&fixture.pairing.submit_claim(&claim("inv_1", AWAY), NOW).await);
            assert_eq!((status, answer), (expected, json!({"success": false, "error": error.to_string()})));
        }
        assert_eq!(fixture.pairing.stats(NOW).claims, Counts::default());
    }

    #[tokio::test]
    async fn a_claim_from_another_cluster_stays_if_its_vault_belongs_here_and_there_is_room() {
        let fixture = Fixture::new();
        let receive = async |body: Vec<u8>, has_quota: bool| {
            fixture.pairing.receive_claim(&body, Duration::ZERO, || has_quota, NOW).await
        };
        let here = || claim("inv_1", Some("vault_demo01"));
        assert!(matches!(receive(here(), false).await, Err(Outcome::Full)));
        assert!(matches!(receive(claim("inv_1", AWAY), true).await, Err(Outcome::NotHere)));
        assert!(matches!(receive(claim("inv_1", None), true).await, Err(Outcome::NotHere)));
        assert!(matches!(receive(b"{}".to_vec(), true).await, Err(Outcome::Unfit)));
        assert!(fixture.vaults.notified.lock().is_empty());
        let stored = receive(here(), true).await.expect("its vault is here");
        assert_eq!(fixture.vaults.notified.lock()[0].1["claim_id"], stored.claim_id);
        for _ in 1..super::super::MAX_PENDING_CLAIMS {
            assert!(receive(here(), true).await.is_ok());
        }
        assert!(matches!(receive(here(), true).await, Err(Outcome::Full)), "as many as of agents of this cluster");
    }

    #[tokio::test]
    async fn a_claim_may_have_waited_in_another_cluster_for_as_long_as_claims_last() {
        let (fixture, body) = (Fixture::new(), claim("inv_1", Some("vault_demo01")));
        for (age, is_taken) in [(CLAIM_TIMEOUT, true), (2 * CLAIM_TIMEOUT, false)] {
            assert_eq!(fixture.pairing.receive_claim(&body, age, || true, NOW.plus(age)).await.is_ok(), is_taken);
        }
    }
}
