//! Writes entries to disk. One task writes all entries of a table, so an older version never overwrites a newer one.
//!
//! The queue holds keys. The writer reads the current entry under each key when it writes, so a key that is queued
//! several times is written once, and the queue is never longer than the table.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use waystation_observe::log_limiter::LogLimiter;
use waystation_platform::time;
use waystation_store::{Applied, Records, Write};

/// Entries per write. A batch of the largest entries takes half of the maximum size of a write.
const BATCH_LENGTH: usize = 64;

/// Why an entry was not made durable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WriteFailed(Arc<str>);

/// Callers that wait until the entry under a key is durable.
type Waiters = Vec<oneshot::Sender<Result<(), WriteFailed>>>;

/// Returns the writes for the current entries under these keys. Keys without an entry are skipped.
type ReadEntries<K> = Box<dyn Fn(&[K]) -> Vec<Write> + Send + Sync>;

/// The queue of keys to write.
struct Queue<K> {
    /// Keys that callers wait for. They are written first, however long the rest of the queue is.
    urgent: HashMap<K, Waiters>,
    other: HashSet<K>,
    /// Whether the last write failed. Keys that callers wait for are then written on their own, because the store may
    /// have room for these and not for the others.
    failing: bool,
}

pub struct Writer<K> {
    name: &'static str,
    records: Arc<dyn Records>,
    read_entries: ReadEntries<K>,
    queue: Mutex<Queue<K>>,
    wake: Notify,
    failures: Mutex<LogLimiter>,
}

impl<K: Clone + Eq + Hash> Queue<K> {
    /// Takes up to `max` keys from the queue, with the callers that wait for them.
    fn take(&mut self, max: usize) -> (Vec<K>, Waiters) {
        let mut keys: Vec<_> = self.urgent.keys().take(max).cloned().collect();
        let waiters = keys.iter().filter_map(|key| self.urgent.remove(key)).flatten().collect();
        for key in &keys {
            self.other.remove(key);
        }
        let room = if self.failing && !keys.is_empty() { 0 } else { max - keys.len() };
        let others: Vec<_> = self.other.iter().take(room).cloned().collect();
        for key in &others {
            self.other.remove(key);
        }
        keys.extend(others);
        (keys, waiters)
    }
}

impl<K: Clone + Eq + Hash> Writer<K> {
    /// Creates a writer for the entries that `read_entries` returns. It writes nothing until it runs. Log lines contain
    /// `name`.
    pub fn new(
        name: &'static str,
        records: Arc<dyn Records>,
        read_entries: impl Fn(&[K]) -> Vec<Write> + Send + Sync + 'static,
    ) -> Self {
        let failures = Mutex::new(LogLimiter::once_a_minute());
        let queue = Mutex::new(Queue { urgent: HashMap::new(), other: HashSet::new(), failing: false });
        Self { name, records, read_entries: Box::new(read_entries), queue, wake: Notify::new(), failures }
    }

    /// Queues the keys of new entries.
    pub fn enqueue(&self, keys: Vec<K>) {
        self.queue.lock().other.extend(keys);
        self.wake.notify_one();
    }

    /// Queues a key, and waits until its current entry, or a newer one, is durable.
    ///
    /// # Errors
    /// When the store fails, or the node stops.
    pub async fn write(&self, key: K) -> Result<(), WriteFailed> {
        let (waiter, written) = oneshot::channel();
        self.queue.lock().urgent.entry(key).or_default().push(waiter);
        self.wake.notify_one();
        written.await.unwrap_or_else(|_| Err(WriteFailed("the node stops".into())))
    }

    /// Has the queue written again if the last write failed.
    pub fn retry(&self) {
        if self.queue.lock().failing {
            self.wake.notify_one();
        }
    }

    /// Writes until `stop`, then writes the rest of the queue.
    pub async fn run(&self, stop: &CancellationToken) {
        while stop.run_until_cancelled(self.wake.notified()).await.is_some() {
            while self.write_batch().await {}
        }
        while self.write_batch().await {}
    }

    /// Writes one batch. If that fails, its keys stay in the queue. Returns false if the queue is empty, or if the store
    /// fails and no caller waits.
    async fn write_batch(&self) -> bool {
        // Keys leave the queue before their entries are read. So an entry that changes meanwhile is queued and written
        // again.
        let (keys, waiters) = self.queue.lock().take(BATCH_LENGTH);
        if keys.is_empty() {
            return false;
        }
        let result = match self.records.apply((self.read_entries)(&keys), time::now()).await {
            Ok(Applied::Done | Applied::Refused { .. }) => Ok(()),
            Err(error) => {
                if let Some(left_out) = self.failures.lock().pass("failed", Instant::now()) {
                    tracing::warn!(%error, left_out, "could not write entries to the store: {}", self.name);
                }
                Err(WriteFailed(error.to_string().into()))
            }
        };
        let has_more = {
            let mut queue = self.queue.lock();
            queue.failing = result.is_err();
            if queue.failing {
                queue.other.extend(keys);
            }
            !queue.failing || !queue.urgent.is_empty()
        };
        for waiter in waiters {
            // The caller may have stopped waiting.
            let _ = waiter.send(result.clone());
        }
        has_more
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::clock::Millis;
    use waystation_store::{MemoryRecords, Record};

    /// The current entries by key.
    type Entries = Arc<Mutex<HashMap<u8, u8>>>;

    /// A writer for the entries in `entries`. Its `run` ends once the queue is empty.
    fn writer(entries: &Entries, bytes: usize) -> (Arc<MemoryRecords>, Writer<u8>, CancellationToken) {
        let (records, entries, stop) = (Arc::new(MemoryRecords::new(bytes)), entries.clone(), CancellationToken::new());
        let read_entries = move |keys: &[u8]| {
            let entries = entries.lock();
            let put = |key: &u8| Some((vec![*key], vec![*entries.get(key)?]));
            let puts = keys.iter().filter_map(put);
            puts.map(|(key, value)| Write::Put { key: key.into(), record: Record::lasting(value) }).collect()
        };
        stop.cancel();
        (records.clone(), Writer::new("test", records, read_entries), stop)
    }

    async fn written(records: &MemoryRecords) -> Vec<(u8, u8)> {
        let written = records.scan(&[], None, usize::MAX, Millis(1)).await.unwrap();
        written.into_iter().map(|(key, record)| (key[0], record.value[0])).collect()
    }

    #[tokio::test]
    async fn the_current_entry_is_written() {
        let entries = Entries::default();
        let (records, writer, stop) = writer(&entries, 1 << 20);
        entries.lock().extend([(1, 1), (2, 1)]);
        writer.enqueue(vec![1, 2, 3]);
        entries.lock().insert(1, 2);
        writer.enqueue(vec![1]);
        writer.run(&stop).await;
        assert_eq!(written(&records).await, [(1, 2), (2, 1)]);
        assert!(!writer.write_batch().await, "nothing is left");
    }

    #[tokio::test]
    async fn keys_that_callers_wait_for_come_first() {
        let (_, writer, _) = writer(&Entries::default(), 1 << 20);
        writer.enqueue((0..200).collect());
        let waiting = std::pin::pin!(writer.write(7));
        assert!(futures::poll!(waiting).is_pending());
        let (keys, waiters) = writer.queue.lock().take(2);
        assert_eq!((keys[0], keys.len(), waiters.len()), (7, 2, 1));
        assert_eq!(writer.queue.lock().other.len(), 198);
    }

    #[tokio::test]
    async fn failed_writes_are_retried() {
        let entries = Entries::default();
        entries.lock().insert(1, 1);
        // Room for one record.
        let (records, writer, _) = writer(&entries, 300);
        records.put(vec![9].into(), Record::lasting(vec![9]), Millis(1)).await.unwrap();
        writer.enqueue(vec![1]);
        let stop = CancellationToken::new();
        let mut running = std::pin::pin!(writer.run(&stop));
        assert!(futures::poll!(running.as_mut()).is_pending());
        assert_eq!(written(&records).await, [(9, 9)]);
        records.delete(vec![9].into(), Millis(1)).await.unwrap();
        writer.retry();
        assert!(futures::poll!(running.as_mut()).is_pending());
        assert_eq!(written(&records).await, [(1, 1)]);
    }

    #[tokio::test]
    async fn callers_learn_whether_the_entry_is_durable() {
        let entries = Entries::default();
        entries.lock().extend((0..200).map(|key| (key, key)));
        let (records, writer, stop) = writer(&entries, 1 << 20);
        writer.enqueue((0..200).collect());
        assert_eq!(writer.queue.lock().take(BATCH_LENGTH).0.len(), BATCH_LENGTH, "no more at once");
        writer.enqueue((0..200).collect());
        let (one, same, ()) = tokio::join!(writer.write(7), writer.write(7), writer.run(&stop));
        assert_eq!((one, same, written(&records).await.len()), (Ok(()), Ok(()), 200));
        let (_, writer, stop) = self::writer(&entries, 0);
        assert!(tokio::join!(writer.write(7), writer.run(&stop)).0.is_err());
    }
}
