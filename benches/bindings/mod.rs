//! Helpers for the benchmarks that measure a store with many key bindings.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use waystation::cluster::claims::bindings::{Binding, Bindings};
use waystation::domain::clock::Epoch;
use waystation::domain::principal::Principal;
use waystation::platform::time::now;
use waystation::store::RocksStore;
use waystation::store::data_dir::STORE;

/// The number of bindings that are written concurrently.
const PAGE: usize = 1_000;

/// Writes `count` key bindings into the store in `directory`. As with mailbox clients, each name is its key in
/// hexadecimal.
pub async fn fill(directory: &Path, count: usize) -> anyhow::Result<()> {
    let bindings = Bindings::new(Arc::new(RocksStore::open(&directory.join(STORE))?));
    let bind = async |_| {
        let key = rand::random::<[u8; 32]>();
        let binding = Binding { key: key.to_vec().into(), bound_at: Epoch(now().0 << 16) };
        bindings.merge(&Principal::mailbox_client(&hex::encode(key)), binding).await
    };
    for first in (0..count).step_by(PAGE) {
        try_join_all((first..count.min(first + PAGE)).map(bind)).await?;
    }
    Ok(())
}

/// Formats the median and the maximum of these latencies. `times` must not be empty.
pub fn describe(mut times: Vec<Duration>) -> String {
    times.sort();
    format!("median {:.1?}, longest {:.1?} of {}", times[times.len() / 2], times[times.len() - 1], times.len())
}
