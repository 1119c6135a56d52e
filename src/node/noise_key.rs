//! Loads or creates the node's Noise key: the operator's, else one derived from the cluster secret, else a random one
//! that is created at the first start and kept in the data directory. Keys that it had before stay valid.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use super::used_noise_keys::{self, Source, UsedKey};
use waystation_config::{Config, StorageBackend};
use waystation_crypto::noise::{KeyError, PAIR_BYTES, Responder, StaticKey};
use waystation_platform::file;
use waystation_security::cluster_secret::{ClusterSecret, SecretError};
use waystation_store::data_dir::{NOISE_KEY as FILE, USED_NOISE_KEYS};

/// Temporary name while the file is written, so that a crash leaves a whole key file or none.
const UNFINISHED: &str = "relay_noise_key.tmp";

/// Why there is no Noise key.
#[derive(Debug, thiserror::Error)]
pub enum NoiseKeyError {
    /// The file cannot be read or written.
    #[error("{path}: {source}; make the data directory (RELAY_DATA_DIR) writable, or set RELAY_NOISE_STATIC_KEY")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The file holds no valid key. It is not replaced, because clients know the key that was in it.
    #[error(
        "{path} {source}; restore it from a copy, or delete it to generate a new key, which your clients will need"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Description of the fault.
        source: KeyError,
    },
    /// The file of the keys that clients were given cannot be parsed. It is not replaced.
    #[error("{path} is damaged; restore it from a copy, or delete it to refuse clients that know a former Noise key")]
    DamagedList {
        /// The file.
        path: PathBuf,
    },
    /// The key could not be derived from the cluster secret.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// No key pair could be made.
    #[error("a Noise key {0}")]
    Key(#[from] KeyError),
}

/// Returns the responder for clients that use Noise. Clients keep the key that they were once given, so it also accepts
/// those that the node has had before. Unless the operator has set a key, two more are accepted, which other nodes may
/// have given out: that of the cluster's secondary secret, and the one in the data directory.
///
/// # Errors
/// [`NoiseKeyError`].
pub fn responder(config: &Config, secret: &ClusterSecret) -> Result<Responder, NoiseKeyError> {
    let used = used_noise_keys::read(config)?;
    let current = current_key(config, secret, &used)?;
    let mut responder = Responder::new(current.key.clone());
    let in_file = kept_key(config).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the Noise key in the data directory: clients that know it are refused");
        None
    });
    if config.noise.key.is_none() && secret.protects() {
        if let Some(secondary) = secret.secondary() {
            responder = responder.with_secondary(derived_key(config, secondary)?);
        }
        responder = in_file.iter().cloned().fold(responder, Responder::with_former);
    }
    let former = used_noise_keys::update(config, secret, &used, current, in_file.as_ref());
    Ok(former.into_iter().fold(responder, |responder, former| match secret.secondary() {
        Some(secondary) if former.is_derived_from(secondary) => responder.with_secondary(former.key),
        _ => responder.with_former(former.key),
    }))
}

/// Returns the key that clients are given. All nodes of a cluster with a secret have the same one. `used` are the keys
/// of earlier starts, the latest first.
fn current_key(config: &Config, secret: &ClusterSecret, used: &[UsedKey]) -> Result<UsedKey, NoiseKeyError> {
    if let Some(key) = &config.noise.key {
        return Ok(UsedKey { key: key.clone(), source: Source::Setting });
    }
    if secret.protects() {
        return Ok(UsedKey {
            key: derived_key(config, secret)?,
            source: Source::Secret(config.cluster.cluster_id.clone()),
        });
    }
    let is_on_disk = config.storage != StorageBackend::Memory;
    match kept_key(config) {
        Ok(Some(key)) => return Ok(UsedKey { key, source: Source::File }),
        // A node in memory does not depend on the data directory.
        Err(error) if is_on_disk => return Err(error),
        Ok(None) | Err(_) => {}
    }
    // Whoever deletes the file wants a new key, but a setting is easily left behind when a node moves.
    if let Some(last) = used.first().filter(|last| last.source != Source::File) {
        tracing::warn!(
            "{} is no longer set, and the node goes on with the Noise key that it gave: set it again, or delete {} in \
             the data directory to get a new key",
            last.source.setting(),
            USED_NOISE_KEYS
        );
        return Ok(last.clone());
    }
    let key = StaticKey::from_private(rand::random())?;
    if is_on_disk {
        config
            .data_dir
            .write_private(FILE, UNFINISHED, &key.to_bytes())
            .map_err(|source| NoiseKeyError::File { path: config.data_dir.join(FILE), source })?;
    }
    Ok(UsedKey { key, source: Source::File })
}

fn derived_key(config: &Config, secret: &ClusterSecret) -> Result<StaticKey, NoiseKeyError> {
    Ok(StaticKey::from_private(secret.noise_key(&config.cluster.cluster_id)?)?)
}

/// Reads the key in the data directory, if there is one: the private half, then the public one. A node in memory reads
/// it too, because Vauchi's relay keeps its key there with every backend.
fn kept_key(config: &Config) -> Result<Option<StaticKey>, NoiseKeyError> {
    let path = config.data_dir.join(FILE);
    let is_optional = config.storage == StorageBackend::Memory;
    match file::read_up_to(&path, PAIR_BYTES as u64 + 1) {
        Ok(bytes) => StaticKey::from_bytes(&bytes).map(Some).map_err(|source| NoiseKeyError::Damaged { path, source }),
        Err(error) if error.kind() == ErrorKind::NotFound || (is_optional && !path.exists()) => Ok(None),
        Err(source) => Err(NoiseKeyError::File { path, source }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;
    use waystation_crypto::noise::Initiator;

    const SECRET: &[u8] = b"0123456789abcdef";

    fn config(dir: &Path, more: &[(&str, &str)]) -> Config {
        let pairs = [("RELAY_DATA_DIR", dir.to_str().unwrap())];
        Config::from_pairs(pairs.into_iter().chain(more.iter().copied())).unwrap()
    }

    fn noise_key(config: &Config, secret: &ClusterSecret) -> Result<StaticKey, NoiseKeyError> {
        current_key(config, secret, &[]).map(|current| current.key)
    }

    fn key_without_secret(dir: &Path) -> Result<StaticKey, NoiseKeyError> {
        noise_key(&config(dir, &[]), &ClusterSecret::unprotected())
    }

    #[test]
    fn a_key_is_made_once_and_kept_where_nobody_else_reads_it() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("new");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(data.join(UNFINISHED), "what a crash has left").unwrap();
        let first = key_without_secret(&data).unwrap();
        assert_eq!(key_without_secret(&data).unwrap(), first);
        let file = data.join(FILE);
        assert_eq!(std::fs::read(&file).unwrap(), first.to_bytes());
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(&data).unwrap().count(), 1);
        assert_ne!(key_without_secret(dir.path()).unwrap(), first);
    }

    #[test]
    fn a_damaged_file_is_reported_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        for bad in [&[][..], &[7; PAIR_BYTES - 1], &[7; PAIR_BYTES], &[7; 1000]] {
            std::fs::write(&path, bad).unwrap();
            let error = key_without_secret(dir.path()).unwrap_err().to_string();
            assert!(error.contains(FILE) && error.contains("restore it"), "{error}");
            assert_eq!(std::fs::read(&path).unwrap(), bad);
        }
    }

    #[test]
    fn nodes_with_one_secret_have_one_key_and_no_file() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let secret = ClusterSecret::from_text(SECRET).unwrap();
        let key = noise_key(&config(one.path(), &[]), &secret).unwrap();
        assert_eq!(noise_key(&config(other.path(), &[]), &secret).unwrap(), key);
        let elsewhere = config(other.path(), &[("RELAY_CLUSTER_ID", "another")]);
        assert_ne!(noise_key(&elsewhere, &secret).unwrap(), key);
        assert_eq!(std::fs::read_dir(one.path()).unwrap().count(), 0);
    }

    #[test]
    fn clients_may_know_the_key_of_either_secret_unless_the_operator_gives_one() {
        use base64::Engine;

        let dir = tempfile::tempdir().unwrap();
        let old = ClusterSecret::from_text(SECRET).unwrap();
        let new = ClusterSecret::from_text(b"fedcba9876543210").unwrap().with_secondary(SECRET).unwrap();
        let settings = config(dir.path(), &[]);
        let old_key = noise_key(&settings, &old).unwrap();
        let (_, by_old_key) = Initiator::start(old_key.public()).unwrap();
        assert_ne!(responder(&settings, &new).unwrap().key(), &old_key);
        assert!(responder(&settings, &new).unwrap().respond(&by_old_key).is_ok());
        let given = StaticKey::from_private([7; 32]).unwrap();
        let text = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(given.to_bytes());
        let settings = config(dir.path(), &[("RELAY_NOISE_STATIC_KEY", &text)]);
        assert!(responder(&settings, &new).unwrap().respond(&by_old_key).is_err());
    }

    #[test]
    fn clients_from_before_the_cluster_secret_are_still_served() {
        let dir = tempfile::tempdir().unwrap();
        let alone = key_without_secret(dir.path()).unwrap();
        let secret = ClusterSecret::from_text(b"fedcba9876543210").unwrap().with_secondary(SECRET).unwrap();
        let settings = config(dir.path(), &[]);
        let respond = || {
            let (_, message) = Initiator::start(alone.public()).unwrap();
            responder(&settings, &secret).unwrap().respond(&message)
        };
        let (_, transport) = respond().unwrap();
        assert!(!transport.by_secondary, "the operator would never give up the secondary secret");
        assert_ne!(responder(&settings, &secret).unwrap().key(), &alone, "new clients are told the cluster's key");
        std::fs::write(dir.path().join(FILE), "damaged").unwrap();
        assert!(respond().is_err());
    }

    #[test]
    fn the_operators_key_wins_over_the_secret_and_the_file() {
        use base64::Engine;

        let dir = tempfile::tempdir().unwrap();
        key_without_secret(dir.path()).unwrap();
        let key = StaticKey::from_private([7; 32]).unwrap();
        let text = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(key.to_bytes());
        let config = config(dir.path(), &[("RELAY_NOISE_STATIC_KEY", &text)]);
        for secret in [ClusterSecret::unprotected(), ClusterSecret::from_text(SECRET).unwrap()] {
            assert_eq!(noise_key(&config, &secret).unwrap(), key);
        }
    }

    #[test]
    fn memory_leaves_no_file_and_takes_over_a_key_that_is_there() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), &[("RELAY_STORAGE_BACKEND", "memory")]);
        let key = || responder(&config, &ClusterSecret::unprotected()).unwrap().key().clone();
        key();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let of_vauchi = key_without_secret(dir.path()).unwrap();
        assert_eq!(key(), of_vauchi);
    }
}
