//! One address of one host of the URL. The addresses of a name may lead to different servers, as those of a headless
//! Service do, so the node chooses among addresses and not among names.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// A place at which a server may listen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store::postgres) enum Endpoint {
    /// `name` is what the server's certificate must have.
    Tcp {
        name: String,
        address: SocketAddr,
    },
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { name, address } if name.parse::<IpAddr>().is_ok() => write!(f, "{address}"),
            Self::Tcp { name, address } => write!(f, "{name}:{} ({})", address.port(), address.ip()),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}
