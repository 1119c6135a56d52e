//! Tests of how a session's cursors handle blobs that arrive out of order, and holders that fail.

use super::*;
use waystation_domain::mailbox::Stamp;

fn position(stamp: u64) -> BlobPosition {
    let id = BlobId::new(Stamp::new(stamp).unwrap(), MessageKey::of("s", "r", &stamp.to_string()));
    BlobPosition { rank: 0, id }
}

#[test]
fn a_blob_that_arrives_before_the_cursor_is_delivered_unless_a_page_had_it() {
    let (mut state, kind) = (DeliveryState::default(), MailboxKind::Blobs);
    state.advance(kind, Holder::Here, position(5));
    for stamp in [3, 7, 9] {
        state.add_out_of_order(kind, Holder::Here, position(stamp));
    }
    state.advance(kind, Holder::Here, position(7));
    state.advance(kind, Holder::Here, position(10));
    assert_eq!(state.take_out_of_order(MailboxKind::Devices), []);
    assert_eq!(state.take_out_of_order(kind), [(Holder::Here, position(3)), (Holder::Here, position(9))]);
    assert_eq!(state.take_out_of_order(kind), []);
}

#[test]
fn a_blob_that_is_moving_behind_a_cursor_is_not_taken_for_a_delivered_copy() {
    let (mut state, kind) = (DeliveryState::default(), MailboxKind::Blobs);
    let source = state.add_holder(Some(&Location::Store("source".parse().unwrap())), kind);
    state.advance(kind, Holder::Here, position(5));
    assert_eq!(state.check(kind, position(3).id, source, &[(None, position(3))]), DedupResult::New);
    let sent_again = position(4).id.shifted(1);
    assert_eq!(state.check(kind, sent_again, source, &[(None, position(4))]), DedupResult::Repeat);
}

#[test]
fn an_arrival_that_is_put_back_after_a_failure_comes_before_later_ones() {
    let (mut state, kind) = (DeliveryState::default(), MailboxKind::Blobs);
    state.advance(kind, Holder::Here, position(5));
    for stamp in [2, 3, 1] {
        state.add_out_of_order(kind, Holder::Here, position(stamp));
    }
    assert_eq!(state.take_out_of_order(kind), [1, 2, 3].map(|stamp| (Holder::Here, position(stamp))));
}

#[test]
fn out_of_order_blobs_of_a_failed_node_wait_for_its_retry() {
    let (mut state, kind) = (DeliveryState::default(), MailboxKind::Blobs);
    let holder = state.add_holder(Some(&Location::Store("a".parse().unwrap())), kind);
    state.advance(kind, holder, position(5));
    state.add_out_of_order(kind, holder, position(3));
    state.add_out_of_order(kind, Holder::Here, position(3));
    state.advance(kind, Holder::Here, position(5));
    let (_, backoff_id) = state.failed(holder).unwrap();
    assert_eq!(state.take_out_of_order(kind), [(Holder::Here, position(3))]);
    assert!(state.end_backoff(holder, backoff_id));
    assert_eq!(state.take_out_of_order(kind), [(holder, position(3))]);
}

#[test]
fn each_failure_of_a_node_starts_a_new_retry_delay() {
    let mut state = DeliveryState::default();
    let location = Location::Store("a".parse().unwrap());
    let holder = state.add_holder(Some(&location), MailboxKind::Blobs);
    assert_eq!([state.failed(holder), state.failed(holder)], [Some((1, 1)), Some((2, 2))]);
    assert!(!state.end_backoff(holder, 1) && state.is_backing_off(holder));
    assert!(state.end_backoff(holder, 2) && !state.is_backing_off(holder));
    // The node fails, answers, and fails again before the retry delay is over.
    assert_eq!(state.failed(holder), Some((3, 3)));
    state.answered(holder);
    assert!(!state.is_backing_off(holder) && state.failed(holder) == Some((1, 4)));
    assert!(!state.end_backoff(holder, 3) && state.is_backing_off(holder) && state.end_backoff(holder, 4));
}

#[test]
fn a_mailbox_is_read_from_its_start_after_too_many_out_of_order_blobs() {
    let (mut state, kind) = (DeliveryState::default(), MailboxKind::Blobs);
    state.advance(kind, Holder::Here, position(5000));
    (0..=MAX_OUT_OF_ORDER as u64).for_each(|stamp| state.add_out_of_order(kind, Holder::Here, position(stamp)));
    assert_eq!(state.cursor(kind, Holder::Here), None);
}

#[test]
fn a_rewound_holder_is_read_from_its_start_and_only_unacknowledged_blobs_count_as_repeats() {
    let (mut state, kind, holder) = (DeliveryState::default(), MailboxKind::Blobs, Holder::Here);
    let [acknowledged, waiting] = [1, 2].map(position);
    for sent in [acknowledged, waiting] {
        state.record_sent(kind, sent.id, holder);
    }
    state.acknowledge(kind, acknowledged.id.message());
    state.add_holder(None, kind);
    state.rewind(kind, holder);
    // A page that was read before the rewind is still being delivered.
    state.advance(kind, holder, waiting);
    state.take_holders(kind);
    assert_eq!(state.cursor(kind, holder), None);
    let results = [acknowledged, waiting].map(|blob| state.check(kind, blob.id, holder, &[]));
    assert_eq!(results, [DedupResult::New, DedupResult::Repeat]);
}
