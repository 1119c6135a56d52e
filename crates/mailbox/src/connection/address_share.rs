//! Limits the share of a mailbox that one client address may fill, whatever keys it proves: keys are free to create.
//!
//! The counts are kept in memory only, so the disk does not reveal from which address a client wrote; they start at
//! zero when the node restarts. Reading a blob does not reduce them, so they are capped at what the mailbox holds: each
//! time they have grown by a small part of the share, and when they exceed it. Otherwise an address that has sent much
//! would be refused as soon as others fill the mailbox.

use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::address::AddressKey;
use waystation_domain::mailbox::{MailboxKey, Quota, Usage};

/// Number of counts in one generation before it becomes the older one. Two full generations take 12 MB.
const GENERATION_COUNTS: usize = 56 << 10;

/// How often a count is capped while it grows from nothing to the share. Each time the mailbox is looked up.
const RECOUNTS: u64 = 16;

/// Whether the count in this quota is to be capped, now that a blob of this charge was added to it.
pub fn is_recount_due(quota: &Quota, charge: u64) -> bool {
    let is_due = |count: u64, added: u64, share: Option<u64>| {
        let step = share.map_or(u64::MAX, |share| (share / RECOUNTS).max(1));
        count / step > count.saturating_sub(added) / step
    };
    let Quota { address, sender_blobs, sender_bytes, .. } = *quota;
    quota.is_share_exceeded(address)
        || is_due(address.blobs, 1, sender_blobs)
        || is_due(address.bytes, charge, sender_bytes)
}

/// Blobs stored lately, by address and mailbox, in two generations. A count that is not used while the younger
/// generation grows is dropped with the older one.
pub struct AddressShare {
    generations: Mutex<Generations>,
    /// The lifetime of blobs. The generations are rotated at least this often, because by then all blobs that the older
    /// generation counts have expired.
    ttl: Duration,
}

struct Generations {
    young: Counts,
    old: Counts,
    young_since: Instant,
}

/// An address, and a mailbox that it fills.
type Key = (AddressKey, MailboxKey);

type Counts = HashMap<Key, Count, RandomState>;

/// Blobs that one address has stored in one mailbox.
#[derive(Default)]
struct Count {
    /// They may be gone.
    stored: Usage,
    /// Those whose put has not ended.
    pending: Usage,
}

impl AddressShare {
    pub fn new(ttl: Duration) -> Self {
        let generations = Generations { young: Counts::default(), old: Counts::default(), young_since: Instant::now() };
        Self { generations: Mutex::new(generations), ttl }
    }

    /// Counts a blob that is about to be stored. Returns the new count.
    pub fn begin(&self, of: Key, charge: u64) -> Usage {
        self.update(of, |count| {
            count.pending = count.pending.plus(charge);
            let Count { stored, pending } = count;
            Usage { blobs: stored.blobs + pending.blobs, bytes: stored.bytes + pending.bytes }
        })
    }

    /// Ends the put of a blob that was counted. The blob stays in the count if it is stored.
    pub fn end(&self, of: Key, charge: u64, is_stored: bool) {
        self.update(of, |count| {
            count.pending = count.pending.minus(charge).unwrap_or_default();
            if is_stored {
                count.stored = count.stored.plus(charge);
            }
        });
    }

    /// Caps the number of stored blobs at what the mailbox holds.
    pub fn limit(&self, of: Key, held: Usage) {
        self.update(of, |count| count.stored = count.stored.min(held));
    }

    fn update<T>(&self, of: Key, change: impl FnOnce(&mut Count) -> T) -> T {
        let mut generations = self.generations.lock();
        let Generations { young, old, young_since } = &mut *generations;
        if young.len() >= GENERATION_COUNTS || young_since.elapsed() >= self.ttl {
            *young_since = Instant::now();
            mem::swap(young, old);
            young.clear();
        }
        change(young.entry(of).or_insert_with(|| old.remove(&of).unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const TTL: Duration = Duration::from_secs(3600);

    fn of(address: u8, mailbox: u64) -> Key {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&mailbox.to_be_bytes());
        (IpAddr::from([192, 0, 2, address]).into(), MailboxKey(key))
    }

    fn held(blobs: u64, bytes: u64) -> Usage {
        Usage { blobs, bytes }
    }

    #[test]
    fn a_count_grows_with_what_is_stored_and_is_at_most_what_the_mailbox_holds() {
        let (shares, first) = (AddressShare::new(TTL), of(1, 0));
        assert_eq!([shares.begin(first, 10), shares.begin(first, 5)], [held(1, 10), held(2, 15)]);
        assert_eq!([shares.begin(of(2, 0), 7), shares.begin(of(1, 1), 8)], [held(1, 7), held(1, 8)]);
        shares.end(first, 10, true);
        shares.end(first, 5, false);
        shares.limit(first, held(9, 99));
        assert_eq!(shares.begin(first, 20), held(2, 30));
        // Blobs that are not stored yet stay in the count.
        shares.limit(first, held(0, 0));
        assert_eq!(shares.begin(first, 3), held(2, 23));
    }

    #[test]
    fn of_too_many_counts_those_in_use_are_kept() {
        let (shares, used, unused) = (AddressShare::new(TTL), of(1, 0), of(1, 1));
        [used, unused].into_iter().for_each(|of| shares.end(of, 5, true));
        for mailbox in 2..3 * GENERATION_COUNTS as u64 {
            shares.end(of(1, mailbox), 5, true);
            shares.limit(used, held(9, 99));
        }
        assert_eq!([shares.begin(used, 5), shares.begin(unused, 5)], [held(2, 10), held(1, 5)]);
        let generations = shares.generations.lock();
        assert!(generations.young.len().max(generations.old.len()) <= GENERATION_COUNTS);
    }

    #[test]
    fn a_count_is_dropped_once_its_blobs_have_expired_and_not_earlier() {
        let (shares, expired, live) = (AddressShare::new(TTL), of(1, 0), of(1, 1));
        for of in [expired, of(1, 2), of(1, 2), live] {
            shares.end(of, 5, true);
            shares.generations.lock().young_since -= TTL / 2;
        }
        assert_eq!([shares.begin(expired, 5), shares.begin(live, 5)], [held(1, 5), held(2, 10)]);
    }
}
