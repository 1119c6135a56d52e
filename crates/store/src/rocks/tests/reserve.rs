//! Which changes may use the disk's reserve, tested without filling a disk.

use tempfile::TempDir;

use super::{mailbox, message};
use crate::{CopyState, Import, Mailboxes, Moment, RocksOptions, RocksStore, TransferBlob};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, Quota, QuotaExceeded, SenderKey, Stamp};
use waystation_observe::metrics::StoreMetrics;

/// Blobs live for a thousand seconds.
const AT: Moment = Moment { now: Millis(2_000_000), horizon: Millis(1_000_000) };

/// A blob from another store.
fn blob(number: usize, expires: u64) -> TransferBlob {
    let id = BlobId::new(Stamp::new(2_000_000 << 12).unwrap(), message(number));
    TransferBlob {
        mailbox: mailbox(),
        position: BlobPosition { rank: 0, id },
        from: SenderKey([1; 16]),
        delivered: false,
        hops: 1,
        expires: Some(Millis(expires)),
        header: "header".into(),
        receipt: "receipt".into(),
        body: vec![7; 10_000].into(),
    }
}

#[tokio::test]
async fn no_expiry_is_extended_within_the_reserve() {
    let directory = TempDir::new().unwrap();
    let (first, longer) = (blob(1, 2_100_000), blob(1, 2_200_000));
    let (id, messages) = (first.position.id, vec![(mailbox(), message(1))]);
    let store = RocksStore::open(directory.path()).unwrap();
    assert_eq!(store.import(first, Quota::UNLIMITED, AT).await.unwrap(), Import::Stored);
    drop(store);

    let no_room = RocksOptions { reserve_bytes: u64::MAX, ..RocksOptions::DEFAULT };
    let store = RocksStore::open_with(directory.path(), no_room, StoreMetrics::default()).unwrap();
    assert_eq!(
        store.import(blob(2, 2_100_000), Quota::UNLIMITED, AT).await.unwrap(),
        Import::Refused(QuotaExceeded::Disk)
    );
    assert_eq!(
        store.import(longer.clone(), Quota::UNLIMITED, AT).await.unwrap(),
        Import::ExpiresEarlier(id, Millis(2_100_000))
    );
    assert_eq!(store.copy_states(messages.clone(), AT).await.unwrap(), [CopyState::Live(id, Millis(2_100_000))]);
    drop(store);

    let store = RocksStore::open(directory.path()).unwrap();
    assert_eq!(store.import(longer, Quota::UNLIMITED, AT).await.unwrap(), Import::Duplicate(id));
    assert_eq!(store.copy_states(messages, AT).await.unwrap(), [CopyState::Live(id, Millis(2_200_000))]);
}
