//! Reads the clocks of other nodes and clusters, so that a time can be converted before it is sent there.
//!
//! A frame may wait for seconds in a connection that is cut, so only a whole round trip bounds the difference.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Nodes, Remote};
use crate::cluster::links::AskError;
use crate::cluster::proto::{MailPurge, frame::Body, reply};
use crate::domain::clock::Millis;
use crate::domain::ids::StoreId;
use crate::runtime::time;

/// A clock is read again, up to this many times in all, while the difference is less certain than [`PRECISE_MILLIS`].
const READINGS: usize = 3;
const PRECISE_MILLIS: i64 = 20;

/// Time for which a reading is reused, so that many purges in a row share one.
const REUSE: Duration = Duration::from_secs(1);

/// The least and the most by which another clock is ahead of this node's, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    least: i64,
    most: i64,
}

impl ClockOffset {
    /// The other clock read `theirs` at some moment between `sent` and `received`.
    pub fn between(sent: Millis, theirs: Millis, received: Millis) -> Self {
        // The order is reversed if this node's clock was set back meanwhile.
        let (first, last) = (sent.min(received), sent.max(received));
        // Each of the two clocks is rounded down to a millisecond.
        Self { least: theirs.ahead_of(last).saturating_sub(1), most: theirs.ahead_of(first).saturating_add(1) }
    }

    /// The difference to add to a time that must not become too late. Clocks that cannot be told apart count as equal,
    /// so that no time changes in a cluster whose clocks are right.
    pub fn low(self) -> i64 {
        if self.may_be(0) { 0 } else { self.least }
    }

    /// The same for a time that must not become too early.
    pub fn high(self) -> i64 {
        if self.may_be(0) { 0 } else { self.most }
    }

    /// The upper bound itself.
    pub fn most(self) -> i64 {
        self.most
    }

    /// Whether both may be readings of one difference.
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

/// The answer of another node to a question for its time.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    pub time: Millis,
    pub offset: ClockOffset,
    /// Whether the node runs a release that ignores the author of a purge, and repeats purges without a conversion.
    pub is_older: bool,
}

/// A node or a cluster, and for a federated cluster perhaps one of its stores.
type Asked = (Remote, Option<StoreId>);

/// The latest reading of each clock.
#[derive(Debug, Default)]
pub struct Readings(Mutex<HashMap<Asked, (Instant, Reading)>>);

impl Nodes {
    /// Reads the clock of a node or a federated cluster. `store`: the store of that cluster that is meant.
    pub async fn clock(&self, of: &Remote, store: Option<&StoreId>) -> Result<Reading, AskError> {
        let asked = (of.clone(), store.cloned());
        let recent = self.readings.0.lock().get(&asked).filter(|(at, _)| at.elapsed() < REUSE).copied();
        if let Some((_, reading)) = recent {
            return Ok(reading);
        }
        // On the wire this is a purge that has a time and names no mailbox, because nodes of all releases answer that.
        let read = || self.read_time(of, store, MailPurge { until_ms: time::now().0, ..MailPurge::default() });
        let mut best = read().await?;
        for _ in 1..READINGS {
            if best.offset.uncertainty() <= PRECISE_MILLIS {
                break;
            }
            best = std::cmp::min_by_key(best, read().await?, |reading| reading.offset.uncertainty());
        }
        let mut readings = self.readings.0.lock();
        readings.retain(|_, (at, _)| at.elapsed() < REUSE);
        readings.insert(asked, (Instant::now(), best));
        Ok(best)
    }

    /// Reads the time up to which a node has dated blobs. It is ahead of that node's clock if this was set back.
    pub async fn cutoff(&self, of: &Remote) -> Result<Reading, AskError> {
        self.read_time(of, None, MailPurge::default()).await
    }

    async fn read_time(&self, of: &Remote, store: Option<&StoreId>, query: MailPurge) -> Result<Reading, AskError> {
        let sent = time::now();
        let reply::Body::Done(done) = self.ask_store(of, store, Body::MailPurge(query)).await? else {
            return Err(AskError::Failed("it says something else".to_owned()));
        };
        let theirs = Millis(done.count);
        Ok(Reading { time: theirs, offset: ClockOffset::between(sent, theirs, time::now()), is_older: !done.yes })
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
