//! A full disk: blobs are refused until there is space again, and everything else goes on.

use std::time::Duration;

use super::start;

use crate::support::small_disk::SmallDisk;
use crate::support::{LONG_TIMEOUT, TestMailbox, id, within};

/// More than the 256 MiB that the store reserves for deletions, and the space that it allocates in advance.
const DISK_MIB: u32 = 448;

const WITHIN_RESERVE: u64 = 200 << 20;

const BLOBS: usize = 30;

fn body(number: usize) -> Vec<u8> {
    vec![u8::try_from(number).unwrap(); 5000]
}

/// Stores [`BLOBS`] blobs.
async fn store_some(sender: &mut TestMailbox) {
    for number in 0..BLOBS {
        sender.store(&number.to_string(), &id('b'), &body(number)).await;
    }
}

/// Sends new blobs until one gets the `expected` status. The node checks its disk once a second. Returns the numbers of
/// the blobs that were stored.
async fn send_until(sender: &mut TestMailbox, expected: &str, from: usize) -> Vec<usize> {
    within(LONG_TIMEOUT, &format!("a blob is {expected}"), async {
        let mut stored = Vec::new();
        for number in from.. {
            sender.update(&number.to_string(), &id('b'), &body(number)).await;
            let answer = sender.expect_type("Acknowledgment").await;
            let status = answer["payload"]["status"].as_str().unwrap().to_owned();
            if status == "Stored" {
                stored.push(number);
            }
            if status == expected {
                return stored;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        stored
    })
    .await
}

/// Receives these blobs, and no others. Returns their ids.
async fn receives(client: &mut TestMailbox, numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    let mut ids = Vec::new();
    for number in numbers {
        ids.push(client.expect_blob(&body(number)).await);
    }
    ids
}

#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn within_the_reserve_only_senders_are_refused_until_the_disk_grows() {
    let disk = SmallDisk::mount(DISK_MIB);
    let process = start(disk.path()).await;
    let mut sender = TestMailbox::plain(process.public, &id('a')).await;
    store_some(&mut sender).await;
    disk.fill(WITHIN_RESERVE);
    let stored = send_until(&mut sender, "Failed", BLOBS).await;
    // A repeat takes no room.
    sender.store("0", &id('b'), &body(0)).await;

    let mut client = TestMailbox::quiet(process.public, &id('b')).await;
    let ids = receives(&mut client, (0..BLOBS).chain(stored.clone())).await;
    for id in &ids[..10] {
        client.acknowledge(id, "ReceivedByRecipient").await;
    }
    client.settle().await;
    drop(client);
    let mut client = TestMailbox::quiet(process.public, &id('b')).await;
    receives(&mut client, (10..BLOBS).chain(stored.clone())).await;
    client.settle().await;

    disk.grow(2 * DISK_MIB);
    let more = send_until(&mut sender, "Stored", 100).await;
    receives(&mut client, more).await;
    assert_eq!(client.purge().await as usize, BLOBS - 10 + stored.len() + 1);
}

#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn on_a_full_disk_blobs_can_be_read_once_and_all_operations_resume_when_there_is_space() {
    let disk = SmallDisk::mount(DISK_MIB);
    let process = start(disk.path()).await;
    let mut sender = TestMailbox::plain(process.public, &id('a')).await;
    store_some(&mut sender).await;
    disk.fill(0);
    let stored = send_until(&mut sender, "Failed", BLOBS).await;
    assert_eq!(send_until(&mut sender, "Failed", BLOBS + 10).await, [0; 0], "one was refused, and the next was not");

    // Its deliveries are reported to the sender, and there is no space to store the reports.
    let mut client = TestMailbox::plain(process.public, &id('b')).await;
    for id in &receives(&mut client, (0..BLOBS).chain(stored)).await {
        client.acknowledge(id, "ReceivedByRecipient").await;
    }

    disk.free();
    let mut again = TestMailbox::plain(process.public, &id('c')).await;
    let more = send_until(&mut again, "Stored", 100).await;
    // No blob comes twice on one connection, although its writes are retried meanwhile.
    receives(&mut client, more.clone()).await;
    client.settle().await;
    drop(client);
    // The acknowledgments on the full disk have deleted their blobs, because the connection waited for that.
    let mut client = TestMailbox::quiet(process.public, &id('b')).await;
    for id in &receives(&mut client, more).await {
        client.acknowledge(id, "ReceivedByRecipient").await;
    }
    assert_eq!(client.purge().await, 0);
}
