//! The URL of a PostgreSQL database, which never prints its password.
//!
//! `syntax` splits it into names and values, `names` knows which parameters exist, and `parameters`, `hosts` and `tls`
//! give them libpq's meaning.
//!
//! The parser of tokio-postgres would not do, because it refuses URLs that providers hand out: it knows neither
//! `sslmode=verify-full` nor `sslrootcert`.

mod error;
mod hosts;
mod names;
mod parameters;
mod syntax;
mod tls;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

pub use error::PostgresUrlError;
pub use hosts::Host;
pub(super) use names::VARIABLES;
pub use parameters::{ChannelBinding, Parameters};
pub use tls::{Roots, SslMode, Tls};

use waystation_security::reload::{Reload, Reloaded};

/// A parsed connection string of libpq, as a URL or as `name=value` pairs. It prints its user, hosts and database only.
#[derive(Clone)]
pub struct PostgresUrl(Source);

#[derive(Clone)]
enum Source {
    Fixed(Arc<Parameters>),
    File(Reloaded<Parameters>),
}

impl PostgresUrl {
    pub(super) fn fixed(parameters: Parameters) -> Self {
        Self(Source::Fixed(Arc::new(parameters)))
    }

    /// Makes a URL that changes with its file.
    pub(super) fn following(file: Reloaded<Parameters>) -> Self {
        Self(Source::File(file))
    }

    /// The file from which the URL is reloaded; `None`: it never changes.
    #[must_use]
    pub fn file(&self) -> Option<Arc<dyn Reload>> {
        match &self.0 {
            Source::Fixed(_) => None,
            Source::File(file) => Some(Arc::new(file.clone())),
        }
    }

    /// The parameters for the next connection.
    #[doc(hidden)]
    pub fn current(&self) -> Arc<Parameters> {
        match &self.0 {
            Source::Fixed(parameters) => parameters.clone(),
            Source::File(file) => file.current(),
        }
    }
}

/// Checks the syntax and the names of the parameters. Their values may need others from the environment.
pub(super) fn check_syntax(text: &str) -> Result<(), PostgresUrlError> {
    syntax::split(text).map(drop)
}

impl FromStr for PostgresUrl {
    type Err = PostgresUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Parameters::parse(text.trim(), &[]).map(Self::fixed)
    }
}

impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parameters = self.current();
        let user = parameters.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let hosts: Vec<_> = parameters.hosts.iter().map(ToString::to_string).collect();
        write!(f, "postgres://{user}{}/{}", hosts.join(","), parameters.database.as_deref().unwrap_or_default())
    }
}

impl fmt::Debug for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostgresUrl({self})")
    }
}

#[cfg(test)]
mod tests;
