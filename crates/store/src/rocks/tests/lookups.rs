//! The cost of a lookup does not depend on how much is stored.

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::stage::{Changes, Family, Lookup, Value};
use crate::{RocksOptions, RocksStore};
use waystation_observe::metrics::StoreMetrics;

/// Entries of one file. Their filter has 10 bits for each, which is twice the cache below.
const ENTRIES: u32 = 100_000;

const CACHE: usize = 64 << 10;

const LOOKUPS: u32 = 200;

/// Most bytes that a lookup may read: a partition of a filter and, if the key may exist, one of an index and a block of
/// entries.
const MAX_BYTES: u64 = 12 << 10;

fn key(number: u32) -> [u8; 32] {
    Sha256::digest(number.to_be_bytes()).into()
}

#[test]
fn a_lookup_reads_few_bytes_of_a_large_file_with_a_small_cache() {
    let directory = TempDir::new().unwrap();
    let options = RocksOptions { block_cache_bytes: CACHE, ..RocksOptions::DEFAULT };
    let store = RocksStore::open_with(directory.path(), options, StoreMetrics::default()).unwrap();
    let database = store.engine.database().unwrap();
    let messages = database.rocks().cf_handle(Family::Messages.name()).unwrap();
    // Two files, so that they are merged: a single one would move down a level unchanged, with its filter kept in
    // memory.
    for half in 0..2 {
        let mut changes = Changes::default();
        for number in (half..ENTRIES).step_by(2) {
            changes.push(Family::Messages, &key(number), Some(Value::Small(b"there")));
        }
        database.write(&changes).unwrap();
        database.rocks().flush_cf(messages).unwrap();
    }
    database.rocks().compact_range_cf(messages, None::<&[u8]>, None::<&[u8]>);

    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    for (what, first) in [("what is there", 0), ("what is not there", ENTRIES)] {
        counters.reset();
        for number in first..first + LOOKUPS {
            assert_eq!(database.get(Family::Messages, &key(number)).unwrap().is_some(), first == 0);
        }
        let each = counters.metric(PerfMetric::BlockReadByte) / u64::from(LOOKUPS);
        assert!(each > 0 && each <= MAX_BYTES, "{what}: {each} bytes a lookup");
    }
}
