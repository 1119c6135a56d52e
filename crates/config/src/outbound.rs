//! The rules for outgoing calls: the certificate authorities that are trusted, and the proxy.

use std::path::Path;
use std::sync::Arc;

use rustls::RootCertStore;

use super::error::ConfigError;
use super::parse;
use super::sources::Sources;
use super::spelling::unquoted;
use super::table::OUTBOUND_CA_FILE;
use super::values::Values;
use crate::security::outbound::{Outbound, Proxy, public_roots};
use crate::security::{file, pem};

/// Limit of the size of the operator's bundle, in bytes. The public authorities take a quarter of that, so a longer
/// file was named by mistake.
const MAX_BUNDLE_BYTES: u64 = 1024 * 1024;

/// Reads the authorities: Mozilla's root programme, and every certificate in the PEM file `RELAY_OUTBOUND_CA_FILE`.
pub(super) fn roots(values: &Values) -> Result<Arc<RootCertStore>, ConfigError> {
    let mut roots = public_roots();
    if let Some(path) = values.optional(&OUTBOUND_CA_FILE, parse::path)? {
        add(&mut roots, &path).map_err(|reason| ConfigError::named_file(OUTBOUND_CA_FILE.name, &path, reason))?;
    }
    Ok(Arc::new(roots))
}

/// Returns the rules for a command that connects to a relay: the public authorities, those in `bundle`, and the proxy.
pub(crate) fn client_outbound(sources: &Sources, bundle: Option<&Path>) -> Result<Outbound, String> {
    let mut roots = public_roots();
    bundle.map(|bundle| add(&mut roots, bundle)).transpose()?;
    Ok(Outbound { roots: Arc::new(roots), proxy: proxy(sources) })
}

fn add(roots: &mut RootCertStore, bundle: &Path) -> Result<(), String> {
    let bundle = file::read(bundle, MAX_BUNDLE_BYTES)?;
    for (index, certificate) in pem::certificates(&bundle)?.into_iter().enumerate() {
        roots.add(certificate).map_err(|error| format!("certificate {} cannot be used: {error}", index + 1))?;
    }
    Ok(())
}

/// Warns if `HTTPS_PROXY` names a proxy that the node cannot use, such as a SOCKS proxy. The node then connects
/// directly instead of failing, because the variable is meant for all programs on the machine.
pub(super) fn unusable_proxy(sources: &Sources) -> Option<String> {
    (variable(sources, "HTTPS_PROXY").is_some() && proxy(sources).is_none())
        .then(|| "HTTPS_PROXY is no http:// or https:// URL, so other servers are called directly".to_owned())
}

pub(super) fn proxy(sources: &Sources) -> Option<Arc<Proxy>> {
    Proxy::parse(variable(sources, "HTTPS_PROXY")?, variable(sources, "NO_PROXY").unwrap_or_default()).map(Arc::new)
}

/// Reads an environment variable whose name may also be in lower case.
fn variable<'a>(sources: &'a Sources, name: &str) -> Option<&'a str> {
    let value = |name: &str| Some(unquoted(sources.environment.get(name)?.to_str()?)).filter(|text| !text.is_empty());
    value(name).or_else(|| value(&name.to_ascii_lowercase()))
}
