//! Says how much of a disk that is almost full only backups take. They keep the files of deleted blobs, so an operator
//! who purges mailboxes, or waits for recipients, gains no room.

use std::sync::Arc;
use std::time::Duration;

use waystation_config::Config;
use waystation_platform::time;
use waystation_store::backup::kept_bytes;
use waystation_store::{MAX_BODY_BYTES, RocksStore};

/// Interval at which the free space is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Pause after a warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Warns once a minute while the largest blob would be refused, and deleting backups would make room. Runs forever.
pub fn watch(config: &Config, store: Arc<RocksStore>) -> impl Future<Output = ()> + Send + use<> {
    // A restore puts the former store into the data directory.
    let roots = [config.admin.backups.clone(), config.data_dir.to_path_buf()];
    async move {
        loop {
            let needed = store.reserve_bytes().saturating_add(MAX_BODY_BYTES as u64);
            if let Some(free) = store.free_bytes().ok().filter(|free| *free < needed) {
                let ([backups, data_dir], path) = (roots.clone(), store.path().to_owned());
                let measuring = tokio::task::spawn_blocking(move || kept_bytes(&[&backups, &data_dir], &path));
                if let Ok(bytes @ 1..) = measuring.await {
                    tracing::warn!(
                        bytes, free, backups = %roots[0].display(),
                        "backups take these bytes of an almost full disk, and keep the files of deleted blobs: delete \
                         old backups and `replaced-` directories, or set RELAY_BACKUP_DIR to another disk"
                    );
                    time::next_tick(WARNING_INTERVAL).await;
                }
            }
            time::next_tick(CHECK_INTERVAL).await;
        }
    }
}
