//! Loads or creates the node's ids: those that the operator has set, else ones created at the first start and kept in
//! the data directory.

use std::io::ErrorKind;
use std::path::PathBuf;

use waystation_config::{Config, FederationAuth, StorageBackend};
use waystation_domain::ids::{Generation, NameError, NodeId};
use waystation_platform::file;
use waystation_platform::time;
use waystation_security::relay_certificate::{RelayCertificate, RelayMatch};
use waystation_store::data_dir::{NODE_ID as NODE_FILE, RELAY_ID as RELAY_FILE};

/// Name of the file with the generation of the node's last run.
const GENERATION_FILE: &str = "generation";

/// Most milliseconds by which the last generation may be ahead of the clock: ten years. A generation is a time, and the
/// clock may have been ahead at an earlier start. A larger number is damage.
const MAX_LEAD: u64 = 10 * 365 * 86_400_000;

/// Why the node has no id.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error("{path}: {source}; make the data directory (RELAY_DATA_DIR) writable, or set {setting}")]
    File {
        /// The setting that makes the file unnecessary.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: std::io::Error,
    },
    /// The generation cannot be read or kept. Advice to store in memory only would cost an operator all blobs.
    #[error("{path}: {source}; check that the data directory (RELAY_DATA_DIR) is writable and its disk has room")]
    Generation {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: std::io::Error,
    },
    /// The file holds no valid id. It is not replaced.
    #[error("{path} holds no node id: it {source}; restore it, or delete it to get a new id")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The rule for ids that it breaks.
        source: NameError,
    },
}

/// Returns the id of this node in its cluster.
///
/// # Errors
/// [`IdentityError`].
pub fn node_id(config: &Config) -> Result<NodeId, IdentityError> {
    let new_id = format!("node-{:016x}", rand::random::<u64>());
    config.cluster.node_id.clone().map_or_else(|| read_or_write(config, NODE_FILE, "RELAY_NODE_ID", &new_id), Ok)
}

/// Returns the generation of this run, by which others tell it from earlier runs: the current time, or the last
/// generation plus one if the clock has been set back since.
///
/// # Errors
/// [`IdentityError`].
pub fn generation(config: &Config) -> Result<Generation, IdentityError> {
    let now = time::now().0;
    if config.storage == StorageBackend::Memory {
        return Ok(Generation(now));
    }
    let path = config.data_dir.join(GENERATION_FILE);
    let failed = |source| IdentityError::Generation { path: path.clone(), source };
    // A damaged file counts as no earlier run.
    let last: u64 = match file::read_up_to(&path, 32) {
        Ok(text) => str::from_utf8(&text).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0),
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        Err(error) => return Err(failed(error)),
    };
    let next = now.max(last.saturating_add(1).min(now.saturating_add(MAX_LEAD)));
    let unfinished = format!(".{GENERATION_FILE}");
    config.data_dir.write_private(GENERATION_FILE, &unfinished, next.to_string().as_bytes()).map_err(failed)?;
    Ok(Generation(next))
}

/// Returns the relay id of this node. Clusters that authenticate by certificates accept only the relay id that the
/// certificate names, so it is taken from there. But a single node keeps the id in its data directory if the
/// certificate allows, because other clusters may have pinned or remembered its key under that id.
///
/// # Errors
/// [`IdentityError`].
pub fn relay_id(config: &Config) -> Result<NodeId, IdentityError> {
    const SETTING: &str = "RELAY_FEDERATION_RELAY_ID";
    if let Some(configured) = &config.federation.relay_id {
        return Ok(configured.clone());
    }
    let certificate = match &config.federation.proof {
        FederationAuth::Certificates { tls, .. } => tls.current().own.clone(),
        _ => None,
    };
    let named = certificate.as_ref().and_then(RelayCertificate::only_relay);
    let is_written = std::fs::metadata(config.data_dir.join(RELAY_FILE)).is_ok_and(|file| file.len() > 0);
    let is_kept = config.storage == StorageBackend::RocksDb && is_written;
    if let Some(named) = named.clone().filter(|_| !is_kept) {
        return Ok(named);
    }
    let new_id = uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string();
    let kept = read_or_write(config, RELAY_FILE, SETTING, &new_id)?;
    let certificate = certificate.filter(|certificate| certificate.relays().next().is_some());
    match (certificate.map(|certificate| certificate.match_relay(kept.as_str())), named) {
        (None | Some(RelayMatch::Named), _) => Ok(kept),
        // The certificate names another relay only, so no cluster has ever accepted the kept id.
        (Some(RelayMatch::OtherRelays), Some(named)) => Ok(named),
        // Nodes of a cluster may share the certificate, and other clusters accept its key under one id that it lacks.
        (Some(RelayMatch::Unnamed), Some(named)) if !config.cluster.seeds.is_empty() => Ok(named),
        (Some(RelayMatch::OtherRelays | RelayMatch::Unnamed), named) => {
            let named = named.map_or_else(|| "one of the relays that it names".to_owned(), |named| named.to_string());
            tracing::warn!(
                relay = %kept,
                "federation certificate does not name this relay, so only one node can use it: set {SETTING} to {named}"
            );
            Ok(kept)
        }
    }
}

/// Returns the id in the file `name`. If there is no such file, or an empty one, writes `new_id` to it.
fn read_or_write(config: &Config, name: &str, setting: &'static str, new_id: &str) -> Result<NodeId, IdentityError> {
    let path = config.data_dir.join(name);
    let damaged = |source| IdentityError::Damaged { path: path.clone(), source };
    if config.storage == StorageBackend::Memory {
        return new_id.parse().map_err(damaged);
    }
    let failed = |source| IdentityError::File { setting, path: path.clone(), source };
    match std::fs::read_to_string(&path) {
        // Earlier releases left an empty file if they crashed while they created it.
        Ok(text) if !text.is_empty() => return text.trim().parse().map_err(damaged),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    config.data_dir.write_private(name, &format!(".{name}"), new_id.as_bytes()).map_err(failed)?;
    new_id.parse().map_err(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(dir: &std::path::Path) -> Config {
        Config::from_pairs([("RELAY_DATA_DIR", dir.to_str().unwrap())]).unwrap()
    }

    #[test]
    fn an_id_is_made_once_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let first = node_id(&config(dir.path())).unwrap();
        assert_eq!(node_id(&config(dir.path())).unwrap(), first);
        let relay = relay_id(&config(dir.path())).unwrap();
        assert_eq!(relay_id(&config(dir.path())).unwrap(), relay);
        assert_ne!(relay, first);
    }

    #[test]
    fn an_empty_file_counts_as_none() {
        type Id = fn(&Config) -> Result<NodeId, IdentityError>;
        let ids: [(&str, Id); 2] = [(NODE_FILE, node_id), (RELAY_FILE, relay_id)];
        let dir = tempfile::tempdir().unwrap();
        for (name, id) in ids {
            std::fs::write(dir.path().join(name), "").unwrap();
            let made = id(&config(dir.path())).unwrap();
            assert_eq!(std::fs::read_to_string(dir.path().join(name)).unwrap(), made.as_str());
            assert_eq!(id(&config(dir.path())).unwrap(), made);
        }
    }

    #[test]
    fn generations_increase_though_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let first = generation(&config(dir.path())).unwrap();
        assert!(generation(&config(dir.path())).unwrap() > first);
        let ahead = time::now().0 + 3_600_000;
        std::fs::write(dir.path().join(GENERATION_FILE), ahead.to_string()).unwrap();
        assert_eq!(generation(&config(dir.path())).unwrap(), Generation(ahead + 1));
        std::fs::write(dir.path().join(GENERATION_FILE), "damaged").unwrap();
        assert!(generation(&config(dir.path())).unwrap() < Generation(ahead));
    }

    #[test]
    fn nobody_is_told_to_give_up_the_disk_because_it_is_full() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = generation(&config(&file.path().join("data"))).unwrap_err().to_string();
        assert!(error.contains("has room") && !error.contains("memory"), "{error}");
    }

    #[test]
    fn a_damaged_file_is_reported_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(NODE_FILE), "two words").unwrap();
        let error = node_id(&config(dir.path())).unwrap_err().to_string();
        assert!(error.contains("holds no node id"), "{error}");
        assert_eq!(std::fs::read_to_string(dir.path().join(NODE_FILE)).unwrap(), "two words");
    }
}
