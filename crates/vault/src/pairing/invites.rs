//! Registered invites: the vault of each invite, so that the claim of an agent that names no vault finds it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;

use super::recent_claims::has_room;
use super::records::RecordHeader;
use super::{Pairing, PairingError, PairingResponse};
use waystation_cluster::replicated_records::SharedKind;
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_wire::dcp::invite_registration::InviteRegistration;

/// How long an invite is kept: vaults let it live for an hour by default, and their users may choose a day.
pub const INVITE_TTL: Duration = Duration::from_secs(24 * 3600);

/// Most invites of one vault within 24 hours, far more than a user sets up agents by hand.
pub const MAX_VAULT_INVITES: usize = 100;

/// Most pairs of a vault and an address whose invites are counted: a few megabytes.
pub(super) const MAX_TRACKED: u64 = 10_000;

impl Pairing {
    /// POST `/v1/invites/register`. A known invite keeps its vault and its expiry.
    pub async fn register_invite(&self, body: &[u8], now: Millis) -> PairingResponse {
        self.try_register_invite(body, now).await.unwrap_or_else(|refused| refused)
    }

    async fn try_register_invite(&self, body: &[u8], now: Millis) -> Result<PairingResponse, PairingResponse> {
        let invite =
            InviteRegistration::parse(body).map_err(|error| PairingResponse::error(400, &error.to_string()))?;
        let vault = &invite.vault_id;
        if !self.inner.vaults.is_connected(vault).await {
            let error = "vault_id is not connected; invite registration requires an authenticated vault connection";
            return Err(PairingResponse::error(401, error));
        }
        match self.vault_of_invite(&invite.invite_id, now).await? {
            Some(known) if known != *vault => {
                return Err(PairingResponse::error(409, "invite_id is already registered for another vault"));
            }
            Some(_) => {}
            None => self.store_invite(&invite, now).await?,
        }
        Ok(PairingResponse::ok(&json!({"success": true})))
    }

    /// The vault for which an invite was registered.
    pub(super) async fn vault_of_invite(&self, invite_id: &str, now: Millis) -> Result<Option<VaultId>, PairingError> {
        let found = self.read_record::<String>(SharedKind::PairingInvite, invite_id, now).await?;
        Ok(found.map(|found| VaultId::from(&*found.value)))
    }

    async fn store_invite(&self, invite: &InviteRegistration, now: Millis) -> Result<(), PairingResponse> {
        let vault = invite.vault_id.as_str();
        let group = format!("invite/{vault}");
        let permit = self.inner.in_progress.take_one(group.clone(), MAX_VAULT_INVITES);
        let others = self.inner.in_progress.used(&group).saturating_sub(1);
        let known = self.tagged_records::<String>(SharedKind::PairingInvite, vault, now).await?.len();
        let own = self.client.map_or(0, |client| {
            let tried = self.inner.invites.get_with((invite.vault_id.clone(), client), Arc::default);
            tried.fetch_add(1, Ordering::Relaxed)
        });
        if permit.is_none() || !has_room(MAX_VAULT_INVITES, known + others, own) {
            let error = format!("Too many invites of this vault (max {MAX_VAULT_INVITES} in 24 hours)");
            return Err(PairingResponse::error(429, &error));
        }
        let expires = now.plus(INVITE_TTL);
        let header =
            RecordHeader { kind: SharedKind::PairingInvite, id: &invite.invite_id, tag: vault, replaces: 0, expires };
        Ok(self.write_record(header, &vault).await?)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::super::fixture::{Fixture, NOW, parts};
    use super::*;

    fn body(invite: &str, vault: &str) -> Vec<u8> {
        json!({"invite_id": invite, "vault_id": vault}).to_string().into_bytes()
    }

    #[tokio::test]
    async fn an_invite_is_known_on_every_node_until_it_ends() {
        let fixture = Fixture::new();
        let answer = fixture.pairing.register_invite(&body("inv_1", "vault_demo01"), NOW).await;
        assert_eq!(parts(&answer), (200, json!({"success": true})));
        let other = fixture.another();
        assert_eq!(other.vault_of_invite("inv_1", NOW).await.unwrap(), Some("vault_demo01".into()));
        assert_eq!(other.vault_of_invite("inv_1", NOW.plus(INVITE_TTL)).await.unwrap(), None);
    }

    #[tokio::test]
    async fn each_refusal_has_its_own_answer() {
        let fixture = Fixture::new();
        let register = |body: Vec<u8>| async move { parts(&Fixture::new().pairing.register_invite(&body, NOW).await) };
        assert_eq!(register(b"{}".to_vec()).await, (400, json!({"error": "Missing invite_id or vault_id"})));
        let (status, answer) = register(body("inv_1", "vault_away")).await;
        assert_eq!(status, 401);
        assert!(answer["error"].as_str().unwrap().starts_with("vault_id is not connected; "));
        fixture.records.broken.store(true, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(fixture.pairing.register_invite(&body("inv_1", "vault_demo01"), NOW).await.status, 503);
    }

    #[tokio::test]
    async fn an_invite_stays_with_the_vault_that_it_was_registered_for() {
        let fixture = Fixture::new();
        fixture.vaults.connected.lock().push("vault_evil".into());
        for (vault, status) in [("vault_demo01", 200), ("vault_evil", 409), ("vault_demo01", 200)] {
            assert_eq!(fixture.pairing.register_invite(&body("inv_1", vault), NOW).await.status, status);
        }
    }

    #[tokio::test]
    async fn a_vault_has_a_limit_of_invites() {
        let fixture = Fixture::new();
        for n in 0..MAX_VAULT_INVITES {
            let answer = fixture.pairing.register_invite(&body(&format!("inv_{n}"), "vault_demo01"), NOW).await;
            assert_eq!(answer.status, 200);
        }
        let one_more = body("inv_more", "vault_demo01");
        assert_eq!(fixture.pairing.register_invite(&one_more, NOW).await.status, 429);
        assert_eq!(fixture.pairing.register_invite(&one_more, NOW.plus(INVITE_TTL)).await.status, 200);
    }

    #[tokio::test]
    async fn one_address_cannot_use_up_the_limit_of_a_vault() {
        let fixture = Fixture::new();
        let register = async |last: u8, number: usize| {
            let pairing = fixture.pairing.for_client(IpAddr::from([192, 0, 2, last]).into());
            pairing.register_invite(&body(&format!("inv_{last}_{number}"), "vault_demo01"), NOW).await.status
        };
        for number in 0..MAX_VAULT_INVITES / 2 {
            assert_eq!(register(1, number).await, 200);
        }
        assert_eq!(register(1, MAX_VAULT_INVITES).await, 429);
        assert_eq!(register(2, 0).await, 200);
    }
}
