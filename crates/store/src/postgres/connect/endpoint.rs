//! One address of one host of the URL. The addresses of a name may belong to different servers, as with a headless
//! Service of Kubernetes, so the node chooses among addresses and not among names.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// A TCP address or Unix socket at which a server may listen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::postgres) enum Endpoint {
    /// The server's certificate must be valid for `name`.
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
