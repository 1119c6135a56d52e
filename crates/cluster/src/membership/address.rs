//! Finds the address at which other nodes reach this node's gossip.
//!
//! Debian and Ubuntu map a machine's own name to 127.0.1.1, where no other machine reaches it. So a name that leads to
//! loopback counts only if the operator means that, or if the seeds show that all nodes are on this machine.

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

/// How long names of seeds are waited for if this machine has no route to others: its network may not be up yet.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(60);

/// Uses the address that the operator set, `host` or `host:port`, with the port of `bound` if there is none. If nothing
/// is set, it is `bound` itself, or, if that is unspecified, the local address from which the seeds are reached.
///
/// Nodes know one another by address, so this waits for a name that does not resolve yet.
///
/// # Errors
/// [`MembershipError::NoAddress`], [`MembershipError::Advertise`].
pub async fn advertised(
    bound: SocketAddr,
    configured: Option<&str>,
    seeds: &[String],
    resolver: &Resolver,
) -> Result<SocketAddr, MembershipError> {
    let Some(text) = configured else {
        return match bound.ip().is_unspecified() {
            false => Ok(bound),
            true if seeds.is_empty() => Err(MembershipError::NoAddress(bound)),
            true => Ok(SocketAddr::new(facing_seeds(None, seeds, bound, resolver).await, bound.port())),
        };
    };
    let invalid = |why: &str| MembershipError::Advertise { text: text.to_owned(), why: why.to_owned() };
    let found = match literal(text, bound.port()) {
        Some(address) => address,
        None => {
            let name = if text.contains(':') { text.to_owned() } else { format!("{text}:{}", bound.port()) };
            if !name.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
                return Err(invalid("it is no host name with or without a port"));
            }
            named(&name, seeds, bound, resolver).await
        }
    };
    if found.ip().is_unspecified() || found.port() == 0 {
        return Err(invalid("that is no address of one node"));
    }
    Ok(found)
}

/// Parses an IP address, with or without a port.
fn literal(text: &str, port: u16) -> Option<SocketAddr> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    text.parse().ok().or_else(|| bare.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, port)))
}

/// The address of the configured `name`, or the next best of this machine if the name leads to loopback by accident.
async fn named(name: &str, seeds: &[String], bound: SocketAddr, resolver: &Resolver) -> SocketAddr {
    let found = first_address(name, bound, resolver).await;
    if !found.ip().is_loopback() || bound.ip().is_loopback() || means_loopback(name) {
        return found;
    }
    let ip = match bound.ip().is_unspecified() {
        true => facing_seeds(Some(found.ip()), seeds, bound, resolver).await,
        false => bound.ip(),
    };
    if ip.is_loopback() {
        return found;
    }
    tracing::warn!(
        %name, leads_to = %found.ip(), advertised = %ip,
        "RELAY_ADVERTISE_HOST leads to loopback on this machine, as Debian and Ubuntu set it in /etc/hosts, so gossip \
         advertises another address: give the name that address in /etc/hosts, or set RELAY_ADVERTISE_HOST to it"
    );
    SocketAddr::new(ip, found.port())
}

/// The best address of `name`, `host:port`, as soon as it resolves.
async fn first_address(name: &str, bound: SocketAddr, resolver: &Resolver) -> SocketAddr {
    let mut reports = LogLimiter::new(REPORT_INTERVAL);
    loop {
        let found = resolver.lookup(name, bound).await;
        // A socket of one address family does not receive datagrams of the other.
        let best = found.iter().flatten().min_by_key(|address| {
            (address.ip().is_loopback() && !bound.ip().is_loopback(), address.is_ipv4() != bound.is_ipv4())
        });
        if let Some(address) = best {
            return *address;
        }
        if let Err(error) = found
            && reports.pass("name", Instant::now()).is_some()
        {
            tracing::warn!(%name, %error, "cannot resolve RELAY_ADVERTISE_HOST; retrying");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The local address from which the seeds are reached, as soon as one has a route. If they lead to no other machine, it
/// is a loopback address if other nodes are on this one, and otherwise that of the default route. `own` is the loopback
/// address to which this machine's own name leads, if that is known.
async fn facing_seeds(mut own: Option<IpAddr>, seeds: &[String], bound: SocketAddr, resolver: &Resolver) -> IpAddr {
    let mut reports = LogLimiter::new(REPORT_INTERVAL);
    let begun = Instant::now();
    loop {
        let mut loopback = None;
        let mut unresolved = None;
        let mut unrouted = None;
        let mut lookups: FuturesOrdered<_> = seeds.iter().map(|seed| resolver.lookup(seed, bound)).collect();
        for seed in seeds {
            let mut found = match lookups.try_next().await {
                Ok(found) => found.unwrap_or_default(),
                Err(error) => {
                    unresolved = Some((seed, error));
                    continue;
                }
            };
            found.sort_by_key(|address| address.is_ipv4() != bound.is_ipv4());
            for address in found {
                match resolver.source_towards(address) {
                    Ok(ip) if !ip.is_loopback() => return ip,
                    // This node itself, by a name that does not show where the others are.
                    Ok(ip) if address.port() == bound.port() && !means_loopback(seed) => own = Some(ip),
                    Ok(ip) => loopback = Some(ip),
                    Err(error) => unrouted = Some((seed, error)),
                }
            }
        }
        // Without any route, the network may not be up yet. Then no name server is reached either.
        let may_come_up = unrouted.is_some() || (unresolved.is_some() && begun.elapsed() < NETWORK_TIMEOUT);
        let alone = own.and_then(|own| default_source(bound, resolver).or((!may_come_up).then_some(own)));
        if let Some(ip) = loopback.or(alone) {
            return ip;
        }
        if let Some((seed, error)) = unrouted.or(unresolved)
            && reports.pass("seed", Instant::now()).is_some()
        {
            tracing::warn!(%seed, %error, "cannot reach this seed (RELAY_CLUSTER_SEEDS) yet; retrying");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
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
    async fn a_machine_without_a_network_uses_loopback_after_the_timeout() {
        let resolver = Resolver::by(|_| Err(io::Error::other("Temporary failure in name resolution")));
        let resolver = resolver.with_sources(|_| Err(io::ErrorKind::NetworkUnreachable.into()));
        let (own, seeds, begun) = (IpAddr::from([127, 0, 1, 1]), ["relay2:7401".to_owned()], Instant::now());
        let found = facing_seeds(Some(own), &seeds, "0.0.0.0:7401".parse().unwrap(), &resolver).await;
        assert_eq!((found, begun.elapsed()), (own, NETWORK_TIMEOUT));
    }
}
