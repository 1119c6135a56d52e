//! Changes copies of one list independently, and merges them.

use proptest::prelude::*;

use super::*;
use crate::replicated_records::{SharedKind, merged};

fn empty(kind: SharedKind) -> SharedRecord {
    SharedRecord { kind: kind.into(), ..SharedRecord::default() }
}

/// Returns the next version of a list, as a node writes it at this time.
fn changed<E: Entry>(record: &SharedRecord, at: u64, change: impl FnOnce(&mut Vec<E>)) -> SharedRecord {
    let list = List::of(record);
    let mut entries = list.entries.clone();
    change(&mut entries);
    SharedRecord { value: list.replace(entries), version: (at << 16).max(record.version + 1), ..record.clone() }
}

fn refusal(sender: u16, since_ms: u64) -> RefusedSender {
    RefusedSender { sender: sender.to_be_bytes().repeat(8).into(), since_ms, ..RefusedSender::default() }
}

fn refuse(record: &SharedRecord, sender: u16, at: u64) -> SharedRecord {
    changed(record, at, |entries| entries.push(refusal(sender, at)))
}

fn allow(record: &SharedRecord, sender: u16, at: u64) -> SharedRecord {
    changed(record, at, |entries: &mut Vec<RefusedSender>| entries.retain(|it| !it.excludes(&refusal(sender, 0))))
}

fn refused(record: &SharedRecord) -> Vec<u16> {
    let number = |entry: &RefusedSender| u16::from_be_bytes([entry.sender[0], entry.sender[1]]);
    let mut senders: Vec<_> = List::of(record).entries.iter().map(number).collect();
    senders.sort_unstable();
    senders
}

#[test]
fn an_addition_and_a_removal_in_two_places_both_stay() {
    let common = refuse(&refuse(&empty(SharedKind::RefusedSenders), 1, 10), 2, 20);
    for (added, removed) in [(30, 40), (40, 30)] {
        let (one, other) = (refuse(&common, 3, added), allow(&common, 1, removed));
        assert_eq!(refused(&merged(&one, &other)), [2, 3]);
        assert_eq!(merged(&one, &other), merged(&other, &one));
    }
}

#[test]
fn an_entry_that_is_added_again_by_a_clock_that_is_behind_stays() {
    let removed = allow(&refuse(&empty(SharedKind::RefusedSenders), 1, 100), 1, 110);
    assert_eq!(refused(&merged(&removed, &refuse(&removed, 1, 50))), [1]);
}

#[test]
fn a_blank_or_the_version_of_an_older_release_replaces_earlier_entries() {
    let old = refuse(&empty(SharedKind::RefusedSenders), 1, 10);
    for senders in [vec![], vec![refusal(2, 15)]] {
        let value = RefusedSenders { senders, ..RefusedSenders::default() }.encode_to_vec().into();
        let newer = SharedRecord { value, version: 20 << 16, ..old.clone() };
        assert_eq!(merged(&old, &newer), newer);
        assert!(!refused(&merged(&old, &refuse(&newer, 3, 30))).contains(&1));
    }
}

#[test]
fn a_removal_holds_after_more_removals_than_a_history_has() {
    let stale = refuse(&empty(SharedKind::RefusedSenders), 0, 1);
    let mut list = allow(&stale, 0, 2);
    for sender in 1..=2 * MAX_REMOVALS as u16 {
        list = allow(&refuse(&list, sender, u64::from(sender) * 10), sender, u64::from(sender) * 10 + 1);
    }
    assert_eq!(List::<RefusedSender>::of(&list).history.unwrap().removals.len(), MAX_REMOVALS);
    assert_eq!(refused(&merged(&stale, &list)), [0; 0]);
}

#[test]
fn the_longest_list_fits_into_a_record_that_federated_clusters_accept() {
    let since_ms = 1 << 48;
    let sender_id = vec![0; 32].into();
    let entries = vec![RefusedSender { id: 1, sender_id, is_muted: true, ..refusal(1, since_ms) }; RefusedSender::MAX];
    let history = ListHistory { complete_until_ms: 1, removals: vec![ListRemoval { id: 1, since_ms }; MAX_REMOVALS] };
    let author = Some(MailAuthor { name: "a".repeat(256), key: vec![0; 32].into(), of_devices: false });
    let value = Entry::encode(List { entries, author, history: Some(history) });
    let (id, version, expires_ms) = ("a".repeat(64), u64::MAX, u64::MAX);
    assert!(
        SharedRecord { id, value, version, expires_ms, ..empty(SharedKind::RefusedSenders) }.encoded_len() <= 16 << 10
    );
}

#[test]
fn a_phone_keeps_only_its_latest_token_and_other_phones_keep_theirs() {
    let register = |record: &SharedRecord, device: &str, token: &str, updated_at| {
        let (token, device_id) = (token.to_owned(), Some(device.to_owned()));
        changed(record, updated_at, |all| all.push(StoredToken { token, device_id, updated_at, ..Default::default() }))
    };
    let none = empty(SharedKind::PushTokens);
    let (one, other) = (register(&register(&none, "a", "old", 10), "b", "b", 15), register(&none, "a", "new", 20));
    let tokens = List::<StoredToken>::of(&merged(&one, &other)).entries;
    assert_eq!(tokens.iter().map(|entry| &*entry.token).collect::<Vec<_>>(), ["new", "b"]);
}

proptest! {
    #[test]
    fn three_copies_end_equal_with_every_change(steps in prop::collection::vec((0..3_usize, 0..3_usize, 0..3), 0..40)) {
        let (mut copies, mut expected) = (vec![empty(SharedKind::RefusedSenders); 3], Vec::new());
        for (time, (at, from, step)) in (1_u16..).zip(steps) {
            copies[at] = match (step, refused(&copies[at]).first()) {
                (0, _) => merged(&copies[at], &copies[from]),
                (1, Some(&sender)) => {
                    expected.retain(|kept| *kept != sender);
                    allow(&copies[at], sender, time.into())
                }
                _ => {
                    expected.push(time);
                    refuse(&copies[at], time, time.into())
                }
            };
        }
        for (one, other) in [(0, 1), (1, 2), (0, 2)].repeat(2) {
            copies[one] = merged(&copies[one], &copies[other]);
            copies[other] = merged(&copies[other], &copies[one]);
        }
        prop_assert!(copies.iter().all(|copy| *copy == copies[0]));
        prop_assert_eq!(refused(&copies[0]), expected);
    }
}
