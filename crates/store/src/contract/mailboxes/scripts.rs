//! Random sequences of calls, expiry and restarts, compared with the model.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use proptest::collection::vec;
use proptest::prelude::*;
use tempfile::TempDir;

use super::model::{Model, transfer_blob};
use super::{Backend, blob, mailbox, message};
use crate::{ForwardedBlob, ForwardingEntry, Mailboxes, MessageState, Moment, NewBlob, PageLimit, TransferBlob};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BLOB_OVERHEAD_BYTES, BlobId, BlobPosition, MailboxKey, MessageKey, Quota, Stamp};

/// Number of different messages.
const MESSAGES: usize = 5;

/// A time at which all entries are live that are not swept.
const EARLY: Moment = Moment { now: Millis(0), horizon: Millis(0) };

#[derive(Debug, Clone)]
enum Step {
    Put(NewBlob, Quota, Moment),
    /// Concurrent puts: they share a group commit if the backend has one.
    Together(Vec<NewBlob>, Moment),
    /// Pages after the position at this index among all stored blobs, whatever their mailbox.
    Page(MailboxKey, Option<usize>, PageLimit, Moment),
    Get(MailboxKey, usize, Moment),
    Ack(MailboxKey, Vec<MessageKey>, Moment, Duration),
    MessageStates(MailboxKey, Vec<MessageKey>, Moment),
    MarkDelivered(MailboxKey, Vec<MessageKey>, Moment),
    Purge(MailboxKey, Millis, Moment, Duration),
    Sweep(Moment, usize),
    Import(TransferBlob, Moment),
    /// The blobs at these indexes among all stored ones, and the id that the other store gave them, if it differs.
    Forward(Vec<usize>, Option<u64>, Moment),
    EndForwarding(MailboxKey, Vec<MessageKey>, Moment, Duration),
    Oldest(u8, usize, Moment),
    Reopen,
}

/// Few mailboxes, messages, senders and times, so that steps affect each other.
fn a_mailbox() -> impl Strategy<Value = MailboxKey> {
    prop_oneof![Just(mailbox("a")), Just(mailbox("b"))]
}

fn a_message() -> impl Strategy<Value = MessageKey> {
    (0..MESSAGES).prop_map(message)
}

fn messages() -> impl Strategy<Value = Vec<MessageKey>> {
    vec(a_message(), 0..4)
}

fn millis() -> impl Strategy<Value = Millis> {
    (0_u64..10).prop_map(Millis)
}

fn moment() -> impl Strategy<Value = Moment> {
    (1_u64..10, 0_u64..5).prop_map(|(now, horizon)| Moment { now: Millis(now), horizon: Millis(horizon) })
}

fn tombstone_ttl() -> impl Strategy<Value = Duration> {
    (0_u64..5).prop_map(Duration::from_millis)
}

fn a_blob() -> impl Strategy<Value = NewBlob> {
    // Bodies of 5,000 bytes go to blob files.
    let body = prop_oneof![4 => 0_usize..3, 1 => Just(5_000)];
    (a_mailbox(), a_message(), 0_u8..3, 0_u64..3, body)
        .prop_map(|(mailbox, message, from, rank, body)| blob(mailbox, message, from, rank, vec![from; body].into()))
}

fn an_imported_blob() -> impl Strategy<Value = TransferBlob> {
    // Few stamps, so that ids collide too.
    let stamp = prop_oneof![0_u64..12 << 12, (0_u64..12).prop_map(|millis| millis << 12)];
    (a_blob(), stamp, 0_u8..2, prop::option::of((1_u64..10).prop_map(Millis))).prop_map(
        |(new, stamp, hops, expires)| {
            let id = BlobId::new(Stamp::new(stamp).unwrap(), new.message);
            transfer_blob(new, id, hops, expires)
        },
    )
}

fn quota() -> impl Strategy<Value = Quota> {
    let blobs = || prop::option::of(0_u64..5);
    let bytes = || prop::option::of((0_u64..5).prop_map(|n| n * (BLOB_OVERHEAD_BYTES + 1)));
    let total = prop_oneof![3 => Just(u64::MAX), 1 => (0_u64..8).prop_map(|n| n * BLOB_OVERHEAD_BYTES)];
    (blobs(), bytes(), blobs(), bytes(), total).prop_map(|(blobs, bytes, sender_blobs, sender_bytes, total_bytes)| {
        Quota { blobs, bytes, sender_blobs, sender_bytes, total_bytes }
    })
}

fn limit() -> impl Strategy<Value = PageLimit> {
    (1_usize..4, prop_oneof![Just(0), Just(3), Just(usize::MAX)]).prop_map(|(blobs, bytes)| PageLimit { blobs, bytes })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (a_blob(), quota(), moment()).prop_map(|(blob, quota, at)| Step::Put(blob, quota, at)),
        6 => (vec(a_blob(), 0..5), moment()).prop_map(|(blobs, at)| Step::Together(blobs, at)),
        4 => (a_mailbox(), prop::option::of(any::<usize>()), limit(), moment())
            .prop_map(|(mailbox, after, limit, at)| Step::Page(mailbox, after, limit, at)),
        2 => (a_mailbox(), any::<usize>(), moment()).prop_map(|(mailbox, which, at)| Step::Get(mailbox, which, at)),
        4 => (a_mailbox(), messages(), moment(), tombstone_ttl())
            .prop_map(|(mailbox, messages, at, tombstone_ttl)| Step::Ack(mailbox, messages, at, tombstone_ttl)),
        3 => (a_mailbox(), messages(), moment())
            .prop_map(|(mailbox, messages, at)| Step::MessageStates(mailbox, messages, at)),
        3 => (a_mailbox(), messages(), moment())
            .prop_map(|(mailbox, messages, at)| Step::MarkDelivered(mailbox, messages, at)),
        2 => (a_mailbox(), millis(), moment(), tombstone_ttl())
            .prop_map(|(mailbox, until, at, tombstone_ttl)| Step::Purge(mailbox, until, at, tombstone_ttl)),
        3 => (moment(), 0_usize..4).prop_map(|(at, limit)| Step::Sweep(at, limit)),
        4 => (an_imported_blob(), moment()).prop_map(|(blob, at)| Step::Import(blob, at)),
        4 => (vec(any::<usize>(), 0..3), prop::option::of(0_u64..12 << 12), moment())
            .prop_map(|(which, remote_stamp, at)| Step::Forward(which, remote_stamp, at)),
        2 => (a_mailbox(), messages(), moment(), tombstone_ttl())
            .prop_map(|(mailbox, messages, at, ttl)| Step::EndForwarding(mailbox, messages, at, ttl)),
        2 => (0_u8..2, 1_usize..4, moment()).prop_map(|(hops, page, at)| Step::Oldest(hops, page, at)),
        1 => Just(Step::Reopen),
    ]
}

async fn run<B: Backend>(steps: &[Step]) {
    let directory = TempDir::new().unwrap();
    let mut store = B::open(directory.path()).await;
    let mut model = Model::new(B::SHARED);
    for step in steps {
        let positions = model.positions();
        let position = |which: usize| (!positions.is_empty()).then(|| positions[which % positions.len()].1);
        match step.clone() {
            Step::Put(blob, quota, at) => {
                assert_eq!(store.put(blob.clone(), quota, at).await.unwrap(), model.put(blob, quota, at), "{step:?}");
            }
            Step::Together(blobs, at) => {
                let answers = join_all(blobs.iter().map(|blob| store.put(blob.clone(), Quota::UNLIMITED, at))).await;
                let answers: Vec<_> = answers.into_iter().map(Result::unwrap).collect();
                let expected = if B::SHARED {
                    model.put_shared(&blobs, &answers, at)
                } else {
                    blobs.into_iter().map(|blob| model.put(blob, Quota::UNLIMITED, at)).collect()
                };
                assert_eq!(answers, expected, "{step:?}");
            }
            Step::Page(mailbox, after, limit, at) => {
                let after: Option<BlobPosition> = after.and_then(position);
                let page = store.page(mailbox, after, limit, at).await.unwrap();
                assert_eq!(page, model.page(mailbox, after, limit, at), "{step:?}");
            }
            Step::Get(mailbox, which, at) => {
                let Some(position) = position(which) else { continue };
                let got = store.get(mailbox, position, at).await.unwrap();
                assert_eq!(got, model.get(mailbox, position, at), "{step:?}");
            }
            Step::Ack(mailbox, messages, at, tombstone_ttl) => {
                let acked = store.ack(mailbox, messages.clone(), at, tombstone_ttl).await.unwrap();
                assert_eq!(acked, model.ack(mailbox, &messages, at, tombstone_ttl), "{step:?}");
            }
            Step::MessageStates(mailbox, messages, at) => {
                let states = store.message_states(mailbox, messages.clone(), at).await.unwrap();
                assert_eq!(states, model.message_states(mailbox, &messages, at), "{step:?}");
                let of = messages.iter().map(|message| (mailbox, *message)).collect();
                assert_eq!(
                    store.copy_states(of, at).await.unwrap(),
                    model.copy_states(mailbox, &messages, at),
                    "{step:?}"
                );
            }
            Step::MarkDelivered(mailbox, messages, at) => {
                let marked = store.mark_delivered(mailbox, messages.clone(), at).await.unwrap();
                assert_eq!(marked, model.mark_delivered(mailbox, &messages, at), "{step:?}");
            }
            Step::Purge(mailbox, until, at, tombstone_ttl) => {
                let purged = store.purge(mailbox, until, at, tombstone_ttl).await.unwrap();
                assert_eq!(purged, model.purge(mailbox, until, at, tombstone_ttl), "{step:?}");
            }
            Step::Sweep(at, limit) => {
                let swept = store.sweep(at, limit).await.unwrap();
                let (messages, mut states) = ((0..MESSAGES).map(message).collect::<Vec<_>>(), BTreeMap::new());
                for mailbox in [mailbox("a"), mailbox("b")] {
                    let found = store.message_states(mailbox, messages.clone(), EARLY).await.unwrap();
                    states.extend(messages.iter().map(|message| (mailbox, *message)).zip(found));
                }
                assert_eq!(swept, model.sweep(at, limit, |key| states[&key] == MessageState::Absent), "{step:?}");
                for ((mailbox, message), state) in states {
                    assert_eq!([state], model.message_states(mailbox, &[message], EARLY)[..], "after {step:?}");
                }
            }
            Step::Import(blob, at) => {
                assert_eq!(
                    store.import(blob.clone(), Quota::UNLIMITED, at).await.unwrap(),
                    model.import(blob, at),
                    "{step:?}"
                );
            }
            Step::Forward(which, remote_stamp, at) => {
                let of = |which: &usize| (!positions.is_empty()).then(|| positions[which % positions.len()]);
                let blobs = which.iter().filter_map(of).map(|(mailbox, position)| {
                    let remote_id = |stamp| BlobId::new(Stamp::new(stamp).unwrap(), position.id.message());
                    ForwardedBlob { mailbox, id: position.id, remote_id: remote_stamp.map_or(position.id, remote_id) }
                });
                let (blobs, destination): (Vec<_>, _) = (blobs.collect(), Bytes::from_static(b"there"));
                let results = store.forward(blobs.clone(), destination.clone(), at).await.unwrap();
                assert_eq!(results, model.forward(&blobs, &destination, at), "{step:?}");
                for of in [None, Some(mailbox("a"))] {
                    let entries = all_forwarding_entries(&*store, of, at).await;
                    assert_eq!(entries, model.forwarding_entries(of, at), "{step:?}");
                }
            }
            Step::EndForwarding(mailbox, messages, at, tombstone_ttl) => {
                let messages: Vec<_> = messages.into_iter().map(|message| (mailbox, message)).collect();
                let ended = store.end_forwarding(messages.clone(), at, tombstone_ttl).await.unwrap();
                assert_eq!(ended, model.end_forwarding(&messages, at, tombstone_ttl), "{step:?}");
            }
            Step::Oldest(hops, page, at) => {
                let limit = PageLimit { blobs: page, bytes: usize::MAX };
                let (mut blobs, mut after) = (Vec::new(), None);
                loop {
                    let part = store.oldest(after, hops, limit, at).await.unwrap();
                    assert!(part.blobs.len() <= page);
                    blobs.extend(part.blobs);
                    after = part.next;
                    if after.is_none() {
                        break;
                    }
                }
                assert_eq!(blobs, model.oldest(hops, at).blobs, "{step:?}");
            }
            Step::Reopen if B::DURABLE => {
                model.reopened();
                drop(store);
                store = B::open(directory.path()).await;
            }
            Step::Reopen => {}
        }
        assert_counts(&*store, &model, step).await;
    }
    // Pages show everything that is left, and nothing else.
    let all = PageLimit { blobs: 100, bytes: usize::MAX };
    for mailbox in [mailbox("a"), mailbox("b")] {
        let page = store.page(mailbox, None, all, EARLY).await.unwrap();
        assert_eq!(page, model.page(mailbox, None, all, EARLY));
    }
}

async fn all_forwarding_entries(
    store: &dyn Mailboxes,
    of: Option<MailboxKey>,
    at: Moment,
) -> Vec<(MailboxKey, ForwardingEntry)> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let part = store.forwarding_entries(of, after, 2, at).await.unwrap();
        let Some((mailbox, entry)) = part.last() else { return all };
        after = Some((*mailbox, entry.id.message()));
        all.extend(part);
    }
}

async fn assert_counts(store: &dyn Mailboxes, model: &Model, step: &Step) {
    assert_eq!(store.usage().await.unwrap(), model.usage(), "after {step:?}");
    for mailbox in [mailbox("a"), mailbox("b")] {
        assert_eq!(store.mailbox_usage(mailbox).await.unwrap(), model.mailbox_usage(mailbox), "after {step:?}");
        let senders = model.senders();
        let expected: Vec<_> = senders.iter().map(|sender| model.sender_usage(mailbox, *sender)).collect();
        assert_eq!(store.sender_usage(mailbox, senders).await.unwrap(), expected, "after {step:?}");
    }
    let asked = ["b", "never used", "a"].map(mailbox);
    let with_blobs: Vec<_> = asked.into_iter().filter(|mailbox| model.mailbox_usage(*mailbox).blobs > 0).collect();
    assert_eq!(store.with_blobs(asked.to_vec()).await.unwrap(), with_blobs, "after {step:?}");
}

/// Runs random scripts, and compares each result with the model's.
pub(super) fn random_scripts_match_the_model<B: Backend>() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let config = ProptestConfig { cases: B::SCRIPTS, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(steps in vec(step(), 1..60))| runtime.block_on(run::<B>(&steps)));
}
