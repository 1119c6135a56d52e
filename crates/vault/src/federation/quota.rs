//! Memory quota for the open requests of calling clusters. All callers together may use a part of the memory for
//! requests, and each tenant half of that, over all its links.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use smallvec::SmallVec;

use waystation_cluster::federation_api::Caller;
use waystation_cluster::index::Listing;
use waystation_cluster::quota::{Limits, Permit, Permits, Tenant};
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_wire::dcp::envelope::RecordId;

/// Approximate memory of a request without its text, in bytes.
const OVERHEAD_BYTES: usize = 512;

/// How long after a lookup that found no vault the caller is still told when the vault registers: the default reconnect
/// grace.
const WATCH_TIMEOUT: Duration = Duration::from_secs(15);

/// Most vaults that are remembered after a lookup that did not find them, and most callers of each.
const MAX_WATCHED_VAULTS: usize = 10_000;
const MAX_WATCHERS: usize = 8;

/// Open requests of callers, and vaults that they looked up while these were not connected.
#[derive(Debug)]
pub struct Callers {
    permits: Permits,
    requests: HashMap<Caller, HashMap<RecordId, (VaultId, Permit)>>,
    /// The callers that looked up each vault, with the time of the first lookup.
    watchers: HashMap<VaultId, (Millis, SmallVec<Caller, 1>)>,
    /// The vaults of `watchers`, in the order of the lookups. Vaults that have registered since stay in it.
    watched: VecDeque<(Millis, VaultId)>,
    /// Keep this node listed for the vaults of `watchers`, so that it hears of their registrations.
    listings: VecDeque<(Millis, Listing)>,
    /// Number of registrations of vaults so far.
    registrations: u64,
}

impl Callers {
    /// Creates the quota: all callers together may use `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self {
            permits: Permits::new(Limits { tenant: limit / 2, all: limit }),
            requests: HashMap::new(),
            watchers: HashMap::new(),
            watched: VecDeque::new(),
            listings: VecDeque::new(),
            registrations: 0,
        }
    }

    pub fn open(&self) -> usize {
        self.requests.values().map(HashMap::len).sum()
    }

    /// Reserves memory for a request of a caller, which belongs to `tenant`. A repeat costs nothing. Returns false if
    /// the quota is exhausted.
    pub fn take(&mut self, (caller, tenant): (Caller, &Tenant), id: RecordId, vault: &VaultId, text: usize) -> bool {
        let Entry::Vacant(new) = self.requests.entry(caller).or_default().entry(id) else { return true };
        self.permits.take(tenant, text + OVERHEAD_BYTES).map(|permit| new.insert((vault.clone(), permit))).is_some()
    }

    /// Releases the memory of a request, because the caller is told its end.
    pub fn release(&mut self, caller: Caller, id: RecordId) {
        if let Some(requests) = self.requests.get_mut(&caller) {
            requests.remove(&id);
        }
    }

    /// The link of a caller has closed: releases its requests, and returns their vaults.
    pub fn disconnected(&mut self, caller: Caller) -> Vec<VaultId> {
        let requests = self.requests.remove(&caller).unwrap_or_default();
        let mut vaults: Vec<_> = requests.into_values().map(|(vault, _)| vault).collect();
        vaults.sort_unstable();
        vaults.dedup();
        vaults
    }

    /// Notes that a caller did not find a vault here, so that it is told when the vault registers.
    pub fn watch(&mut self, caller: Caller, vault: &VaultId, now: Millis) {
        while let Some((at, oldest)) = self.watched.front()
            && (at.plus(WATCH_TIMEOUT) <= now || self.watched.len() >= MAX_WATCHED_VAULTS)
        {
            // If the vault has registered and was looked up again, its callers belong to a later place in the queue.
            if self.watchers.get(oldest).is_some_and(|(since, _)| since == at) {
                self.watchers.remove(oldest);
            }
            self.watched.pop_front();
        }
        let (_, watchers) = self.watchers.entry(vault.clone()).or_insert_with(|| {
            self.watched.push_back((now, vault.clone()));
            (now, SmallVec::new())
        });
        if !watchers.contains(&caller) && watchers.len() < MAX_WATCHERS {
            watchers.push(caller);
        }
    }

    /// Keeps the listing for a vault as long as a caller is told of it.
    pub fn keep_listed(&mut self, listing: Listing, now: Millis) {
        while self.listings.front().is_some_and(|(at, _)| at.plus(WATCH_TIMEOUT) <= now)
            || self.listings.len() >= MAX_WATCHED_VAULTS
        {
            self.listings.pop_front();
        }
        self.listings.push_back((now, listing));
    }

    /// Number of registrations of vaults so far. A lookup during which it changes may have missed one.
    pub fn registrations(&self) -> u64 {
        self.registrations
    }

    /// The vault has registered. Returns the callers that did not find it before.
    pub fn take_watchers(&mut self, vault: &VaultId) -> SmallVec<Caller, 1> {
        self.registrations += 1;
        self.watchers.remove(vault).map(|(_, watchers)| watchers).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_security::relay_certificate::KeyDigest;

    const NOW: Millis = Millis(1_767_323_046_000);

    fn id(n: u8) -> RecordId {
        RecordId([n; 16])
    }

    #[test]
    fn a_tenant_has_a_quota_over_all_its_links_and_all_tenants_have_one_together() {
        let (mut callers, vault) = (Callers::new(40 * OVERHEAD_BYTES), VaultId::from("v"));
        let whose = |n: u8| Tenant::Key(KeyDigest([n; 32]));
        let fill = |callers: &mut Callers, caller: u64, tenant: u8| {
            let tenant = whose(tenant);
            (0..50).filter(|n| callers.take((Caller(caller), &tenant), id(*n), &vault, 0)).count()
        };
        assert_eq!(fill(&mut callers, 1, 1), 20);
        assert_eq!(fill(&mut callers, 7, 1), 0, "another call gets it no more");
        assert!(callers.take((Caller(1), &whose(1)), id(0), &vault, 0), "a repeat costs nothing");
        callers.release(Caller(1), id(0));
        callers.release(Caller(1), id(0));
        assert!(callers.take((Caller(7), &whose(1)), id(40), &vault, 0));
        assert!(!callers.take((Caller(2), &whose(2)), id(0), &vault, 20 * OVERHEAD_BYTES));
        assert_eq!((2..=6).map(|n| fill(&mut callers, n.into(), n)).collect::<Vec<_>>(), [20, 0, 0, 0, 0]);
        assert_eq!((callers.open(), callers.disconnected(Caller(2))), (40, vec![vault.clone()]));
        assert_eq!(fill(&mut callers, 5, 5), 20);
        (1..=7).for_each(|caller| drop(callers.disconnected(Caller(caller))));
        assert_eq!((callers.open(), callers.permits.used()), (0, 0));
    }

    #[test]
    fn a_caller_that_did_not_find_a_vault_is_told_once_and_not_for_ever() {
        let (mut callers, vault) = (Callers::new(0), VaultId::from("v"));
        for caller in [1, 2, 1] {
            callers.watch(Caller(caller), &vault, NOW);
        }
        assert_eq!(callers.take_watchers(&vault).as_slice(), [Caller(1), Caller(2)]);
        assert!(callers.take_watchers(&vault).is_empty());
        callers.watch(Caller(1), &vault, NOW);
        callers.watch(Caller(1), &VaultId::from("w"), NOW.plus(WATCH_TIMEOUT));
        assert!(callers.take_watchers(&vault).is_empty());
        for n in 0..2 * MAX_WATCHED_VAULTS {
            callers.watch(Caller(1), &VaultId::from(n.to_string().as_str()), NOW.plus(WATCH_TIMEOUT));
        }
        assert_eq!((callers.watchers.len(), callers.watched.len()), (MAX_WATCHED_VAULTS, MAX_WATCHED_VAULTS));
    }

    #[test]
    fn a_caller_that_asks_again_after_the_vault_has_come_and_gone_is_told_again() {
        let (mut callers, vault) = (Callers::new(0), VaultId::from("v"));
        callers.watch(Caller(1), &vault, NOW);
        assert_eq!(callers.take_watchers(&vault).as_slice(), [Caller(1)]);
        callers.watch(Caller(1), &vault, NOW.plus(WATCH_TIMEOUT / 2));
        // By now the first lookup is forgotten, and the second is not.
        callers.watch(Caller(1), &VaultId::from("w"), NOW.plus(WATCH_TIMEOUT));
        assert_eq!(callers.take_watchers(&vault).as_slice(), [Caller(1)]);
    }
}
