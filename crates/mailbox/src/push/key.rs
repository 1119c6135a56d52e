//! Generates the cluster's VAPID key if the operator has not configured one, and makes all nodes agree on it.
//!
//! The key identifies the relay to push services, and is a replicated record that every node keeps. Nodes that start
//! without seeing each other may each generate a key, in which case the oldest wins.
//!
//! The record is not encrypted with the cluster secret, because the key must survive a change of that secret. Anybody
//! who reads the record can send pushes to the devices, but learns nothing about any message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::context::Context;
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::SharedKind;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_security::web_push::VapidKey;
use waystation_store::StoreError;

const ID: &str = "cluster";

const LIFETIME: Duration = Duration::from_secs(36_500 * 86_400);

/// Initial and maximum backoff between two comparisons of the key with the other nodes. The backoff is reset whenever
/// the view changes.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3600));

/// How long a node without a key waits for unresponsive nodes, which may have one, before it generates a key itself.
const SILENT_NODES_TIMEOUT: Duration = Duration::from_secs(10);

/// Publishes the cluster's key in `current`, and keeps it up to date until the node stops.
pub async fn follow(context: &Context, current: &watch::Sender<Option<Arc<VapidKey>>>) {
    let mut views = context.cluster.view.clone();
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    let begun = time::monotonic();
    loop {
        match fetch_or_create(context, time::monotonic().since(begun) >= SILENT_NODES_TIMEOUT).await {
            Ok(Some(key)) => drop(current.send_replace(Some(Arc::new(key)))),
            Ok(None) => {}
            Err(error) => context.store_failed("push key", &error),
        }
        if current.borrow().is_none() {
            backoff.reset();
        }
        if let Ok(Ok(())) = tokio::time::timeout(backoff.next(1.0), views.changed()).await {
            backoff.reset();
        }
    }
}

/// Returns the oldest key that any live node has. If none is found, generates a key, provided that all nodes have
/// answered or the wait for them `is_overdue`.
async fn fetch_or_create(context: &Context, is_overdue: bool) -> Result<Option<VapidKey>, StoreError> {
    let records = &context.cluster.records;
    let (mut record, is_complete) = records.fetch_from_all(SharedKind::PushKey, ID).await?;
    if record.is_none() && (is_complete || is_overdue) {
        records.store(new_record()).await?;
        (record, _) = records.fetch_from_all(SharedKind::PushKey, ID).await?;
    }
    Ok(record.and_then(|record| VapidKey::from_private(&record.value)))
}

fn new_record() -> SharedRecord {
    let now = time::now();
    SharedRecord {
        kind: SharedKind::PushKey.into(),
        id: ID.to_owned(),
        tag: String::new(),
        value: Bytes::copy_from_slice(VapidKey::generate().private()),
        // The record with the largest version wins, so invert the timestamp to make the oldest key win. Random low bits
        // break ties.
        version: !(now.0 << 16 | u64::from(rand::random::<u16>())),
        expires_ms: now.plus(LIFETIME).0,
    }
}
