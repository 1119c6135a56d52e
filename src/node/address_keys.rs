//! Chooses the key of the digests of addresses. It follows from the cluster secret. A lone node has none, so it keeps a
//! secret for this purpose in its data directory, outside its backups.

use std::io::ErrorKind;

use super::{StartError, settings};
use waystation_cluster::replicated_records::ReplicatedRecords;
use waystation_config::{Config, StorageBackend};
use waystation_platform::file;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::cluster_secret::ClusterSecret;
use waystation_security::seal::Seal;
use waystation_store::data_dir::ADDRESS_SECRET;

const SECRET_BYTES: usize = 32;

/// Puts the node's key into effect, along with those of former secrets, which blocks and refusals may still depend on.
///
/// # Errors
/// If no keys can be derived.
pub async fn start(config: &Config, records: &ReplicatedRecords, supervisor: &Supervisor) -> Result<(), StartError> {
    let (own, former) = match config.cluster.is_lone {
        true => (lone_secret(config).unwrap_or_else(ClusterSecret::random), None),
        // The node may have been alone before.
        false => (settings::cluster_secret(config)?, lone_secret(config)),
    };
    // A cluster without a secret saves no keys, because its seal would hide nothing.
    let seals = [&own].into_iter().chain(&former).filter(|_| own.protects());
    let seals = seals.map(|secret| Seal::new(secret, &config.cluster.cluster_id));
    records.load_address_keys(own.address_key()?, seals.collect::<Result<_, _>>()?).await;
    let former = own.secondary().into_iter().chain(&former).map(ClusterSecret::address_key);
    let former = former.collect::<Result<Vec<_>, _>>()?;
    supervisor.spawn_quiet_until_stopped(records.keep_address_keys(&former));
    Ok(())
}

/// Reads the secret in the data directory, which a lone node creates if it is missing. A failure does not stop the
/// node, which must start on a full disk too.
fn lone_secret(config: &Config) -> Option<ClusterSecret> {
    if config.storage == StorageBackend::Memory {
        return None;
    }
    let secret = match file::read_up_to(&config.data_dir.path().join(ADDRESS_SECRET), SECRET_BYTES as u64) {
        Err(error) if error.kind() == ErrorKind::NotFound && !config.cluster.is_lone => return None,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let new = rand::random::<[u8; SECRET_BYTES]>();
            config.data_dir.write_private(ADDRESS_SECRET, ".address_secret", &new).map(|()| new.into())
        }
        read => read,
    };
    let secret = secret.and_then(|bytes| ClusterSecret::from_text(&bytes).map_err(|_| ErrorKind::InvalidData.into()));
    let warn = |error: &std::io::Error| {
        tracing::warn!(
            %error,
            "cannot use {ADDRESS_SECRET} in the data directory, so blocks and refusals that name the hash of an \
             address last for one run only: check the disk, and delete the file if it is damaged"
        );
    };
    secret.inspect_err(warn).ok()
}
