//! Leases on work that only one of the nodes of a store may do at a time.
//!
//! A lease is a record that its holder changes every few seconds. Another node takes it over once it has seen no change
//! for a [`TERM`] by its own monotonic clock, so the clocks of nodes need not agree. A node that shares its store with
//! no other always has the lease, and writes nothing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;
use waystation_platform::time;
use waystation_store::{Applied, Record, RecordKind, Records, StoreError, Write};

/// Time without a renewal after which a lease may be taken over.
const TERM: Duration = Duration::from_secs(10);

/// Interval of renewals: a few may fail within a term.
const RENEWAL: Duration = Duration::from_secs(2);

/// Interval of attempts while a node waits for a lease.
const RETRY: Duration = Duration::from_millis(250);

/// A lease of one node. Its tasks hold it together, from the first guard to the last.
pub struct Lease {
    context: Arc<Context>,
    records: Arc<dyn Records>,
    key: Bytes,
    /// The beginning of all values that this node writes.
    holder: String,
    /// Each guard has a receiver.
    guards: watch::Sender<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// How often this node has taken the lease when it did not have it.
    tenure: u64,
    /// Whether a task renews the lease.
    is_kept: bool,
    /// The value of another holder, and since when it is known.
    seen: Option<(Bytes, Instant)>,
}

/// Keeps a lease until it is dropped, with all its clones.
#[derive(Clone)]
pub struct LeaseGuard {
    lease: Arc<Lease>,
    tenure: u64,
    _count: watch::Receiver<()>,
}

impl LeaseGuard {
    /// Renews the lease. False if another node has had it since this guard was made, for example while this process was
    /// paused.
    pub async fn is_valid(&self) -> Result<bool, StoreError> {
        let mut state = self.lease.state.lock().await;
        Ok(self.lease.take(&mut state).await? && state.tenure == self.tenure)
    }
}

impl Lease {
    pub fn new(name: &str, context: &Arc<Context>, records: &Arc<dyn Records>) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            records: records.clone(),
            key: format!("{}{name}", RecordKind::Lease.prefix()).into(),
            holder: format!("{} ", context.cluster.me),
            guards: watch::Sender::new(()),
            state: Mutex::default(),
        })
    }

    /// Takes the lease; `None` if another node has it.
    pub async fn try_acquire(self: &Arc<Self>) -> Result<Option<LeaseGuard>, StoreError> {
        let mut state = self.state.lock().await;
        if !self.take(&mut state).await? {
            return Ok(None);
        }
        let guard = LeaseGuard { lease: self.clone(), tenure: state.tenure, _count: self.guards.subscribe() };
        if self.context.cluster.is_store_shared() && !std::mem::replace(&mut state.is_kept, true) {
            self.context.until_stopped(self.clone().keep());
        }
        Ok(Some(guard))
    }

    /// Waits for the lease.
    pub async fn acquire(self: &Arc<Self>) -> Result<LeaseGuard, StoreError> {
        loop {
            match self.try_acquire().await? {
                Some(guard) => return Ok(guard),
                None => sleep(RETRY).await,
            }
        }
    }

    /// Renews the lease while it has guards, then gives it up. After an error, others wait for the end of the term.
    async fn keep(self: Arc<Self>) {
        loop {
            let _ = timeout(RENEWAL, self.guards.closed()).await;
            let mut state = self.state.lock().await;
            state.is_kept = !self.guards.is_closed();
            let written = if state.is_kept { self.take(&mut state).await.map(drop) } else { self.release().await };
            if let Err(error) = written {
                self.context.store_failed("lease", &error);
            }
            if !state.is_kept {
                return;
            }
        }
    }

    /// Takes or renews the lease; false if another node has it.
    async fn take(&self, state: &mut State) -> Result<bool, StoreError> {
        if !self.context.cluster.is_store_shared() {
            return Ok(true);
        }
        let current = self.read().await?;
        let is_mine = current.as_ref().is_some_and(|value| self.is_mine(value));
        if let Some(value) = current.as_ref().filter(|value| !is_mine && !value.is_empty()) {
            state.seen.take_if(|(seen, _)| seen != value);
            if state.seen.get_or_insert_with(|| (value.clone(), Instant::now())).1.elapsed() < TERM {
                return Ok(false);
            }
        }
        state.tenure += u64::from(!is_mine);
        self.replace(current, format!("{}{:x}", self.holder, rand::random::<u64>()).into()).await
    }

    async fn release(&self) -> Result<(), StoreError> {
        match self.read().await?.filter(|value| self.is_mine(value)) {
            Some(mine) => self.replace(Some(mine), Bytes::new()).await.map(drop),
            None => Ok(()),
        }
    }

    fn is_mine(&self, value: &[u8]) -> bool {
        value.starts_with(self.holder.as_bytes())
    }

    /// The value is empty if the last holder has given the lease up.
    async fn read(&self) -> Result<Option<Bytes>, StoreError> {
        Ok(self.records.get(&self.key, time::now()).await?.map(|record| record.value))
    }

    async fn replace(&self, expected: Option<Bytes>, value: Bytes) -> Result<bool, StoreError> {
        let write = Write::PutIf { key: self.key.clone(), expected, record: Record::lasting(value) };
        Ok(self.records.apply(vec![write], time::now()).await? == Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::tests::sharing;
    use waystation_store::MemoryRecords;

    fn of_two_nodes() -> [Arc<Lease>; 2] {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        ["a", "b"].map(|node| Lease::new("work", &Arc::new(sharing(node, records.clone())), &records))
    }

    #[tokio::test(start_paused = true)]
    async fn another_node_gets_a_lease_when_its_last_guard_is_dropped() {
        let [a, b] = of_two_nodes();
        let (first, second) = (a.acquire().await.unwrap(), a.acquire().await.unwrap());
        drop(first);
        assert!(b.try_acquire().await.unwrap().is_none());
        assert!(second.is_valid().await.unwrap());
        drop(second);
        let begun = Instant::now();
        let _theirs = b.acquire().await.unwrap();
        assert_eq!(begun.elapsed(), RETRY);
        assert!(a.try_acquire().await.unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_taken_over_after_a_term_without_renewal_and_the_old_guard_stays_invalid() {
        let [a, b] = of_two_nodes();
        let paused = a.acquire().await.unwrap();
        assert!(timeout(3 * TERM, b.acquire()).await.is_err(), "the lease is renewed");
        // This stops the regular renewals, so the check of the guard is the last one.
        a.context.supervisor.stop(TERM).await;
        assert!(paused.is_valid().await.unwrap());
        let renewed = Instant::now();
        let theirs = b.acquire().await.unwrap();
        assert_eq!(renewed.elapsed(), TERM);
        assert!(!paused.is_valid().await.unwrap());
        drop(theirs);
        let _again = a.acquire().await.unwrap();
        assert!(!paused.is_valid().await.unwrap());
    }
}
