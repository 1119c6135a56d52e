//! `waystation token`: signs a token with the secret of the nodes, or says whether their settings admit one.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use clap::{Args, Subcommand};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::json;

use super::{Failure, block_on};
use crate::config::{Config, Sources, TokenSettings, seconds, unquoted};
use crate::domain::text::excerpt;
use crate::edge::auth::policy::MAX_SUBJECT_BYTES;
use crate::edge::auth::{self, bearer};
use crate::observe::refusals::Refusal;
use crate::runtime::time;
use crate::security::file;

/// The longest lifetime of a token or a message, in seconds: a hundred years.
const MAX_TTL_SECS: u64 = 36_500 * 86_400;

/// Most bytes that are read for a token, which is far more than a token may have.
pub(super) const MAX_INPUT_BYTES: u64 = 1 << 20;

/// The arguments of `waystation token`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub(super) struct TokenArgs {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    /// The user to admit. Per-user limits are counted under this name
    #[arg(long, value_name = "NAME", value_parser = subject, required = true)]
    subject: Option<String>,
    /// How long the token is valid, such as 15m, 12h or 365d. You can revoke it only by replacing the secret
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = ttl)]
    ttl: u64,
    /// Read the settings from this TOML file [env: RELAY_CONFIG]
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Read a token from standard input, and say whether these settings admit it.
    ///
    /// Fetches the provider's keys as a node does. If the token is refused, prints every claim that differs from its
    /// setting, and exits with code 1.
    Check,
}

impl TokenArgs {
    pub(super) fn run(self, environment: BTreeMap<String, OsString>) -> Result<(), Failure> {
        let sources = Sources::new(self.config.clone(), environment, BTreeMap::new());
        match self.command {
            Some(TokenCommand::Check) => check(&sources),
            None => self.sign(&sources),
        }
    }

    fn sign(self, sources: &Sources) -> Result<(), Failure> {
        let TokenSettings { secret, audience, issuer } = Config::for_tokens(sources)?;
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

fn check(sources: &Sources) -> Result<(), Failure> {
    let (config, outbound) = Config::for_admission(sources)?;
    let config = config.context(
        "admission is off with these settings, so a node would admit everybody and check no token: set \
         RELAY_AUTH_ISSUER or RELAY_AUTH_SECRET as on your nodes",
    )?;
    let token = read_token()?;
    match block_on(async { Ok(auth::check(&token, &config, &outbound).await) })? {
        Ok(verified) => {
            let left = verified.expires.since(time::now()).as_secs();
            say!(
                "admitted: the subject is \"{}\", and the token expires in {left} seconds",
                excerpt(&verified.subject)
            );
            Ok(())
        }
        Err(faults) => {
            let lines = faults.iter().map(|fault| format!("\n{}: {}", fault.refusal.label(), fault.explanation));
            Err(anyhow!("these settings refuse the token{}", String::from_iter(lines)).into())
        }
    }
}

fn read_token() -> anyhow::Result<String> {
    if std::io::stdin().is_terminal() {
        eprintln!("Paste the token, then press Enter and Ctrl-D.");
    }
    let mut bytes = Vec::new();
    std::io::stdin().take(MAX_INPUT_BYTES).read_to_end(&mut bytes).context("cannot read standard input")?;
    let token = as_pasted(bytes);
    ensure!(!token.is_empty(), "there is no token on standard input");
    Ok(token)
}

/// Returns the token in a text as people paste it: in quotes, wrapped into lines, or as the whole header of a request.
pub(super) fn as_pasted(bytes: Vec<u8>) -> String {
    let input = String::from_utf8_lossy(&file::in_utf8(bytes)).into_owned();
    let text = unquoted(&input);
    let header = text.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    let credentials = header.map_or(text, |(_, value)| value.trim());
    bearer(credentials).unwrap_or(credentials).split_whitespace().collect()
}

fn subject(text: &str) -> Result<String, String> {
    let fits = (1..=MAX_SUBJECT_BYTES).contains(&text.len());
    fits.then(|| text.to_owned()).ok_or_else(|| format!("give a name of 1 to {MAX_SUBJECT_BYTES} bytes"))
}

/// Parses the lifetime of a token or a message, in seconds.
pub(super) fn ttl(text: &str) -> Result<u64, &'static str> {
    let ttl = seconds(text).filter(|ttl| (1..=MAX_TTL_SECS).contains(ttl));
    ttl.ok_or("give a time from 1s to 36500d, such as 15m, 12h or 30d")
}
