//! The relay's libp2p key. Its peer id is in the settings of every client, so the key is generated once and never
//! replaced. That of a Dusk relay is taken over.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use libp2p::identity::{KeyType, Keypair};

use crate::config::{Config, StorageBackend};
use crate::security::file;
use crate::store::data_dir::P2P_KEY;

/// Name of the key file in the data directory. It holds libp2p's protobuf message `PrivateKey`: 68 bytes for Ed25519.
pub const FILE: &str = P2P_KEY;

/// Temporary name while the file is written, so that a crash leaves a complete key file or none.
const TEMPORARY_FILE: &str = "p2p_keypair.tmp";

/// Length of an encoded Ed25519 key.
const KEY_BYTES: usize = 68;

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
        "{path} holds no Ed25519 key of libp2p; restore it from a copy, or delete it and give clients the new address"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
    },
}

/// Loads the relay's key, or generates one. If nothing is stored on disk, every start generates a new key.
pub(super) fn open(config: &Config) -> Result<Keypair, KeyError> {
    let of_dusk: Vec<_> = dusk_files(&config.data_dir).into_iter().map(|files| files.key).collect();
    let key = match config.storage {
        StorageBackend::RocksDb => load_or_create(&config.data_dir, &of_dusk)?,
        StorageBackend::Memory => Keypair::generate_ed25519(),
    };
    for path in &of_dusk {
        if let Ok(Some(other)) = read(path)
            && other.public() != key.public()
        {
            tracing::warn!(
                path = %path.display(),
                "the key of a Dusk relay is not used, so its clients refuse this node: to take it over, copy it to \
                 {FILE} in the data directory, and do not set RELAY_STORAGE_BACKEND=memory"
            );
        }
    }
    Ok(key)
}

/// Loads the key from the data directory. If it has none, saves one there, so that backups have it: that in the first of
/// `fallbacks` that exists, or else a new one.
fn load_or_create(folder: &Path, fallbacks: &[PathBuf]) -> Result<Keypair, KeyError> {
    let own = folder.join(FILE);
    for path in std::iter::once(&own).chain(fallbacks) {
        let Some(key) = read(path)? else { continue };
        tracing::info!("loaded existing keypair from {}", path.display());
        if *path != own {
            save(&key, folder)?;
            tracing::info!("copied the keypair to {}", own.display());
        }
        return Ok(key);
    }
    let key = Keypair::generate_ed25519();
    save(&key, folder)?;
    tracing::info!("saved new keypair to {}", own.display());
    Ok(key)
}

/// Reads a key file, if it exists.
fn read(path: &Path) -> Result<Option<Keypair>, KeyError> {
    match file::read_up_to(path, KEY_BYTES as u64 + 1) {
        Ok(bytes) => decode(&bytes).map(Some).ok_or_else(|| KeyError::Damaged { path: path.to_owned() }),
        Err(source) if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(source) => Err(KeyError::File { path: path.to_owned(), source }),
    }
}

fn save(key: &Keypair, folder: &Path) -> Result<(), KeyError> {
    let failed = |source| KeyError::File { path: folder.join(FILE), source };
    let bytes = key.to_protobuf_encoding().map_err(|error| failed(io::Error::other(error)))?;
    file::write_private(folder, FILE, TEMPORARY_FILE, &bytes).map_err(failed)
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

/// Decodes an Ed25519 key.
fn decode(bytes: &[u8]) -> Option<Keypair> {
    let key = Keypair::from_protobuf_encoding(bytes).ok()?;
    (bytes.len() == KEY_BYTES && key.key_type() == KeyType::Ed25519).then_some(key)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn peer(key: Result<Keypair, KeyError>) -> String {
        key.unwrap().public().to_peer_id().to_base58()
    }

    #[test]
    fn a_key_is_generated_once_and_saved_for_this_user_only() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("new");
        let first = peer(load_or_create(&data, &[]));
        assert_eq!(peer(load_or_create(&data, &[])), first);
        let bytes = std::fs::read(data.join(FILE)).unwrap();
        assert_eq!((bytes.len(), &bytes[..4]), (KEY_BYTES, &[0x08, 0x01, 0x12, 0x40][..]));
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
        assert_eq!(load_or_create(data.path(), &fallbacks).unwrap().public(), key.public());
        // The key file in the data directory takes precedence.
        std::fs::write(&file, Keypair::generate_ed25519().to_protobuf_encoding().unwrap()).unwrap();
        assert_eq!(load_or_create(data.path(), &fallbacks).unwrap().public(), key.public());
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
