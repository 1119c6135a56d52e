//! Configures TLS from the files that a URL names.

use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::parse_x509_certificate;

use super::error::ConnectError;
use super::verifier::{Trust, Verifier};
use waystation_config::postgres_url::{Roots, SslMode, Tls};
use waystation_crypto::pem;
use waystation_outbound::{public_roots, system_roots};
use waystation_platform::{file, process_environment};

/// Limit of the size of a file, in bytes. All public authorities together take a quarter of that.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Servers demand this protocol name in a handshake that begins directly.
const ALPN: &[u8] = b"postgresql";

/// Reads the files, and so blocks. Returns `None` if TLS is turned off.
pub(super) fn client_config(tls: &Tls) -> Result<Option<ClientConfig>, ConnectError> {
    if tls.mode == SslMode::Disable {
        return Ok(None);
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let trust = match &tls.roots {
        None => None,
        Some(Roots::System) => Some(system_trust()?),
        Some(Roots::File(path)) => Some(own_roots(path)?),
    };
    let verifier = Verifier::new(trust, tls.mode == SslMode::VerifyFull, provider.signature_verification_algorithms);
    let versions = [&TLS13, &TLS12];
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(if tls.needs_tls13 { &versions[..1] } else { &versions })
        .map_err(|error| ConnectError::tls(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &tls.identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(certificate, key, &provider)?)))
        }
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.enable_sni = tls.sends_name;
    config.resumption = Resumption::disabled();
    Ok(Some(config))
}

fn certificates(parameter: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, ConnectError> {
    let read = file::read(path, MAX_FILE_BYTES).and_then(|bytes| pem::certificates(&bytes));
    read.map_err(|reason| ConnectError::file(parameter, path, &reason))
}

fn own_roots(path: &Path) -> Result<Trust, ConnectError> {
    let own = certificates("sslrootcert", path)?;
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(own.iter().cloned()).0 == 0 {
        return Err(ConnectError::file("sslrootcert", path, "holds no certificate that can be used"));
    }
    Ok(Trust { roots, own })
}

/// Reads the authorities where OpenSSL finds them. A system without any gets those of Mozilla's root programme.
fn system_trust() -> Result<Trust, ConnectError> {
    let environment = process_environment();
    let roots = match (system_roots(&environment), environment.get("SSL_CERT_FILE")) {
        (roots, _) if !roots.is_empty() => roots,
        // The variable may be meant to narrow the trust, so this reports why its file is unusable.
        (_, Some(path)) if !path.is_empty() => own_roots(path.as_ref())?.roots,
        _ => public_roots(&environment),
    };
    Ok(Trust { roots, own: Vec::new() })
}

/// Reads the client's certificate and key. rustls would compare them too, but cannot read X.509 v1.
fn identity(certificate: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, ConnectError> {
    let chain = certificates("sslcert", certificate)?;
    let unusable = |reason: &str| ConnectError::file("sslkey", key, reason);
    let bytes = file::read(key, MAX_FILE_BYTES).map_err(|reason| unusable(&reason))?;
    let der = PrivateKeyDer::from_pem_slice(&bytes).ok().or_else(|| PrivateKeyDer::try_from(bytes).ok());
    let der = der.ok_or_else(|| unusable("holds no private key without a passphrase"))?;
    let key = provider.key_provider.load_private_key(der).map_err(|error| unusable(&error.to_string()))?;
    let certified = chain.first().and_then(|der| parse_x509_certificate(der).ok());
    if certified.zip(key.public_key()).is_some_and(|((_, certified), own)| certified.public_key().raw != own.as_ref()) {
        return Err(unusable("is not the key of sslcert"));
    }
    Ok(CertifiedKey::new(chain, key))
}
