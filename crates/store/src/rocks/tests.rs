//! Damaged files, full disks and older formats: tests of the behaviour of RocksDB that the store's contract relies on.

mod cut_files;
mod damage;
mod full_disk;
pub(super) mod garbage;
mod logs;
mod lookups;
mod replaced_directory;
mod reserve;
mod salvage;
mod sweep;
mod tombstones;

use bytes::Bytes;

use crate::{Mailboxes, Moment, NewBlob, Page, PageLimit, Put, RocksStore, StoreError};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};

const AT: Moment = Moment { now: Millis(1_000), horizon: Millis(0) };

fn mailbox() -> MailboxKey {
    MailboxKey::blobs("m")
}

fn message(id: usize) -> MessageKey {
    MessageKey::of("sender", "m", &id.to_string())
}

async fn put(store: &RocksStore, id: usize, body: Vec<u8>) -> Result<Put, StoreError> {
    let blob = NewBlob {
        mailbox: mailbox(),
        message: message(id),
        rank: 0,
        from: SenderKey([1; 16]),
        header: Bytes::from_static(b"header"),
        receipt: Bytes::from_static(b"receipt"),
        body: body.into(),
        lifetime: None,
    };
    store.put(blob, Quota::UNLIMITED, AT).await
}

async fn page(store: &RocksStore) -> Result<Page, StoreError> {
    store.page(mailbox(), None, PageLimit { blobs: 1024, bytes: usize::MAX }, AT).await
}
