//! Tests of how soon readers learn that the database has stalled.

use std::time::Duration;

use futures::FutureExt;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_frozen_database_holds_up_the_first_reader_for_300_ms_and_later_ones_not_at_all() {
    let (health, begun) = (Health::default(), Instant::now());
    assert!(health.stalled().await);
    assert_eq!(begun.elapsed(), Duration::from_millis(300));
    assert!(health.suspected().now_or_never().is_some(), "the monitor was asked to check");
    assert_eq!(health.stalled().now_or_never(), Some(false));
}

#[tokio::test(start_paused = true)]
async fn a_database_that_is_down_holds_up_no_reader_while_calls_still_wait_for_a_failover() {
    let (health, wait_until) = (Health::default(), Instant::now() + Duration::from_secs(5));
    health.set_outage(Some(Outage { cause: Failure::new(Kind::Unavailable, "refused", ""), wait_until }));
    assert!(health.wait(Access::Read, wait_until).now_or_never().is_none());
    assert_eq!(health.stalled().now_or_never(), Some(false));
}
