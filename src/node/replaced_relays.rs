//! Names the data of the replaced relays that a node does not read. Their keys are taken over where keys are loaded, and
//! DCP's relay keeps nothing on disk.

use waystation_config::Config;
use waystation_p2p::identity::dusk_files;

/// The databases of Vauchi's relay in the data directory, and what they hold.
const OF_VAUCHI: [(&str, &str); 4] = [
    ("blobs.db", "blobs that wait for their recipients"),
    ("device_sync.db", "messages that wait for other devices"),
    ("recovery_proofs.db", "recovery proofs"),
    ("federation.db", "hints to blobs at other relays"),
];

/// Logs a warning for each file, at every start: clients were told that its content is stored.
pub fn log_unread_files(config: &Config) {
    let of_vauchi = OF_VAUCHI.map(|(name, content)| (config.data_dir.join(name), "Vauchi", content));
    let of_dusk = dusk_files(&config.data_dir).into_iter().map(|files| (files.directory, "Dusk", "profiles"));
    for (path, relay, content) in of_vauchi.into_iter().chain(of_dusk).filter(|(path, ..)| path.is_file()) {
        tracing::warn!(
            path = %path.display(),
            "this database of {relay}'s relay is not read, so clients do not get its {content}: run that relay as long \
             as they need them, then move the file away"
        );
    }
}
