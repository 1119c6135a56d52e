//! Reads a damaged store as far as it can be read. An entry in a damaged part of a file counts as absent.

use std::sync::OnceLock;

use bytes::Bytes;
use rocksdb::{ReadOptions, ReadTier};

use super::database::Database;
use crate::StoreError;
use crate::stage::{Family, Lookup, Next, Scan, SeekingVisit, key_after};

/// The search for the end of a damaged part tells keys apart by this many bytes.
const SEARCHED_BYTES: usize = 40;

/// A database whose reads skip damage.
pub(super) struct Salvage {
    pub(super) database: Database,
    /// The first damage that was skipped.
    pub(super) damage: OnceLock<StoreError>,
}

impl Salvage {
    /// Notes the error if it is damage, and returns it if another attempt may succeed.
    fn skip(&self, error: StoreError) -> Result<(), StoreError> {
        let is_file_missing = matches!(&error, StoreError::Read { detail } if detail.contains("No such file"));
        if !error.is_damage() && !is_file_missing {
            return Err(error);
        }
        self.damage.get_or_init(|| error);
        Ok(())
    }

    /// Scans only the entries from the write-ahead logs, which no damage to a sorted file affects. Returns whether
    /// `visit` has ended the scan.
    fn scan_logs(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<bool, StoreError> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Memtable);
        let mut has_ended = false;
        self.database.iterate_with(options, family, from, upper_bound, &mut |key, value| {
            visit(key, value).inspect(|next| has_ended = matches!(next, Next::End))
        })?;
        Ok(has_ended)
    }
}

impl Lookup for Salvage {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.database.get(family, key).or_else(|error| self.skip(error).map(|()| None))
    }
}

impl Scan for Salvage {
    fn scan_with_seeks(
        &self,
        family: Family,
        from: &[u8],
        upper_bound: Option<&[u8]>,
        visit: &mut SeekingVisit<'_>,
    ) -> Result<(), StoreError> {
        let is_readable =
            |key: &[u8]| self.database.iterate(family, key, upper_bound, false, &mut |_, _| Ok(Next::End)).is_ok();
        let mut start = Some(from.to_vec());
        while let Some(from) = start {
            let mut unread = from.clone();
            let scanned = self.database.iterate(family, &from, upper_bound, false, &mut |key, value| {
                unread = key_after(key);
                visit(key, value)
            });
            let Err(error) = scanned else { break };
            self.skip(error)?;
            start = first_readable(&unread, is_readable).filter(|key| upper_bound.is_none_or(|end| key[..] < *end));
            if self.scan_logs(family, &unread, start.as_deref().or(upper_bound), visit)? {
                break;
            }
        }
        Ok(())
    }
}

/// Finds the key at which a scan can go on that has failed at `damaged`; `None` if the damage reaches to the end.
///
/// RocksDB's iterators end at a damaged block, and do not say which keys it has. So this takes the key for a number,
/// sets its bits from the lowest up until a seek succeeds, and then clears each that is not needed for that.
fn first_readable(damaged: &[u8], is_readable: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let mut key = damaged.to_vec();
    key.resize(SEARCHED_BYTES, 0);
    let bits = SEARCHED_BYTES * 8;
    let mask = |bit: usize| 0x80_u8 >> (bit % 8);
    let highest = (0..bits).rev().find(|&bit| {
        let was_clear = key[bit / 8] & mask(bit) == 0;
        key[bit / 8] |= mask(bit);
        was_clear && is_readable(&key)
    })?;
    for bit in highest + 1..bits {
        key[bit / 8] &= !mask(bit);
        if !is_readable(&key) {
            key[bit / 8] |= mask(bit);
        }
    }
    Some(key)
}
