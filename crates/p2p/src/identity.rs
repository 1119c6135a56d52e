//! The relay's libp2p key. Its peer id is in the settings of every client, so the key is generated once, and replaced
//! only by one that the operator gives. That of a Dusk relay is taken over.
//!
//! The key that the nodes of a cluster share is not derived from the cluster secret: a handshake proves one peer id, so
//! no client would outlast a change of that secret.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use libp2p::identity::Keypair;

use waystation_config::{Config, StorageBackend};
use waystation_platform::directory::Directory;
use waystation_platform::file;
use waystation_security::peer_key::PeerKey;
use waystation_store::data_dir::{GIVEN_P2P_KEY, P2P_KEY};

/// Name of the key file in the data directory. It holds libp2p's protobuf message `PrivateKey`: 68 bytes for Ed25519.
pub const FILE: &str = P2P_KEY;

/// Temporary name while the file is written, so that a crash leaves a complete key file or none.
const TEMPORARY_FILE: &str = "p2p_keypair.tmp";

/// Most bytes that are read of a key file. The largest RSA key takes under 5 KiB in hexadecimal digits.
const MAX_FILE_BYTES: u64 = 16 << 10;

/// Why the key could not be loaded or saved.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file cannot be read or written.
    #[error("{path}: {source}; make it readable, and the data directory (RELAY_DATA_DIR) writable")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file holds no valid key. It is not replaced, because clients know the relay by the key that was in it.
    #[error(
        "{path} holds no private key of libp2p (Ed25519, secp256k1, ECDSA with P-256, or RSA of 2048 to 4096 bits); \
         restore it from a copy, or delete it and give clients the new address"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
    },
}

/// Returns the key that the operator has given, or else loads or generates one. If nothing is stored on disk, every
/// start generates a new key.
pub(super) fn open(config: &Config) -> Result<Keypair, KeyError> {
    let folder = &config.data_dir;
    let of_dusk: Vec<_> = dusk_files(folder).into_iter().map(|files| files.key).collect();
    let key = match (config.storage, &config.p2p_key) {
        (StorageBackend::RocksDb, Some(given)) => keep_given(given, folder).map(|()| given.clone())?,
        (StorageBackend::RocksDb, None) => match last_given(folder)? {
            Some(key) => key,
            None => load_or_create(folder, &of_dusk)?,
        },
        (StorageBackend::Memory, given) => given.clone().unwrap_or_else(PeerKey::generate),
    };
    for path in &of_dusk {
        if let Ok(Some(other)) = read(path)
            && other.id() != key.id()
        {
            tracing::warn!(
                path = %path.display(),
                "the key of a Dusk relay is not used, so its clients refuse this node: to take it over, set \
                 RELAY_P2P_KEY_FILE to this path"
            );
        }
    }
    Ok(key.pair().clone())
}

/// Copies the operator's key into the data directory, so that backups have it. The node's own key stays beside it, so
/// that the operator can go back.
fn keep_given(given: &PeerKey, folder: &Directory) -> Result<(), KeyError> {
    let [kept, own] = [GIVEN_P2P_KEY, FILE].map(|name| read(&folder.join(name)).ok().flatten().map(|key| key.id()));
    if kept == Some(given.id()) {
        return Ok(());
    }
    if let Some(former) = kept.or(own).filter(|former| *former != given.id()) {
        tracing::warn!(
            %former,
            "RELAY_P2P_KEY or its file changes the libp2p peer id to {}: peers that know the former one need the new \
             address",
            given.id()
        );
    }
    save(given, folder, GIVEN_P2P_KEY)
}

/// Reads the key that a setting gave at an earlier start. A setting is easily left behind when a node moves.
fn last_given(folder: &Path) -> Result<Option<PeerKey>, KeyError> {
    Ok(read(&folder.join(GIVEN_P2P_KEY))?.inspect(|_| {
        tracing::warn!(
            "RELAY_P2P_KEY or its file is no longer set, and the node goes on with the libp2p key that it gave: set it \
             again, or delete {GIVEN_P2P_KEY} in the data directory to return to a key of the node's own"
        );
    }))
}

/// Loads the key from the data directory. If it has none, saves one there, so that backups have it: that in the first of
/// `fallbacks` that exists, or else a new one.
fn load_or_create(folder: &Directory, fallbacks: &[PathBuf]) -> Result<PeerKey, KeyError> {
    let own = folder.join(FILE);
    for path in std::iter::once(&own).chain(fallbacks) {
        let Some(key) = read(path)? else { continue };
        tracing::info!("loaded existing keypair from {}", path.display());
        if *path != own {
            save(&key, folder, FILE)?;
            tracing::info!("copied the keypair to {}", own.display());
        }
        return Ok(key);
    }
    let key = PeerKey::generate();
    save(&key, folder, FILE)?;
    tracing::info!("saved new keypair to {}", own.display());
    Ok(key)
}

/// Reads a key file, if it exists.
fn read(path: &Path) -> Result<Option<PeerKey>, KeyError> {
    match file::read_up_to(path, MAX_FILE_BYTES) {
        Ok(bytes) => PeerKey::parse(&bytes).map(Some).ok_or_else(|| KeyError::Damaged { path: path.to_owned() }),
        Err(source) if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(source) => Err(KeyError::File { path: path.to_owned(), source }),
    }
}

fn save(key: &PeerKey, folder: &Directory, name: &str) -> Result<(), KeyError> {
    folder
        .write_private(name, TEMPORARY_FILE, key.expose())
        .map_err(|source| KeyError::File { path: folder.join(name), source })
}

/// The files that a Dusk relay keeps in one place.
#[derive(Debug)]
pub struct DuskFiles {
    /// Its key.
    pub key: PathBuf,
    /// Its database of profiles.
    pub directory: PathBuf,
}

/// Returns the places where a Dusk relay may have kept its files, the likeliest first.
#[must_use]
pub fn dusk_files(data_dir: &Path) -> Vec<DuskFiles> {
    dusk_files_by(data_dir, |name| std::env::var(name).ok())
}

/// Dusk keeps its files below the user's data directory, or in the working directory if there is none. Its container
/// keeps them below its volume, which may now be the data directory.
fn dusk_files_by(data_dir: &Path, variable: impl Fn(&str) -> Option<String>) -> Vec<DuskFiles> {
    let data = variable("XDG_DATA_HOME").filter(|path| Path::new(path).is_absolute()).map(PathBuf::from);
    let home = variable("HOME").filter(|path| !path.is_empty()).map(|home| Path::new(&home).join(".local/share"));
    let files = |folder: &Path, prefix: &str| DuskFiles {
        key: folder.join(format!("{prefix}keypair")),
        directory: folder.join(format!("{prefix}directory.sqlite3")),
    };
    let of_user = data.or(home).map(|folder| files(&folder.join("dusk-relay"), ""));
    // The working directory may be one that this user cannot read.
    let working = Some(files(Path::new(""), "relay_")).filter(|files| files.key.exists() || files.directory.exists());
    let in_data_dir = [files(&data_dir.join("dusk-relay"), ""), files(data_dir, ""), files(data_dir, "relay_")];
    let mut all: Vec<_> = of_user.into_iter().chain(working).chain(in_data_dir).collect();
    let mut seen = HashSet::new();
    all.retain(|files| seen.insert(std::path::absolute(&files.key).ok()));
    all
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn load_or_create(folder: &Path, fallbacks: &[PathBuf]) -> Result<PeerKey, KeyError> {
        super::load_or_create(&folder.into(), fallbacks)
    }

    fn peer(key: Result<PeerKey, KeyError>) -> String {
        key.unwrap().id().to_base58()
    }

    #[test]
    fn a_key_is_generated_once_and_saved_for_this_user_only() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("new");
        let first = peer(load_or_create(&data, &[]));
        assert_eq!(peer(load_or_create(&data, &[])), first);
        let bytes = std::fs::read(data.join(FILE)).unwrap();
        assert_eq!((bytes.len(), &bytes[..4]), (68, &[0x08, 0x01, 0x12, 0x40][..]));
        assert_eq!(data.join(FILE).metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(&data).unwrap().count(), 1);
    }

    #[test]
    fn a_key_of_the_dusk_relay_is_copied_into_the_data_directory() {
        let (dusk, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let key = Keypair::generate_ed25519();
        let file = dusk.path().join("keypair");
        std::fs::write(&file, key.to_protobuf_encoding().unwrap()).unwrap();
        let fallbacks = [file.join("below-a-file"), file.clone()];
        assert_eq!(load_or_create(data.path(), &fallbacks).unwrap().pair().public(), key.public());
        // The key file in the data directory takes precedence.
        std::fs::write(&file, Keypair::generate_ed25519().to_protobuf_encoding().unwrap()).unwrap();
        assert_eq!(load_or_create(data.path(), &fallbacks).unwrap().pair().public(), key.public());
    }

    #[test]
    fn a_damaged_file_is_reported_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        let whole = Keypair::generate_ed25519().to_protobuf_encoding().unwrap();
        let mut torn = whole.clone();
        torn[10] ^= 1;
        let long = [&whole[..], &[0]].concat();
        for bad in [&[][..], &whole[..67], &torn, &long, &[7; 68]] {
            std::fs::write(&path, bad).unwrap();
            let error = load_or_create(dir.path(), &[]).unwrap_err().to_string();
            assert!(error.contains(FILE) && error.contains("restore it"), "{error}");
            assert_eq!(std::fs::read(&path).unwrap(), bad);
        }
    }

    #[test]
    fn the_key_file_of_the_dusk_relay_is_found() {
        let of = |xdg: Option<&str>, home: Option<&str>| {
            let variable = |name: &str| if name == "HOME" { home } else { xdg }.map(str::to_owned);
            let places = dusk_files_by(Path::new("/data"), variable);
            places.iter().map(|files| files.key.display().to_string()).collect::<Vec<_>>()
        };
        let on_volume = ["/data/dusk-relay/keypair", "/data/keypair", "/data/relay_keypair"];
        assert_eq!(of(Some("/data"), Some("/root")), on_volume);
        assert_eq!(of(Some("/other"), Some("/root"))[0], "/other/dusk-relay/keypair");
        assert_eq!(of(None, Some("/root"))[0], "/root/.local/share/dusk-relay/keypair");
        assert_eq!(of(Some("relative"), None), on_volume);
    }
}
