//! Divides a table among nodes, so that an entry goes to a few of them.

use waystation_domain::placement::{self, KeyHash};

/// The nodes among which a table is divided, by the hashes of their ids. Without any, every node has all entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Owners(pub Vec<KeyHash>);

impl Owners {
    /// Whether a node has only some entries.
    #[must_use]
    pub fn is_divided(&self) -> bool {
        !self.0.is_empty()
    }

    /// The two owners of a key, the first one first.
    pub fn of(&self, key: KeyHash) -> impl Iterator<Item = KeyHash> {
        placement::owners(key, self.0.iter().map(|node| (node, *node))).copied()
    }
}

/// Describes the entries that one node must have. It is sent with a request for them, so the views of the two nodes need
/// not agree.
#[derive(Debug, Clone)]
pub struct Share {
    /// The owners, as that node sees them.
    pub owners: Owners,
    /// The hash of its id.
    pub node: KeyHash,
}

impl Share {
    /// All entries.
    pub const ALL: Self = Self { owners: Owners(Vec::new()), node: KeyHash(0) };
}
