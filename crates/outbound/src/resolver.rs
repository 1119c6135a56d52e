//! Prevents server-side request forgery: restricts the addresses of outgoing calls, so that a URL from a client cannot
//! lead into the operator's own network.
//!
//! The connection is made to the same addresses that were checked, so DNS rebinding cannot get around the check.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use rustls::pki_types::DnsName;
use tokio::sync::Semaphore;
use tower::BoxError;

use super::names;
use super::race::Order;
use waystation_domain::address::{canonical, is_global};

/// Most DNS look-ups at once. Each occupies one of the blocking threads that also read the store, and a client can
/// choose a name whose DNS server never answers.
const MAX_LOOK_UPS: usize = 32;

/// A host has no address that may be called.
#[derive(Debug, thiserror::Error)]
#[error("the host has no address that may be called")]
pub struct Forbidden;

impl Forbidden {
    /// Whether `Forbidden` is among the causes of `error`.
    pub fn has_caused(error: &(dyn std::error::Error + 'static)) -> bool {
        std::iter::successors(Some(error), |cause| (*cause).source()).any(|cause| cause.is::<Self>())
    }
}

/// A resolver that returns only the allowed addresses. Clones share its limit of look-ups.
#[derive(Clone)]
pub struct Resolver {
    is_allowed: Arc<dyn Fn(IpAddr) -> bool + Send + Sync>,
    /// The domains whose names a proxy may resolve unchecked, or `None` for all hosts.
    trusted: Option<Arc<[String]>>,
    /// The limit for names that clients choose. It is `None` for the operator's names, which are remembered.
    look_ups: Option<Arc<Semaphore>>,
    order: Order,
}

impl Resolver {
    /// Allows public addresses, and those in `networks`. A proxy may resolve the names in the `trusted` domains.
    #[must_use]
    pub fn public(networks: Vec<IpNet>, trusted: &[String]) -> Self {
        let is_allowed = move |ip| is_global(ip) || networks.iter().any(|network| network.contains(&ip));
        Self { look_ups: Some(Arc::new(Semaphore::new(MAX_LOOK_UPS))), ..Self::new(is_allowed, Some(trusted)) }
    }

    /// Allows loopback, and the addresses in `networks`.
    #[must_use]
    pub fn local(networks: Vec<IpNet>) -> Self {
        Self::new(move |ip| ip.is_loopback() || networks.iter().any(|network| network.contains(&ip)), Some(&[]))
    }

    pub(super) fn unrestricted(order: Order) -> Self {
        Self { order, ..Self::new(|_| true, None) }
    }

    fn new(is_allowed: impl Fn(IpAddr) -> bool + Send + Sync + 'static, trusted: Option<&[String]>) -> Self {
        let (is_allowed, trusted) = (Arc::new(is_allowed), trusted.map(Arc::from));
        Self { is_allowed, trusted, look_ups: None, order: Order::RandomInFamily }
    }

    /// Returns a resolver that allows only the non-public addresses among those that this resolver allows.
    pub(super) fn only_private(&self) -> Self {
        let is_allowed = self.is_allowed.clone();
        Self { is_allowed: Arc::new(move |ip| !is_global(ip) && is_allowed(ip)), ..self.clone() }
    }

    /// Whether the host of a URL is a well-formed name, or an allowed address.
    #[must_use]
    pub fn allows_host(&self, host: &str) -> bool {
        match literal(host) {
            Some(ip) => self.allows(ip),
            None => DnsName::try_from(host).is_ok(),
        }
    }

    fn allows(&self, ip: IpAddr) -> bool {
        (self.is_allowed)(canonical(ip))
    }

    /// Whether a proxy may resolve this host.
    pub(super) fn trusts(&self, host: &str) -> bool {
        self.trusted.as_ref().is_none_or(|domains| domains.iter().any(|domain| is_in_domain(host, domain)))
    }

    /// Returns the allowed addresses of a host, at least one, in the order in which to try them.
    pub(super) async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, BoxError> {
        let mut found = match self.look_ups.clone().filter(|_| literal(host).is_none()) {
            None => names::look_up(&format!("{host}:{port}")).await?,
            Some(look_ups) => {
                let (host, permit) = (host.to_owned(), look_ups.acquire_owned().await?);
                // The thread holds the permit, because the look-up continues even after the caller has timed out.
                let look_up = move || -> io::Result<_> {
                    let _permit = permit;
                    names::ask_system(&host)
                };
                names::with_port(tokio::task::spawn_blocking(look_up).await??, port)
            }
        };
        found.retain(|address| self.allows(address.ip()));
        if found.is_empty() { Err(Forbidden.into()) } else { Ok(self.order.arrange(found)) }
    }
}

/// Returns the IP address if the host of a URL is one.
pub(super) fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Whether `host` is `domain` or a name below it. The domain must be in lower case.
#[must_use]
pub fn is_in_domain(host: &str, domain: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    host.strip_suffix(domain.trim_end_matches('.')).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether the host of a URL means this machine (RFC 6761, section 6.3).
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    literal(host).map_or_else(|| is_in_domain(host, "localhost"), |ip| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_hosts_bypass_a_proxy_and_only_trusted_names_are_left_to_it() {
        let resolver = Resolver::public(vec!["10.1.0.0/16".parse().unwrap()], &["push.example".to_owned()]);
        let hosts = ["10.1.0.1", "10.2.0.1", "11.0.0.1"];
        assert_eq!(hosts.map(|host| resolver.only_private().allows_host(host)), [true, false, false]);
        let names = ["Web.Push.example", "mypush.example", "push.example.test"];
        assert_eq!(names.map(|name| resolver.trusts(name)), [true, false, false]);
    }

    #[test]
    fn a_private_address_is_refused_in_every_form_unless_its_network_is_allowed() {
        let resolver = Resolver::public(vec!["10.1.0.0/16".parse().unwrap()], &[]);
        for host in ["127.0.0.1", "10.2.0.1", "[::1]", "[::ffff:10.2.0.1]", "[64:ff9b::a02:1]", "[fe80::1%251]", ""] {
            assert!(!resolver.allows_host(host), "{host}");
        }
        assert!(!resolver.allows_host("0x7f000001") && !resolver.allows_host("127.1"));
        for host in ["push.example", "10.1.0.1", "[::ffff:10.1.0.1]"] {
            assert!(resolver.allows_host(host), "{host}");
        }
    }
}
