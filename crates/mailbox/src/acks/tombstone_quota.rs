//! Limits tombstones for acknowledged messages that this node has no record of delivering. Clients can acknowledge any
//! id, and a mailbox without an owner is open to everybody, so each mailbox and each requester has a quota.
//!
//! Half of all tombstones are reserved for sessions that proved their key. Keys are free to create, so one address may
//! use only an eighth of either half. The nodes of one federated cluster may use a quarter of the half for unproven
//! requesters.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::refusal::TombstoneRefusal;
use crate::session::Session;
use waystation_cluster::quota::Tenant;
use waystation_domain::address::AddressKey;
use waystation_domain::mailbox::MailboxKey;
use waystation_security::limiter::{ConnectionLimiter, DigestKey, KeyedLimiter};

/// Tombstones per mailbox within the lifetime of a tombstone. At most twice as many made by this node exist at a time.
const MAILBOX_QUOTA: NonZeroU32 = NonZeroU32::new(4096).unwrap();

/// Tombstones within that time for all sessions that proved their key, and as many for all other requesters: some 40
/// MiB each.
const HALF_QUOTA: NonZeroU32 = NonZeroU32::new(1 << 16).unwrap();

/// Tombstones per address within that time, in either half: the quota of two mailboxes.
const ADDRESS_QUOTA: NonZeroU32 = NonZeroU32::new(HALF_QUOTA.get() / 8).unwrap();

/// Tombstones within that time for all nodes of one federated cluster, which ask on behalf of all its clients.
const CLUSTER_QUOTA: NonZeroU32 = NonZeroU32::new(HALF_QUOTA.get() / 4).unwrap();

/// Maximum number of mailboxes, and of addresses, with a limiter of their own; all others share one.
const TRACKED: usize = 1 << 16;

/// The same for federated clusters.
const TRACKED_CLUSTERS: usize = 256;

/// Requester of a tombstone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requester {
    /// A session from this address that proved the key that owns the mailbox.
    Owner(AddressKey),
    /// A session from this address without a proof.
    Anybody(AddressKey),
    /// A node of a federated cluster.
    Cluster(Tenant),
}

impl Requester {
    pub fn of(session: &Session) -> Self {
        match session.who.key {
            Some(_) => Self::Owner(session.address),
            None => Self::Anybody(session.address),
        }
    }
}

pub struct TombstoneQuota {
    of_mailbox: KeyedLimiter<MailboxKey>,
    owners: Half,
    others: Half,
    of_cluster: KeyedLimiter<DigestKey>,
}

struct Half {
    all: ConnectionLimiter,
    of_address: KeyedLimiter<AddressKey>,
}

impl Half {
    fn new(ttl: Duration) -> Self {
        let of_address = KeyedLimiter::per(ttl, ADDRESS_QUOTA, TRACKED);
        Self { all: ConnectionLimiter::with_period(HALF_QUOTA, ttl), of_address }
    }
}

impl TombstoneQuota {
    /// Creates the quotas. They refill within `ttl`, the lifetime of a tombstone.
    pub fn new(ttl: Duration) -> Self {
        Self {
            of_mailbox: KeyedLimiter::per(ttl, MAILBOX_QUOTA, TRACKED),
            owners: Half::new(ttl),
            others: Half::new(ttl),
            of_cluster: KeyedLimiter::per(ttl, CLUSTER_QUOTA, TRACKED_CLUSTERS),
        }
    }

    /// Takes a permit for one tombstone. The requester's own quota comes first, so that a requester who exceeds it does
    /// not use up the shared ones.
    pub fn check(&self, mailbox: MailboxKey, by: Requester) -> Result<(), TombstoneRefusal> {
        let half = if let Requester::Owner(_) = by { &self.owners } else { &self.others };
        match by {
            Requester::Owner(address) | Requester::Anybody(address) => {
                half.of_address.check(address).map_err(|_| TombstoneRefusal::Address)?;
            }
            Requester::Cluster(tenant) => {
                let key = DigestKey::of(&[b"group", tenant.to_string().as_bytes()]);
                self.of_cluster.check(key).map_err(|_| TombstoneRefusal::Cluster)?;
            }
        }
        self.of_mailbox.check(mailbox).map_err(|_| TombstoneRefusal::Mailbox)?;
        if half.all.check() { Ok(()) } else { Err(TombstoneRefusal::All) }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn address(n: u8) -> AddressKey {
        IpAddr::from([192, 0, 2, n]).into()
    }

    fn spent(quota: &TombstoneQuota, name: &str, by: Requester, times: u32) -> u32 {
        let mailbox = MailboxKey::blobs(name);
        let passes = |_: &u32| quota.check(mailbox, by).is_ok();
        u32::try_from((0..times).filter(passes).count()).unwrap()
    }

    fn all_of(quota: &TombstoneQuota, by: Requester) -> u32 {
        let of_mailboxes = (0..).map(|n| spent(quota, &format!("{by:?} {n}"), by, MAILBOX_QUOTA.get()));
        of_mailboxes.take_while(|spent| *spent > 0).sum()
    }

    fn quota() -> TombstoneQuota {
        TombstoneQuota::new(Duration::from_secs(7_776_000))
    }

    #[test]
    fn a_mailbox_and_an_address_have_a_share_each() {
        let (quota, by) = (quota(), Requester::Anybody(address(1)));
        assert_eq!(spent(&quota, "one", by, 5000), 4096);
        assert_eq!(quota.check(MailboxKey::blobs("one"), by), Err(TombstoneRefusal::Mailbox));
        // A refused tombstone is still charged to its address.
        assert_eq!(all_of(&quota, by), ADDRESS_QUOTA.get() - 5001);
        assert_eq!(quota.check(MailboxKey::blobs("other"), by), Err(TombstoneRefusal::Address));
        assert_eq!(quota.check(MailboxKey::blobs("other"), Requester::Anybody(address(2))), Ok(()));
    }

    #[test]
    fn requesters_without_proof_leave_owners_their_half_of_the_quota() {
        let quota = quota();
        let all: u32 = (0..20).map(|n| all_of(&quota, Requester::Anybody(address(n)))).sum();
        assert_eq!(all, HALF_QUOTA.get());
        assert_eq!(quota.check(MailboxKey::blobs("b"), Requester::Anybody(address(99))), Err(TombstoneRefusal::All));
        assert_eq!(quota.check(MailboxKey::blobs("b"), Requester::Owner(address(99))), Ok(()));
        let all: u32 = (0..20).map(|n| all_of(&quota, Requester::Owner(address(n)))).sum();
        assert_eq!(all, HALF_QUOTA.get() - 1);
    }

    #[test]
    fn made_up_keys_do_not_raise_the_quota_of_an_address() {
        let quota = quota();
        assert_eq!(all_of(&quota, Requester::Owner(address(1))), ADDRESS_QUOTA.get());
        assert_eq!(quota.check(MailboxKey::blobs("b"), Requester::Owner(address(2))), Ok(()));
    }

    #[test]
    fn the_relays_of_a_cluster_share_a_quarter_of_the_quota() {
        let (quota, home) = (quota(), IpAddr::from([192, 0, 2, 1]));
        assert_eq!(all_of(&quota, Requester::Cluster(Tenant::at(home))), CLUSTER_QUOTA.get());
        assert_eq!(quota.check(MailboxKey::blobs("b"), Requester::Cluster(Tenant::at([192, 0, 2, 2].into()))), Ok(()));
    }
}
