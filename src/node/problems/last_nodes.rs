//! Remembers who was last seen of a group of nodes, to tell whether the group is gone because of a drain.

use std::collections::BTreeMap;

use waystation_cluster::membership::Membership;
use waystation_cluster::roll::SeenStores;
use waystation_domain::ids::StoreId;
use waystation_observe::problems::drained;

/// The nodes that were last seen beside this one.
#[derive(Default)]
pub(super) struct LastOthers(Vec<String>);

impl LastOthers {
    /// Whether this node misses its seeds for no known reason. A drain is a reason for as long as gossip remembers it,
    /// so a node that never returns is reported in the end.
    pub fn are_missed(&mut self, membership: &Membership) -> bool {
        let others: Vec<_> = membership.view().others().map(|member| member.run.node.to_string()).collect();
        if !others.is_empty() {
            self.0 = others;
            return false;
        }
        let drained = membership.drained_nodes();
        let have_drained = !drained.is_empty() && self.0.iter().all(|node| drained.contains(node));
        !have_drained && membership.misses_its_seeds()
    }
}

/// The nodes that were last seen on each database, less those that have drained since.
#[derive(Default)]
pub(super) struct LastUsers(BTreeMap<StoreId, Vec<String>>);

impl LastUsers {
    /// Returns the subject and the detail of a problem for each database without a live node. Call it at each change of
    /// the view.
    pub fn describe(&mut self, seen: &SeenStores, membership: &Membership) -> Vec<(String, String)> {
        let view = membership.view();
        let absent = seen.absent_databases();
        let mut live = BTreeMap::<_, Vec<_>>::new();
        for member in view.members.values().filter(|member| member.info.shared_store.is_some()) {
            live.entry(member.store.clone()).or_default().push(member.run.node.to_string());
        }
        let before = std::mem::replace(&mut self.0, live);
        for (store, mut users) in before.into_iter().filter(|(store, _)| absent.contains(store)) {
            let drained = membership.drained_nodes();
            users.retain(|node| !drained.contains(node));
            self.0.entry(store).or_insert(users);
        }
        let detail = |store: &StoreId| match self.0.get(store).is_some_and(Vec::is_empty) {
            true => drained::of_database(store),
            false => format!("the database {store} has no running node, and its blobs are not delivered"),
        };
        absent.iter().map(|store| (store.to_string(), detail(store))).collect()
    }
}
