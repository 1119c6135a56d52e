//! Ports of relayed addresses. They are allocated in random order, so that the next one cannot be guessed. A released
//! port goes to the end of the queue, because datagrams for its last allocation may still arrive.

use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::SliceRandom;

use waystation_domain::clock::Millis;

use super::family::Family;
use super::quota::UserDigest;

/// Time for which a reserved port waits for its allocation (RFC 8656, section 7.2).
const RESERVATION_LIFETIME: Duration = Duration::from_secs(30);

/// Most reserved ports of all users, and of one user, because unused reservations take ports from others. A client
/// takes its port within a second, so one user rarely has more than a few.
const MAX_RESERVATIONS: usize = 1000;
const MAX_USER_RESERVATIONS: usize = 20;

/// The ports of one address family on this node; clones share them.
#[derive(Debug, Clone)]
pub struct Ports(Arc<Mutex<Pool>>);

#[derive(Debug)]
struct Pool {
    first: u16,
    /// The free ports in the order of their allocation.
    free: VecDeque<u16>,
    /// Whether each port is free, counted from `first`.
    is_free: Vec<bool>,
}

/// An allocated port. Dropping it releases the port.
#[derive(Debug)]
pub struct Port {
    pool: Ports,
    pub number: u16,
}

impl Ports {
    pub fn new(range: &RangeInclusive<u16>) -> Self {
        let mut free: Vec<_> = range.clone().collect();
        free.shuffle(&mut rand::rng());
        let is_free = vec![true; free.len()];
        Self(Arc::new(Mutex::new(Pool { first: *range.start(), free: free.into(), is_free })))
    }

    pub fn take(&self) -> Option<Port> {
        let mut pool = self.0.lock();
        let number = pool.free.pop_front()?;
        pool.mark(number, false);
        Some(Port { pool: self.clone(), number })
    }

    /// A free even port, and if `with_next`, the odd one after it: some clients need neighbouring ports for RTP and
    /// RTCP.
    pub fn take_even(&self, with_next: bool) -> Option<(Port, Option<Port>)> {
        let mut pool = self.0.lock();
        let even = pool.free.iter().copied().find(|n| n % 2 == 0 && (!with_next || pool.has(n + 1)))?;
        let next = with_next.then_some(even + 1);
        pool.free.retain(|n| *n != even && Some(*n) != next);
        [Some(even), next].into_iter().flatten().for_each(|number| pool.mark(number, false));
        let port = |number| Port { pool: self.clone(), number };
        Some((port(even), next.map(port)))
    }
}

impl Pool {
    fn has(&self, number: u16) -> bool {
        self.is_free.get(usize::from(number.wrapping_sub(self.first))).copied().unwrap_or(false)
    }

    fn mark(&mut self, number: u16, is_free: bool) {
        if let Some(slot) = self.is_free.get_mut(usize::from(number.wrapping_sub(self.first))) {
            *slot = is_free;
        }
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        let mut pool = self.pool.0.lock();
        pool.mark(self.number, true);
        pool.free.push_back(self.number);
    }
}

/// Reserved ports by their tokens. All workers share them, because the second allocation comes from another port of the
/// client, and so perhaps to another worker.
#[derive(Debug, Default)]
pub struct Reservations(Mutex<HashMap<u64, Reserved>>);

#[derive(Debug)]
struct Reserved {
    user: UserDigest,
    family: Family,
    port: Port,
    until: Millis,
}

impl Reservations {
    /// Reserves a port for a user, and returns its token; `None`: too many are reserved.
    pub fn add(&self, user: UserDigest, family: Family, port: Port, now: Millis) -> Option<u64> {
        let token = rand::random();
        let mut reserved = self.0.lock();
        let of_user = reserved.values().filter(|reserved| reserved.user == user && reserved.until > now).count();
        if reserved.len() >= MAX_RESERVATIONS || of_user >= MAX_USER_RESERVATIONS {
            return None;
        }
        reserved.insert(token, Reserved { user, family, port, until: now.plus(RESERVATION_LIFETIME) });
        Some(token)
    }

    /// Takes the reserved port of a token, with its address family.
    pub fn take(&self, token: u64, now: Millis) -> Option<(Family, Port)> {
        let Reserved { family, port, until, .. } = self.0.lock().remove(&token)?;
        (until > now).then_some((family, port))
    }

    /// Releases the ports whose reservation has expired.
    pub fn sweep(&self, now: Millis) {
        self.0.lock().retain(|_, reserved| reserved.until > now);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_released_port_is_reused_last() {
        let ports = Ports::new(&(10..=13));
        let first = ports.take().unwrap().number;
        let next: Vec<_> = (0..4).map(|_| ports.take().unwrap()).collect();
        assert_eq!(next[3].number, first);
        assert!(ports.take().is_none());
    }

    #[test]
    fn an_even_port_needs_no_free_neighbour_unless_it_is_wanted_too() {
        let ports = Ports::new(&(11..=14));
        let (even, odd) = ports.take_even(true).unwrap();
        assert_eq!((even.number, odd.unwrap().number), (12, 13));
        assert!(ports.take_even(true).is_none(), "15 is out of range");
        assert!(matches!(ports.take_even(false), Some((Port { number: 14, .. }, None))));
        drop(even);
        let order: Vec<_> = std::iter::from_fn(|| ports.take()).map(|port| port.number).take(4).collect();
        assert_eq!(order[1..], [13, 14, 12], "each comes after those that were given back before");
    }

    const USER: UserDigest = UserDigest(1);

    #[test]
    fn a_reserved_port_is_taken_once_and_in_time() {
        let (ports, reservations) = (Ports::new(&(10..=11)), Reservations::default());
        let token = reservations.add(USER, Family::V4, ports.take().unwrap(), Millis(0)).unwrap();
        assert!(reservations.take(token, Millis(1)).is_some() && reservations.take(token, Millis(1)).is_none());
        let late = reservations.add(USER, Family::V6, ports.take().unwrap(), Millis(0)).unwrap();
        assert!(reservations.take(late, Millis(0).plus(RESERVATION_LIFETIME)).is_none());
        let _unused = reservations.add(USER, Family::V4, ports.take().unwrap(), Millis(0));
        reservations.sweep(Millis(0).plus(RESERVATION_LIFETIME));
        assert!(ports.take().is_some() && ports.take().is_some(), "both are free again");
    }

    #[test]
    fn one_user_cannot_reserve_all_ports() {
        let (ports, reservations) = (Ports::new(&(1..=2000)), Reservations::default());
        let reserve = |user, now| reservations.add(UserDigest(user), Family::V4, ports.take().unwrap(), now).is_some();
        let reserved = (0..=MAX_USER_RESERVATIONS).filter(|_| reserve(1, Millis(0))).count();
        assert_eq!(reserved, MAX_USER_RESERVATIONS);
        assert!(reserve(2, Millis(0)) && reserve(1, Millis(0).plus(RESERVATION_LIFETIME)));
        let others = (3..).take_while(|user| reserve(*user, Millis(0))).count();
        assert_eq!(others, MAX_RESERVATIONS - MAX_USER_RESERVATIONS - 2);
    }

    proptest! {
        /// In any order of allocation and release, no port has two holders and none is lost.
        #[test]
        fn ports_are_neither_shared_nor_lost(steps in prop::collection::vec((0..6_u8, any::<prop::sample::Index>()), 0..200)) {
            let (ports, range) = (Ports::new(&(50_001..=50_020)), 20);
            let mut held = Vec::new();
            for (step, index) in steps {
                match step {
                    0 => held.extend(ports.take()),
                    1 | 2 => if let Some((even, next)) = ports.take_even(step == 1) {
                        prop_assert_eq!(next.as_ref().map(|next| next.number), (step == 1).then_some(even.number + 1));
                        prop_assert!(even.number % 2 == 0);
                        held.extend([Some(even), next].into_iter().flatten());
                    },
                    _ if held.is_empty() => {}
                    _ => drop(held.swap_remove(index.index(held.len()))),
                }
                let numbers: HashSet<_> = held.iter().map(|port| port.number).collect();
                prop_assert_eq!(numbers.len(), held.len());
            }
            held.clear();
            let all: Vec<_> = std::iter::from_fn(|| ports.take()).collect();
            prop_assert_eq!(all.len(), range);
        }
    }
}
