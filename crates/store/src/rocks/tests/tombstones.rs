//! The list of tombstones, which a node reads when it moves its data to another store.

use std::time::Duration;

use super::{AT, mailbox, message, put};
use crate::{ForwardedBlob, Mailboxes, Moment, Put, RocksStore};
use waystation_domain::clock::Millis;

#[tokio::test]
async fn all_live_tombstones_are_listed_and_no_forwarding_entries() {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(directory.path()).unwrap();
    for number in 0..6 {
        let Ok(Put::Stored(id)) = put(&store, number, Vec::new()).await else { panic!("not stored") };
        if number == 0 {
            let blobs = vec![ForwardedBlob { mailbox: mailbox(), id, remote_id: id }];
            store.forward(blobs, "there".into(), AT).await.unwrap();
        } else {
            store.ack(mailbox(), vec![message(number)], AT, Duration::from_millis(number as u64)).await.unwrap();
        }
    }
    let (mut listed, later) = (Vec::new(), Moment { now: Millis(AT.now.0 + 2), ..AT });
    loop {
        let part = store.tombstones(listed.last().copied(), 2, later).await.unwrap();
        if part.is_empty() {
            break;
        }
        listed.extend(part);
    }
    assert_eq!(listed, [3, 4, 5].map(|number| (mailbox(), message(number), Millis(AT.now.0 + number as u64))));
}
