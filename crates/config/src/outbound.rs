//! The rules for outgoing calls: the certificate authorities that are trusted, and the proxy.

use std::sync::Arc;

use rustls::RootCertStore;

use super::error::ConfigError;
use super::parse;
use super::sources::Sources;
use super::table::OUTBOUND_CA_FILE;
use super::values::Values;
use waystation_outbound::{Proxy, add_roots, public_roots};

/// Reads the authorities: the public ones, the machine's, and those in the PEM file `RELAY_OUTBOUND_CA_FILE`.
pub(super) fn roots(values: &Values, sources: &Sources) -> Result<Arc<RootCertStore>, ConfigError> {
    let mut roots = public_roots(&sources.environment);
    if let Some(path) = values.optional(&OUTBOUND_CA_FILE, parse::path)? {
        add_roots(&mut roots, &path).map_err(|reason| ConfigError::named_file(OUTBOUND_CA_FILE.name, &path, reason))?;
    }
    Ok(Arc::new(roots))
}

/// Warns if `HTTPS_PROXY` names a proxy that the node cannot use, such as a SOCKS proxy. The node then connects
/// directly instead of failing, because the variable is meant for all programs on the machine.
pub(super) fn unusable_proxy(sources: &Sources) -> Option<String> {
    Proxy::is_unusable(&sources.environment)
        .then(|| "HTTPS_PROXY is no http:// or https:// URL, so other servers are called directly".to_owned())
}
