//! Push tokens of a vault's phones, all in one record that merges by entry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;

use super::{Pairing, PairingError, PairingResponse};
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::SharedKind;
use waystation_cluster::replicated_records::lists::{Entry, List, StoredToken};
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_wire::dcp::push_token::PushToken;
use waystation_wire::dcp::registration::{ProofRequired, Verified};
use waystation_wire::dcp::time;

/// How long a token is kept after its last registration.
pub const PUSH_TOKEN_TTL: Duration = Duration::from_secs(90 * 24 * 3600);

/// Most tokens of one vault; the one with the oldest registration is replaced.
pub const MAX_PUSH_TOKENS: usize = StoredToken::MAX;

impl Pairing {
    /// Parses the body of POST `/v1/devices/push-token`. The caller then checks the proof in it.
    ///
    /// # Errors
    /// The response, if the body is invalid.
    pub fn read_push_token(body: &[u8]) -> Result<PushToken, PairingResponse> {
        PushToken::parse(body).map_err(|error| PairingResponse::error(400, &error.to_string()))
    }

    /// Stores the token for the vault that was proven.
    pub async fn register_push_token(&self, proof: &Verified, token: &PushToken, now: Millis) -> PairingResponse {
        if proof.vault_id != token.vault_id {
            return PairingResponse::with(401, &json!({"error": ProofRequired.to_string()}));
        }
        match self.store_push_token(token, now).await {
            Ok(()) => PairingResponse::ok(&json!({
                "success": true,
                "vault_id": token.vault_id.as_str(),
                "platform": token.platform,
                "updated_at": time::format(now),
            })),
            Err(error) => error.into(),
        }
    }

    /// The push tokens of a vault, the latest registration first.
    ///
    /// # Errors
    /// [`PairingError`].
    pub async fn push_tokens(&self, vault: &VaultId, now: Millis) -> Result<Vec<String>, PairingError> {
        Ok(self.stored_push_tokens(vault, now).await?.0.into_iter().map(|kept| kept.token).collect())
    }

    /// Deletes a token that the push service has reported as invalid, unless a phone has registered it again since
    /// `sent`.
    ///
    /// # Errors
    /// [`PairingError`].
    pub async fn forget_push_token(
        &self,
        vault: &VaultId,
        token: &str,
        sent: Millis,
        now: Millis,
    ) -> Result<(), PairingError> {
        let (mut kept, record) = self.stored_push_tokens(vault, now).await?;
        if kept.extract_if(.., |kept| kept.token == token && kept.updated_at <= sent.0).count() == 0 {
            return Ok(());
        }
        self.replace_push_tokens(record, kept).await
    }

    async fn store_push_token(&self, token: &PushToken, now: Millis) -> Result<(), PairingError> {
        let (mut kept, record) = self.stored_push_tokens(&token.vault_id, now).await?;
        let is_new = kept.iter().all(|known| known.token != token.token);
        let PushToken { token, platform, device_id, .. } = token.clone();
        let new = StoredToken { token, platform, device_id, updated_at: now.0, history: None };
        kept.retain(|known| !known.excludes(&new));
        kept.insert(0, new);
        kept.truncate(MAX_PUSH_TOKENS);
        self.replace_push_tokens(SharedRecord { expires_ms: now.plus(PUSH_TOKEN_TTL).0, ..record }, kept).await?;
        self.inner.push_tokens.fetch_add(u64::from(is_new), Ordering::Relaxed);
        Ok(())
    }

    async fn replace_push_tokens(&self, record: SharedRecord, tokens: Vec<StoredToken>) -> Result<(), PairingError> {
        let (value, version) = (List::of(&record).replace(tokens), self.records().next_version(record.version));
        Ok(self.records().store(SharedRecord { value, version, ..record }).await?)
    }

    /// Returns the tokens that have not expired, and their record, which is empty if the vault has none.
    async fn stored_push_tokens(
        &self,
        vault: &VaultId,
        now: Millis,
    ) -> Result<(Vec<StoredToken>, SharedRecord), PairingError> {
        let (kind, id) = (SharedKind::PushTokens, vault.as_str());
        let empty = || SharedRecord { kind: kind.into(), id: id.to_owned(), ..SharedRecord::default() };
        let record = self.records().fetch(kind, id).await?.unwrap_or_else(empty);
        let mut tokens = List::<StoredToken>::of(&record).entries;
        tokens.retain(|kept| now.since(Millis(kept.updated_at)) < PUSH_TOKEN_TTL);
        Ok((tokens, record))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::fixture::{Fixture, NOW, key, parts};
    use super::*;

    fn proof(vault: &str) -> Verified {
        Verified {
            vault_id: vault.into(),
            signing_key: key().public_key(),
            signed_at: NOW,
            nonce: vec![0; 32],
            deduplicates: false,
        }
    }

    async fn register(pairing: &Pairing, token: &str, device: Option<&str>, now: Millis) -> (u16, Value) {
        let token = format!("ExpoPushToken[{token}]");
        let body = json!({"vault_id": "vault_demo01", "token": token, "platform": "ios", "device_id": device});
        let token = Pairing::read_push_token(body.to_string().as_bytes()).unwrap();
        parts(&pairing.register_push_token(&proof("vault_demo01"), &token, now).await)
    }

    async fn tokens(pairing: &Pairing, now: Millis) -> Vec<String> {
        pairing.push_tokens(&"vault_demo01".into(), now).await.unwrap()
    }

    #[tokio::test]
    async fn a_token_is_known_on_every_node_for_ninety_days() {
        let fixture = Fixture::new();
        let answer = register(&fixture.pairing, "a", None, NOW).await;
        let expected = json!({
            "success": true,
            "vault_id": "vault_demo01",
            "platform": "ios",
            "updated_at": "2026-01-02T03:04:05.700Z",
        });
        assert_eq!(answer, (200, expected));
        assert_eq!(tokens(&fixture.another(), NOW).await, ["ExpoPushToken[a]"]);
        register(&fixture.another(), "b", None, NOW.plus(PUSH_TOKEN_TTL / 2)).await;
        assert_eq!(tokens(&fixture.pairing, NOW.plus(PUSH_TOKEN_TTL)).await, ["ExpoPushToken[b]"]);
    }

    #[tokio::test]
    async fn a_token_of_no_phone_is_forgotten_until_it_is_registered_again() {
        let fixture = Fixture::new();
        for token in ["gone", "there"] {
            register(&fixture.pairing, token, None, NOW).await;
        }
        let vault = "vault_demo01".into();
        let forget = |sent| fixture.pairing.forget_push_token(&vault, "ExpoPushToken[gone]", sent, sent);
        forget(NOW).await.unwrap();
        assert_eq!(tokens(&fixture.another(), NOW).await, ["ExpoPushToken[there]"]);
        let later = NOW.plus(Duration::from_secs(1));
        register(&fixture.another(), "gone", None, later).await;
        forget(NOW).await.unwrap();
        assert_eq!(tokens(&fixture.pairing, later).await, ["ExpoPushToken[gone]", "ExpoPushToken[there]"]);
    }

    #[tokio::test]
    async fn each_refusal_has_its_own_answer() {
        let read = |body: &[u8]| Pairing::read_push_token(body).map_err(|refused| parts(&refused));
        assert_eq!(read(b"{}"), Err((400, json!({"error": "Missing vault_id or token"}))));
        let other = json!({"vault_id": "v", "token": "fcm:abc"}).to_string();
        assert_eq!(read(other.as_bytes()), Err((400, json!({"error": "Unsupported push token format"}))));
        let good = read(json!({"vault_id": "v", "token": "ExpoPushToken[a]"}).to_string().as_bytes()).unwrap();
        let refused = Fixture::new().pairing.register_push_token(&proof("vault_other"), &good, NOW).await;
        assert_eq!(parts(&refused), (401, json!({"error": "A signed proof of vault ownership is required"})));
    }

    #[tokio::test]
    async fn a_vault_keeps_its_newest_tokens_and_a_device_one() {
        let fixture = Fixture::new();
        register(&fixture.pairing, "old", Some("phone"), NOW).await;
        register(&fixture.pairing, "new", Some("phone"), NOW).await;
        register(&fixture.pairing, "new", Some("phone"), NOW).await;
        assert_eq!(tokens(&fixture.pairing, NOW).await, ["ExpoPushToken[new]"]);
        for n in 0..MAX_PUSH_TOKENS {
            register(&fixture.pairing, &n.to_string(), None, NOW).await;
        }
        let kept = tokens(&fixture.pairing, NOW).await;
        assert_eq!((kept.len(), kept[0].as_str()), (MAX_PUSH_TOKENS, "ExpoPushToken[7]"));
        assert!(!kept.contains(&"ExpoPushToken[new]".to_owned()));
        assert_eq!(fixture.pairing.stats(NOW).push_tokens, 10);
    }
}
