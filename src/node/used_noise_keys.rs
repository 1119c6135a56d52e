//! Keeps the Noise keys that clients were given in the data directory, so that backups have them, and so that other
//! settings do not lock out the clients that know one.
//!
//! The file has a line for each key, the latest first: the pair in base64url, and where it came from.

use std::io::ErrorKind;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::noise_key::NoiseKeyError;
use waystation_config::{Config, StorageBackend};
use waystation_crypto::noise::StaticKey;
use waystation_domain::ids::ClusterId;
use waystation_platform::file;
use waystation_security::cluster_secret::ClusterSecret;
use waystation_store::data_dir::USED_NOISE_KEYS as FILE;

/// Most former keys. Each costs a multiplication on the curve in every handshake that fails.
const MAX_FORMER: usize = 4;

/// Most bytes that are read of the file.
const MAX_BYTES: u64 = 4096;

/// A key that clients were given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsedKey {
    pub key: StaticKey,
    pub source: Source,
}

/// Where a key came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The operator has set it.
    Setting,
    /// It was derived from the cluster secret and this cluster id.
    Secret(ClusterId),
    /// It was in the node's own key file.
    File,
}

impl Source {
    /// The setting that gives such a key.
    pub fn setting(&self) -> &'static str {
        match self {
            Self::Setting => "RELAY_NOISE_STATIC_KEY",
            Self::Secret(_) => "RELAY_CLUSTER_SECRET",
            Self::File => "RELAY_DATA_DIR",
        }
    }
}

impl UsedKey {
    /// Whether this secret gave the key.
    pub fn is_derived_from(&self, secret: &ClusterSecret) -> bool {
        let Source::Secret(cluster) = &self.source else { return false };
        let derived = secret.noise_key(cluster).ok().and_then(|private| StaticKey::from_private(private).ok());
        derived.as_ref() == Some(&self.key)
    }

    /// Whether the operator has withdrawn the key: by replacing its secret, or its file. This does not depend on the
    /// steps in between, which a node misses if it is down or restored from a backup.
    fn is_retired(&self, secret: &ClusterSecret, in_file: Option<&StaticKey>) -> bool {
        let mut accepted = [Some(secret), secret.secondary()].into_iter().flatten();
        match self.source {
            Source::Setting => false,
            Source::Secret(_) => secret.protects() && !accepted.any(|secret| self.is_derived_from(secret)),
            Source::File => in_file != Some(&self.key),
        }
    }

    fn line(&self) -> String {
        let key = URL_SAFE_NO_PAD.encode(self.key.to_bytes());
        match &self.source {
            Source::Setting => format!("{key} setting\n"),
            Source::Secret(cluster) => format!("{key} secret {cluster}\n"),
            Source::File => format!("{key} file\n"),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let (key, source) = line.split_once(' ')?;
        let source = match source {
            "setting" => Source::Setting,
            "file" => Source::File,
            other => Source::Secret(other.strip_prefix("secret ")?.parse().ok()?),
        };
        Some(Self { key: StaticKey::parse(key)?, source })
    }
}

/// Reads the keys of earlier starts, the latest first.
///
/// # Errors
/// [`NoiseKeyError::File`], [`NoiseKeyError::DamagedList`].
pub fn read(config: &Config) -> Result<Vec<UsedKey>, NoiseKeyError> {
    if config.storage == StorageBackend::Memory {
        return Ok(Vec::new());
    }
    let path = config.data_dir.join(FILE);
    match file::read_up_to(&path, MAX_BYTES) {
        Ok(bytes) => {
            let keys = str::from_utf8(&bytes).ok().and_then(|text| text.lines().map(UsedKey::parse).collect());
            keys.ok_or(NoiseKeyError::DamagedList { path })
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(source) => Err(NoiseKeyError::File { path, source }),
    }
}

/// Records the `current` key, forgets those of `used` that are retired, and logs what has changed. Returns the former
/// keys that are still accepted. `in_file` is the key in the node's own key file.
pub fn update(
    config: &Config,
    secret: &ClusterSecret,
    used: &[UsedKey],
    current: UsedKey,
    in_file: Option<&StaticKey>,
) -> Vec<UsedKey> {
    let is_accepted = |former: &&UsedKey| former.key != current.key && !former.is_retired(secret, in_file);
    let mut former: Vec<_> = used.iter().filter(is_accepted).cloned().collect();
    for dropped in former.split_off(former.len().min(MAX_FORMER)) {
        let key = dropped.key.public_text();
        tracing::warn!(%key, "a node accepts {MAX_FORMER} former Noise keys: clients that know this older one are refused");
    }
    if let Some(last) = used.first().filter(|last| last.key != current.key) {
        log_change(last, &current, secret, former.contains(last));
    }
    let all: Vec<_> = std::iter::once(current).chain(former.iter().cloned()).collect();
    if config.storage != StorageBackend::Memory && all != used {
        let text: String = all.iter().map(UsedKey::line).collect();
        if let Err(error) = config.data_dir.write_private(FILE, &format!(".{FILE}"), text.as_bytes()) {
            tracing::warn!(%error, "cannot write {FILE}, so backups lack the Noise key: check the data directory's disk");
        }
    }
    former
}

fn log_change(last: &UsedKey, current: &UsedKey, secret: &ClusterSecret, is_accepted: bool) {
    let old = last.key.public_text();
    let new = current.key.public_text();
    let cause = match (&last.source, &current.source) {
        (Source::Secret(old), Source::Secret(new)) if old != new => "RELAY_CLUSTER_ID",
        (Source::Setting, _) | (_, Source::File) => last.source.setting(),
        (_, source) => source.setting(),
    };
    if secret.secondary().is_some_and(|secondary| last.is_derived_from(secondary)) {
        tracing::info!(%old, %new, "the Noise key has changed: the old one is accepted as long as the secondary secret");
    } else if is_accepted {
        tracing::warn!(
            %old, %new,
            "the Noise key has changed with {cause}. This node still accepts clients that know the old one: copy {FILE} \
             from its data directory to new nodes, or delete it to refuse them"
        );
    } else if last.source == Source::File {
        tracing::warn!(
            %old, %new,
            "the Noise key has changed, because its file was deleted or replaced: clients that know the old one are \
             refused unless you put the file back"
        );
    } else {
        tracing::warn!(
            %old, %new,
            "the Noise key has changed, because RELAY_CLUSTER_SECRET was replaced: clients that know the old one are \
             refused unless RELAY_CLUSTER_SECONDARY_SECRET is the old secret"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::node::{noise_key, settings};
    use waystation_crypto::noise::{Initiator, Responder};
    use waystation_store::data_dir::NOISE_KEY;

    const OLD: (&str, &str) = ("RELAY_CLUSTER_SECRET", "0123456789abcdef");
    const NEW: (&str, &str) = ("RELAY_CLUSTER_SECRET", "fedcba9876543210");
    const OLD_AS_SECONDARY: (&str, &str) = ("RELAY_CLUSTER_SECONDARY_SECRET", OLD.1);
    const EU: (&str, &str) = ("RELAY_CLUSTER_ID", "eu");

    fn try_start(dir: &Path, more: &[(&str, &str)]) -> Result<Responder, NoiseKeyError> {
        let pairs = [&[("RELAY_DATA_DIR", dir.to_str().unwrap())], more].concat();
        let config = Config::from_pairs(pairs).unwrap();
        noise_key::responder(&config, &settings::cluster_secret(&config).unwrap())
    }

    fn start(dir: &Path, more: &[(&str, &str)]) -> Responder {
        try_start(dir, more).unwrap()
    }

    /// Whether a client that got its key from `earlier` counts as one of the secondary secret; `None` if it is refused.
    fn serves(node: &Responder, earlier: &Responder) -> Option<bool> {
        let (_, message) = Initiator::start(earlier.key().public()).unwrap();
        node.respond(&message).ok().map(|(_, transport)| transport.by_secondary)
    }

    fn key_text(seed: u8) -> String {
        URL_SAFE_NO_PAD.encode(StaticKey::from_private([seed; 32]).unwrap().to_bytes())
    }

    #[test]
    fn clients_are_served_whichever_setting_has_changed_the_key() {
        let (one, other) = (key_text(7), key_text(9));
        let (one, other) = (("RELAY_NOISE_STATIC_KEY", one.as_str()), ("RELAY_NOISE_STATIC_KEY", other.as_str()));
        let all: [&[(&str, &str)]; 6] = [&[], &[OLD], &[OLD, EU], &[one], &[other], &[OLD, one]];
        for (before, after) in all.iter().flat_map(|before| all.iter().map(move |after| (before, after))) {
            let dir = tempfile::tempdir().unwrap();
            let earlier = start(dir.path(), before);
            for _ in 0..2 {
                assert_eq!(serves(&start(dir.path(), after), &earlier), Some(false), "{before:?}, then {after:?}");
            }
        }
    }

    #[test]
    fn a_node_that_has_lost_its_settings_keeps_its_key() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(start(dir.path(), &[OLD]).key(), start(dir.path(), &[]).key());
    }

    #[test]
    fn all_keys_of_a_replaced_secret_stay_retired() {
        for has_all_steps in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let earlier = [start(dir.path(), &[OLD]), start(dir.path(), &[OLD, EU])];
            if has_all_steps {
                let between = start(dir.path(), &[NEW, OLD_AS_SECONDARY, EU]);
                assert!(earlier.iter().all(|earlier| serves(&between, earlier) == Some(true)));
            }
            for later in [&[NEW, EU][..], &[NEW], &[]] {
                let node = start(dir.path(), later);
                assert!(earlier.iter().all(|earlier| serves(&node, earlier).is_none()), "{later:?}");
            }
        }
    }

    #[test]
    fn deleting_a_file_retires_its_keys() {
        for (name, before, after) in [(NOISE_KEY, &[][..], &[][..]), (FILE, &[OLD][..], &[OLD, EU][..])] {
            let dir = tempfile::tempdir().unwrap();
            let earlier = start(dir.path(), before);
            std::fs::remove_file(dir.path().join(name)).unwrap();
            assert_eq!(serves(&start(dir.path(), after), &earlier), None, "{name}");
        }
    }

    #[test]
    fn only_the_latest_former_keys_are_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let with_id = |id: usize| start(dir.path(), &[OLD, ("RELAY_CLUSTER_ID", &format!("cluster-{id}"))]);
        let nodes: Vec<_> = (0..MAX_FORMER + 2).map(with_id).collect();
        let last = nodes.last().unwrap();
        assert_eq!((serves(last, &nodes[0]), serves(last, &nodes[1])), (None, Some(false)));
    }

    #[test]
    fn a_damaged_file_is_reported_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "damaged").unwrap();
        assert!(matches!(try_start(dir.path(), &[OLD]), Err(NoiseKeyError::DamagedList { .. })));
        assert_eq!(std::fs::read(dir.path().join(FILE)).unwrap(), b"damaged");
    }
}
