//! Resolves seeds that are DNS names. They may be published late, and their addresses may change at any time.
//!
//! The gossip library resolves names when it starts, which delays it, and then only once a minute. So names are
//! resolved here, every second as long as this node knows no other, and [`super::rounds`] contacts the addresses.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Shared;
use super::address::wrong_family;
use super::resolver::{Resolver, reaches};
use waystation_observe::log_limiter::LogLimiter;

/// Interval between look-ups while this node knows no other.
const LOOKUP_ALONE: Duration = Duration::from_secs(1);

/// Interval between look-ups once other nodes are known. They join clusters that started separately.
const LOOKUP: Duration = Duration::from_secs(10);

/// The seeds of this node.
pub struct Seeds {
    /// Seeds that are addresses.
    addresses: Vec<SocketAddr>,
    names: Vec<String>,
    bound: SocketAddr,
    resolver: Resolver,
}

impl Seeds {
    /// Parses seeds of the form `host:port`. Gossip is bound to `bound`.
    pub fn new(seeds: &[String], bound: SocketAddr, resolver: Resolver) -> Self {
        let names = seeds.iter().filter(|seed| seed.parse::<SocketAddr>().is_err());
        let addresses = seeds.iter().filter_map(|seed| seed.parse().ok());
        Self { names: names.cloned().collect(), addresses: addresses.collect(), bound, resolver }
    }

    /// Resolves names, for ever. `only_me` is set while all seeds resolve, and lead to this node alone.
    pub async fn run(self, shared: Arc<Shared>, only_me: watch::Sender<bool>) {
        let mut reports = LogLimiter::once_a_minute();
        if let Some(seed) = self.addresses.iter().find(|seed| !reaches(self.bound, **seed)) {
            tracing::warn!("{}", wrong_family(&format!("the seed {seed}"), self.bound));
        }
        loop {
            let (mut found, unresolved) = self.look_up(&mut reports).await;
            found.extend(&self.addresses);
            let others = found.iter().filter(|address| !self.is_own(**address, shared.gossip)).count();
            shared.seeded_nodes.store(others + unresolved, Ordering::Relaxed);
            // Another node may have this port at another address of this machine, so such a seed is contacted too.
            found.retain(|address| ![shared.gossip, self.bound].contains(address));
            *shared.seeds.lock() = found.into_iter().collect();
            let now = others == 0 && unresolved == 0;
            only_me.send_if_modified(|before| std::mem::replace(before, now) != now);
            if self.names.is_empty() {
                // Addresses never change.
                return only_me.closed().await;
            }
            tokio::time::sleep(if shared.is_alone() { LOOKUP_ALONE } else { LOOKUP }).await;
        }
    }

    /// Resolves all names at once, so that a name server that does not answer delays no other name. Also returns
    /// how many names did not resolve.
    async fn look_up(&self, reports: &mut LogLimiter) -> (HashSet<SocketAddr>, usize) {
        let lookups = self.names.iter().map(|name| self.resolver.lookup(name, self.bound));
        let mut found = HashSet::new();
        let mut unresolved = 0;
        for (name, outcome) in self.names.iter().zip(join_all(lookups).await) {
            match outcome {
                Ok(addresses) => found.extend(addresses),
                Err(error) => {
                    unresolved += 1;
                    if error.kind() == ErrorKind::AddrNotAvailable {
                        if reports.pass("family", Instant::now()).is_some() {
                            tracing::warn!("{}", wrong_family(&format!("the seed {name}"), self.bound));
                        }
                    } else if reports.pass("no address", Instant::now()).is_some() {
                        tracing::info!(seed = %name, %error, "cannot resolve a seed (RELAY_CLUSTER_SEEDS); retrying");
                    }
                }
            }
        }
        (found, unresolved)
    }

    /// Whether `address` is this node's own: a name may lead to another address of the machine than the published one.
    fn is_own(&self, address: SocketAddr, gossip: SocketAddr) -> bool {
        let of_this_machine = || std::net::UdpSocket::bind((address.ip(), 0)).is_ok();
        address == gossip || (address.port() == self.bound.port() && of_this_machine())
    }
}
