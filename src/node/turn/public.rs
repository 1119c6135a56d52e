//! The public addresses of the TURN server: as they are set, as this machine has them, or as a name has them. They
//! are followed while the node runs, because DHCP may be late, and leases and dynamic DNS change.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use waystation_cluster::membership::Resolver;
use waystation_config::{TurnConfig, TurnServerConfig};
use waystation_domain::address::AddressKey;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::Kind;
use waystation_turn::{Family, PeerFilter, TurnServer};

/// An address of each family, IPv4 first.
pub type Ips = [Option<IpAddr>; 2];

/// Interval at which the addresses of this machine are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A name is looked up at one of so many checks. Records of dynamic DNS commonly live for a minute.
const CHECKS_PER_LOOKUP: u64 = 5;

/// Checks for which an address that the machine has lost is kept, unless another comes. Calls outlive a short restart of
/// the network.
const CHECKS_UNTIL_GONE: u32 = 4;

/// Destinations that show which address the machine uses towards the internet. They are reserved for documentation (RFC
/// 5737 and RFC 3849), and nothing is sent to them.
const INTERNET: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
];

/// The addresses at which the server listens. If they are not set, they are all of this machine, which may lack IPv6.
pub fn listen_ips(server: &TurnServerConfig) -> Ips {
    server.listen.unwrap_or_else(|| {
        let v6 = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
        [Some(Ipv4Addr::UNSPECIFIED.into()), UdpSocket::bind((v6, 0)).is_ok().then_some(v6)]
    })
}

/// Whether the operator has set anything that only TURN needs, and not STUN.
pub fn is_set_up(turn: &TurnConfig) -> bool {
    turn.secret.is_some() || turn.host.is_some() || turn.server.as_ref().is_some_and(|server| server.users.is_some())
}

/// Whether the server has the public address that allocations need, or is expected to get one: by its name, or because
/// it was set up on a machine whose network is not up yet.
pub fn can_allocate(turn: &TurnConfig) -> bool {
    let Some(server) = &turn.server else { return false };
    if server.public.is_some() || server.public_name.is_some() {
        return true;
    }
    let own: Vec<_> = listen_ips(server).into_iter().flatten().filter_map(source_ip).collect();
    own.iter().any(is_public) || (own.is_empty() && is_set_up(turn))
}

fn is_public(ip: &IpAddr) -> bool {
    PeerFilter::default().allows(*ip)
}

/// Whether the machine is known to lack an address. Another error, such as too many open files, says nothing.
fn is_gone(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// The address from which a socket at `listen` sends to the internet, if it has a route there.
fn source_ip(listen: IpAddr) -> Option<IpAddr> {
    if !listen.is_unspecified() {
        return Some(listen);
    }
    let socket = UdpSocket::bind((listen, 0)).ok()?;
    // This only selects a route, and sends nothing.
    socket.connect(INTERNET[Family::of(listen)]).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Finds the public addresses. A name in `RELAY_TURN_PUBLIC_IP` gives the address of each family of which the machine has
/// no public one itself: the name of a machine that has one may be that of a load balancer, or of several nodes.
pub struct PublicAddresses {
    set: Option<Ips>,
    name: Option<String>,
    listen: Ips,
    resolver: Resolver,
    /// The public addresses of the machine, and the number of checks for which each has been missing.
    own: Ips,
    missed: [u32; 2],
    /// The addresses of the name.
    named: Ips,
    has_failed: bool,
}

impl PublicAddresses {
    pub fn new(server: &TurnServerConfig, resolver: Resolver) -> Self {
        let (own, missed, named, has_failed) = Default::default();
        let (set, name, listen) = (server.public, server.public_name.clone(), listen_ips(server));
        Self { set, name, listen, resolver, own, missed, named, has_failed }
    }

    /// The public addresses now.
    pub async fn find(&mut self) -> Ips {
        self.follow_name().await;
        self.check()
    }

    /// Moves the server whenever there are other addresses than those that were found last. Lacking one is a problem if
    /// the operator has given a name for it, or if TURN [`is_set_up`].
    pub async fn follow(mut self, server: TurnServer, is_set_up: bool, metrics: Arc<Metrics>) {
        let cause = match &self.name {
            Some(name) => Some(format!("the name {name} in RELAY_TURN_PUBLIC_IP has no usable address")),
            None => is_set_up.then(|| "this machine has no public address".to_owned()),
        };
        let detail = cause.map(|cause| format!("TURN refuses all allocations, because {cause}"));
        let mut old = self.current();
        for number in (1..=CHECKS_PER_LOOKUP).cycle() {
            metrics.problems.set(Kind::TurnUnavailable, "", detail.as_ref().filter(|_| old == [None, None]));
            tokio::time::sleep(CHECK_INTERVAL).await;
            let new = if number == CHECKS_PER_LOOKUP { self.find().await } else { self.check() };
            if new == old {
                continue;
            }
            let public: Vec<_> = new.iter().flatten().collect();
            if public.is_empty() {
                tracing::warn!("this machine has lost its public address: TURN allocations end until it has one again");
            } else {
                tracing::info!(
                    name = self.name,
                    ?public,
                    "the TURN server has another public address: allocations at the former one end"
                );
            }
            server.move_to(new);
            old = new;
        }
    }

    fn current(&self) -> Ips {
        self.set.unwrap_or_else(|| Family::ALL.map(|family| self.own[family].or(self.named[family])))
    }

    /// Reads the addresses of this machine, and returns the public ones.
    fn check(&mut self) -> Ips {
        for family in Family::ALL.into_iter().filter(|_| self.set.is_none()) {
            let found = self.listen[family].and_then(source_ip).filter(is_public);
            let is_missing = self.own[family].is_some_and(is_gone);
            self.missed[family] = if is_missing { self.missed[family].saturating_add(1) } else { 0 };
            let stays = |own: &IpAddr| match found {
                // Privacy extensions add an IPv6 address to the same network every day, and that need not end calls.
                Some(found) => !is_missing && AddressKey::from(found) == AddressKey::from(*own),
                None => self.missed[family] <= CHECKS_UNTIL_GONE,
            };
            self.own[family] = self.own[family].filter(stays).or(found);
        }
        self.current()
    }

    /// Looks the name up. Its addresses stay while it has them among others, or does not resolve.
    async fn follow_name(&mut self) {
        let Some(name) = &self.name else { return };
        let found = self.look_up(name).await;
        if let Err(error) = &found
            && !self.has_failed
        {
            tracing::warn!(
                name,
                %error,
                "cannot look up the name in RELAY_TURN_PUBLIC_IP: the node keeps its addresses, and tries again"
            );
        }
        self.has_failed = found.is_err();
        let Ok(found) = found else { return };
        self.named = Family::ALL.map(|family| {
            let kept = self.named[family].filter(|ip| found.contains(ip));
            kept.or_else(|| found.iter().copied().find(|ip| Family::of(*ip) == family))
        });
    }

    /// The addresses of the name in the families at which the server listens.
    async fn look_up(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let both_families = (Ipv6Addr::UNSPECIFIED, 0).into();
        let found = self.resolver.lookup(&format!("{name}:0"), both_families).await?;
        let ips = found.iter().map(|address| address.ip().to_canonical());
        let usable: Vec<_> = ips.filter(|ip| !ip.is_unspecified() && self.listen[Family::of(*ip)].is_some()).collect();
        if usable.is_empty() {
            Err(io::Error::other("it has no address of a family at which TURN listens (RELAY_TURN_LISTEN_IPS)"))
        } else {
            Ok(usable)
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use waystation_config::Config;

    #[tokio::test]
    async fn the_address_follows_the_name_and_outlasts_a_failed_look_up() {
        let pairs = [("RELAY_TURN_PUBLIC_IP", "home.example"), ("RELAY_TURN_LISTEN_IPS", "127.0.0.1")];
        let turn = Config::from_pairs(pairs).unwrap().turn;
        assert!(can_allocate(&turn));
        let server = turn.server.unwrap();
        let records = Arc::new(Mutex::new(Vec::new()));
        let served = records.clone();
        let mut name = PublicAddresses::new(&server, Resolver::by(move |_| Ok(served.lock().clone())));
        for (answer, expected) in [
            (&[][..], None),
            (&["192.0.2.7", "2001:db8::7"], Some("192.0.2.7")),
            (&["192.0.2.1", "192.0.2.7"], Some("192.0.2.7")),
            (&[], Some("192.0.2.7")),
            (&["0.0.0.0"], Some("192.0.2.7")),
            (&["192.0.2.9"], Some("192.0.2.9")),
        ] {
            *records.lock() = answer.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 0)).collect();
            assert_eq!(name.find().await, [expected.map(|ip| ip.parse().unwrap()), None], "{answer:?}");
        }
    }
}
