//! The rules that depend on the age of an upload, and the stored form of a manifest.

use proptest::prelude::*;

use super::sweep::{ABANDONED, Scope};
use super::*;
use crate::context::tests::context;
use crate::parts::Parts;
use waystation_cluster::roll::Expected;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition};
use waystation_store::{ForwardedBlob, Import, Mailboxes, Moment, Records, RocksStore, TransferBlob};

const SENDER: SenderKey = SenderKey([1; 16]);

fn node() -> (Parts, tempfile::TempDir) {
    let directory = tempfile::TempDir::new().unwrap();
    let rocks = Arc::new(RocksStore::open(directory.path()).unwrap());
    let (blobs, records): (Arc<dyn Mailboxes>, Arc<dyn Records>) = (rocks.clone(), rocks);
    (Parts::new(context(records.clone()), &blobs, &records), directory)
}

fn key(number: u8) -> MailboxKey {
    MailboxKey::attachment(&[0; 32], &[number; 32])
}

fn manifest(of: MailboxKey) -> Manifest {
    let recipients = [MessageKey::of_release(of, &[7; 32])].into();
    Manifest { sender: SENDER, expires: time::now().plus(ABANDONED), recipients }
}

/// Stores a chunk or a manifest in the past. A store's ids only grow, so the oldest must come first.
async fn put(node: &Parts, of: MailboxKey, rank: u64, age: Duration) -> BlobId {
    let at = Moment { now: Millis(time::now().0 - age.as_millis() as u64), horizon: Millis(0) };
    let put = node.store.blobs.put(blob(of, rank, SENDER, manifest(of).encode(), None), Quota::UNLIMITED, at).await;
    let Ok(Put::Stored(id)) = put else { panic!("{put:?}") };
    id
}

async fn left_after_sweep(node: &Parts, of: &[MailboxKey]) -> Vec<MailboxKey> {
    node.attachments.sweep(Scope::All).await.unwrap();
    node.store.with_blobs(of).await.unwrap()
}

#[tokio::test]
async fn an_upload_cannot_be_finished_after_twenty_hours_and_is_deleted_two_hours_later() {
    let (node, _directory) = node();
    let all @ [mailbox, abandoned, finished, late, slow] = [MailboxKey::blobs("m"), key(1), key(2), key(3), key(4)];
    for (of, hours) in all.into_iter().zip([22, 22, 22, 20, 19]) {
        put(&node, of, 1, Duration::from_hours(hours)).await;
    }
    put(&node, finished, MANIFEST_RANK, Duration::ZERO).await;
    assert_eq!(left_after_sweep(&node, &all).await, [mailbox, finished, late, slow]);
    for (of, may_finish) in [(abandoned, false), (finished, true), (late, false), (slow, true)] {
        assert_eq!(node.attachments.check_upload(of, 1).await.is_ok(), may_finish);
    }
}

#[tokio::test]
async fn an_upload_is_given_up_although_nothing_changes() {
    let ((node, _directory), before) = (node(), time::now());
    put(&node, key(1), 1, ABANDONED).await;
    node.attachments.sweep(Scope::OldSince(before)).await.unwrap();
    assert_eq!(node.store.with_blobs(&[key(1)]).await.unwrap(), []);
}

#[tokio::test]
async fn an_upload_is_checked_again_until_its_manifest_is_found() {
    let (node, _directory) = node();
    put(&node, key(1), 1, Duration::ZERO).await;
    assert!(!node.attachments.sweep(Scope::Unsettled).await.unwrap());
    put(&node, key(1), MANIFEST_RANK, Duration::ZERO).await;
    assert!(node.attachments.sweep(Scope::Unsettled).await.unwrap());
}

#[tokio::test]
async fn chunks_stay_while_a_node_is_down_that_may_have_their_manifest() {
    let (node, _directory) = node();
    put(&node, key(1), 1, ABANDONED).await;
    node.context.cluster.roll.expect(Expected { nodes: ["absent".parse().unwrap()].into(), ..Expected::default() });
    assert_eq!(left_after_sweep(&node, &[key(1)]).await, [key(1)]);
    node.context.cluster.roll.expect(Expected::default());
    assert_eq!(left_after_sweep(&node, &[key(1)]).await, []);
}

#[tokio::test]
async fn the_sweep_deletes_an_attachment_whose_last_release_has_not() {
    let (node, _directory) = node();
    put(&node, key(1), MANIFEST_RANK, Duration::ZERO).await;
    node.attachments.store_release(key(1), MessageKey::of_release(key(1), &[7; 32]), &manifest(key(1))).await.unwrap();
    assert_eq!(left_after_sweep(&node, &[key(1)]).await, []);
}

#[tokio::test]
async fn an_offloaded_chunk_is_given_up_only_by_the_store_that_it_came_from() {
    let ((source, _first), (target, _second)) = (node(), node());
    let (mailbox, at) = (key(1), source.context.moment());
    let id = put(&source, mailbox, 1, ABANDONED).await;
    let chunk = source.store.blobs.get_for_transfer(mailbox, BlobPosition { rank: 1, id }, at).await.unwrap().unwrap();
    let imported = target.store.blobs.import(TransferBlob { hops: 1, ..chunk }, Quota::UNLIMITED, at).await;
    assert_eq!(imported, Ok(Import::Stored));
    source.store.blobs.forward(vec![ForwardedBlob { mailbox, id, remote_id: id }], "there".into(), at).await.unwrap();

    assert_eq!(left_after_sweep(&target, &[mailbox]).await, [mailbox]);
    source.attachments.sweep(Scope::Unsettled).await.unwrap();
    assert!(source.store.moved_blobs(mailbox, 1).await.unwrap()[0].ack_pending);
}

#[tokio::test]
async fn a_release_fails_if_an_evacuation_has_taken_the_manifest_since_it_was_found() {
    let ((node, _directory), mailbox) = (node(), key(1));
    let id = put(&node, mailbox, MANIFEST_RANK, Duration::ZERO).await;
    let found = node.attachments.find_finished(mailbox).await.unwrap();
    node.context.draining.store(true, std::sync::atomic::Ordering::Relaxed);
    let moved = vec![ForwardedBlob { mailbox, id, remote_id: id }];
    node.store.blobs.forward(moved, "there".into(), node.context.moment()).await.unwrap();
    assert_eq!(node.attachments.delete(mailbox, &found).await, Err(BlobRefusal::NoAnswer));
}

proptest! {
    #[test]
    fn a_manifest_is_read_as_it_was_written_and_not_if_it_ends_within_a_field(ids: Vec<[u8; 32]>, cut in 1..8_usize) {
        let recipients = ids.iter().map(|id| MessageKey::of_release(key(1), id)).collect();
        let manifest = Manifest { recipients, ..manifest(key(1)) };
        let bytes = manifest.encode();
        prop_assert_eq!(Manifest::decode(&bytes), Some(manifest));
        prop_assert_eq!(Manifest::decode(&bytes[..bytes.len() - cut]), None);
    }
}
