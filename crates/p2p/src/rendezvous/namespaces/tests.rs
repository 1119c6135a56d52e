//! Tests the table of registrations.

use std::collections::HashMap as Model;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::rendezvous::limits::MAX_TTL;
use waystation_config::Config;
use waystation_wire::p2p::rendezvous::MAX_RECORD_BYTES;

fn limits() -> P2pConfig {
    P2pConfig {
        peer_max_registrations: 2,
        namespace_max_registrations: 2,
        registrations_bytes: 10_000,
        ..Config::from_pairs([]).unwrap().p2p
    }
}

fn registration(namespace: &str, peer: PeerId, stamp: u64) -> Registration {
    Registration {
        namespace: namespace.into(),
        peer,
        record: vec![1; 100].into(),
        ttl: 7200,
        expires: Millis(stamp + 7_200_000),
        stamp: Epoch(stamp << 16),
        format: 0,
        account: None,
    }
}

/// Late enough that no registration is sent twice for being young.
const LATE: Millis = Millis(1 << 40);

fn stamps(page: &[Arc<Registration>]) -> Vec<u64> {
    page.iter().map(|registration| registration.stamp.0 >> 16).collect()
}

#[test]
fn the_newest_come_first_and_a_cookie_gets_the_rest() {
    let mut table = RegistrationTable::default();
    for stamp in 1..=5 {
        table.insert(registration("x", PeerId::random(), stamp));
    }
    table.insert(registration("y", PeerId::random(), 9));
    let (first, cookie) = table.discover(Some("x"), 0, None, 2, LATE);
    assert_eq!(stamps(&first), [5, 4]);
    table.insert(registration("x", PeerId::random(), 6));
    let (second, cookie) = table.discover(Some("x"), 0, Some(cookie), 2, LATE);
    assert_eq!(stamps(&second), [6, 3]);
    let (third, cookie) = table.discover(Some("x"), 0, Some(cookie), 9, LATE);
    assert_eq!(stamps(&third), [2, 1]);
    let (none, cookie) = table.discover(Some("x"), 0, Some(cookie), 9, LATE);
    assert!(none.is_empty());
    table.insert(registration("x", third[0].peer, 7));
    assert_eq!(stamps(&table.discover(Some("x"), 0, Some(cookie), 9, LATE).0), [7], "registered again");
    assert_eq!(stamps(&table.discover(None, 0, None, 2, LATE).0), [9, 7]);
}

#[test]
fn late_registrations_from_other_nodes_are_not_missed() {
    let (mut table, now) = (RegistrationTable::default(), Millis(100_000));
    table.insert(registration("x", PeerId::random(), 99_999));
    let (_, cookie) = table.discover(Some("x"), 0, None, 9, now);
    // It has an older stamp than the first, and arrives later.
    table.insert(registration("x", PeerId::random(), 99_998));
    let (page, _) = table.discover(Some("x"), 0, Some(cookie), 9, now);
    assert!(stamps(&page).contains(&99_998));
}

#[test]
fn late_registrations_are_not_missed_after_a_full_page_either() {
    let (mut table, now) = (RegistrationTable::default(), Millis(100_000));
    table.insert(registration("x", PeerId::random(), 80_000));
    let (_, cookie) = table.discover(Some("x"), 0, None, 1, now);
    table.insert(registration("x", PeerId::random(), 99_999));
    let (page, cookie) = table.discover(Some("x"), 0, Some(cookie), 1, now);
    assert_eq!(stamps(&page), [99_999]);
    let (cookie, _) = Cookie::decode(&cookie.encode(Some("x"), 0), Some("x")).unwrap();
    table.insert(registration("x", PeerId::random(), 99_998));
    for later in [now, now.plus(Duration::from_secs(60))] {
        let (page, next) = table.discover(Some("x"), 0, Some(cookie), 9, later);
        let (rest, _) = table.discover(Some("x"), 0, Some(next), 9, later);
        assert!(stamps(&[page, rest].concat()).contains(&99_998));
    }
}

#[test]
fn small_pages_reach_all_of_many_recent_registrations() {
    let (mut table, now) = (RegistrationTable::default(), Millis(100_000));
    let all: Vec<_> = (99_990..=99_999).collect();
    for stamp in &all {
        table.insert(registration("x", PeerId::random(), *stamp));
    }
    let (mut found, mut cookie) = (Vec::new(), None);
    // The client may get each of them twice.
    for _ in 0..all.len() {
        let (page, next) = table.discover(Some("x"), 0, cookie, 2, now);
        found.extend(stamps(&page));
        cookie = Some(next);
    }
    found.sort_unstable();
    found.dedup();
    assert_eq!(found, all);
}

#[test]
fn limits_on_numbers_apply_to_new_registrations() {
    let mut table = RegistrationTable::default();
    let [a, b, c] = [(); 3].map(|()| PeerId::random());
    let check_limits = |table: &RegistrationTable, namespace: &str, peer| {
        table.check_limits(&registration(namespace, peer, 9), &limits())
    };
    table.insert(registration("x", a, 1));
    table.insert(registration("x", b, 2));
    table.insert(registration("y", a, 3));
    assert_eq!(check_limits(&table, "x", c), Err(RendezvousRefusal::NamespaceFull));
    assert_eq!(check_limits(&table, "z", a), Err(RendezvousRefusal::PeerFull));
    assert_eq!(check_limits(&table, "x", a), Ok(None));
    assert_eq!(check_limits(&table, "z", c), Ok(None));
}

#[test]
fn memory_is_limited_for_each_address_and_the_node() {
    let large = |peer, bytes: usize, account| Registration {
        record: vec![1; bytes].into(),
        account,
        ..registration("z", peer, 9)
    };
    let (mut table, [a, b]) = (RegistrationTable::default(), [PeerId::random(), PeerId::random()]);
    table.insert(registration("z", a, 1));
    assert_eq!(table.check_limits(&large(b, 9_000, None), &limits()), Err(RendezvousRefusal::Full));
    assert_eq!(table.check_limits(&large(a, 9_900, None), &limits()), Err(RendezvousRefusal::Full), "a renewal");
    let account = Account::decode(1);
    let narrow = P2pConfig { registrations_bytes: 8 * 1_000, ..limits() };
    assert_eq!(table.check_limits(&large(b, 100, account), &narrow), Ok(account));
    table.insert(large(b, 100, account));
    assert_eq!(
        table.check_limits(&Registration { namespace: "y".into(), ..large(a, 400, account) }, &narrow),
        Err(RendezvousRefusal::AddressFull)
    );
}

#[test]
fn a_peer_may_have_as_many_registrations_as_the_setting_allows_however_large_they_are() {
    let (mut table, peer, config) =
        (RegistrationTable::default(), PeerId::random(), Config::from_pairs([]).unwrap().p2p);
    let account = Account::decode(1);
    let largest = |number: usize| Registration {
        record: vec![1; MAX_RECORD_BYTES].into(),
        account,
        ..registration(&number.to_string(), peer, number as u64)
    };
    for number in 1..=config.peer_max_registrations {
        assert_eq!(table.check_limits(&largest(number), &config), Ok(account), "{number}");
        table.insert(largest(number));
    }
    assert_eq!(table.check_limits(&largest(0), &config), Err(RendezvousRefusal::PeerFull));
}

#[test]
fn a_renewal_from_an_address_whose_share_is_full_stays_on_its_account() {
    let limits = P2pConfig { registrations_bytes: 8 * 1_000, ..limits() };
    let large = |peer, bytes: usize, account: u64| Registration {
        record: vec![1; bytes].into(),
        account: Account::decode(account),
        ..registration("x", peer, account)
    };
    let (mut table, [a, b, c]) = (RegistrationTable::default(), [(); 3].map(|()| PeerId::random()));
    table.insert(large(a, 100, 1));
    table.insert(large(b, 100, 2));
    assert_eq!(table.check_limits(&large(a, 100, 2), &limits), Ok(Account::decode(1)));
    assert_eq!(table.check_limits(&large(a, 101, 2), &limits), Err(RendezvousRefusal::AddressFull), "it takes more");
    assert_eq!(
        table.check_limits(&Registration { namespace: "y".into(), ..large(c, 1, 2) }, &limits),
        Err(RendezvousRefusal::AddressFull)
    );
    assert_eq!(table.check_limits(&large(a, 101, 3), &limits), Ok(Account::decode(3)), "there is room on that one");
}

#[test]
fn entries_from_the_future_are_ignored_and_replaced() {
    let (mut table, [a, b]) = (RegistrationTable::default(), [(); 2].map(|()| PeerId::random()));
    let latest = Epoch(10 << 16);
    table.insert(registration("x", a, 5));
    table.insert(registration("x", b, 99));
    assert_eq!(table.newest(latest), Epoch(5 << 16));
    for peer in [a, b] {
        table.remove_beyond(&("x".into(), peer), latest);
    }
    assert_eq!(stamps(&table.page(Epoch(0), 9, |_| true)), [5]);
    assert!(table.insert(registration("x", b, 6)));
}

#[test]
fn each_format_of_records_is_listed_separately() {
    let mut table = RegistrationTable::default();
    table.insert(registration("x", PeerId::random(), 1));
    table.insert(Registration { format: 1, ..registration("x", PeerId::random(), 2) });
    assert_eq!(stamps(&table.discover(Some("x"), 0, None, 9, LATE).0), [1]);
    assert_eq!(stamps(&table.discover(Some("x"), 1, None, 9, LATE).0), [2]);
    assert_eq!(stamps(&table.discover(None, 1, None, 9, LATE).0), [2]);
}

#[test]
fn a_peer_that_signs_nothing_gets_the_format_of_most_registrations() {
    let (mut table, [own, other]) = (RegistrationTable::default(), [(); 2].map(|()| PeerId::random()));
    let mut register = |peer, stamp, format| table.insert(Registration { format, ..registration("x", peer, stamp) });
    register(own, 1, LEGACY);
    assert!((2..=4).all(|stamp| register(PeerId::random(), stamp, STANDARD)));
    let format = |peer, signs| table.format_for(peer, signs, Some("x"));
    assert_eq!(format(&other, RecordFormat::Unknown), STANDARD, "most of them");
    assert_eq!(format(&other, RecordFormat::Unsigned), LEGACY, "what it may be able to read");
    assert_eq!(format(&own, RecordFormat::Unknown), LEGACY, "as it has registered");
    assert_eq!(format(&own, RecordFormat::Known(STANDARD)), STANDARD, "what it does now");
    assert_eq!(table.format_for(&own, RecordFormat::Unknown, None), STANDARD);
    assert_eq!(table.format_for(&own, RecordFormat::Unsigned, Some("y")), STANDARD);
    let mut legacy = RegistrationTable::default();
    legacy.insert(Registration { format: LEGACY, ..registration("x", own, 1) });
    assert_eq!(legacy.format_for(&other, RecordFormat::Unknown, Some("x")), LEGACY);
}

#[test]
fn tombstones_are_sent_to_other_nodes_only() {
    let (mut table, peer) = (RegistrationTable::default(), PeerId::random());
    table.insert(registration("x", peer, 1));
    table.insert(Registration { record: Bytes::new(), ..registration("x", peer, 2) });
    assert!(table.discover(Some("x"), 0, None, 9, LATE).0.is_empty());
    assert_eq!(stamps(&table.page(Epoch(0), 9, |_| true)), [2]);
    assert!(!table.insert(registration("x", peer, 1)), "it arrives late");
    assert!(table.insert(registration("x", peer, 3)));
}

#[test]
fn a_tombstone_may_arrive_before_its_registration() {
    let (mut table, peer, now) = (RegistrationTable::default(), PeerId::random(), Millis(10));
    let make = |table: &RegistrationTable, namespace: &str, stamp: u64| {
        table.tombstone(&(namespace.into(), peer), Epoch(stamp << 16), None, &limits(), now)
    };
    let tombstone = make(&table, "x", 10).unwrap();
    assert_eq!((tombstone.is_tombstone(), tombstone.expires), (true, now.plus(MAX_TTL)));
    assert!(table.insert(tombstone));
    assert!(!table.insert(registration("x", peer, 9)), "it arrives late");
    assert!(table.insert(registration("x", peer, 11)), "registered again");
    assert_eq!(make(&table, "x", 12).unwrap().expires, registration("x", peer, 11).expires);
    assert!(table.insert(registration("y", peer, 13)));
    assert_eq!(make(&table, "z", 14), Err(RendezvousRefusal::PeerFull));
}

#[test]
fn a_registration_that_shorter_ones_have_replaced_does_not_return_from_a_node_that_was_away() {
    let ([mut table, mut away], peer) = ([(); 2].map(|()| RegistrationTable::default()), PeerId::random());
    let first = Registration { expires: Millis(1 << 30), ..registration("x", peer, 1) };
    assert!(table.insert(first.clone()) && away.insert(first.clone()));
    assert!([2, 3].into_iter().all(|stamp| table.insert(registration("x", peer, stamp))));
    let replaced = table.expire(registration("x", peer, 3).expires, 9);
    assert_eq!(replaced, [first.key()], "the tombstone is to be written");
    assert!(!table.insert(first.clone()));
    for entry in table.page(Epoch(0), 9, |_| true) {
        assert!(away.insert((*entry).clone()));
    }
    for table in [&mut table, &mut away] {
        assert!(table.discover(Some("x"), 0, None, 9, LATE).0.is_empty());
        assert!(table.expire(first.expires, 9).is_empty() && table.is_empty());
    }
}

#[test]
fn a_page_for_another_node_ends_with_all_entries_of_a_stamp() {
    let mut table = RegistrationTable::default();
    for stamp in [1, 2, 2, 2, 3] {
        table.insert(registration("x", PeerId::random(), stamp));
    }
    assert_eq!(stamps(&table.page(Epoch(0), 2, |_| true)), [1, 2, 2, 2]);
    assert_eq!(stamps(&table.page(Epoch(2 << 16), 2, |_| true)), [3]);
}

proptest! {
    #[test]
    fn nodes_with_the_same_entries_agree_and_every_entry_is_removed(
        puts in proptest::collection::vec((0usize..3, 0usize..4, 1u64..50, any::<bool>()), 0..60),
        seed in any::<u64>(),
    ) {
        let peers: Vec<_> = (0..4).map(|_| PeerId::random()).collect();
        let names = ["x", "y", "z"];
        // No two registrations have the same stamp.
        let puts: Vec<_> = puts.into_iter().enumerate().map(|(n, (name, peer, stamp, tombstone))| {
            let registration = registration(names[name], peers[peer], stamp * 100 + n as u64);
            if tombstone { Registration { record: Bytes::new(), ..registration } } else { registration }
        }).collect();
        let mut shuffled = puts.clone();
        let mut state = seed | 1;
        for index in (1..shuffled.len()).rev() {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            shuffled.swap(index, usize::try_from(state >> 33).unwrap() % (index + 1));
        }
        let (mut one, mut other, mut model) = (RegistrationTable::default(), RegistrationTable::default(), Model::new());
        for registration in &puts {
            one.insert(registration.clone());
            let known: &mut Registration =
                model.entry((registration.namespace.clone(), registration.peer)).or_insert_with(|| registration.clone());
            if registration.stamp > known.stamp {
                *known = registration.clone();
            }
        }
        for registration in shuffled {
            other.insert(registration);
        }
        prop_assert_eq!(one.page(Epoch(0), 999, |_| true), other.page(Epoch(0), 999, |_| true));
        prop_assert_eq!(one.size(), other.size());
        prop_assert_eq!(one.size().0, model.len());
        for name in names {
            let (mut all, mut cookie) = (Vec::new(), None);
            loop {
                let (page, next) = one.discover(Some(name), 0, cookie, 2, LATE);
                if page.is_empty() && cookie == Some(next) {
                    break;
                }
                cookie = Some(next);
                all.extend(page);
            }
            let live = model.values().filter(|r| &*r.namespace == name && !r.is_tombstone()).count();
            prop_assert_eq!(all.len(), live, "each is found once");
        }
        one.expire(Millis(u64::MAX), 999);
        prop_assert_eq!(one.size(), (0, 0));
        prop_assert!(one.is_empty() && one.index.namespaces.is_empty() && one.index.all[0].is_empty());
    }
}
