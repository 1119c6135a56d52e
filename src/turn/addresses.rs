//! The addresses at which the server relays, as peers see them and as this machine has them. They change while it runs.

use std::net::IpAddr;

use super::family::Family;
use super::settings::TurnSettings;

/// The addresses of each family, IPv4 first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Addresses {
    /// The IP addresses of relayed addresses. A family without one cannot be allocated.
    pub public: [Option<IpAddr>; 2],
    /// Whether there has been a public address since the start.
    pub was_offered: [bool; 2],
    /// The addresses at which relayed ports are opened, if these are not the ones at which the server listens. Data must
    /// leave from the address to which peers send, or from the one that NAT translates to it.
    pub bound: [Option<IpAddr>; 2],
    /// The addresses of this machine that get the data for the public ones. Many routers send nothing from inside back
    /// inside, so a media server beside the node is reached only there.
    pub inside: [Option<IpAddr>; 2],
}

impl Addresses {
    /// The addresses that follow these for the `public` ones, on a machine that `has` some addresses.
    pub fn next(&self, public: [Option<IpAddr>; 2], settings: &TurnSettings, has: impl Fn(IpAddr) -> bool) -> Self {
        let mut next = Self { public, was_offered: self.was_offered, ..Self::default() };
        for family in Family::ALL {
            let Some(public) = public[family] else { continue };
            next.was_offered[family] = true;
            // A machine that has lost its public address is not behind NAT, and allocations must fail to show that.
            let is_direct = has(public) || self.bound[family] == Some(public);
            let paired = settings.config.inside[family].filter(|ip| has(*ip));
            let listen = settings.listen[family].filter(|ip| !ip.is_unspecified());
            if listen.is_none() {
                next.bound[family] = if is_direct { Some(public) } else { paired };
            }
            if is_direct {
                continue;
            }
            // Only a pair says that the router forwards all ports here. Without it, the operator must have opened the
            // machine by its own address.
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

    /// The address that gets the data for `ip`, if that is a public one which leads inside.
    pub fn inside_of(&self, ip: IpAddr) -> Option<IpAddr> {
        self.inside[Family::of(ip)].filter(|_| self.public[Family::of(ip)] == Some(ip))
    }

    /// The public address that leads to `ip`, if there is one.
    pub fn outside_of(&self, ip: IpAddr) -> Option<IpAddr> {
        self.public[Family::of(ip)].filter(|_| self.inside[Family::of(ip)] == Some(ip))
    }
}
