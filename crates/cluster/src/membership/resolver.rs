//! Resolves DNS names, and finds the address from which this machine sends to another. A name may be published a moment
//! after it is needed, and a name server may not answer.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

/// Time-out for one look-up. `getaddrinfo` itself waits for 10 s and longer if the name server does not answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Most addresses of one name that are used. A headless service with more pods than that has enough seeds.
const MAX_ADDRESSES: usize = 256;

type Lookup = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

type Source = dyn Fn(IpAddr, SocketAddr) -> io::Result<IpAddr> + Send + Sync;

/// Asks the system for names and routes, or in tests functions.
#[derive(Clone)]
pub struct Resolver {
    lookup: Arc<Lookup>,
    source: Arc<Source>,
}

impl Default for Resolver {
    fn default() -> Self {
        let lookup = |name: String| async move { waystation_outbound::look_up(&name).await }.boxed();
        Self { lookup: Arc::new(lookup), source: Arc::new(system_source) }
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl Resolver {
    /// Resolves names with `lookup`.
    #[cfg(any(test, feature = "testing"))]
    pub fn by(lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        let lookup = move |name: String| futures::future::ready(lookup(&name)).boxed();
        Self { lookup: Arc::new(lookup), ..Self::default() }
    }

    /// Finds routes with `source`.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_sources(self, source: impl Fn(SocketAddr) -> io::Result<IpAddr> + Send + Sync + 'static) -> Self {
        Self { source: Arc::new(move |_, address| source(address)), ..self }
    }

    /// The local address from which this machine sends to `address`.
    ///
    /// # Errors
    /// If there is no route.
    pub fn source_towards(&self, address: SocketAddr) -> io::Result<IpAddr> {
        let any = if address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        (self.source)(any, address)
    }

    /// Whether this machine has the address `ip`.
    #[must_use]
    pub fn is_local(&self, ip: IpAddr) -> bool {
        (self.source)(ip, SocketAddr::new(ip, 1)).is_ok_and(|source| source == ip)
    }

    /// The addresses of `host:port` that a socket bound to `bound` can reach, each once.
    ///
    /// # Errors
    /// The resolver's error; `TimedOut` after five seconds; `NotFound` if the name has no address;
    /// `AddrNotAvailable` if it has only addresses of the other family.
    pub async fn lookup(&self, name: &str, bound: SocketAddr) -> io::Result<Vec<SocketAddr>> {
        let silent = || io::Error::new(io::ErrorKind::TimedOut, "the name server does not answer");
        let found =
            tokio::time::timeout(LOOKUP_TIMEOUT, (self.lookup)(name.to_owned())).await.map_err(|_| silent())??;
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
        }
        let mut reachable: Vec<_> = found.into_iter().filter(|address| reaches(bound, *address)).collect();
        reachable.sort_unstable();
        reachable.dedup();
        reachable.truncate(MAX_ADDRESSES);
        let none = || io::Error::new(io::ErrorKind::AddrNotAvailable, "the name has no address of the right family");
        if reachable.is_empty() { Err(none()) } else { Ok(reachable) }
    }
}

/// The system chooses the local address when a datagram socket is connected, which sends nothing. It must be `from`,
/// unless that is unspecified.
fn system_source(from: IpAddr, address: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.connect(address)?;
    Ok(socket.local_addr()?.ip())
}

/// Whether a socket bound to `bound` can send to `address`. One bound to the unspecified IPv6 address can send to IPv4,
/// too.
pub fn reaches(bound: SocketAddr, address: SocketAddr) -> bool {
    bound.is_ipv4() == address.is_ipv4() || (bound.is_ipv6() && bound.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn a_socket_gets_each_address_that_it_can_reach_once() {
        let both = ["10.0.0.1:7", "[fd00::1]:7", "10.0.0.1:7"].map(|address| address.parse().unwrap());
        let resolver = Resolver::by(move |_| Ok(both.to_vec()));
        for (bound, expected) in [
            ("127.0.0.1:1", vec!["10.0.0.1:7"]),
            ("0.0.0.0:1", vec!["10.0.0.1:7"]),
            ("[::]:1", vec!["10.0.0.1:7", "[fd00::1]:7"]),
            ("[::1]:1", vec!["[fd00::1]:7"]),
        ] {
            let found = resolver.lookup("relay:7", bound.parse().unwrap()).await.unwrap();
            assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), expected, "{bound}");
        }
        let other = Resolver::by(|_| Ok(vec!["[fd00::1]:7".parse().unwrap()]));
        let none = other.lookup("relay:7", "0.0.0.0:1".parse().unwrap()).await.unwrap_err();
        assert_eq!(none.kind(), io::ErrorKind::AddrNotAvailable);
    }

    #[test]
    fn an_address_that_the_system_does_not_choose_is_local_too() {
        let (resolver, second) = (Resolver::default(), IpAddr::from([127, 0, 0, 2]));
        assert_ne!(resolver.source_towards(SocketAddr::new(second, 1)).unwrap(), second);
        assert!(resolver.is_local(second));
        assert!(!resolver.is_local([192, 0, 2, 1].into()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_name_server_is_not_waited_for() {
        let lookup = Arc::new(|_| futures::future::pending().boxed());
        let silent = Resolver { lookup, ..Resolver::default() };
        let begun = Instant::now();
        let error = silent.lookup("relay:7", "0.0.0.0:1".parse().unwrap()).await.unwrap_err();
        assert_eq!(begun.elapsed(), LOOKUP_TIMEOUT);
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
