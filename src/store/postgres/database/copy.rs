//! What tells the copies of a store apart, and the record in which a store names its cluster.
//!
//! Standbys and restored dumps have the id of their store too. So the nodes write down which copy they have chosen,
//! under a number that grows with each choice. The record is a row of `records`, which every role of a node may write.

use serde::{Deserialize, Serialize};

/// One copy of the store, during one run of its server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Instance {
    /// When the server started, in microseconds. Nothing else tells the clone of a disk from its original.
    pub started: i64,
    /// The name of the database, and the number of a table.
    pub tables: String,
    /// The server's system identifier, which its standbys share; 0 if the server does not tell.
    pub system: i64,
    /// Grows with each promotion; 0 if the server does not tell.
    pub timeline: u32,
}

impl Instance {
    /// Whether both are the same. It needs no `system` and `timeline`, which are read only when a server is chosen.
    pub fn is(&self, other: &Self) -> bool {
        self.started == other.started && self.tables == other.tables
    }

    /// Whether both have the same files, or physical copies of them. A dump or a major upgrade makes others.
    pub fn shares_files_with(&self, other: &Self) -> bool {
        self.tables == other.tables && (self.system == other.system || self.system == 0 || other.system == 0)
    }
}

/// A cluster's choice of a copy. Of two terms, the one with the higher number holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// The time of the choice in milliseconds, or more if an earlier term demands it.
    pub(super) number: i64,
    pub(super) instance: Instance,
}

/// The record of the cluster that uses a store. A store that only earlier releases have used has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Owner {
    /// The id of the cluster, for messages.
    pub cluster: String,
    /// Its [`Tenant::fingerprints`]; none if the store is free.
    pub fingerprints: Vec<String>,
    /// The last choice that this copy knows of.
    pub term: Option<Term>,
    /// When an operator last reassigned the store, on the scale of terms. That overrules all earlier terms.
    pub assigned: i64,
    /// The fingerprint of a cluster that is about to take the store over. The owner's nodes delete it if they run.
    pub applicant: Option<String>,
    /// The fingerprint of the last cluster that was refused. It does not get a copy of the store unasked either.
    pub refused: Option<String>,
}

impl Owner {
    pub fn has_any(&self, fingerprints: &[String]) -> bool {
        self.fingerprints.iter().any(|own| fingerprints.contains(own))
    }

    /// The number of the last term or assignment.
    pub fn number(&self) -> i64 {
        self.term.as_ref().map_or(0, |term| term.number).max(self.assigned)
    }
}

/// A store as one connection finds it.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub store_id: String,
    pub version: i32,
    /// The schema in which its functions look for their tables.
    pub search_path: String,
    pub instance: Instance,
    /// The stamp of the last blob that was stored.
    pub last_stamp: i64,
    /// The server's time in milliseconds.
    pub clock: i64,
    pub owner: Owner,
    /// The owner as it is stored.
    pub record: Option<Vec<u8>>,
}

/// The cluster for which a node opens a store.
#[derive(Debug, Clone)]
pub struct Tenant {
    /// The id of the cluster.
    pub cluster: String,
    /// A fingerprint of that id with each secret that the node accepts, its own first.
    pub fingerprints: Vec<String>,
    /// What the node knew when it last ran.
    pub last_use: Option<LastUse>,
}

/// What a node keeps about its store from one run to the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUse {
    pub(super) store_id: String,
    pub(super) fingerprints: Vec<String>,
    pub(super) term: Term,
}

/// What a node tells the other nodes of its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyInUse {
    /// The latest term that the node knows.
    pub(super) term: Term,
    /// Whether the node can write to the copy of that term.
    pub(super) is_up: bool,
}

/// What a node knows of the other nodes of its store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Neighbours {
    /// Whether the node has met its cluster, or has stopped looking. It chooses no copy before.
    pub has_joined: bool,
    /// The live nodes by their ids.
    pub nodes: Vec<(String, CopyInUse)>,
}
