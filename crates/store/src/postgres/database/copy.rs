//! The data that tells the copies of a store apart, and the record that says which cluster owns the store.
//!
//! A standby or a restored dump has the same store id as the original database. The nodes therefore record which copy
//! they have chosen, under a number that grows with each choice. The record is a row of the table `records`, because
//! the role of every node may write to that table.

use serde::{Deserialize, Serialize};

/// One copy of the store, during one run of its server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Instance {
    /// When the server started, in microseconds. Nothing else tells the clone of a disk from its original.
    pub started: i64,
    /// The name of the database and the OID of the table `meta`. Restoring a dump changes the OID.
    pub tables: String,
    /// The server's system identifier, which its standbys share; 0 if the server hides it.
    pub system: i64,
    /// The server's timeline, which grows with each promotion of a standby; 0 if the server hides it.
    pub timeline: u32,
}

impl Instance {
    /// Whether both are the same copy in the same run of a server. `system` and `timeline` are not compared, because
    /// they are read only when a server is chosen.
    pub fn is(&self, other: &Self) -> bool {
        self.started == other.started && self.tables == other.tables
    }

    /// Whether both have the same data files or physical copies of them, as a primary and its standby do. A restored
    /// dump and a major upgrade have new files.
    pub fn shares_files_with(&self, other: &Self) -> bool {
        self.tables == other.tables && (self.system == other.system || self.system == 0 || other.system == 0)
    }
}

/// A cluster's choice of a copy. Of two terms, the one with the higher number wins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// The time of the choice in milliseconds, raised if necessary to exceed the number of the previous term.
    pub(super) number: i64,
    pub(super) instance: Instance,
}

/// The record that says which cluster owns a store. A store that only earlier releases have used has no such record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Ownership {
    /// The id of the cluster, for messages.
    pub cluster: String,
    /// The [`Tenant::fingerprints`] of the cluster; empty if no cluster owns the store.
    pub fingerprints: Vec<String>,
    /// The last term that was written to this copy.
    pub term: Option<Term>,
    /// When an operator last reassigned the store, comparable with the numbers of terms. A reassignment overrules all
    /// earlier terms.
    pub assigned: i64,
    /// The fingerprint of a cluster that has applied to take the store over. A running node of the owning cluster
    /// objects by deleting it.
    pub applicant: Option<String>,
    /// The fingerprint of the last cluster that was refused. The refused cluster may not take over a restored dump
    /// either, unless an operator reassigns the dump.
    pub refused: Option<String>,
}

impl Ownership {
    /// Whether the owning cluster has one of these fingerprints.
    pub fn has_any(&self, fingerprints: &[String]) -> bool {
        self.fingerprints.iter().any(|own| fingerprints.contains(own))
    }

    /// The number of the last term or assignment.
    pub fn number(&self) -> i64 {
        self.term.as_ref().map_or(0, |term| term.number).max(self.assigned)
    }
}

/// The state of a store, as read through one connection.
#[derive(Debug, Clone)]
pub(super) struct ObservedStore {
    pub store_id: String,
    /// The version of the schema.
    pub version: i32,
    /// The schema in which the store's functions look for their tables.
    pub search_path: String,
    pub instance: Instance,
    /// The stamp of the last blob that was stored.
    pub last_stamp: i64,
    /// The server's time in milliseconds.
    pub clock: i64,
    pub ownership: Ownership,
    /// The stored bytes of `ownership`. An update succeeds only if the row still has these bytes.
    pub record: Option<Vec<u8>>,
}

impl ObservedStore {
    /// Whether this is a restored dump, or a copy that an operator has reassigned, which no node has chosen yet.
    pub fn is_restored(&self) -> bool {
        let Ownership { term, assigned, .. } = &self.ownership;
        term.as_ref().is_some_and(|term| !term.instance.shares_files_with(&self.instance) || term.number < *assigned)
    }
}

/// The cluster for which a node opens a store.
#[derive(Debug, Clone)]
pub struct Tenant {
    /// The id of the cluster.
    pub cluster: String,
    /// One fingerprint of the cluster id for each secret that the node accepts. The primary secret comes first.
    pub fingerprints: Vec<String>,
    /// The store and the term of the node's previous run; `None` for a new node.
    pub last_use: Option<LastUse>,
}

/// The facts about its store that a node saves in its data directory for its next run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUse {
    /// The id of the store.
    pub store_id: String,
    pub(super) fingerprints: Vec<String>,
    pub(super) term: Term,
}

/// The copy that a node uses, as the node gossips it to the other nodes of its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyInUse {
    /// The latest term that the node knows.
    pub(super) term: Term,
    /// Whether the node can write to the copy of that term.
    pub(super) is_up: bool,
}

/// The gossip that a node has received from the other nodes of its store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Neighbours {
    /// Whether the node has met its cluster, or has stopped looking. Until then it starts no new term, because another
    /// node may still write to the former copy.
    pub has_joined: bool,
    /// The id of each live node, and the copy that it uses.
    pub nodes: Vec<(String, CopyInUse)>,
}
