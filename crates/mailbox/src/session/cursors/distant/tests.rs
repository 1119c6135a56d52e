//! Tests of when the first page of a distant holder saves a pull.

use super::*;
use crate::ClusterName;

const KIND: MailboxKind = MailboxKind::Blobs;

fn location() -> Location {
    Location::Federated(ClusterName("eu".into()), "a".parse().unwrap())
}

fn found() -> Found {
    Found { location: location(), kinds: vec![KIND], pages: vec![(KIND, Pulled::default())], arrived: Instant::now() }
}

fn add_first_page(state: &mut DeliveryState) -> Holder {
    state.add_distant(found());
    state.take_holders(KIND)[0]
}

#[tokio::test(start_paused = true)]
async fn a_first_page_is_used_once_and_only_while_it_is_young() {
    for (age, is_used) in [(FIRST_PAGE_LIFE - Duration::from_millis(1), true), (FIRST_PAGE_LIFE, false)] {
        let mut state = DeliveryState::default();
        let holder = add_first_page(&mut state);
        tokio::time::advance(age).await;
        assert_eq!(state.take_first_page(KIND, holder).is_some(), is_used, "after {age:?}");
        assert!(state.take_first_page(KIND, holder).is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_page_ages_while_the_search_waits_for_another_region() {
    let mut state = DeliveryState { found: vec![found()], ..DeliveryState::default() };
    tokio::time::advance(FIRST_PAGE_LIFE).await;
    state.add_found();
    let holder = state.take_holders(KIND)[0];
    assert!(state.take_first_page(KIND, holder).is_none());
}

#[test]
fn a_first_page_that_an_announcement_has_overtaken_is_dropped() {
    let mut state = DeliveryState::default();
    state.add_holder(Some(&location()), KIND);
    let holder = add_first_page(&mut state);
    assert!(state.take_first_page(KIND, holder).is_none());
}

#[test]
fn a_pass_leaves_found_holders_to_the_end_of_the_search_unless_another_region_announces_a_blob() {
    let mut state = DeliveryState { found: vec![found()], ..DeliveryState::default() };
    let _ = state.wake();
    assert!(state.next_pass() && state.take_holders(KIND).is_empty());
    state.add_holder(Some(&Location::Federated(ClusterName("us".into()), "b".parse().unwrap())), KIND);
    let _ = state.wake();
    assert!(state.next_pass() && state.take_holders(KIND).len() == 2);
}
