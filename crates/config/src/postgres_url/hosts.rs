//! The servers of a URL, from the lists `host`, `hostaddr` and `port`.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use super::error::PostgresUrlError;
use super::names::Given;
use crate::parse;

const DEFAULT_PORT: u16 = 5432;

/// The folder in which libpq looks for a socket on Debian and Red Hat, if no host is given.
const DEFAULT_FOLDER: &str = "/var/run/postgresql";

/// Hosts are tried in turn, so their number limits the time that connecting takes.
const MAX_HOSTS: usize = 16;

/// One server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    Tcp {
        /// A host name or an IP address, which the server's certificate must have.
        name: String,
        /// The address to connect to; `None`: the name is looked up.
        address: Option<IpAddr>,
        port: u16,
    },
    /// The path of a Unix socket.
    Unix(PathBuf),
}

impl Host {
    /// Reads the servers in their order; there is one at least. A single port counts for all.
    pub(super) fn all(given: &Given) -> Result<Vec<Self>, PostgresUrlError> {
        let list = |name| given.text(name).map_or_else(Vec::new, |list| list.split(',').map(str::trim).collect());
        let names = list("host");
        let addresses = list("hostaddr");
        let ports = list("port");
        let count = names.len().max(addresses.len()).max(1);
        if count > MAX_HOSTS {
            return Err(PostgresUrlError::new(format!("there are more than {MAX_HOSTS} hosts")));
        }
        if [names.len(), addresses.len()].iter().any(|length| ![0, count].contains(length))
            || ![0, 1, count].contains(&ports.len())
        {
            return Err(PostgresUrlError::new("the lists host, hostaddr and port differ in length"));
        }
        let host = |index: usize| {
            let port = ports.get(index).or(ports.first());
            let [name, address, port] = [names.get(index), addresses.get(index), port].map(|item| *item.unwrap_or(&""));
            Self::new(name, address, port)
        };
        (0..count).map(host).collect()
    }

    fn new(name: &str, address: &str, port: &str) -> Result<Self, PostgresUrlError> {
        let port = if port.is_empty() { Some(DEFAULT_PORT) } else { parse::port(port).filter(|port| *port > 0) };
        let port = port.ok_or_else(|| PostgresUrlError::value("a port", "a number from 1 to 65535"))?;
        if address.is_empty() && (name.is_empty() || name.starts_with('/')) {
            let folder = PathBuf::from(if name.is_empty() { DEFAULT_FOLDER } else { name });
            return Ok(Self::Unix(folder.join(format!(".s.PGSQL.{port}"))));
        }
        let parsed = (!address.is_empty()).then(|| address.parse()).transpose();
        let parsed = parsed.map_err(|_| PostgresUrlError::value("hostaddr", "an IP address"))?;
        let name = if name.is_empty() { address } else { name };
        let name = name.parse().ok().map(|ip: IpAddr| ip.to_string()).or_else(|| parse::host(name));
        let name = name
            .ok_or_else(|| PostgresUrlError::value("a host", "a name, an IP address or the folder of a Unix socket"))?;
        Ok(Self::Tcp { name, address: parsed, port })
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { name, port, .. } if name.contains(':') => write!(f, "[{name}]:{port}"),
            Self::Tcp { name, port, .. } => write!(f, "{name}:{port}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}
