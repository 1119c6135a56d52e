//! `waystation token`: signs a token with the secret of the nodes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::json;

use super::Failure;
use crate::config::{Config, Sources, TokenSettings, seconds};
use crate::edge::auth::token::MAX_SUBJECT_BYTES;
use crate::runtime::time;

/// The longest lifetime of a token, in seconds: a hundred years.
const MAX_TTL_SECS: u64 = 36_500 * 86_400;

/// The arguments of `waystation token`.
#[derive(Debug, Args)]
pub(super) struct TokenArgs {
    /// The user to admit. Per-user limits are counted under this name
    #[arg(long, value_name = "NAME", value_parser = subject)]
    subject: String,
    /// How long the token is valid, such as 15m, 12h or 365d. You can revoke it only by replacing the secret
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = ttl)]
    ttl: u64,
    /// Read the secret, the audience and the issuer from this TOML file [env: RELAY_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl TokenArgs {
    pub(super) fn print(self, environment: BTreeMap<String, OsString>) -> Result<(), Failure> {
        let sources = Sources::new(self.config, environment, BTreeMap::new());
        let TokenSettings { secret, audience, issuer } = Config::for_tokens(&sources)?;
        let now = time::now().0 / 1000;
        let mut claims = json!({"sub": self.subject, "iat": now, "exp": now + self.ttl});
        for (name, value) in [("aud", audience), ("iss", issuer)] {
            if let Some(value) = value {
                claims[name] = value.into();
            }
        }
        let token = EncodingKey::from_secret(secret.expose())
            .and_then(|key| jsonwebtoken::encode(&Header::default(), &claims, &key))
            .context("cannot sign the token")?;
        say!("{token}");
        Ok(())
    }
}

fn subject(text: &str) -> Result<String, String> {
    let fits = (1..=MAX_SUBJECT_BYTES).contains(&text.len());
    fits.then(|| text.to_owned()).ok_or_else(|| format!("give a name of 1 to {MAX_SUBJECT_BYTES} bytes"))
}

fn ttl(text: &str) -> Result<u64, &'static str> {
    let ttl = seconds(text).filter(|ttl| (1..=MAX_TTL_SECS).contains(ttl));
    ttl.ok_or("give a time from 1s to 36500d, such as 15m, 12h or 30d")
}
