//! Measures the offset between this node's clock and that of another node or cluster, so that a timestamp can be
//! converted to the receiver's clock before it is sent.
//!
//! A frame can be delayed for seconds on a broken connection, so a timestamp in a single frame proves nothing. As in
//! NTP, the offset is bounded by a round trip: the other clock was read at some time between the request and the reply.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Nodes, Remote};
use waystation_cluster::links::AskError;
use waystation_cluster::proto::{MailPurge, frame::Body, reply};
use waystation_domain::clock::Millis;
use waystation_domain::ids::StoreId;
use waystation_platform::time;

/// A clock is read up to this many times, until a reading's uncertainty is at most [`PRECISE_MILLIS`].
const MAX_READINGS: usize = 3;
const PRECISE_MILLIS: i64 = 20;

/// How long a reading is cached, so that a series of purges needs only one.
const READING_TTL: Duration = Duration::from_secs(1);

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

    /// Whether the two ranges overlap, so that both may be measurements of the same offset.
    pub fn agrees_with(self, other: Self) -> bool {
        self.least <= other.most && other.least <= self.most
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
    /// Whether the node runs a release that ignores the author of a purge, and repeats purges without a conversion.
    pub is_older_release: bool,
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
        // The request is a `MailPurge` with a time but no mailbox, because nodes of all releases answer that with their
        // time.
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

    /// Asks a node for its *cutoff*, a time that is no earlier than the timestamp of any blob it has stored so far. The
    /// cutoff is the node's current time, or later if its clock was set back.
    pub async fn cutoff(&self, of: &Remote) -> Result<Reading, AskError> {
        self.read_time(of, None, MailPurge::default()).await
    }

    async fn read_time(&self, of: &Remote, store: Option<&StoreId>, query: MailPurge) -> Result<Reading, AskError> {
        let sent = time::now();
        let reply::Body::Done(done) = self.ask_store(of, store, Body::MailPurge(query)).await? else {
            return Err(AskError::Failed("it says something else".to_owned()));
        };
        let theirs = Millis(done.count);
        Ok(Reading {
            time: theirs,
            offset: ClockOffset::between(sent, theirs, time::now()),
            is_older_release: !done.yes,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
