//! All RocksDB options, and the memory that they add up to. [`RocksOptions`] limits the memory for cached blocks and
//! for write buffers; buffers that are being flushed, and the tables of open files, come on top.

use std::time::Duration;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, LogLevel,
    Options, WriteBufferManager, WriteOptions,
};

use crate::stage::Family;
use waystation_config::RocksConfig;

/// The total size of write-ahead logs may grow to at least this, however small the write buffers.
const MIN_WAL_BYTES: usize = 64 << 20;

/// Bits of bloom filter for each key: one lookup in a hundred for a missing key reads a block for nothing.
const BLOOM_BITS_PER_KEY: f64 = 10.0;

/// If half of this many consecutive entries are deletions, their file is compacted, so that a scan from the front of an
/// index does not read past everything that was swept long ago.
const DELETION_WINDOW: usize = 1024;

/// Fraction of a write buffer for a bloom filter over its messages: nearly every put looks up a message that does not
/// exist.
const MESSAGES_BLOOM: f64 = 0.02;

/// Blobs, messages and counts use smaller write buffers; the memory for all write buffers is divided by this. An insert
/// into a buffer's skip list misses the processor's cache at nearly every step, which is most of what a put costs the
/// writing thread, and a smaller list has fewer steps.
///
/// Each buffer is flushed as soon as it is full. Do not let RocksDB collect several for one flush
/// (`min_write_buffer_number_to_merge`): a flush that has just begun then erases the next request for one, and a
/// backup, a compaction or a stop waits until the further buffers are full, which on a quiet node can take days.
const SMALL_BUFFERS: usize = 4;

/// How many small buffers there may be while some are being flushed; above it, writes wait.
const MAX_BUFFERS: i32 = 3;

/// An insert starts at the last entry with the same first byte, not at the top of the skip list. Keys begin with a
/// mailbox, which is a digest, so first bytes are evenly distributed. A longer prefix would shorten the search, but
/// make its start slower to find. RocksDB's C interface takes this option only as text.
const INSERT_HINT: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.1";

/// Values of at least this many bytes go to blob files, which compaction does not copy. That is nearly every body:
/// compacting bodies would take the disk from the syncs that senders wait for.
const MIN_BLOB_FILE_VALUE_BYTES: u64 = 512;

/// Largest blob file.
const BLOB_FILE_BYTES: u64 = 64 << 20;

/// The options that an operator can set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RocksOptions {
    /// Memory for blocks read from disk, with their indexes and filters, for all families together.
    pub block_cache_bytes: usize,
    /// Memory for changes that are not yet in sorted files, for all families together. A family is flushed when it uses
    /// half of it, and blobs, messages and counts when one of them uses a quarter. When all together use seven eighths,
    /// the family with the oldest buffer is flushed, however small it is: that frees the oldest log, too.
    pub write_buffer_bytes: usize,
    /// Sorted files and blob files that are kept open.
    pub open_files: u16,
    /// Bytes on the disk that new blobs leave free.
    pub reserve_bytes: u64,
    /// How long to wait after a failed write before the files are reopened.
    pub retry: Duration,
}

impl RocksOptions {
    /// 32 MiB of cached blocks, 64 MiB of write buffers, 512 open files, 256 MiB of reserve, one second. Sorted files
    /// have a few MiB each, so 512 cover gigabytes without reopening any.
    pub const DEFAULT: Self = Self {
        block_cache_bytes: 32 << 20,
        write_buffer_bytes: 64 << 20,
        open_files: 512,
        reserve_bytes: 256 << 20,
        retry: Duration::from_secs(1),
    };
}

impl From<&RocksConfig> for RocksOptions {
    fn from(config: &RocksConfig) -> Self {
        Self {
            block_cache_bytes: config.cache_bytes,
            write_buffer_bytes: config.write_buffer_bytes,
            reserve_bytes: config.reserve_bytes,
            ..Self::DEFAULT
        }
    }
}

/// The options of the database and of its column families. `found` lists the families on disk. Unknown families are
/// opened too, so that a store of a newer format is recognised as such.
///
/// # Errors
///
/// If RocksDB does not know an option that is passed as text.
pub(super) fn options(
    found: &[String],
    own: &RocksOptions,
) -> Result<(Options, Vec<ColumnFamilyDescriptor>), rocksdb::Error> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(own.block_cache_bytes));
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Indexes and filters are partitioned into blocks of a few KiB. As one block each they would grow with their file,
    // up to MiBs, not fit into a shard of a small cache, and be read in full by every lookup.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);

    let with = |mut family: Options| {
        family.set_block_based_table_factory(&table);
        family.set_write_buffer_size(own.write_buffer_bytes / 2);
        family.set_compression_type(DBCompressionType::Lz4);
        family.set_level_compaction_dynamic_level_bytes(true);
        family.add_compact_on_deletion_collector_factory(DELETION_WINDOW, DELETION_WINDOW / 2, 0.5);
        family
    };
    let family = with(Options::default());
    let mut by_mailbox = with(Options::default().get_options_from_string(INSERT_HINT)?);
    by_mailbox.set_write_buffer_size(own.write_buffer_bytes / SMALL_BUFFERS);
    by_mailbox.set_max_write_buffer_number(MAX_BUFFERS);

    let mut database = family.clone();
    database.create_if_missing(true);
    database.create_missing_column_families(true);
    let buffers = WriteBufferManager::new_write_buffer_manager(own.write_buffer_bytes, false);
    database.set_write_buffer_manager(&buffers);
    database.set_max_total_wal_size((2 * own.write_buffer_bytes).max(MIN_WAL_BYTES) as u64);
    // Every write is synced before it is answered, so a torn tail was never acknowledged and is dropped. Damage before
    // the tail may be acknowledged data, so opening fails. A log that is missing altogether is found by the list in
    // `wal_list`.
    database.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    database.set_paranoid_checks(true);
    database.set_max_open_files(own.open_files.into());
    database.set_max_background_jobs(2);
    database.set_bytes_per_sync(256 << 10);
    database.set_max_manifest_file_size(16 << 20);
    database.set_log_level(LogLevel::Warn);
    database.set_keep_log_file_num(4);
    database.set_max_log_file_size(4 << 20);

    let mut blobs = by_mailbox.clone();
    // Ciphertext does not compress.
    blobs.set_compression_type(DBCompressionType::None);
    blobs.set_enable_blob_files(true);
    blobs.set_min_blob_size(MIN_BLOB_FILE_VALUE_BYTES);
    blobs.set_blob_file_size(BLOB_FILE_BYTES);
    blobs.set_enable_blob_gc(true);
    // Blobs are moved only when `garbage` asks for it.
    blobs.set_blob_gc_age_cutoff(0.0);

    let mut messages = by_mailbox.clone();
    messages.set_memtable_prefix_bloom_ratio(MESSAGES_BLOOM);
    messages.set_memtable_whole_key_filtering(true);

    let ours = Family::ALL.iter().map(|family| family.name());
    let unknown = found.iter().map(String::as_str).filter(|name| Family::ALL.iter().all(|ours| ours.name() != *name));
    let of = |name| match name {
        name if name == Family::Blobs.name() => blobs.clone(),
        name if name == Family::Messages.name() => messages.clone(),
        name if name == Family::Usage.name() => by_mailbox.clone(),
        _ => family.clone(),
    };
    let descriptors = ours.chain(unknown).map(|name| ColumnFamilyDescriptor::new(name, of(name))).collect();
    Ok((database, descriptors))
}

/// Every write is synced before it is answered.
pub(super) fn synced() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    options
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::RocksStore;
    use crate::rocks::open::open;

    #[test]
    fn options_given_as_text_apply_to_their_families_only() {
        let directory = TempDir::new().unwrap();
        drop(RocksStore::open(directory.path()).unwrap());
        let paths = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
        let written = paths.filter(|path| path.to_string_lossy().contains("OPTIONS-")).max().unwrap();
        let written = fs::read_to_string(written).unwrap();
        let by_mailbox = [Family::Blobs, Family::Messages, Family::Usage];
        for family in Family::ALL {
            let (_, section) = written.split_once(&format!("[CFOptions \"{}\"]", family.name())).unwrap();
            let of = |name: &str| {
                let line = section.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix('='));
                line.unwrap().to_owned()
            };
            let hint = of("memtable_insert_with_hint_prefix_extractor");
            assert_eq!(hint.contains("FixedPrefix"), by_mailbox.contains(family), "{family:?}: {hint}");
            let part = if by_mailbox.contains(family) { SMALL_BUFFERS } else { 2 };
            assert_eq!(of("write_buffer_size"), (RocksOptions::DEFAULT.write_buffer_bytes / part).to_string());
            assert_eq!(of("min_write_buffer_number_to_merge"), "1", "a flush of {family:?} could hang");
            assert_eq!(of("enable_blob_files"), (*family == Family::Blobs).to_string());
        }
    }

    /// RocksDB chooses the oldest buffer, not the largest.
    #[test]
    fn the_oldest_write_buffer_is_flushed_first() {
        let directory = TempDir::new().unwrap();
        let own = RocksOptions { write_buffer_bytes: 16 << 20, ..RocksOptions::DEFAULT };
        let database = open(directory.path(), &own).unwrap();
        let rocks = database.rocks();
        let of = |family: Family| rocks.cf_handle(family.name()).unwrap();
        let waiting = |family: Family| {
            rocks.property_int_value_cf(of(family), rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE).unwrap().unwrap()
        };
        let later = [Family::Records, Family::BlobsByAge, Family::TombstonesByExpiry];
        for family in later {
            rocks.put_cf(of(family), "first", "").unwrap();
        }
        rocks.put_cf(of(Family::BlobsByExpiry), "small", "").unwrap();
        // Their next buffers begin now, so that of `BlobsByExpiry` is the oldest.
        later.iter().for_each(|family| rocks.flush_cf(of(*family)).unwrap());
        for number in 0_u32.. {
            if waiting(Family::BlobsByExpiry) == 0 {
                break;
            }
            for family in later {
                rocks.put_cf(of(family), number.to_be_bytes(), vec![7; 32 << 10]).unwrap();
                assert!(waiting(family) > u64::from(number), "{family:?} was written out");
            }
        }
    }
}
