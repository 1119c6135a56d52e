//! Limits on allocations: of this node, from one address, and of one user in the whole cluster. A permit belongs to the
//! allocation and not to the connection, so reconnecting does not evade a limit. A new allocation does not bring new
//! bandwidth either.

use std::cell::Cell;
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use governor::clock::DefaultClock;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota as Rate, RateLimiter};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::config::TurnServerConfig;
use crate::domain::clock::Millis;
use crate::domain::placement::KeyHash;
use crate::security::address::AddressKey;
use crate::security::key_counts::KeyCounts;

use super::socket_io::MAX_DATAGRAM_BYTES;

type Bandwidth = RateLimiter<NotKeyed, InMemoryState, DefaultClock>;

/// The allocations of this node; clones share the counts.
#[derive(Clone)]
pub struct Quota(Arc<Inner>);

struct Inner {
    config: TurnServerConfig,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    all: usize,
    users: HashMap<UserDigest, User>,
    addresses: KeyCounts<AddressKey>,
}

struct User {
    allocations: usize,
    bandwidth: Option<Arc<[Bandwidth; 2]>>,
    /// The time at which a sweep first found no allocations.
    idle_since: Option<Millis>,
}

/// The permit for one allocation. Dropping it returns the allocation to the quotas.
pub struct Permit {
    quota: Quota,
    user: UserDigest,
    address: AddressKey,
    /// The budgets for data to peers and to the client.
    bandwidth: Option<Arc<[Bandwidth; 2]>>,
    /// Relayed bytes to peers and to the client.
    bytes: [Cell<u64>; 2],
}

/// The digest by which all nodes count a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct UserDigest(pub u64);

impl UserDigest {
    pub fn of(user: &str) -> Self {
        let mut first = [0; 8];
        first.copy_from_slice(&Sha256::digest(user)[..8]);
        Self(u64::from_be_bytes(first))
    }

    /// The key of the user in the cluster's index.
    pub fn key(self) -> KeyHash {
        KeyHash(self.0)
    }
}

impl Quota {
    pub fn new(config: TurnServerConfig) -> Self {
        Self(Arc::new(Inner { config, counts: Mutex::default() }))
    }

    pub fn allocations(&self) -> usize {
        self.0.counts.lock().all
    }

    pub fn allocations_of(&self, user: UserDigest) -> usize {
        self.0.counts.lock().users.get(&user).map_or(0, |user| user.allocations)
    }

    /// Returns a permit for one more allocation, or the label of the exceeded limit. `at_other_nodes` is the number of
    /// the user's allocations there.
    pub fn take(&self, user: UserDigest, at_other_nodes: usize, address: AddressKey) -> Result<Permit, &'static str> {
        let config = &self.0.config;
        let mut counts = self.0.counts.lock();
        if counts.all >= config.allocations {
            return Err("full");
        }
        if counts.users.get(&user).map_or(0, |user| user.allocations) + at_other_nodes >= config.user_allocations {
            return Err("user_full");
        }
        if counts.addresses.get(&address) >= config.address_allocations {
            return Err("address_full");
        }
        counts.all += 1;
        counts.addresses.add(address, 1);
        let new = || User { allocations: 0, bandwidth: config.user_rate.map(bandwidth), idle_since: None };
        let counted = counts.users.entry(user).or_insert_with(new);
        counted.allocations += 1;
        counted.idle_since = None;
        let (bandwidth, bytes) = (counted.bandwidth.clone(), Default::default());
        Ok(Permit { quota: self.clone(), user, address, bandwidth, bytes })
    }

    /// Removes users without allocations once their budgets are full again. Must be called about once a minute.
    pub fn sweep(&self, now: Millis) {
        let Some(rate) = self.0.config.user_rate else { return };
        let refill = Duration::from_secs(burst(rate).get().div_ceil(rate.get()).into());
        let mut counts = self.0.counts.lock();
        counts.users.retain(|_, user| user.allocations > 0 || user.idle_since.get_or_insert(now).plus(refill) > now);
    }
}

fn bandwidth(rate: NonZeroU32) -> Arc<[Bandwidth; 2]> {
    Arc::new([(); 2].map(|()| RateLimiter::direct(Rate::per_second(rate).allow_burst(burst(rate)))))
}

/// Bytes of a full budget. It has room for the largest datagram even if the rate is low.
fn burst(rate: NonZeroU32) -> NonZeroU32 {
    rate.saturating_add(MAX_DATAGRAM_BYTES as u32)
}

impl Permit {
    /// Whether the user's budget allows so many bytes now, to peers (direction 0) or to the client (1). Counts them if
    /// so.
    pub fn may_relay(&self, direction: usize, bytes: usize) -> bool {
        let wanted = NonZeroU32::new(u32::try_from(bytes).unwrap_or(u32::MAX));
        if let (Some(bandwidth), Some(wanted)) = (&self.bandwidth, wanted)
            && !matches!(bandwidth[direction].check_n(wanted), Ok(Ok(())))
        {
            return false;
        }
        let count = &self.bytes[direction];
        count.set(count.get() + bytes as u64);
        true
    }

    /// Relayed bytes to peers and to the client.
    pub fn bytes(&self) -> [u64; 2] {
        self.bytes.each_ref().map(Cell::get)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.quota.0.counts.lock();
        counts.all -= 1;
        counts.addresses.subtract(&self.address, 1);
        if let Some(user) = counts.users.get_mut(&self.user) {
            user.allocations -= 1;
            if user.allocations == 0 && user.bandwidth.is_none() {
                counts.users.remove(&self.user);
            }
        }
    }
}
