//! Finds the address at which other nodes reach this node's gossip.
//!
//! Debian and Ubuntu map a machine's own name to 127.0.1.1, where no other machine reaches it. So a name that leads to
//! loopback counts only if the operator means that, or if the seeds show that all nodes are on this machine.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::TryStreamExt;
use futures::stream::FuturesOrdered;
use tokio::time::Instant;

use super::MembershipError;
use super::resolver::{Resolver, reaches};
use waystation_observe::log_limiter::LogLimiter;

/// Pause before a name that does not resolve, or a seed without a route, is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Interval at which the log reports them.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// The address that a node publishes for gossip.
#[derive(Debug, Clone, Copy)]
pub struct Advertised {
    pub address: SocketAddr,
    /// Whether it was chosen although a name did not resolve, or a seed had no route.
    pub is_guess: bool,
}

/// Uses the address that the operator set, `host` or `host:port`, with the port of `bound` if there is none. If nothing
/// is set, it is `bound` itself, or, if that is unspecified, the local address from which the seeds are reached.
///
/// Nodes know one another by address, so this waits for names and routes, and guesses once `deadline` has passed.
///
/// # Errors
/// [`MembershipError::NoAddress`], [`MembershipError::Advertise`], [`MembershipError::Family`].
pub async fn advertised(
    bound: SocketAddr,
    configured: Option<&str>,
    seeds: &[String],
    resolver: &Resolver,
    deadline: Instant,
) -> Result<Advertised, MembershipError> {
    let search = Search { bound, seeds, resolver, deadline };
    let Some(text) = configured else {
        if bound.ip().is_unspecified() && seeds.is_empty() {
            return Err(MembershipError::NoAddress(bound));
        }
        return search.local(None).await;
    };
    let invalid = |why: &str| MembershipError::Advertise { text: text.to_owned(), why: why.to_owned() };
    let found = match literal(text, bound.port()) {
        Some(address) => Advertised { address, is_guess: false },
        None => {
            let name = if text.contains(':') { text.to_owned() } else { format!("{text}:{}", bound.port()) };
            let port =
                name.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse().ok());
            search.named(&name, port.ok_or_else(|| invalid("it is no host name with or without a port"))?).await?
        }
    };
    if found.address.ip().is_unspecified() || found.address.port() == 0 {
        return Err(invalid("that is no address of one node"));
    }
    Ok(found)
}

/// Checks that the port for links, which listens on `grpc`, accepts connections in the family of `gossip`. A host name
/// may have addresses of both families, so it passes.
///
/// # Errors
/// [`MembershipError::Family`].
pub fn check_links(grpc: SocketAddr, gossip: SocketAddr, configured: Option<&str>) -> Result<(), MembershipError> {
    let is_named = configured.is_some_and(|text| literal(text, 0).is_none());
    if is_named || !grpc.ip().is_unspecified() || reaches(grpc, gossip) {
        return Ok(());
    }
    let what = format!("other nodes reach this one at {}", gossip.ip());
    Err(MembershipError::Family { what, listen: grpc, settings: format!("RELAY_GRPC_ADDR=[::]:{}", grpc.port()) })
}

/// The error for a seed or a name, `what`, that gossip at `bound` cannot reach because of its address family.
pub fn wrong_family(what: &str, bound: SocketAddr) -> MembershipError {
    MembershipError::Family {
        what: format!("{what} is reached only over {}", if bound.is_ipv4() { "IPv6" } else { "IPv4" }),
        listen: bound,
        settings: format!("RELAY_GOSSIP_ADDR=[::]:{}, and RELAY_GRPC_ADDR to [::] with its port", bound.port()),
    }
}

/// Parses an IP address, with or without a port.
fn literal(text: &str, port: u16) -> Option<SocketAddr> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    text.parse().ok().or_else(|| bare.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, port)))
}

/// The search for an address of this machine.
struct Search<'a> {
    bound: SocketAddr,
    seeds: &'a [String],
    resolver: &'a Resolver,
    deadline: Instant,
}

impl Search<'_> {
    /// The address of the configured `name`, or the next best of this machine if the name does not resolve, or leads to
    /// loopback by accident.
    async fn named(&self, name: &str, port: u16) -> Result<Advertised, MembershipError> {
        let Some(address) = self.first_address(name).await? else {
            let ip = self.local(None).await?.address.ip();
            tracing::warn!(
                %name, advertised = %ip,
                "RELAY_ADVERTISE_HOST does not resolve (RELAY_JOIN_TIMEOUT_SECS), so gossip advertises another address"
            );
            return Ok(Advertised { address: SocketAddr::new(ip, port), is_guess: true });
        };
        let found = Advertised { address, is_guess: false };
        if !address.ip().is_loopback() || self.bound.ip().is_loopback() || means_loopback(name) {
            return Ok(found);
        }
        let local = self.local(Some(address.ip())).await?;
        let ip = local.address.ip();
        if ip.is_loopback() {
            return Ok(Advertised { address, ..local });
        }
        tracing::warn!(
            %name, leads_to = %address.ip(), advertised = %ip,
            "RELAY_ADVERTISE_HOST leads to loopback on this machine, as Debian and Ubuntu set it in /etc/hosts, so \
             gossip advertises another address: give the name that address in /etc/hosts, or set RELAY_ADVERTISE_HOST \
             to it"
        );
        Ok(Advertised { address: SocketAddr::new(ip, port), ..local })
    }

    /// The best address of `name`, `host:port`, as soon as it resolves; `None` if it has not by the deadline.
    async fn first_address(&self, name: &str) -> Result<Option<SocketAddr>, MembershipError> {
        let (bound, mut reports) = (self.bound, LogLimiter::new(REPORT_INTERVAL));
        loop {
            // A socket of one address family does not receive datagrams of the other.
            let rank = |address: &SocketAddr| {
                (address.ip().is_loopback() && !bound.ip().is_loopback(), address.is_ipv4() != bound.is_ipv4())
            };
            let error = match self.resolver.lookup(name, bound).await {
                Ok(found) => return Ok(found.into_iter().min_by_key(rank)),
                Err(error) => error,
            };
            if Instant::now() >= self.deadline {
                let is_foreign = error.kind() == ErrorKind::AddrNotAvailable;
                return if is_foreign { Err(wrong_family("RELAY_ADVERTISE_HOST", bound)) } else { Ok(None) };
            }
            if reports.pass("name", Instant::now()).is_some() {
                tracing::warn!(%name, %error, "cannot resolve RELAY_ADVERTISE_HOST; retrying");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// The address on which gossip listens, or else the local address from which the seeds are reached, as soon as one
    /// has a route. If they lead to no other machine, it is a loopback address if other nodes are on this one, and
    /// otherwise that of the default route. `own` is the loopback address to which this machine's own name leads, if
    /// that is known.
    async fn local(&self, mut own: Option<IpAddr>) -> Result<Advertised, MembershipError> {
        let Self { bound, seeds, resolver, deadline } = *self;
        let at = |ip, is_guess| Ok(Advertised { address: SocketAddr::new(ip, bound.port()), is_guess });
        if !bound.ip().is_unspecified() {
            return at(bound.ip(), false);
        }
        let both_families = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let mut reports = LogLimiter::new(REPORT_INTERVAL);
        loop {
            let (mut loopback, mut unresolved, mut unrouted, mut foreign) = (None, None, None, None);
            let mut lookups: FuturesOrdered<_> =
                seeds.iter().map(|seed| resolver.lookup(seed, both_families)).collect();
            for seed in seeds {
                let mut found = match lookups.try_next().await {
                    Ok(found) => found.unwrap_or_default(),
                    Err(error) => {
                        unresolved = Some((seed, error));
                        continue;
                    }
                };
                found.sort_by_key(|address| address.is_ipv4() != bound.is_ipv4());
                let mut is_here = false;
                for address in found {
                    match resolver.source_towards(address) {
                        _ if is_here && !reaches(bound, address) => {}
                        Ok(_) if !reaches(bound, address) => foreign = Some(seed),
                        Ok(ip) if !ip.is_loopback() => return at(ip, false),
                        // This node itself, by a name that does not show where the others are.
                        Ok(ip) if address.port() == bound.port() && !means_loopback(seed) => {
                            (own, is_here) = (Some(ip), true);
                        }
                        Ok(ip) => (loopback, is_here) = (Some(ip), true),
                        Err(error) => unrouted = Some((seed, error)),
                    }
                }
            }
            // Without any route, the network may not be up yet. Then no name server is reached either.
            let is_guess = unresolved.is_some() || unrouted.is_some() || foreign.is_some();
            let default = default_source(bound, resolver);
            if let Some(ip) = loopback.or(own.and_then(|own| default.or((!is_guess).then_some(own)))) {
                return at(ip, is_guess);
            }
            let mismatch = foreign.filter(|_| unresolved.is_none() || default.is_none());
            let mismatch = mismatch.map(|seed| wrong_family(&format!("the seed {seed}"), bound));
            if Instant::now() >= deadline {
                return mismatch.map_or_else(|| at(default.or(own).unwrap_or(Ipv4Addr::LOCALHOST.into()), true), Err);
            }
            if reports.pass("seed", Instant::now()).is_some() {
                if let Some(mismatch) = mismatch {
                    tracing::warn!("{mismatch}");
                } else if let Some((seed, error)) = unrouted.or(unresolved) {
                    tracing::warn!(%seed, %error, "cannot reach this seed (RELAY_CLUSTER_SEEDS) yet; retrying");
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Whether an operator who writes this `host:port` means loopback. Other names may lead there by accident.
fn means_loopback(text: &str) -> bool {
    text.parse::<SocketAddr>().is_ok() || text.to_ascii_lowercase().contains("localhost")
}

/// The local address of the default route, at which most other machines reach this one.
fn default_source(bound: SocketAddr, resolver: &Resolver) -> Option<IpAddr> {
    // Any distant addresses do, because nothing is sent to them. These are for documentation (RFC 5737, RFC 3849).
    let v4 = Ipv4Addr::new(192, 0, 2, 1);
    let v6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
    let far = [SocketAddr::from((v4, 1)), SocketAddr::from((v6, 1))].into_iter().filter(|far| reaches(bound, *far));
    far.filter_map(|far| resolver.source_towards(far).ok()).find(|ip| !ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(15);

    async fn advertised(
        bound: SocketAddr,
        set: Option<&str>,
        seeds: &[String],
        resolver: &Resolver,
    ) -> Result<SocketAddr, MembershipError> {
        Ok(super::advertised(bound, set, seeds, resolver, Instant::now() + TIMEOUT).await?.address)
    }

    async fn advertise(bound: &str, set: Option<&str>) -> Option<String> {
        let found = advertised(bound.parse().unwrap(), set, &[], &Resolver::default()).await;
        found.ok().map(|address| address.to_string())
    }

    #[tokio::test]
    async fn an_address_or_name_with_or_without_port() {
        for (set, expected) in [
            (None, "127.0.0.1:7"),
            (Some("10.0.0.1"), "10.0.0.1:7"),
            (Some("10.0.0.1:9"), "10.0.0.1:9"),
            (Some("fd00::1"), "[fd00::1]:7"),
            (Some("[fd00::1]"), "[fd00::1]:7"),
            (Some("[fd00::1]:9"), "[fd00::1]:9"),
            (Some("localhost"), "127.0.0.1:7"),
            (Some("localhost:9"), "127.0.0.1:9"),
        ] {
            assert_eq!(advertise("127.0.0.1:7", set).await.as_deref(), Some(expected), "{set:?}");
        }
    }

    #[tokio::test]
    async fn an_unspecified_address_is_refused() {
        assert_eq!(advertise("0.0.0.0:7", None).await, None);
        for set in ["0.0.0.0", "[::]:7", "10.0.0.1:0", "localhost:port", ""] {
            assert_eq!(advertise("127.0.0.1:7", Some(set)).await, None, "{set:?}");
        }
    }

    #[tokio::test]
    async fn a_node_on_all_addresses_is_reached_where_it_faces_the_seeds() {
        let seeds = ["127.0.0.1:9".to_owned()];
        for bound in ["0.0.0.0:7", "[::]:7"] {
            let found = advertised(bound.parse().unwrap(), None, &seeds, &Resolver::default()).await.unwrap();
            assert_eq!(found.to_string(), "127.0.0.1:7", "{bound}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_is_not_known_yet_is_waited_for() {
        let asked = AtomicUsize::new(0);
        let resolver = Resolver::by(move |name| match asked.fetch_add(1, Ordering::Relaxed) {
            0 => Err(io::Error::other("Name or service not known")),
            _ => Ok(vec![name.replace("relay-1", "10.0.0.1").parse().unwrap()]),
        });
        let begun = Instant::now();
        let found = advertised("0.0.0.0:7".parse().unwrap(), Some("relay-1"), &[], &resolver).await.unwrap();
        assert_eq!(begun.elapsed(), RETRY_PAUSE);
        assert_eq!(found.to_string(), "10.0.0.1:7");
    }

    /// Asks as `relay1`, a Debian machine with the address 10.0.0.1 in the cluster's network, and a default route
    /// from 192.168.0.1.
    async fn advertise_on_debian(bound: &str, set: Option<&str>, seeds: &str) -> String {
        let lookup = |name: &str| {
            let (host, port) = name.rsplit_once(':').unwrap();
            let ips = match host {
                "relay1" => vec!["127.0.1.1"],
                "relay1.lan" => vec!["127.0.1.1", "192.168.0.1"],
                "relay2" => vec!["10.0.0.2"],
                "localhost" => vec!["127.0.0.1"],
                "unknown" => return Err(io::Error::other("Name or service not known")),
                literal => vec![literal],
            };
            Ok(ips.iter().map(|ip| format!("{ip}:{port}").parse().unwrap()).collect())
        };
        let source = |address: SocketAddr| match address.to_string().split('.').next() {
            Some("127") => Ok(IpAddr::from([127, 0, 0, 1])),
            Some("10") => Ok(IpAddr::from([10, 0, 0, 1])),
            _ => Ok(IpAddr::from([192, 168, 0, 1])),
        };
        let resolver = Resolver::by(lookup).with_sources(source);
        let seeds: Vec<_> = seeds.split_whitespace().map(str::to_owned).collect();
        advertised(bound.parse().unwrap(), set, &seeds, &resolver).await.unwrap().to_string()
    }

    #[tokio::test]
    async fn a_seed_that_is_this_machines_own_name_does_not_lead_others_to_loopback() {
        for (seeds, expected) in [
            ("relay1:7401 relay2:7401", "10.0.0.1:7401"),
            ("relay2:7401 relay1:7401", "10.0.0.1:7401"),
            ("relay1:7401 relay1:7402 relay2:7401", "10.0.0.1:7401"),
            ("localhost:7401 relay2:7401", "10.0.0.1:7401"),
            ("relay1:7401 unknown:7401", "192.168.0.1:7401"),
            ("relay1:7401", "192.168.0.1:7401"),
        ] {
            assert_eq!(advertise_on_debian("0.0.0.0:7401", None, seeds).await, expected, "{seeds}");
        }
    }

    #[tokio::test]
    async fn nodes_on_one_machine_use_loopback() {
        for (set, seeds, expected) in [
            (None, "relay1:7401 relay1:7402 relay1:7403", "127.0.0.1:7401"),
            (None, "127.0.0.1:7401", "127.0.0.1:7401"),
            (None, "localhost:7401 unknown:7401", "127.0.0.1:7401"),
            (Some("relay1"), "localhost:7401 localhost:7402", "127.0.1.1:7401"),
            (Some("localhost"), "", "127.0.0.1:7401"),
            (Some("127.0.0.3"), "relay2:7401", "127.0.0.3:7401"),
        ] {
            assert_eq!(advertise_on_debian("0.0.0.0:7401", set, seeds).await, expected, "{set:?} {seeds}");
        }
        assert_eq!(advertise_on_debian("127.0.0.1:7401", Some("relay1"), "relay2:7401").await, "127.0.1.1:7401");
    }

    #[tokio::test]
    async fn a_configured_name_that_leads_to_loopback_gives_way_to_the_next_best_address() {
        for (bound, name, seeds, expected) in [
            ("0.0.0.0:7401", "relay1.lan", "relay2:7401", "192.168.0.1:7401"),
            ("0.0.0.0:7401", "relay1", "relay1:7401 relay2:7401", "10.0.0.1:7401"),
            ("0.0.0.0:7401", "relay1:9", "relay2:7401", "10.0.0.1:9"),
            ("0.0.0.0:7401", "relay1", "unknown:7401", "192.168.0.1:7401"),
            ("0.0.0.0:7401", "relay1", "", "192.168.0.1:7401"),
            ("10.0.0.7:7401", "relay1", "relay2:7401", "10.0.0.7:7401"),
        ] {
            assert_eq!(advertise_on_debian(bound, Some(name), seeds).await, expected, "{bound} {name} {seeds}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_network_that_is_not_up_yet_is_waited_for() {
        let asked = AtomicUsize::new(0);
        let resolver = Resolver::by(|name| Ok(vec![name.replace("relay1", "127.0.1.1").parse().unwrap()]));
        let resolver = resolver.with_sources(move |address| match address.to_string().as_str() {
            "127.0.1.1:7401" => Ok([127, 0, 0, 1].into()),
            "10.0.0.2:7401" if asked.fetch_add(1, Ordering::Relaxed) > 0 => Ok([10, 0, 0, 1].into()),
            _ => Err(io::ErrorKind::NetworkUnreachable.into()),
        });
        let seeds = ["relay1:7401", "10.0.0.2:7401"].map(str::to_owned);
        let begun = Instant::now();
        let found = advertised("0.0.0.0:7401".parse().unwrap(), None, &seeds, &resolver).await.unwrap();
        assert_eq!(begun.elapsed(), RETRY_PAUSE);
        assert_eq!(found.to_string(), "10.0.0.1:7401");
    }

    #[tokio::test(start_paused = true)]
    async fn names_of_other_machines_are_waited_for_while_there_is_no_route() {
        let asked = AtomicUsize::new(0);
        let resolver = Resolver::by(move |name| match name {
            "relay1:7401" => Ok(vec![([127, 0, 1, 1], 7401).into()]),
            _ if asked.fetch_add(1, Ordering::Relaxed) > 0 => Ok(vec![([10, 0, 0, 2], 7401).into()]),
            _ => Err(io::Error::other("Temporary failure in name resolution")),
        });
        let resolver = resolver.with_sources(|address| match address.to_string().as_str() {
            "127.0.1.1:7401" => Ok([127, 0, 0, 1].into()),
            "10.0.0.2:7401" => Ok([10, 0, 0, 1].into()),
            _ => Err(io::ErrorKind::NetworkUnreachable.into()),
        });
        let seeds = ["relay1:7401", "relay2:7401"].map(str::to_owned);
        let begun = Instant::now();
        let found = advertised("0.0.0.0:7401".parse().unwrap(), None, &seeds, &resolver).await.unwrap();
        assert_eq!(begun.elapsed(), RETRY_PAUSE);
        assert_eq!(found.to_string(), "10.0.0.1:7401");
    }

    #[tokio::test(start_paused = true)]
    async fn neither_a_name_nor_a_route_is_waited_for_beyond_the_deadline() {
        for (set, seeds, has_route, expected) in [
            (None, "relay2:7401", true, "10.0.0.1:7401"),
            (None, "relay2:7401", false, "127.0.0.1:7401"),
            (None, "10.0.0.2:7401", false, "127.0.0.1:7401"),
            (Some("relay1"), "10.0.0.2:7401", true, "10.0.0.1:7401"),
            (Some("relay1:9"), "relay2:7401", true, "10.0.0.1:9"),
            (Some("relay1"), "", true, "10.0.0.1:7401"),
        ] {
            let resolver = Resolver::by(|name| Ok(vec![name.parse().map_err(|_| io::Error::other("Try again"))?]));
            let source = move |_| has_route.then_some([10, 0, 0, 1].into()).ok_or(ErrorKind::NetworkUnreachable.into());
            let (seeds, begun): (Vec<_>, _) = (seeds.split_whitespace().map(str::to_owned).collect(), Instant::now());
            let found = advertised("0.0.0.0:7401".parse().unwrap(), set, &seeds, &resolver.with_sources(source)).await;
            assert_eq!((found.unwrap().to_string(), begun.elapsed()), (expected.into(), TIMEOUT), "{set:?} {seeds:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_machine_with_only_ipv6_is_told_to_listen_there() {
        let resolver = Resolver::by(|name| {
            let ipv4 = name.starts_with("both").then_some("10.0.0.2:7401");
            Ok(ipv4.into_iter().chain(["[fd00::2]:7401"]).map(|text| text.parse().unwrap()).collect())
        });
        let resolver = resolver.with_sources(|address| {
            address.is_ipv6().then(|| "fd00::1".parse().unwrap()).ok_or(ErrorKind::NetworkUnreachable.into())
        });
        for (set, seed) in [(None, "relay:7401"), (None, "both:7401"), (Some("relay1"), "relay:7401")] {
            let seeds = [seed.to_owned()];
            let error = advertised("0.0.0.0:7401".parse().unwrap(), set, &seeds, &resolver).await.unwrap_err();
            assert!(error.to_string().contains("RELAY_GOSSIP_ADDR=[::]:7401, and RELAY_GRPC_ADDR"), "{error}");
            assert!(advertised("[::]:7401".parse().unwrap(), set, &seeds, &resolver).await.unwrap().is_ipv6());
        }
        let check = |grpc: &str, set| check_links(grpc.parse().unwrap(), "[fd00::1]:7401".parse().unwrap(), set);
        assert!(check("0.0.0.0:7400", None).unwrap_err().to_string().contains("set RELAY_GRPC_ADDR=[::]:7400"));
        assert!(check("[::]:7400", None).is_ok() && check("0.0.0.0:7400", Some("both")).is_ok());
    }
}
