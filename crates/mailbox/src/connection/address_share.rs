//! Remembers which keys a client address has used for a mailbox, so that they can have one share: keys are free to
//! create.
//!
//! The store counts what each key has waiting. This module only keeps an estimate of their sum, which deletions do not
//! lower, and which is [corrected](AddressShare::correct) from the store before a blob is refused. All of it is in
//! memory, so the disk does not reveal from which address a client wrote, and a restart forgets it.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;

use waystation_domain::address::AddressKey;
use waystation_domain::mailbox::{MailboxKey, Quota, SenderKey, Usage};
use waystation_runtime::hash::RandomState;

/// Number of keys in one generation before it becomes the older one. Two full generations take at most 15 MB.
const GENERATION_KEYS: usize = 56 << 10;

/// Most keys of one address in one mailbox. If so many have blobs there, the lighter half is forgotten, and each of
/// those keys is then limited only by its own share.
const MAX_KEYS: usize = 1024;

/// An address, and a mailbox that it fills.
pub type Writer = (AddressKey, MailboxKey);

/// The counts, in two generations. One that is not used while the younger generation grows is dropped with the older.
pub struct AddressShare {
    generations: Mutex<Generations>,
    /// The lifetime of blobs. The generations are rotated at least this often, because by then all blobs that the older
    /// generation counts have expired.
    ttl: Duration,
}

struct Generations {
    young: HashMap<Writer, Count, RandomState>,
    old: HashMap<Writer, Count, RandomState>,
    young_since: Instant,
    /// The number of keys that were added to `young`.
    young_keys: usize,
}

/// The blobs that one address has in one mailbox.
#[derive(Default, Clone)]
pub struct Count {
    pub keys: SmallVec<SenderKey, 1>,
    /// Some of these may be gone.
    stored: Usage,
    /// The blobs whose put has not ended.
    pending: Usage,
}

impl Count {
    fn remember(&mut self, key: SenderKey) {
        if self.keys.len() < MAX_KEYS && !self.keys.contains(&key) {
            self.keys.push(key);
        }
    }
}

impl AddressShare {
    pub fn new(ttl: Duration) -> Self {
        let (young, old) = Default::default();
        Self { generations: Mutex::new(Generations { young, old, young_since: Instant::now(), young_keys: 0 }), ttl }
    }

    /// Counts a blob that is about to be stored. Returns false, and counts nothing, if it may exceed the share of its
    /// address. An address with a single key always passes, because the store limits that key exactly.
    pub fn begin(&self, of: Writer, key: SenderKey, charge: u64, quota: &Quota) -> bool {
        self.update(of, |count| {
            count.remember(key);
            let is_over = quota.is_share_exceeded(count.stored + count.pending.plus(charge));
            let fits = count.keys.len() == 1 || (count.keys.len() < MAX_KEYS && !is_over);
            if fits {
                count.pending = count.pending.plus(charge);
            }
            fits
        })
    }

    /// Ends the put of a blob that was counted. The blob stays in the count if it is stored.
    pub fn end(&self, of: Writer, key: SenderKey, charge: u64, is_stored: bool) {
        self.update(of, |count| {
            count.pending = count.pending.minus(charge).unwrap_or_default();
            if is_stored {
                // A correction may have dropped the key while its first blob was on its way.
                count.remember(key);
                count.stored = count.stored.plus(charge);
            }
        });
    }

    /// Returns a copy of a count, whose keys the caller looks up in the store.
    pub fn snapshot(&self, of: Writer) -> Count {
        self.update(of, |count| count.clone())
    }

    /// Replaces the estimate by the usage that the store has for each key of a snapshot, and forgets the keys without
    /// blobs. Blobs that were stored since the snapshot still count.
    pub fn correct(&self, of: Writer, snapshot: &Count, usages: &[Usage]) {
        let mut waiting: Vec<_> = snapshot.keys.iter().zip(usages).filter(|(_, usage)| usage.blobs > 0).collect();
        // The key that asked for the correction must find room in the list.
        if waiting.len() + 1 >= MAX_KEYS {
            waiting.sort_by_key(|(_, usage)| Reverse(usage.bytes));
            waiting.truncate(MAX_KEYS / 2);
        }
        self.update(of, |count| {
            let newer = count.keys.iter().skip(snapshot.keys.len()).copied();
            count.keys = waiting.iter().map(|(key, _)| **key).chain(newer).collect();
            count.stored = waiting.iter().map(|(_, usage)| **usage).sum::<Usage>() + (count.stored - snapshot.stored);
        });
    }

    fn update<T>(&self, of: Writer, change: impl FnOnce(&mut Count) -> T) -> T {
        let mut generations = self.generations.lock();
        let Generations { young, old, young_since, young_keys } = &mut *generations;
        if young.len().max(*young_keys) >= GENERATION_KEYS || young_since.elapsed() >= self.ttl {
            (*young_since, *young_keys) = (Instant::now(), 0);
            mem::swap(young, old);
            young.clear();
        }
        let count = young.entry(of).or_insert_with(|| {
            let count = old.remove(&of).unwrap_or_default();
            *young_keys += count.keys.len();
            count
        });
        let before = count.keys.len();
        let result = change(count);
        *young_keys = *young_keys + count.keys.len() - before;
        result
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const TTL: Duration = Duration::from_secs(3600);
    const TWO: Quota = Quota { sender_blobs: Some(2), ..Quota::UNLIMITED };

    fn of(mailbox: usize) -> Writer {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(mailbox as u64).to_be_bytes());
        (IpAddr::from([192, 0, 2, 1]).into(), MailboxKey(key))
    }

    fn key(number: usize) -> SenderKey {
        SenderKey((number as u128).to_be_bytes())
    }

    fn blobs(blobs: u64) -> Usage {
        Usage { blobs, bytes: 10 * blobs }
    }

    fn store(shares: &AddressShare, of: Writer, key: SenderKey, quota: &Quota) -> bool {
        let fits = shares.begin(of, key, 10, quota);
        if fits {
            shares.end(of, key, 10, true);
        }
        fits
    }

    #[test]
    fn the_keys_of_an_address_have_one_share_of_what_the_store_still_has() {
        let shares = AddressShare::new(TTL);
        assert_eq!([1, 1, 1, 2].map(|number| store(&shares, of(0), key(number), &TWO)), [true, true, true, false]);
        shares.correct(of(0), &shares.snapshot(of(0)), &[blobs(1), blobs(0)]);
        assert!(shares.begin(of(0), key(2), 10, &TWO));
        assert!(!shares.begin(of(0), key(3), 10, &TWO), "a put in progress counts");
        assert!(store(&shares, of(1), key(3), &TWO));
    }

    #[test]
    fn a_correction_keeps_what_was_stored_while_the_store_was_read() {
        let shares = AddressShare::new(TTL);
        store(&shares, of(0), key(1), &TWO);
        let snapshot = shares.snapshot(of(0));
        store(&shares, of(0), key(2), &TWO);
        shares.correct(of(0), &snapshot, &[blobs(0)]);
        let count = shares.snapshot(of(0));
        assert_eq!((&count.keys[..], count.stored), (&[key(2)][..], blobs(1)));
    }

    #[test]
    fn of_too_many_keys_the_heaviest_are_kept() {
        let shares = AddressShare::new(TTL);
        let stored = (0..2 * MAX_KEYS).filter(|number| store(&shares, of(0), key(*number), &Quota::UNLIMITED));
        assert_eq!(stored.count(), MAX_KEYS - 1);
        let usages: Vec<_> = (1..=MAX_KEYS as u64).map(blobs).collect();
        shares.correct(of(0), &shares.snapshot(of(0)), &usages);
        assert!(shares.snapshot(of(0)).keys.into_iter().eq((MAX_KEYS / 2..MAX_KEYS).rev().map(key)));
        assert!(store(&shares, of(0), key(0), &Quota::UNLIMITED));
    }

    #[test]
    fn of_too_many_counts_those_in_use_are_kept() {
        let (shares, used, unused) = (AddressShare::new(TTL), of(0), of(1));
        [used, unused].into_iter().for_each(|of| shares.end(of, key(1), 10, true));
        for mailbox in 2..3 * GENERATION_KEYS {
            shares.end(of(mailbox), key(1), 10, true);
            shares.snapshot(used);
        }
        assert_eq!([used, unused].map(|of| shares.snapshot(of).stored), [blobs(1), blobs(0)]);
        let generations = shares.generations.lock();
        assert!(generations.young.len().max(generations.old.len()) <= GENERATION_KEYS);
    }

    #[test]
    fn a_count_is_dropped_once_its_blobs_have_expired_and_not_earlier() {
        let (shares, expired, live) = (AddressShare::new(TTL), of(0), of(1));
        for of in [expired, of(2), of(2), live] {
            shares.end(of, key(1), 10, true);
            shares.generations.lock().young_since -= TTL / 2;
        }
        assert_eq!([expired, live].map(|of| shares.snapshot(of).stored), [blobs(0), blobs(1)]);
    }
}
