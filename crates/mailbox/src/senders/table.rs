//! Estimates, in memory, how many bytes each sender has in the store and how much it has sent recently.
//!
//! A sender's estimate is its total at the last *census* (a scan of the store), plus everything that it has stored
//! through this node since then. Deletions are not subtracted, so the estimate grows too high as blobs are
//! acknowledged. A new census is therefore taken before a sender is refused.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::session::Origin;
use waystation_domain::address::AddressKey;
use waystation_domain::key_counts::KeyCounts;
use waystation_domain::mailbox::{SenderKey, Usage};
use waystation_runtime::hash::RandomState;
use waystation_security::address_digests::{AddressDigests, Fingerprint};

/// Maximum number of senders whose origin and traffic are tracked, which take about 3 MB. When the limit is reached,
/// the lighter half is evicted.
const MAX_ACTIVE: usize = 14_000;

/// Traffic is counted in periods of this length. Reports add up the current period and the previous one.
const PERIOD: Duration = Duration::from_secs(300);

pub type BySender<T> = HashMap<SenderKey, T, RandomState>;

#[derive(Default)]
pub struct Table {
    /// The store's total bytes when they were last read, plus the bytes stored since then.
    pub used: u64,
    /// The bytes of the puts in progress.
    pub pending: u64,
    /// The capacity of the disk for blobs, used and free together, if the store has a disk.
    pub disk: Option<u64>,
    /// The result of the last census.
    counted: BySender<Usage>,
    /// The senders that have recently sent blobs to this node.
    active: BySender<Activity>,
    /// For each address, the estimated bytes of the senders that were last seen there.
    addresses: KeyCounts<AddressKey>,
    period_begun: Option<Instant>,
}

struct Activity {
    origin: Origin,
    /// The blobs that the sender has sent, whether stored or refused: in the current period, and in the previous one.
    sent: [Usage; 2],
    /// The stored bytes that no finished census includes: those stored since the latest census began, and those stored
    /// earlier, which are cleared when that census finishes.
    added: [u64; 2],
    pending: u64,
}

/// A sender, as operators see it.
#[derive(Debug, Clone)]
pub struct SenderInfo {
    /// The digest that identifies the sender in the store.
    pub key: SenderKey,
    /// The address, key and subject with which the sender last sent a blob, if this node remembers them.
    pub origin: Option<Origin>,
    /// The blobs that the sender had in the store at the last census.
    pub stored: Usage,
    /// The blobs that the sender has sent to this node in the last five to ten minutes, including refused ones.
    pub sent: Usage,
}

/// All that was sent without a token from an address at which several senders were last seen.
#[derive(Debug, Clone)]
pub struct AddressInfo {
    /// The sums, under the digest of the address.
    pub total: SenderInfo,
    /// The number of those senders.
    pub senders: u64,
}

impl Activity {
    fn uncounted(&self) -> u64 {
        self.added[0] + self.added[1] + self.pending
    }
}

impl Table {
    /// Returns the bytes that the store can hold: its quota, or less on a smaller disk.
    pub fn room(&self, quota: u64) -> u64 {
        self.disk.map_or(quota, |disk| disk.min(quota))
    }

    /// Returns the estimated bytes that a sender has in the store.
    pub fn held_by(&self, sender: SenderKey) -> u64 {
        self.counted.get(&sender).map_or(0, |usage| usage.bytes) + self.uncounted(sender)
    }

    /// Returns the bytes that a sender has stored, or is storing, through this node since the last census.
    pub fn uncounted(&self, sender: SenderKey) -> u64 {
        self.active.get(&sender).map_or(0, Activity::uncounted)
    }

    /// Returns what these senders had at the last census. That is unknown if the census has `kept` senders or more and
    /// none of these, because it may have dropped them as light.
    pub fn counted_for(&self, senders: &[SenderKey], kept: usize) -> Option<Usage> {
        let sum: Usage = senders.iter().filter_map(|sender| self.counted.get(sender).copied()).sum();
        (sum.blobs > 0 || self.counted.len() < kept).then_some(sum)
    }

    pub fn held_at(&self, address: AddressKey) -> u64 {
        self.addresses.get(&address) as u64
    }

    /// Counts a blob whose put is about to begin. Call [`Table::end`] when the put has finished.
    pub fn begin(&mut self, sender: SenderKey, origin: &Origin, charge: u64, is_sent: bool, now: Instant) {
        self.advance(now);
        if self.active.len() >= MAX_ACTIVE && !self.active.contains_key(&sender) {
            let counted = &self.counted;
            keep_heaviest(&mut self.active, MAX_ACTIVE / 2, |sender, activity| {
                counted.get(sender).map_or(0, |usage| usage.bytes) + activity.uncounted() + activity.sent[0].bytes
            });
            self.sum_addresses();
        }
        let new = || Activity { origin: origin.clone(), sent: Default::default(), added: [0; 2], pending: 0 };
        let activity = self.active.entry(sender).or_insert_with(new);
        if activity.origin.address != origin.address {
            let held = (self.counted.get(&sender).map_or(0, |usage| usage.bytes) + activity.uncounted()) as usize;
            self.addresses.subtract(&activity.origin.address, held);
        }
        self.addresses.add(origin.address, charge as usize);
        activity.origin = origin.clone();
        if is_sent {
            activity.sent[0] = activity.sent[0].plus(charge);
        }
        activity.pending += charge;
        self.pending += charge;
    }

    /// Records the result of a put. A blob that was not stored no longer counts towards its sender's total.
    pub fn end(&mut self, sender: SenderKey, charge: u64, is_stored: bool) {
        let stored = if is_stored { charge } else { 0 };
        self.pending -= charge;
        self.used += stored;
        if let Some(activity) = self.active.get_mut(&sender) {
            activity.pending = activity.pending.saturating_sub(charge);
            activity.added[0] += stored;
            self.addresses.subtract(&activity.origin.address, (charge - stored) as usize);
        }
    }

    pub fn begin_census(&mut self) {
        self.active.values_mut().for_each(|activity| activity.added = [0, activity.added[0] + activity.added[1]]);
    }

    /// Replaces the totals with the result of a census, and forgets senders that have no blobs and no recent traffic.
    pub fn end_census(&mut self, counted: BySender<Usage>, now: Instant) {
        self.advance(now);
        self.active.retain(|sender, activity| {
            activity.added[1] = 0;
            counted.contains_key(sender) || activity.uncounted() > 0 || activity.sent != [Usage::default(); 2]
        });
        self.counted = counted;
        self.sum_addresses();
    }

    /// Returns the `most` senders with the most stored bytes, and the `most` senders with the most recent traffic.
    pub fn heaviest(&self, most: usize) -> Vec<SenderInfo> {
        let mut senders = self.counted.clone();
        let mut sending: BySender<_> =
            self.active.iter().map(|(key, active)| (*key, active.sent[0] + active.sent[1])).collect();
        keep_heaviest(&mut senders, most, |_, usage| usage.bytes);
        keep_heaviest(&mut sending, most, |_, usage| usage.bytes);
        senders.extend(sending);
        let info = |key| {
            let active = self.active.get(&key);
            SenderInfo {
                key,
                origin: active.map(|active| active.origin.clone()),
                stored: self.counted.get(&key).copied().unwrap_or_default(),
                sent: active.map(|active| active.sent[0] + active.sent[1]).unwrap_or_default(),
            }
        };
        senders.into_keys().map(info).collect()
    }

    /// Returns the `most` heaviest addresses with several senders. A client that takes a new key at each start is light
    /// under each of them.
    pub fn heaviest_addresses(&self, most: usize, digests: &AddressDigests) -> Vec<AddressInfo> {
        let mut addresses = HashMap::<_, _, RandomState>::default();
        for (sender, active) in self.without_token() {
            let address = active.origin.address;
            let AddressInfo { total, senders } = addresses.entry(address).or_insert_with(|| {
                let (key, origin) =
                    (SenderKey(digests.of(address).0), Some(Origin { address, key: None, subject: None }));
                let total = SenderInfo { key, origin, stored: Usage::default(), sent: Usage::default() };
                AddressInfo { total, senders: 0 }
            });
            total.stored = total.stored + self.counted.get(sender).copied().unwrap_or_default();
            total.sent = total.sent + active.sent[0] + active.sent[1];
            *senders += 1;
        }
        let shared = addresses.into_values().filter(|address| address.senders > 1);
        let mut addresses: BySender<_> = shared.map(|address| (address.total.key, address)).collect();
        keep_heaviest(&mut addresses, most, |_, address| address.total.stored.bytes.max(address.total.sent.bytes));
        addresses.into_values().collect()
    }

    /// Returns the senders without a token that were last seen at an address.
    pub fn seen_at(&self, address: Fingerprint) -> Vec<SenderKey> {
        let there = self.without_token().filter(|(_, active)| address == active.origin.address.into());
        there.map(|(sender, _)| *sender).collect()
    }

    /// A subject cannot change its name, so it is never held to account for its address.
    fn without_token(&self) -> impl Iterator<Item = (&SenderKey, &Activity)> {
        self.active.iter().filter(|(_, active)| active.origin.subject.is_none())
    }

    fn sum_addresses(&mut self) {
        self.addresses = KeyCounts::default();
        for (sender, activity) in &self.active {
            self.addresses.add(activity.origin.address, self.held_by(*sender) as usize);
        }
    }

    /// Starts a new traffic period if the current one has ended.
    fn advance(&mut self, now: Instant) {
        let age = now.saturating_duration_since(*self.period_begun.get_or_insert(now));
        if age >= PERIOD {
            self.period_begun = Some(now);
            for Activity { sent, .. } in self.active.values_mut() {
                *sent = [Usage::default(), if age < 2 * PERIOD { sent[0] } else { Usage::default() }];
            }
        }
    }
}

/// Removes all but the `most` heaviest senders.
pub fn keep_heaviest<T>(senders: &mut BySender<T>, most: usize, weight: impl Fn(&SenderKey, &T) -> u64) {
    let Some(last_removed) = senders.len().checked_sub(most + 1) else { return };
    let mut ranks: Vec<_> = senders.iter().map(|(sender, value)| (weight(sender, value), *sender)).collect();
    let (_, threshold, _) = ranks.select_nth_unstable(last_removed);
    senders.retain(|sender, value| (weight(sender, value), *sender) > *threshold);
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn a_sender_that_a_census_may_have_dropped_is_unknown() {
        let (mut table, usage) = (Table::default(), Usage { blobs: 1, bytes: 600 });
        let [heavy, light] = [1, 2].map(|byte| SenderKey([byte; 16]));
        table.end_census([(heavy, usage)].into_iter().collect(), Instant::now());
        assert_eq!(table.counted_for(&[heavy, light], 1), Some(usage));
        assert_eq!([1, 2].map(|kept| table.counted_for(&[light], kept)), [None, Some(Usage::default())]);
    }

    #[test]
    fn a_flood_of_senders_takes_bounded_memory_and_does_not_hide_the_heaviest() {
        let (mut table, now) = (Table::default(), Instant::now());
        let origin = Origin { address: IpAddr::from([192, 0, 2, 1]).into(), key: None, subject: None };
        for number in 0..2 * MAX_ACTIVE as u128 {
            let (sender, charge) = (SenderKey(number.to_be_bytes()), if number == 0 { 9000 } else { 600 });
            table.begin(sender, &origin, charge, true, now);
            table.end(sender, charge, true);
        }
        assert!(table.active.len() <= MAX_ACTIVE);
        assert_eq!(table.heaviest(1)[0].sent, Usage { blobs: 1, bytes: 9000 });
        table.begin_census();
        table.end_census(BySender::default(), now + 2 * PERIOD);
        assert!(table.active.is_empty() && table.addresses.is_empty());
    }
}
