//! The certificate authorities for outgoing calls. Links and the admin port have their own, and never use these.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::LazyLock;

use rustls::RootCertStore;
use rustls_native_certs::load_certs_from_paths;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use waystation_crypto::pem;
use waystation_platform::{CA_BUNDLES, file};

/// Limit of the size of the operator's bundle, in bytes. The public authorities take a quarter of that, so a longer
/// file was named by mistake.
pub const MAX_BUNDLE_BYTES: u64 = 1024 * 1024;

/// The places in which the system keeps its authorities.
struct SystemPaths {
    directory: Option<&'static str>,
    bundles: &'static [&'static str],
}

impl SystemPaths {
    /// Only Unix has any. On Windows, `/etc` would be `C:\etc`, which every user may create.
    fn of(family: &str) -> Self {
        match family {
            "unix" => Self { directory: Some("/etc/ssl/certs"), bundles: CA_BUNDLES },
            _ => Self { directory: None, bundles: &[] },
        }
    }
}

/// Returns the authorities of Mozilla's root programme, of the system, and of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
#[must_use]
pub fn public_roots(environment: &BTreeMap<String, OsString>) -> RootCertStore {
    static SYSTEM: LazyLock<RootCertStore> = LazyLock::new(|| system_roots(&BTreeMap::new()));
    let mut roots = [webpki_roots::TLS_SERVER_ROOTS, &SYSTEM.roots].concat();
    if environment.keys().any(|name| name.starts_with("SSL_CERT_")) {
        roots.extend(system_roots(environment).roots);
    }
    // A directory has no order, and ACME takes a fingerprint of this list.
    roots.sort_by(|a, b| a.subject_public_key_info.cmp(&b.subject_public_key_info));
    roots.dedup();
    RootCertStore { roots }
}

/// Reads `SSL_CERT_FILE` or else the system's bundle, and the directories in `SSL_CERT_DIR` or else the usual one.
/// Unusable files and certificates are skipped, because they are meant for all programs on the machine.
#[must_use]
pub fn system_roots(environment: &BTreeMap<String, OsString>) -> RootCertStore {
    roots_in(&SystemPaths::of(std::env::consts::FAMILY), environment)
}

fn roots_in(system: &SystemPaths, environment: &BTreeMap<String, OsString>) -> RootCertStore {
    let named = |name: &str| environment.get(name).filter(|value| !value.is_empty()).map(Path::new);
    let mut roots = RootCertStore::empty();
    // The paths are given, because `load_native_certs` leaves out both defaults as soon as one variable is set.
    let directories = named("SSL_CERT_DIR").or(system.directory.map(Path::new));
    for directory in directories.into_iter().flat_map(std::env::split_paths) {
        roots.add_parsable_certificates(load_certs_from_paths(None, Some(&directory)).certs);
    }
    let bundle = match named("SSL_CERT_FILE") {
        // Like any file of the operator, this one may be a pipe or come from Windows.
        Some(path) => {
            let text = file::read(path, 8 * MAX_BUNDLE_BYTES).unwrap_or_default();
            CertificateDer::pem_reader_iter(text.as_slice()).flatten().collect()
        }
        None => load_certs_from_paths(system.bundles.iter().map(Path::new).find(|path| path.exists()), None).certs,
    };
    roots.add_parsable_certificates(bundle);
    roots
}

/// Adds the certificate authorities in the PEM file `bundle` to `roots`.
///
/// # Errors
/// A description of why the file cannot be used.
pub fn add_roots(roots: &mut RootCertStore, bundle: &Path) -> Result<(), String> {
    add_pem_roots(roots, &file::read(bundle, MAX_BUNDLE_BYTES)?)
}

/// Like [`add_roots`], with the contents of the file.
///
/// # Errors
/// A description of why they cannot be used.
pub fn add_pem_roots(roots: &mut RootCertStore, bundle: &[u8]) -> Result<(), String> {
    for (index, certificate) in pem::certificates(bundle)?.into_iter().enumerate() {
        roots.add(certificate).map_err(|error| format!("certificate {} cannot be used: {error}", index + 1))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_add_to_the_authorities_of_the_system_and_of_mozilla() {
        let system = system_roots(&BTreeMap::new());
        let all = public_roots(&["SSL_CERT_FILE", "SSL_CERT_DIR"].map(|name| (name.into(), "/dev/null".into())).into());
        assert_eq!(system.is_empty(), !CA_BUNDLES.iter().any(|path| Path::new(path).exists()));
        assert!(system.roots.iter().chain(webpki_roots::TLS_SERVER_ROOTS).all(|root| all.roots.contains(root)));
    }

    #[test]
    fn on_windows_no_folder_is_trusted_unless_a_variable_names_it() {
        let windows = SystemPaths::of("windows");
        assert!(roots_in(&windows, &BTreeMap::new()).is_empty());
        let folder = tempfile::tempdir().unwrap();
        let pem = rcgen::generate_simple_self_signed(["ca.test".to_owned()]).unwrap().cert.pem();
        std::fs::write(folder.path().join("ca.pem"), pem).unwrap();
        assert_eq!(roots_in(&windows, &[("SSL_CERT_DIR".into(), folder.path().into())].into()).len(), 1);
    }

    #[test]
    fn the_file_of_the_operator_replaces_the_bundle_and_may_come_from_windows() {
        let pem = rcgen::generate_simple_self_signed(["ca.test".to_owned()]).unwrap().cert.pem();
        let text = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
        let file = tempfile::NamedTempFile::new().unwrap();
        let variables = [("SSL_CERT_FILE".into(), file.path().into()), ("SSL_CERT_DIR".into(), "/dev/null".into())];
        for saved in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
            std::fs::write(&file, saved).unwrap();
            assert_eq!(system_roots(&variables.clone().into()).len(), 1);
        }
    }
}
