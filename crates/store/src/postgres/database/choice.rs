//! The rules by which a node accepts or refuses a copy of its store. The rules do no I/O.
//!
//! A restart of the server, a failover, an upgrade and a restore all present a copy that no node has chosen yet. The
//! node chooses the new copy unless the cluster has abandoned it, another node still writes to the former copy, or the
//! new copy is a dump that lacks blobs which this run of the node has seen.

use super::copy::{CopyInUse, Instance, LastUse, Neighbours, ObservedStore, Ownership, Tenant, Term};
use super::failure::{Failure, Kind, REASSIGN};
use crate::postgres::connect::Endpoint;

/// The knowledge by which a node judges the copies of its store.
pub(super) struct Choice {
    schema: String,
    /// `None` for a program that is not a node, such as a benchmark. Such a program neither checks nor writes the
    /// ownership record.
    tenant: Option<Tenant>,
    /// The id of this run's store. Until a store is open, this is the id from the previous run.
    store_id: Option<String>,
    is_open: bool,
    /// The latest known term, whether it came from the previous run, the database or another node.
    term: Option<Term>,
    /// The stamp of the newest blob that this run has seen in a chosen copy. A copy with a lower stamp has lost blobs.
    last_stamp: i64,
    neighbours: Neighbours,
}

impl Choice {
    pub fn new(schema: &str, tenant: Option<Tenant>) -> Self {
        let last_use = tenant.as_ref().and_then(|tenant| tenant.last_use.clone());
        let (store_id, term) = last_use.map(|last| (last.store_id, last.term)).unzip();
        let neighbours = Neighbours::default();
        Self { schema: schema.to_owned(), tenant, store_id, is_open: false, term, last_stamp: 0, neighbours }
    }

    /// Commits this run to the store. The term of a different store from the previous run is forgotten.
    pub fn open(&mut self, found: &ObservedStore) {
        if self.store_id.replace(found.store_id.clone()).is_some_and(|last| last != found.store_id) {
            self.term = None;
        }
        self.is_open = true;
    }

    /// Takes in the gossip of the other nodes. `current` is the copy to which this node is connected.
    pub fn set_neighbours(&mut self, neighbours: Neighbours, current: &Instance) {
        neighbours.nodes.iter().for_each(|(_, other)| self.learn(&other.term));
        self.neighbours = neighbours;
        let is_elsewhere = |(_, other): &(_, CopyInUse)| other.is_up && !other.term.instance.is(current);
        if self.last_stamp == 0 && self.neighbours.nodes.iter().any(is_elsewhere) {
            // This node has started on a copy while the other nodes write to a different one. This node's copy falls
            // behind, so the node must not choose it when the others stop.
            self.last_stamp = i64::MAX;
        }
    }

    /// Learns the term and the last stamp from the copy that the node uses.
    pub fn observe(&mut self, found: &ObservedStore) {
        found.ownership.term.iter().filter(|term| term.instance.is(&found.instance)).for_each(|term| self.learn(term));
        if self.has_chosen(&found.instance) {
            self.last_stamp = found.last_stamp;
        }
    }

    /// Adopts a term if it is later than the known one.
    fn learn(&mut self, term: &Term) {
        let order = |term: &Term| (term.number, term.instance.started);
        if self.term.as_ref().is_none_or(|known| order(known) < order(term)) {
            self.term = Some(term.clone());
        }
    }

    fn has_chosen(&self, instance: &Instance) -> bool {
        self.term.as_ref().is_some_and(|term| term.instance.is(instance))
    }

    /// The number of the latest known term, or 0.
    fn number(&self) -> i64 {
        self.term.as_ref().map_or(0, |term| term.number)
    }

    /// Whether an operator has given this copy to the cluster since the latest term.
    fn is_reassigned(&self, ObservedStore { ownership, .. }: &ObservedStore) -> bool {
        ownership.assigned > self.number() || (ownership.assigned > 0 && ownership.fingerprints.is_empty())
    }

    /// Returns the fingerprint of this node's cluster if another cluster owns the store, and otherwise `None`.
    pub fn own_fingerprint_if_foreign(&self, ObservedStore { ownership, .. }: &ObservedStore) -> Option<&String> {
        let own = &self.tenant.as_ref()?.fingerprints;
        own.first().filter(|_| !ownership.fingerprints.is_empty() && !ownership.has_any(own))
    }

    /// Whether this node may take over another cluster's store, provided that no node of that cluster objects. It may
    /// if it belonged to that cluster before its cluster id or secret changed, or if the store is a restored dump that
    /// the owning cluster has never used.
    pub fn may_take_over(&self, found: &ObservedStore) -> bool {
        let ObservedStore { ownership, instance, .. } = found;
        let last_use = self.tenant.as_ref().and_then(|tenant| tenant.last_use.as_ref());
        let was_member =
            last_use.is_some_and(|last| last.store_id == found.store_id && ownership.has_any(&last.fingerprints));
        let is_dump = ownership.term.as_ref().is_some_and(|term| !term.instance.shares_files_with(instance));
        !self.is_open
            && (was_member || (is_dump && ownership.refused.as_ref() != self.own_fingerprint_if_foreign(found)))
    }

    /// The error for a store that another cluster owns.
    pub fn foreign_store_error(&self, ObservedStore { ownership, .. }: &ObservedStore) -> Failure {
        let is_namesake = self.tenant.as_ref().is_some_and(|tenant| tenant.cluster == ownership.cluster);
        let cause = match is_namesake {
            true => "a cluster with the same id and another secret".to_owned(),
            false => format!("the cluster {}", ownership.cluster.escape_debug()),
        };
        let advice = format!(
            "give each cluster its own database or RELAY_POSTGRES_SCHEMA, or correct RELAY_CLUSTER_ID and the cluster \
             secret. If the schema is meant for this cluster, stop all nodes of the other one, and {REASSIGN}"
        );
        Failure::new(Kind::Refused, format!("the schema {} belongs to {cause}", self.schema), &advice)
    }

    /// Checks that the node may create a store in an empty schema. A node that has used a store may not, because its
    /// data would seem to be lost.
    pub fn judge_empty(&self) -> Result<(), Failure> {
        self.store_id.as_ref().map_or(Ok(()), |own| Err(self.other_store_error("no store", own)))
    }

    /// The error for a schema that holds `found` instead of the store `own`, which this node has used.
    fn other_store_error(&self, found: &str, own: &str) -> Failure {
        let cause = format!("the schema {} holds {found}, and this node has used the store {own}", self.schema);
        let advice = format!(
            "correct RELAY_POSTGRES_URL and RELAY_POSTGRES_SCHEMA, or restore the schema. To move the node to another \
             database of its cluster, evacuate it first. To go on without the former blobs and key bindings, \
             {REASSIGN}, and restart the node"
        );
        Failure::new(Kind::Refused, cause, &advice)
    }

    /// Checks that the node may use this copy, which it has found at `endpoint`.
    pub fn judge(&self, found: &ObservedStore, endpoint: &Endpoint) -> Result<(), Failure> {
        let ObservedStore { ownership, instance, .. } = found;
        if self.own_fingerprint_if_foreign(found).is_some() && !self.may_take_over(found) {
            return Err(self.foreign_store_error(found));
        }
        let is_reassigned = self.is_reassigned(found);
        if let Some(own) = self.store_id.as_ref().filter(|own| **own != found.store_id) {
            let other = || self.other_store_error(&format!("the store {}", found.store_id.escape_debug()), own);
            return if is_reassigned && !self.is_open { Ok(()) } else { Err(other()) };
        }
        let Some(Term { number, instance: chosen }) = &self.term else { return Ok(()) };
        let recorded = ownership.term.as_ref().map(|term| &term.instance);
        let was_chosen = recorded.is_some_and(|recorded| recorded.is(instance));
        if chosen.is(instance) || (was_chosen && ownership.number() > *number) {
            return Ok(());
        }

        let is_physical = instance.shares_files_with(chosen);
        let may_be_promoted = is_physical && (instance.timeline > chosen.timeline || instance.timeline == 0);
        let was_in_use = match is_physical {
            true => was_chosen || instance.timeline <= chosen.timeline,
            false => recorded.is_some_and(|recorded| recorded.shares_files_with(instance)),
        };
        let writer = self.neighbours.nodes.iter().find(|(_, other)| other.is_up && !other.term.instance.is(instance));
        let cause = if !is_reassigned && was_in_use && ownership.number() < *number {
            "a copy of the store that the cluster has left, such as a former primary".to_owned()
        } else if let Some((node, _)) = writer {
            format!("another copy of the store than the one to which the node {node} writes")
        } else if !is_reassigned && !may_be_promoted && found.last_stamp < self.last_stamp {
            "a copy of the store that lacks the latest blobs".to_owned()
        } else {
            return Ok(());
        };
        let advice = format!(
            "let RELAY_POSTGRES_URL lead to the cluster's primary. To use this copy instead, and lose what it lacks, \
             stop all nodes, and {REASSIGN} there"
        );
        Err(Failure::new(Kind::OtherCopy, format!("the server at {endpoint} has {cause}"), &advice))
    }

    /// Orders the copies of which the node may choose one. The criteria are, in this order: the copy belongs to this
    /// cluster, has the latest term, is the chosen copy itself, and is a physical copy of the chosen one.
    pub fn rank(&self, found: &ObservedStore) -> impl Ord + use<> {
        let ObservedStore { ownership, instance, .. } = found;
        let recorded = ownership.term.as_ref().map(|term| &term.instance);
        let is_chosen = self.has_chosen(instance);
        (
            self.own_fingerprint_if_foreign(found).is_none(),
            ownership.number().max(if is_chosen { self.number() } else { 0 }),
            is_chosen || recorded.is_some_and(|recorded| recorded.is(instance)),
            recorded.is_some_and(|recorded| recorded.shares_files_with(instance)),
        )
    }

    /// Returns the ownership record that the copy in use should have; `None` if its record is up to date.
    pub fn record_for(&self, found: &ObservedStore) -> Option<Ownership> {
        let (tenant, mut ownership) = (self.tenant.as_ref()?, found.ownership.clone());
        if self.is_reassigned(found) {
            ownership.assigned = ownership.assigned.max(self.number().saturating_add(1));
        }
        // Only a starting node writes its fingerprints. Running nodes have different ones while the secret is rotated,
        // and would overwrite each other's.
        if !self.is_open || ownership.fingerprints.is_empty() {
            (ownership.cluster, ownership.fingerprints) = (tenant.cluster.clone(), tenant.fingerprints.clone());
        }
        ownership.applicant = None;
        if self.has_chosen(&found.instance) && ownership.assigned < self.number() {
            ownership.term = self.term.clone();
        } else if self.neighbours.has_joined {
            let number = found.clock.max(self.number().max(ownership.number()).saturating_add(1));
            ownership.term = Some(Term { number, instance: found.instance.clone() });
        }
        Some(ownership).filter(|ownership| *ownership != found.ownership)
    }

    /// Returns the state to gossip to the other nodes, and the state to save for the next run; `None` until the node
    /// knows a term.
    pub fn copy_state(&self, current: &Instance, is_up: bool) -> Option<(CopyInUse, LastUse)> {
        let (term, store_id) = (self.term.clone()?, self.store_id.clone()?);
        let in_use = CopyInUse { term: term.clone(), is_up: is_up && self.has_chosen(current) };
        Some((in_use, LastUse { store_id, fingerprints: self.tenant.as_ref()?.fingerprints.clone(), term }))
    }
}
