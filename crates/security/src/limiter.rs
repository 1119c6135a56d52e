//! Rate limits with `governor` (GCRA): for each key, such as a client's address, with bounded memory; and for each
//! connection.

use std::collections::HashMap;
use std::hash::Hash;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use governor::clock::{Clock, DefaultClock, Reference};
use governor::middleware::NoOpMiddleware;
use governor::nanos::Nanos;
use governor::state::StateStore;
use governor::state::keyed::ShrinkableKeyedStateStore;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use parking_lot::Mutex;

use waystation_domain::address::AddressKey;
use waystation_domain::digest;
use waystation_domain::mailbox::MailboxKey;

/// The time between two sweeps of a [`KeyedLimiter`].
const SWEEP_SECS: u64 = 60;

/// The rate limit is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many requests; try again in {} s", self.retry_after_secs())]
pub struct RateLimited {
    /// Time until the next request passes.
    pub retry_after: Duration,
}

impl RateLimited {
    /// Returns the wait in whole seconds, rounded up, at least one: the value of a `Retry-After` header.
    #[must_use]
    pub fn retry_after_secs(&self) -> u64 {
        let up = u64::from(self.retry_after.subsec_nanos() > 0);
        (self.retry_after.as_secs() + up).max(1)
    }
}

/// A key of a rate limit.
pub trait LimitKey: Copy + Eq + Hash {
    /// The key shared by all that are not tracked individually. No client has it.
    const OVERFLOW: Self;
}

impl LimitKey for AddressKey {
    const OVERFLOW: Self = Self::OVERFLOW;
}

/// The hash of any other key, computed by the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DigestKey(pub [u8; 16]);

impl DigestKey {
    /// The digest of a proven public key. Stores have this and the next two, so they never change.
    #[must_use]
    pub fn of_key(key: &[u8]) -> Self {
        Self::of(&[b"key", key])
    }

    /// The digest of a token's subject.
    #[must_use]
    pub fn of_subject(name: &str) -> Self {
        Self::of(&[b"subject", name.as_bytes()])
    }

    /// The plain hash of an address, which anybody can reverse by trying them all. Store and show only the digests of
    /// [`AddressDigests`](crate::address_digests::AddressDigests).
    #[must_use]
    pub fn of_address(address: AddressKey) -> Self {
        Self::of(&[b"address", format!("{address:?}").as_bytes()])
    }

    /// The digest of these parts.
    #[must_use]
    pub fn of(parts: &[&[u8]]) -> Self {
        let digest = digest(parts);
        Self(std::array::from_fn(|at| digest[at]))
    }

    /// Reads 32 hexadecimal digits.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }
}

impl LimitKey for DigestKey {
    const OVERFLOW: Self = Self([0; 16]);
}

impl LimitKey for MailboxKey {
    // No name is known to have this digest.
    const OVERFLOW: Self = Self([0; 32]);
}

/// Limits each address; see [`KeyedLimiter`].
pub type AddressLimiter<C = DefaultClock> = KeyedLimiter<AddressKey, C>;

/// Limits each key to a number of requests in a minute, or in another period. All of them may be used at once.
///
/// At most `tracked` keys have a budget of their own. A full table makes room for a new key by forgetting the keys that
/// have at least half of their budget left. If there are none, all further keys share one more budget of the same size.
/// So a flood of keys uses bounded memory, and forgives nobody who is near the limit. Once a minute, a request also
/// removes the keys whose budgets are full again.
#[derive(Debug)]
pub struct KeyedLimiter<K: LimitKey, C: Clock = DefaultClock> {
    rate: ArcSwap<Rate<K, C>>,
}

/// The budgets of all keys at one rate.
#[derive(Debug)]
struct Rate<K: LimitKey, C: Clock> {
    limiter: RateLimiter<K, BoundedStates<K>, C, NoOpMiddleware<C::Instant>>,
    most: NonZeroU32,
    time: Duration,
    /// The limiter's table, and the time that one request adds to an entry. `governor` itself has no refunds.
    states: BoundedStates<K>,
    price: Nanos,
    created: C::Instant,
    /// The age of the limiter at its next sweep, in seconds.
    next_sweep: AtomicU64,
    /// The age of the limiter before which a full table is not searched for room again, in seconds.
    next_search: AtomicU64,
}

impl<K: LimitKey> KeyedLimiter<K> {
    /// Returns a limiter of `most` requests in a minute for each key.
    #[must_use]
    pub fn per_minute(most: NonZeroU32, tracked: usize) -> Self {
        Self::per(Duration::from_secs(60), most, tracked)
    }

    /// Returns a limiter of `most` requests in `time` for each key.
    #[must_use]
    pub fn per(time: Duration, most: NonZeroU32, tracked: usize) -> Self {
        Self::with_clock(time, most, tracked, DefaultClock::default())
    }

    /// Changes the number of requests. If it differs, every key begins anew with a full budget.
    pub fn set_rate(&self, most: NonZeroU32) {
        let rate = self.rate.load();
        if rate.most != most {
            self.rate.store(Self::per(rate.time, most, rate.states.tracked).rate.into_inner());
        }
    }
}

impl<K: LimitKey, C: Clock> KeyedLimiter<K, C> {
    fn with_clock(time: Duration, most: NonZeroU32, tracked: usize, clock: C) -> Self {
        let states = BoundedStates { map: Arc::default(), tracked };
        let created = clock.now();
        let quota = quota(most, time);
        let limiter = RateLimiter::new(quota, states.clone(), clock);
        let price = quota.replenish_interval().into();
        let (next_sweep, next_search) = (SWEEP_SECS.into(), 0.into());
        let rate = Rate { limiter, most, time, states, price, created, next_sweep, next_search };
        Self { rate: ArcSwap::from_pointee(rate) }
    }

    /// Takes one request from the budget of `key`.
    ///
    /// # Errors
    /// The time until the next request passes. A rejected request costs nothing.
    pub fn check(&self, key: K) -> Result<(), RateLimited> {
        let rate = self.rate.load();
        let refused = |until: governor::NotUntil<C::Instant>| RateLimited {
            retry_after: until.wait_time_from(rate.limiter.clock().now()),
        };
        rate.make_room(&key);
        rate.limiter.check_key(&key).map_err(refused)
    }

    /// Takes `how_many` requests at once from the budget of `key`. Returns false, and takes none, if fewer are left or
    /// the budget never has so many.
    #[must_use]
    pub fn check_many(&self, key: K, how_many: NonZeroU32) -> bool {
        let rate = self.rate.load();
        rate.make_room(&key);
        matches!(rate.limiter.check_key_n(&key, how_many), Ok(Ok(())))
    }

    /// Takes `wanted` requests at once from the budget of `key`, or a full budget if that is less. Returns how many.
    ///
    /// # Errors
    /// The time until so many pass. None is taken then.
    pub fn check_up_to(&self, key: K, wanted: NonZeroU32) -> Result<NonZeroU32, RateLimited> {
        let rate = self.rate.load();
        let taken = wanted.min(rate.most);
        rate.make_room(&key);
        match rate.limiter.check_key_n(&key, taken) {
            Ok(Ok(())) => Ok(taken),
            Ok(Err(until)) => Err(RateLimited { retry_after: until.wait_time_from(rate.limiter.clock().now()) }),
            Err(_) => Err(RateLimited { retry_after: rate.time }),
        }
    }

    /// Like [`Self::check_up_to`], but at a rate of the key's own, if it has one. A key keeps one budget, of which a
    /// request at a lower rate takes a larger part. So nobody gains by changing between rates.
    ///
    /// # Errors
    /// The time until so many pass. None is taken then.
    pub fn check_at(&self, key: K, wanted: NonZeroU32, own: Option<NonZeroU32>) -> Result<NonZeroU32, RateLimited> {
        let Some(most) = own else { return self.check_up_to(key, wanted) };
        let rate = self.rate.load();
        rate.make_room(&key);
        // `governor` has one rate for all keys, so this is its algorithm on its table.
        let (taken, price) = (wanted.min(most), quota(most, rate.time).replenish_interval());
        let now = Duration::from(rate.limiter.clock().now().duration_since(rate.created));
        rate.states.measure_and_replace(&key, |full_again| {
            let full_again = full_again.map_or(now, Duration::from).max(now) + price * taken.get();
            match full_again.saturating_sub(now + price * most.get()) {
                Duration::ZERO => Ok((taken, full_again.into())),
                retry_after => Err(RateLimited { retry_after }),
            }
        })
    }

    /// Returns a request that has passed to the budget of `key`.
    pub fn refund(&self, key: K) {
        let rate = self.rate.load();
        let mut map = rate.states.map.lock();
        let key = if map.contains_key(&key) { key } else { K::OVERFLOW };
        map.entry(key).and_modify(|full_again| *full_again = Nanos::saturating_sub(*full_again, rate.price));
    }

    /// Returns the number of tracked budgets.
    #[must_use]
    pub fn tracked(&self) -> usize {
        self.rate.load().limiter.len()
    }
}

impl<K: LimitKey, C: Clock> Rate<K, C> {
    /// Removes the keys whose budgets are full again if that is due, and more of them if `key` would not fit otherwise.
    fn make_room(&self, key: &K) {
        let age = Duration::from(self.limiter.clock().now().duration_since(self.created));
        let postpone = |due| (age.as_secs() >= due).then_some(age.as_secs() + SWEEP_SECS);
        if self.next_sweep.try_update(Ordering::Relaxed, Ordering::Relaxed, postpone).is_ok() {
            self.limiter.retain_recent();
            self.limiter.shrink_to_fit();
        }
        let (mut map, tracked) = (self.states.map.lock(), self.states.tracked);
        if map.len() >= tracked && !map.contains_key(key) && age.as_secs() >= self.next_search.load(Ordering::Relaxed) {
            let half_used = Nanos::from(age + self.time / 2);
            map.retain(|key, full_again| *full_again > half_used || *key == K::OVERFLOW);
            // A search reads the whole table, so one that has found little is not repeated for each request.
            if map.len() >= tracked - tracked / 64 {
                self.next_search.store(age.as_secs() + 1, Ordering::Relaxed);
            }
        }
    }
}

/// Limits the messages of one connection, or the work of one node. It has 40 bytes, to keep idle connections small.
#[derive(Debug)]
pub struct ConnectionLimiter {
    limiter: DefaultDirectRateLimiter,
}

impl ConnectionLimiter {
    /// Returns a limiter of `per_minute` messages, which may all be sent at once.
    #[must_use]
    pub fn new(per_minute: NonZeroU32) -> Self {
        Self::with_period(per_minute, Duration::from_secs(60))
    }

    /// Returns a limiter of `most` messages in `time`, which may all be sent at once.
    #[must_use]
    pub fn with_period(most: NonZeroU32, time: Duration) -> Self {
        Self { limiter: RateLimiter::direct(quota(most, time)) }
    }

    /// Takes one message from the budget; false if it is used up.
    #[must_use]
    pub fn check(&self) -> bool {
        self.limiter.check().is_ok()
    }

    /// Takes `how_many` messages at once from the budget. Returns false, and takes none, if fewer are left or the
    /// budget never has so many.
    #[must_use]
    pub fn check_many(&self, how_many: NonZeroU32) -> bool {
        matches!(self.limiter.check_n(how_many), Ok(Ok(())))
    }
}

/// Returns a quota of `most` in `time`, all of which may be used at once.
fn quota(most: NonZeroU32, time: Duration) -> Quota {
    // A period of zero is invalid, so it is at least a nanosecond.
    let apart = (time / most.get()).max(Duration::from_nanos(1));
    Quota::with_period(apart).map_or(Quota::per_second(most), |quota| quota.allow_burst(most))
}

/// The time at which each key's budget is full again, in nanoseconds of the limiter's clock.
#[derive(Debug, Clone)]
struct BoundedStates<K> {
    map: Arc<Mutex<HashMap<K, Nanos>>>,
    tracked: usize,
}

impl<K: LimitKey> StateStore for BoundedStates<K> {
    type Key = K;

    fn measure_and_replace<T, F, E>(&self, key: &K, f: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        let mut map = self.map.lock();
        let full = map.len() >= self.tracked;
        let key = if full && !map.contains_key(key) { K::OVERFLOW } else { *key };
        let (outcome, next) = f(map.get(&key).copied())?;
        map.insert(key, next);
        Ok(outcome)
    }
}

impl<K: LimitKey> ShrinkableKeyedStateStore<K> for BoundedStates<K> {
    fn retain_recent(&self, drop_below: Nanos) {
        self.map.lock().retain(|_, full_again| *full_again >= drop_below);
    }

    fn shrink_to_fit(&self) {
        self.map.lock().shrink_to_fit();
    }

    fn len(&self) -> usize {
        self.map.lock().len()
    }

    fn is_empty(&self) -> bool {
        self.map.lock().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use governor::clock::FakeRelativeClock;

    use super::*;

    fn key(n: u32) -> AddressKey {
        AddressKey::from(IpAddr::V4(Ipv4Addr::from_bits(n)))
    }

    fn limiter(per_minute: u32, tracked: usize) -> (AddressLimiter<FakeRelativeClock>, FakeRelativeClock) {
        let clock = FakeRelativeClock::default();
        (
            AddressLimiter::with_clock(
                Duration::from_secs(60),
                NonZeroU32::new(per_minute).unwrap(),
                tracked,
                clock.clone(),
            ),
            clock,
        )
    }

    #[test]
    fn the_quota_passes_at_once_then_one_at_a_time() {
        let (limiter, clock) = limiter(60, 10);
        assert!((0..60).all(|_| limiter.check(key(1)).is_ok()));
        let refused = limiter.check(key(1)).unwrap_err();
        assert_eq!(refused.retry_after_secs(), 1);
        assert!(limiter.check(key(2)).is_ok());
        clock.advance(Duration::from_secs(1));
        assert!(limiter.check(key(1)).is_ok());
        assert!(limiter.check(key(1)).is_err());
    }

    #[test]
    fn a_key_with_a_rate_of_its_own_still_has_one_budget() {
        let (limiter, clock) = limiter(60, 10);
        let take = |own| limiter.check_at(key(1), NonZeroU32::MIN, NonZeroU32::new(own));
        let spend = |own| (0..10_000).filter(|_| take(own).is_ok()).count();
        assert_eq!([600, 0, 6].map(spend), [600, 0, 0]);
        assert_eq!(take(6).unwrap_err().retry_after, Duration::from_secs(10));
        clock.advance(Duration::from_secs(15));
        assert_eq!([6, 0, 600].map(spend), [1, 5, 0]);
        clock.advance(Duration::from_secs(600));
        assert_eq!(limiter.check_at(key(1), NonZeroU32::MAX, NonZeroU32::new(7)).map(NonZeroU32::get), Ok(7));
    }

    #[test]
    fn a_refund_returns_one_request_also_to_the_budget_that_untracked_keys_share() {
        let (limiter, _) = limiter(3, 1);
        for key in [key(1), key(2)] {
            assert!((0..3).all(|_| limiter.check(key).is_ok()));
            limiter.refund(key);
            assert!(limiter.check(key).is_ok() && limiter.check(key).is_err());
        }
    }

    #[test]
    fn a_batch_passes_as_a_whole_or_not_at_all() {
        let (limiter, clock) = limiter(60, 10);
        let take = |n| limiter.check_many(key(1), NonZeroU32::new(n).unwrap());
        assert!(take(50) && !take(11) && take(10) && !take(1));
        clock.advance(Duration::from_secs(30));
        assert!(!take(31) && take(30));
        clock.advance(Duration::from_secs(600));
        assert!(!take(61), "more than there ever is");
        let one = ConnectionLimiter::new(NonZeroU32::new(3).unwrap());
        assert!([2, 4, 2, 1].map(|n| one.check_many(NonZeroU32::new(n).unwrap())) == [true, false, false, true]);
    }

    #[test]
    fn a_quota_of_another_time_fills_again_over_that_time() {
        let clock = FakeRelativeClock::default();
        let most = NonZeroU32::new(512).unwrap();
        let limiter = AddressLimiter::with_clock(Duration::from_secs(90 * 86_400), most, 10, clock.clone());
        let spend = || (0..1000).filter(|_| limiter.check(key(1)).is_ok()).count();
        assert_eq!(spend(), 512);
        clock.advance(Duration::from_secs(45 * 86_400));
        assert_eq!(spend(), 256);
    }

    #[test]
    fn loopback_is_limited_like_everybody() {
        let (limiter, _clock) = limiter(1, 10);
        let loopback = AddressKey::from(IpAddr::V4(Ipv4Addr::LOCALHOST));
        assert!(limiter.check(loopback).is_ok());
        assert!(limiter.check(loopback).is_err());
    }

    #[test]
    fn a_full_table_refuses_no_first_request_and_forgives_no_heavy_key() {
        let (limiter, _) = limiter(10, 100);
        (0..10).for_each(|_| limiter.check(key(0)).unwrap());
        assert!((1..1000).all(|n| (0..3).all(|_| limiter.check(key(n)).is_ok())));
        assert!(limiter.tracked() <= 100 && limiter.check(key(0)).is_err());
    }

    #[test]
    fn a_flood_of_heavy_addresses_shares_one_budget_and_bounded_memory() {
        let (limiter, clock) = limiter(3, 3);
        [0, 0, 1, 1, 2, 2].into_iter().for_each(|n| limiter.check(key(n)).unwrap());
        let passed = (100..200).filter(|n| limiter.check(key(*n)).is_ok()).count();
        assert_eq!(passed, 3);
        assert_eq!(limiter.tracked(), 4);
        assert!(limiter.check(key(0)).is_ok(), "a tracked address keeps its own budget");
        clock.advance(Duration::from_secs(120));
        assert!(limiter.check(key(100)).is_ok());
        assert_eq!(limiter.tracked(), 1, "the request has swept, and has a budget of its own");
    }

    #[test]
    fn retry_after_is_rounded_up_and_never_zero() {
        let secs = |ms| RateLimited { retry_after: Duration::from_millis(ms) }.retry_after_secs();
        assert_eq!([secs(0), secs(1), secs(1000), secs(1001)], [1, 1, 1, 2]);
    }

    #[test]
    fn a_connection_may_spend_its_budget_at_once_and_no_more() {
        let limiter = ConnectionLimiter::new(NonZeroU32::new(3).unwrap());
        assert_eq!((0..5).filter(|_| limiter.check()).count(), 3);
        assert!(size_of::<ConnectionLimiter>() <= 40, "{}", size_of::<ConnectionLimiter>());
    }
}
