//! Measures the offset between this node's clock and that of another node or cluster, so that a timestamp can be
//! converted to the receiver's clock before it is sent.
//!
//! A frame can be delayed for seconds on a broken connection, so a timestamp in a single frame proves nothing. As in
//! NTP, the offset is bounded by a round trip: the other clock was read at some time between the request and the reply.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Nodes, Remote, expect_done};
use waystation_cluster::links::AskError;
use waystation_cluster::proto::{MailPurge, frame::Body};
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_observe::problems::Kind;
use waystation_platform::time;

/// A clock is read up to this many times, until a reading's uncertainty is at most [`PRECISE_MILLIS`].
const MAX_READINGS: usize = 3;
const PRECISE_MILLIS: i64 = 20;

/// How long a reading is cached, so that a series of purges needs only one.
const READING_TTL: Duration = Duration::from_secs(1);

/// How often the clocks of federated clusters are read, and the offset from which that is a problem. Requests to vaults
/// and the proofs of clients begin to fail at about a minute.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);
const WRONG_MILLIS: i64 = 30_000;

/// Lower and upper bounds on how far another clock is ahead of this node's clock, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    least: i64,
    most: i64,
}

impl ClockOffset {
    /// Computes the bounds from a round trip. The other clock showed `theirs` at some moment between `sent` and
    /// `received`.
    pub fn between(sent: Millis, theirs: Millis, received: Millis) -> Self {
        // The order is reversed if this node's clock was set back meanwhile.
        let (first, last) = (sent.min(received), sent.max(received));
        // Each of the two clocks is rounded down to a millisecond.
        Self { least: theirs.ahead_of(last).saturating_sub(1), most: theirs.ahead_of(first).saturating_add(1) }
    }

    /// Returns the offset to add to a timestamp that must not end up too late. It is zero if the clocks may be equal,
    /// so that timestamps never change in a cluster with synchronized clocks.
    pub fn low(self) -> i64 {
        if self.may_be(0) { 0 } else { self.least }
    }

    /// Like [`ClockOffset::low`], for a timestamp that must not end up too early.
    pub fn high(self) -> i64 {
        if self.may_be(0) { 0 } else { self.most }
    }

    /// Returns the upper bound, even if the clocks may be equal.
    pub fn most(self) -> i64 {
        self.most
    }

    /// Whether the clocks are [`WRONG_MILLIS`] apart; `None` if the round trip was too slow to tell.
    fn is_wrong(self) -> Option<bool> {
        let most = self.most.max(self.least.saturating_neg());
        let least = most.saturating_sub(self.uncertainty());
        (most < WRONG_MILLIS || least > WRONG_MILLIS * 9 / 10).then_some(most >= WRONG_MILLIS)
    }

    fn may_be(self, millis: i64) -> bool {
        (self.least..=self.most).contains(&millis)
    }

    fn uncertainty(self) -> i64 {
        self.most.saturating_sub(self.least)
    }
}

/// One measurement of another node's clock.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    pub time: Millis,
    pub offset: ClockOffset,
}

/// Identifies a clock: a node or a federated cluster, and optionally one store within that cluster.
type Asked = (Remote, Option<StoreId>);

/// The latest reading of each clock.
#[derive(Debug, Default)]
pub struct Readings(Mutex<HashMap<Asked, (Instant, Reading)>>);

impl Nodes {
    /// Reads the clock of a node or a federated cluster, or returns a cached reading. `store` selects one store within
    /// a federated cluster.
    pub async fn clock(&self, of: &Remote, store: Option<&StoreId>) -> Result<Reading, AskError> {
        let asked = (of.clone(), store.cloned());
        let recent = self.readings.0.lock().get(&asked).filter(|(at, _)| at.elapsed() < READING_TTL).copied();
        if let Some((_, reading)) = recent {
            return Ok(reading);
        }
        // The request is a `MailPurge` with a time but no mailbox.
        let read = || self.read_time(of, store, MailPurge { until_ms: time::now().0, ..MailPurge::default() });
        let mut best = read().await?;
        for _ in 1..MAX_READINGS {
            if best.offset.uncertainty() <= PRECISE_MILLIS {
                break;
            }
            best = std::cmp::min_by_key(best, read().await?, |reading| reading.offset.uncertainty());
        }
        let mut readings = self.readings.0.lock();
        readings.retain(|_, (at, _)| at.elapsed() < READING_TTL);
        readings.insert(asked, (Instant::now(), best));
        Ok(best)
    }

    /// Reports a problem for each linked cluster whose clock differs from this node's. It never returns.
    pub async fn watch_clocks(&self) {
        let (problems, mut linked) = (&self.context.metrics.problems, Vec::new());
        loop {
            time::next_tick(WATCH_INTERVAL).await;
            let before = std::mem::replace(&mut linked, self.context.cluster.federation.linked_clusters());
            before.iter().filter(|it| !linked.contains(it)).for_each(|gone| problems.clear(Kind::ClockWrong, &gone.0));
            let compared = linked.iter().map(|cluster| async move {
                let offset = self.clock(&Remote::Cluster(cluster.clone()), None).await.ok()?.offset;
                let side = if offset.least > 0 { "ahead of" } else { "behind" };
                let detail = format!("the clock of {cluster} is 30 seconds or more {side} this node's");
                problems.set(Kind::ClockWrong, &cluster.0, offset.is_wrong()?.then_some(detail));
                Some(())
            });
            join_all(compared).await;
        }
    }

    /// Asks a node for its *cutoff*, a time that is no earlier than the timestamp of any blob it has stored so far. The
    /// cutoff is the node's current time, or later if its clock was set back.
    pub async fn cutoff(&self, of: &Remote) -> Result<Reading, AskError> {
        self.read_time(of, None, MailPurge::default()).await
    }

    async fn read_time(&self, of: &Remote, store: Option<&StoreId>, query: MailPurge) -> Result<Reading, AskError> {
        let sent = time::now();
        let done = expect_done(self.ask_store(of, store, Body::MailPurge(query)).await?)?;
        let theirs = Millis(done.count);
        Ok(Reading { time: theirs, offset: ClockOffset::between(sent, theirs, time::now()) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::context::tests::context;
    use crate::parts::Parts;
    use waystation_cluster::proto::{Done, reply};
    use waystation_cluster::testing::FakeClient;
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Records};

    #[tokio::test(start_paused = true)]
    async fn the_clock_of_an_idle_cluster_is_a_problem_until_it_is_right() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, nodes, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let client = Arc::new(FakeClient::linked());
        context.cluster.federation.client.fill(client.clone());
        for lead in [180_000, 0, -180_000] {
            let time = Done { count: time::now().shifted(lead).0, yes: true };
            *client.answers.lock() = vec![Ok(reply::Body::Done(time)); 4 * MAX_READINGS].into();
            tokio::time::timeout(2 * WATCH_INTERVAL, nodes.watch_clocks()).await.unwrap_err();
            assert_eq!(context.metrics.problems.has(Kind::ClockWrong), lead != 0);
        }
    }

    #[test]
    fn a_clock_is_wrong_from_thirty_seconds_and_a_slow_answer_proves_nothing() {
        let sent = Millis(1_000_000);
        let is_wrong =
            |lead, way: i64| ClockOffset::between(sent, sent.shifted(way + lead), sent.shifted(2 * way)).is_wrong();
        assert_eq!([30_000, -30_000].map(|lead| is_wrong(lead, 75)), [Some(true); 2]);
        assert_eq!([29_000, -29_000].map(|lead| is_wrong(lead, 75)), [Some(false); 2]);
        assert_eq!(is_wrong(0, 40_000), None);
    }

    proptest! {
        #[test]
        fn a_conversion_errs_in_one_direction_unless_the_clocks_cannot_be_told_apart(
            lead in -30_000..30_000_i64, there in 0..2000_u64, back in 0..2000_u64,
        ) {
            let sent = Millis(1_000_000);
            let offset = ClockOffset::between(sent, Millis(sent.0 + there).shifted(lead), Millis(sent.0 + there + back));
            let round_trip = (there + back + 2).cast_signed();
            prop_assert!(offset.most() >= lead && offset.high() - offset.low() <= round_trip);
            if lead == 0 {
                prop_assert_eq!((offset.low(), offset.high()), (0, 0));
            } else if lead.abs() > round_trip {
                prop_assert!(offset.low() <= lead && lead <= offset.high());
            }
        }
    }
}
