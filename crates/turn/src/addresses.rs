//! Works out the IP addresses that the TURN server uses for relaying, which may change while it runs.
//!
//! Behind NAT they differ: peers send to the *public* address, and the router forwards to an *inside* address of this
//! machine. The operator can state both as a *pair*, `PUBLIC/INSIDE`.

use std::net::IpAddr;

use super::family::Family;
use super::settings::TurnSettings;

/// The addresses of each family, IPv4 first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Addresses {
    /// The public addresses, which clients get as their relayed address. A family without one cannot be allocated.
    pub public: [Option<IpAddr>; 2],
    /// Whether the family has had a public address at any time since the start.
    pub was_offered: [bool; 2],
    /// The addresses to which relay sockets are bound, if they differ from the listening address. Data must leave from
    /// the address to which peers send, or from the one that NAT translates to it.
    pub bound: [Option<IpAddr>; 2],
    /// The inside addresses that stand in for the public ones as a destination. Many routers do not support
    /// hairpinning, so a media server on the node's machine can be reached only at its inside address.
    pub inside: [Option<IpAddr>; 2],
}

impl Addresses {
    /// Computes the new addresses from the current `public` ones. `has` tells whether this machine has an address.
    pub fn next(&self, public: [Option<IpAddr>; 2], settings: &TurnSettings, has: impl Fn(IpAddr) -> bool) -> Self {
        let mut next = Self { public, was_offered: self.was_offered, ..Self::default() };
        for family in Family::ALL {
            let Some(public) = public[family] else { continue };
            next.was_offered[family] = true;
            // A machine that has lost its public address is not behind NAT. Keep binding to it, so that allocations
            // fail.
            let is_direct = has(public) || self.bound[family] == Some(public);
            let paired = settings.config.inside[family].filter(|ip| has(*ip));
            let listen = settings.listen[family].filter(|ip| !ip.is_unspecified());
            if listen.is_none() {
                next.bound[family] = if is_direct { Some(public) } else { paired };
            }
            if is_direct {
                continue;
            }
            // Only a pair shows that the router forwards all ports here. Without one, the inside address itself must be
            // listed among the allowed peers.
            let peers = &settings.peers;
            let is_own = |ip: &IpAddr| Family::of(*ip) == family && !ip.is_loopback() && has(*ip);
            let inside = paired.or(listen).or_else(|| peers.single_addresses().find(is_own));
            next.inside[family] = inside.filter(|inside| {
                let is_open = peers.allows_by_itself(*inside) || (paired.is_some() && peers.allows_by_itself(public));
                is_open && !peers.denies_by_itself(*inside) && !peers.denies_by_itself(public)
            });
        }
        next
    }

    /// Translates a public address of this node to its inside address, if it has one.
    pub fn inside_of(&self, ip: IpAddr) -> Option<IpAddr> {
        self.inside[Family::of(ip)].filter(|_| self.public[Family::of(ip)] == Some(ip))
    }

    /// Translates an inside address of this node to its public address, if it has one.
    pub fn outside_of(&self, ip: IpAddr) -> Option<IpAddr> {
        self.public[Family::of(ip)].filter(|_| self.inside[Family::of(ip)] == Some(ip))
    }
}
