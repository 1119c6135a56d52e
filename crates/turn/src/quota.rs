//! Limits on allocations: of this node, from one address, and of one user in the whole cluster. A permit belongs to the
//! allocation and not to the connection, so reconnecting does not evade a limit. A new allocation does not bring new
//! bandwidth either.

use std::cell::Cell;
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use governor::clock::DefaultClock;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota as Rate, RateLimiter};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use waystation_config::TurnServerConfig;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::placement::KeyHash;
use waystation_security::quota::{self, Quota};

use super::direction::Direction;
use super::refusal::TurnRefusal;
use super::socket_io::MAX_DATAGRAM_BYTES;

type Bandwidth = RateLimiter<NotKeyed, InMemoryState, DefaultClock>;

/// Counts the allocations of this node, and keeps the bandwidth of their users.
pub struct AllocationQuota {
    /// The settings in effect, which can be reloaded.
    pub config: ArcSwap<TurnServerConfig>,
    allocations: Quota<Key>,
    /// The users with a limit on their bandwidth, each with that limit.
    users: Mutex<HashMap<(UserDigest, NonZeroU32), User>>,
}

/// A group of allocations that has a limit.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Key {
    All,
    User(UserDigest),
    Address(AddressKey),
}

struct User {
    /// The permits of the user's allocations share it.
    bandwidth: Arc<[Bandwidth; 2]>,
    /// The time at which a sweep first found no allocations.
    idle_since: Option<Millis>,
}

/// The permit for one allocation. Dropping it returns the allocation to the quotas.
pub struct Permit {
    _counted: quota::Permit<Key>,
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

impl AllocationQuota {
    pub fn new(config: TurnServerConfig) -> Self {
        Self { config: ArcSwap::from_pointee(config), allocations: Quota::default(), users: Mutex::default() }
    }

    /// Applies reloaded quotas. Open allocations keep the bandwidth that they have.
    pub fn reconfigure(&self, config: &TurnServerConfig) {
        self.config.store(Arc::new(config.clone()));
    }

    pub fn allocations(&self) -> usize {
        self.allocations.used(&Key::All)
    }

    pub fn allocations_of(&self, user: UserDigest) -> usize {
        self.allocations.used(&Key::User(user))
    }

    /// Returns a permit for one more allocation. `user_limit` is the part of the user's limit that other nodes leave,
    /// and `own_rate` replaces the setting for the user's bandwidth.
    pub fn take(
        &self,
        user: UserDigest,
        user_limit: usize,
        own_rate: Option<NonZeroU32>,
        address: AddressKey,
    ) -> Result<Permit, TurnRefusal> {
        let config = self.config.load();
        let limits = [
            (Key::All, config.allocations, TurnRefusal::Full),
            (Key::User(user), user_limit, TurnRefusal::UserFull),
            (Key::Address(address), config.address_allocations, TurnRefusal::AddressFull),
        ];
        let counted = self.allocations.take(1, limits)?;
        let bandwidth = own_rate.or(config.user_rate).map(|rate| {
            let mut users = self.users.lock();
            let user =
                users.entry((user, rate)).or_insert_with(|| User { bandwidth: bandwidth(rate), idle_since: None });
            user.idle_since = None;
            user.bandwidth.clone()
        });
        Ok(Permit { _counted: counted, bandwidth, bytes: Default::default() })
    }

    /// Removes users without allocations once their budgets are full again.
    pub fn sweep(&self, now: Millis) {
        self.users.lock().retain(|(_, rate), user| {
            let refill = Duration::from_secs(burst(*rate).get().div_ceil(rate.get()).into());
            Arc::strong_count(&user.bandwidth) > 1 || user.idle_since.get_or_insert(now).plus(refill) > now
        });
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
    /// Whether the user's budget allows so many bytes now in this direction. Counts them if so.
    pub fn may_relay(&self, direction: Direction, bytes: usize) -> bool {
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
