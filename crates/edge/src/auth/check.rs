//! Checks a single token without a running node, for `waystation token check`.

use std::sync::Arc;

use super::key_fetcher::KeyFetcher;
use super::policy::{Policy, Verified};
use super::refusal::{AuthRefusal, Fault};
use super::token::Token;
use waystation_config::{AuthConfig, Issuer};
use waystation_outbound::Outbound;
use waystation_platform::time;
use waystation_security::jwk_set::JwkSet;

/// Fetches the keys of the token's issuer, and verifies the token as a node would.
///
/// # Errors
/// Every fault that the token has.
pub async fn check(token: &str, config: &AuthConfig, outbound: &Outbound) -> Result<Verified, Vec<Fault>> {
    let token = Token::parse(token).map_err(|fault| vec![fault])?;
    let policy = Policy::new(config);
    let issuer = &policy.issuers[policy.signer(&token)];
    let fetched = if token.needs_public_key() { public_keys(issuer, config, outbound).await } else { Ok(None) };
    let keys = fetched.clone().unwrap_or_else(|_| Some(Arc::default()));
    let with_cause = |fault: Fault| match &fetched {
        Err(cause) if fault.refusal == AuthRefusal::UnknownKey => AuthRefusal::KeysUnavailable.because(cause),
        _ => fault,
    };
    let verified = policy.verify(&token, keys.as_deref(), time::now());
    verified.map_err(|rejected| rejected.faults.into_iter().map(with_cause).collect())
}

/// Fetches the issuer's keys from its server, or takes them from its file. Returns `None` if it has neither.
async fn public_keys(issuer: &Issuer, config: &AuthConfig, outbound: &Outbound) -> Result<Option<Arc<JwkSet>>, String> {
    match KeyFetcher::new(issuer, config, outbound).map_err(|error| error.to_string())? {
        Some(fetcher) => Ok(Some(Arc::new(fetcher.fetch().await?))),
        None => Ok(issuer.keys_in_file()),
    }
}
