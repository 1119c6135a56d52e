//! Quotas for federated clusters: each may use a share of connections, memory and other limits, so that one that is
//! overloaded leaves room for others. They are no defence against a hostile cluster, which may delete any blob anyway.

use std::fmt;
use std::net::IpAddr;

use waystation_domain::address::AddressKey;
use waystation_domain::ids::NodeId;
use waystation_security::quota::{self, Quota};
use waystation_security::relay_certificate::KeyDigest;

/// A federated cluster, as far as its connection identifies it. Nodes of a cluster that have keys or addresses of their
/// own are a tenant each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Tenant {
    /// All nodes whose certificates have this key.
    Key(KeyDigest),
    /// All nodes without a certificate at this address. A shared secret identifies no one.
    Address(AddressKey),
}

impl Tenant {
    /// The nodes without a certificate at this address.
    #[must_use]
    pub fn at(address: IpAddr) -> Self {
        Self::Address(address.into())
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "key {key}"),
            Self::Address(address) => address.fmt(f),
        }
    }
}

/// One node of a tenant, by its relay id.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CallingRelay(pub Tenant, pub NodeId);

/// Limits of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// For one tenant.
    pub tenant: usize,
    /// For all tenants together.
    pub all: usize,
}

/// The quota of one resource. Clones share it.
#[derive(Debug, Clone)]
pub struct Permits {
    limits: Limits,
    /// The key `None` counts for all tenants together.
    used: Quota<Option<Tenant>>,
}

/// A part of [`Permits`], which is returned when this is dropped.
pub type Permit = quota::Permit<Option<Tenant>>;

impl Permits {
    /// Permits of which none is taken.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { limits, used: Quota::default() }
    }

    /// Amount reserved by all permits.
    #[cfg(any(test, feature = "testing"))]
    pub fn used(&self) -> usize {
        self.used.used(&None)
    }

    /// Reserves `amount` for `tenant`, or returns `None` if that would exceed a limit.
    #[must_use]
    pub fn take(&self, tenant: &Tenant, amount: usize) -> Option<Permit> {
        self.used.take(amount, [(None, self.limits.all, ()), (Some(*tenant), self.limits.tenant, ())]).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenant_has_a_quota_and_all_have_one_together() {
        let permits = Permits::new(Limits { tenant: 2, all: 5 });
        let fill = |tenant: Tenant| std::iter::from_fn(|| permits.take(&tenant, 1)).collect::<Vec<_>>();
        let last = Tenant::Key(KeyDigest([2; 32]));
        let taken = [Tenant::at([10, 0, 0, 1].into()), Tenant::Key(KeyDigest([1; 32])), last].map(fill);
        assert_eq!(taken.each_ref().map(Vec::len), [2, 2, 1]);
        drop(taken);
        assert!(permits.take(&last, 3).is_none() && permits.take(&last, usize::MAX).is_none());
        assert_eq!(permits.used(), 0, "a refused amount takes nothing");
        assert_eq!(fill(last).len(), 2);
    }
}
