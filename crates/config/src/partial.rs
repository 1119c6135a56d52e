//! Reads the few settings that a command needs. Such a command must work even if the other settings are invalid.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::values::Values;
use crate::{AuthConfig, Config, ConfigError, ConfigErrors, Sources, TokenSettings};
use crate::{admin, merge, outbound, parse, table};
use waystation_outbound::Outbound;

impl Config {
    /// Returns the address at which a running node with this configuration answers health checks: that of the port for
    /// metrics, or else that for clients. Other settings, and the files that they name, need not be valid: if they have
    /// changed since the start, the node goes on with the old ones. So a settings file that is no TOML counts as empty.
    ///
    /// # Errors
    /// If the settings file cannot be read, or one of the two addresses is invalid.
    #[doc(hidden)]
    pub fn probe_address(sources: &Sources) -> Result<SocketAddr, ConfigErrors> {
        let values = values_of(sources, &[table::LISTEN_ADDR.name, table::METRICS_ADDR.name])?;
        match values.optional_address(&table::METRICS_ADDR) {
            // With port 0 the system chooses the port, which another process cannot know.
            Some(address) if address.port() != 0 => Ok(address),
            _ => Ok(values.address(&table::LISTEN_ADDR)?),
        }
    }

    /// Reads the address of the client port. Other settings may be missing or invalid.
    #[doc(hidden)]
    pub fn client_address(sources: &Sources) -> Result<SocketAddr, ConfigErrors> {
        Ok(values_of(sources, &[table::LISTEN_ADDR.name])?.address(&table::LISTEN_ADDR)?)
    }

    /// Reads the name of the schema in PostgreSQL. Other settings may be missing or invalid.
    #[doc(hidden)]
    pub fn postgres_schema(sources: &Sources) -> Result<String, ConfigErrors> {
        let values = values_of(sources, &[table::POSTGRES_SCHEMA.name])?;
        Ok(values.required(&table::POSTGRES_SCHEMA, parse::schema)?)
    }

    /// Reads the data directory and the directory of backups. Other settings may be missing or invalid: the files with
    /// secrets may exist only while the node runs.
    #[doc(hidden)]
    pub fn directories(sources: &Sources) -> Result<(PathBuf, PathBuf), ConfigErrors> {
        let values = values_of(sources, &[table::DATA_DIR.name, table::BACKUP_DIR.name])?;
        Ok((values.required(&table::DATA_DIR, parse::path)?, admin::backups(&values)?))
    }

    /// Reads what is needed to sign a token. Other settings may be missing or invalid.
    #[doc(hidden)]
    pub fn for_tokens(sources: &Sources) -> Result<TokenSettings, ConfigErrors> {
        let settings = [&table::AUTH_SECRET, &table::AUTH_SECRET_FILE, &table::AUTH_AUDIENCE, &table::AUTH_ISSUER];
        let values = values_of(sources, &settings.map(|setting| setting.name))?;
        TokenSettings::read(&values).map_err(|error| ConfigErrors::explained(error, &values))
    }

    /// Reads what is needed to check a token. Other settings may be missing or invalid.
    #[doc(hidden)]
    pub fn for_admission(sources: &Sources) -> Result<(Option<AuthConfig>, Outbound), ConfigErrors> {
        let names = table::SETTINGS.iter().map(|setting| setting.name).filter(|name| name.starts_with("RELAY_AUTH_"));
        let values = values_of(sources, &Vec::from_iter(names.chain([table::OUTBOUND_CA_FILE.name])))?;
        let explain = |error| ConfigErrors::explained(error, &values);
        let auth = AuthConfig::read(&values).map_err(explain)?;
        Ok((auth, Outbound::new(outbound::roots(&values, sources).map_err(explain)?, &sources.environment)))
    }
}

/// Merges the layers for a command that reads only these settings, and ignores the errors of all others.
fn values_of(sources: &Sources, settings: &[&str]) -> Result<Values, ConfigErrors> {
    let mut errors = Vec::new();
    let layers = sources.layers(&mut errors);
    errors.retain(|error| {
        matches!(error, ConfigError::File { .. }) || error.faulty_setting().is_some_and(|name| settings.contains(&name))
    });
    if errors.is_empty() { Ok(merge(layers, &[])?) } else { Err(errors.into()) }
}
