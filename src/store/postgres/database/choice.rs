//! The rules by which a node accepts or refuses a copy of its store. They do no input or output.
//!
//! A restart of the server, a failover, an upgrade and a restore all present a copy that nobody has chosen yet. The
//! node chooses it, unless the cluster has left that copy, another node still writes to the former one, or it is a
//! dump that lacks blobs which this run of the node has seen.

use super::copy::{CopyInUse, Found, Instance, LastUse, Neighbours, Owner, Tenant, Term};
use super::failure::{Failure, Kind, REASSIGN};
use crate::store::postgres::connect::Endpoint;

/// What a node knows about its store.
pub(super) struct Choice {
    schema: String,
    /// `None` for a program that is no node, such as a benchmark. It neither checks nor writes the owner.
    tenant: Option<Tenant>,
    /// The store of this run; until that is open, the store of the last run.
    store_id: Option<String>,
    is_open: bool,
    /// The latest term, from the last run, the database or another node.
    term: Option<Term>,
    /// The last stamp that this run has seen in a chosen copy.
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

    /// Settles on the store that was found, for this run.
    pub fn open(&mut self, found: &Found) {
        if self.store_id.replace(found.store_id.clone()).is_some_and(|last| last != found.store_id) {
            self.term = None;
        }
        self.is_open = true;
    }

    pub fn hear(&mut self, neighbours: Neighbours, current: &Instance) {
        neighbours.nodes.iter().for_each(|(_, other)| self.learn(&other.term));
        self.neighbours = neighbours;
        let is_elsewhere = |(_, other): &(_, CopyInUse)| other.is_up && !other.term.instance.is(current);
        if self.last_stamp == 0 && self.neighbours.nodes.iter().any(is_elsewhere) {
            // This node has started on a copy of a store that is still in use. The copy falls behind, so the node must
            // not choose it when the others stop.
            self.last_stamp = i64::MAX;
        }
    }

    /// Takes note of the copy that the node uses.
    pub fn see(&mut self, found: &Found) {
        found.owner.term.iter().filter(|term| term.instance.is(&found.instance)).for_each(|term| self.learn(term));
        if self.has_chosen(&found.instance) {
            self.last_stamp = found.last_stamp;
        }
    }

    fn learn(&mut self, term: &Term) {
        let order = |term: &Term| (term.number, term.instance.started);
        if self.term.as_ref().is_none_or(|known| order(known) < order(term)) {
            self.term = Some(term.clone());
        }
    }

    fn has_chosen(&self, instance: &Instance) -> bool {
        self.term.as_ref().is_some_and(|term| term.instance.is(instance))
    }

    fn number(&self) -> i64 {
        self.term.as_ref().map_or(0, |term| term.number)
    }

    /// Whether an operator has given this copy to the cluster since the latest term.
    fn is_reassigned(&self, Found { owner, .. }: &Found) -> bool {
        owner.assigned > self.number() || (owner.assigned > 0 && owner.fingerprints.is_empty())
    }

    /// The fingerprint of this node's cluster, if the store belongs to another one.
    pub fn as_stranger(&self, Found { owner, .. }: &Found) -> Option<&String> {
        let own = &self.tenant.as_ref()?.fingerprints;
        own.first().filter(|_| !owner.fingerprints.is_empty() && !owner.has_any(own))
    }

    /// Whether a stranger may have the store if no node of its owner runs: the node was one of them before its cluster
    /// id or secret changed, or the store is a dump that the owner has never used.
    pub fn may_take_over(&self, found: &Found) -> bool {
        let Found { owner, instance, .. } = found;
        let last_use = self.tenant.as_ref().and_then(|tenant| tenant.last_use.as_ref());
        let was_owner =
            last_use.is_some_and(|last| last.store_id == found.store_id && owner.has_any(&last.fingerprints));
        let is_dump = owner.term.as_ref().is_some_and(|term| !term.instance.shares_files_with(instance));
        !self.is_open && (was_owner || (is_dump && owner.refused.as_ref() != self.as_stranger(found)))
    }

    /// The refusal of a stranger.
    pub fn foreign(&self, Found { owner, .. }: &Found) -> Failure {
        let is_namesake = self.tenant.as_ref().is_some_and(|tenant| tenant.cluster == owner.cluster);
        let cause = match is_namesake {
            true => "a cluster with the same id and another secret".to_owned(),
            false => format!("the cluster {}", owner.cluster.escape_debug()),
        };
        let advice = format!(
            "give each cluster its own database or RELAY_POSTGRES_SCHEMA, or correct RELAY_CLUSTER_ID and the cluster \
             secret. If the schema is meant for this cluster, stop all nodes of the other one, and {REASSIGN}"
        );
        Failure::new(Kind::Refused, format!("the schema {} belongs to {cause}", self.schema), &advice)
    }

    /// Checks that the node may make a new store.
    pub fn judge_empty(&self) -> Result<(), Failure> {
        self.store_id.as_ref().map_or(Ok(()), |own| Err(self.other_store("no store", own)))
    }

    fn other_store(&self, found: &str, own: &str) -> Failure {
        let cause = format!("the schema {} holds {found}, and this node has used the store {own}", self.schema);
        let advice = format!(
            "correct RELAY_POSTGRES_URL and RELAY_POSTGRES_SCHEMA, or restore the schema. To move the node to another \
             database of its cluster, evacuate it first. To go on without the former blobs and key bindings, \
             {REASSIGN}, and restart the node"
        );
        Failure::new(Kind::Refused, cause, &advice)
    }

    /// Checks that the node may use this copy, which it has found at `endpoint`.
    pub fn judge(&self, found: &Found, endpoint: &Endpoint) -> Result<(), Failure> {
        let Found { owner, instance, .. } = found;
        if self.as_stranger(found).is_some() && !self.may_take_over(found) {
            return Err(self.foreign(found));
        }
        let is_reassigned = self.is_reassigned(found);
        if let Some(own) = self.store_id.as_ref().filter(|own| **own != found.store_id) {
            let other = || self.other_store(&format!("the store {}", found.store_id.escape_debug()), own);
            return if is_reassigned && !self.is_open { Ok(()) } else { Err(other()) };
        }
        let Some(Term { number, instance: chosen }) = &self.term else { return Ok(()) };
        let recorded = owner.term.as_ref().map(|term| &term.instance);
        let was_chosen = recorded.is_some_and(|recorded| recorded.is(instance));
        if chosen.is(instance) || (was_chosen && owner.number() > *number) {
            return Ok(());
        }

        let is_physical = instance.shares_files_with(chosen);
        let may_be_promoted = is_physical && (instance.timeline > chosen.timeline || instance.timeline == 0);
        let was_in_use = match is_physical {
            true => was_chosen || instance.timeline <= chosen.timeline,
            false => recorded.is_some_and(|recorded| recorded.shares_files_with(instance)),
        };
        let writer = self.neighbours.nodes.iter().find(|(_, other)| other.is_up && !other.term.instance.is(instance));
        let cause = if !is_reassigned && was_in_use && owner.number() < *number {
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

    /// Of several copies that it may use, the node takes the one with the highest rank.
    pub fn rank(&self, found: &Found) -> impl Ord + use<> {
        let Found { owner, instance, .. } = found;
        let recorded = owner.term.as_ref().map(|term| &term.instance);
        let is_chosen = self.has_chosen(instance);
        (
            self.as_stranger(found).is_none(),
            owner.number().max(if is_chosen { self.number() } else { 0 }),
            is_chosen || recorded.is_some_and(|recorded| recorded.is(instance)),
            recorded.is_some_and(|recorded| recorded.shares_files_with(instance)),
        )
    }

    /// The record that the copy in use should have; `None` if it has it.
    pub fn record_for(&self, found: &Found) -> Option<Owner> {
        let (tenant, mut owner) = (self.tenant.as_ref()?, found.owner.clone());
        if self.is_reassigned(found) {
            owner.assigned = owner.assigned.max(self.number().saturating_add(1));
        }
        // Only a node that starts writes its fingerprints, because nodes differ in them while the secret is replaced.
        if !self.is_open || owner.fingerprints.is_empty() {
            (owner.cluster, owner.fingerprints) = (tenant.cluster.clone(), tenant.fingerprints.clone());
        }
        owner.applicant = None;
        if self.has_chosen(&found.instance) && owner.assigned < self.number() {
            owner.term = self.term.clone();
        } else if self.neighbours.has_joined {
            let number = found.clock.max(self.number().max(owner.number()).saturating_add(1));
            owner.term = Some(Term { number, instance: found.instance.clone() });
        }
        Some(owner).filter(|owner| *owner != found.owner)
    }

    /// What the node tells the others, and what it keeps for its next run.
    pub fn news(&self, current: &Instance, is_up: bool) -> Option<(CopyInUse, LastUse)> {
        let (term, store_id) = (self.term.clone()?, self.store_id.clone()?);
        let in_use = CopyInUse { term: term.clone(), is_up: is_up && self.has_chosen(current) };
        Some((in_use, LastUse { store_id, fingerprints: self.tenant.as_ref()?.fingerprints.clone(), term }))
    }
}
