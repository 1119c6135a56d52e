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
use waystation_config::{Config, Service, Sources, TokenSettings};
use waystation_domain::text::{counted, excerpt};
use waystation_edge::auth;
use waystation_edge::auth::policy::{LIMITS_CLAIM, SERVICES_CLAIM};
use waystation_observe::refusals::Refusal;
use waystation_platform::time;
use waystation_security::subject::MAX_SUBJECT_BYTES;
use waystation_security::subject_limits::SubjectLimits;
use waystation_shell::values::{MAX_INPUT_BYTES, as_pasted, ttl};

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
    /// Make the token good only for these services: any of vault, mailbox, p2p and turn, with commas between
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = service)]
    services: Vec<&'static str>,
    /// Give the user limits of its own, such as connections=5,storage_bytes=1GB. The names are requests_per_minute,
    /// messages_per_minute, connections, storage_bytes, turn_allocations and turn_bytes_per_second. An HTTP post counts
    /// as a request and as a message
    #[arg(long, value_name = "LIST")]
    limits: Option<SubjectLimits>,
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
        let TokenSettings { secret, audience, issuer } = Config::for_tokens(sources).map_err(Failure::usage)?;
        let now = time::now().0 / 1000;
        let mut claims = json!({"sub": self.subject, "iat": now, "exp": now + self.ttl});
        for (name, value) in [("aud", audience), ("iss", issuer)] {
            if let Some(value) = value {
                claims[name] = value.into();
            }
        }
        if !self.services.is_empty() {
            claims[SERVICES_CLAIM] = self.services.into();
        }
        if let Some(limits) = self.limits {
            claims[LIMITS_CLAIM] = limits.members().collect();
        }
        let token = EncodingKey::from_secret(secret.expose())
            .and_then(|key| jsonwebtoken::encode(&Header::default(), &claims, &key))
            .context("cannot sign the token")?;
        say!("{token}");
        Ok(())
    }
}

fn check(sources: &Sources) -> Result<(), Failure> {
    let (config, outbound) = Config::for_admission(sources).map_err(Failure::usage)?;
    let config = config.context(
        "admission is off with these settings, so a node would admit everybody and check no token: set \
         RELAY_AUTH_ISSUER or RELAY_AUTH_SECRET as on your nodes",
    )?;
    let token = read_token()?;
    match block_on(async { Ok(auth::check(&token, &config, &outbound).await) })? {
        Ok(verified) => {
            let left = verified.expires.since(time::now()).as_secs();
            say!(
                "admitted: the subject is \"{}\", and the token expires in {}",
                excerpt(&verified.subject),
                counted(left, "seconds")
            );
            if let Some(services) = verified.services {
                say!("{SERVICES_CLAIM} makes it good only for these services: [{services}]");
            }
            if !verified.limits.is_empty() {
                say!("{LIMITS_CLAIM} gives the subject these limits: {}", verified.limits);
            }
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

fn service(text: &str) -> Result<&'static str, &'static str> {
    Service::parse(text.trim()).map(Service::name).ok_or("give vault, mailbox, p2p or turn")
}

fn subject(text: &str) -> Result<String, String> {
    let fits = (1..=MAX_SUBJECT_BYTES).contains(&text.len());
    fits.then(|| text.to_owned()).ok_or_else(|| format!("give a name of 1 to {MAX_SUBJECT_BYTES} bytes"))
}
