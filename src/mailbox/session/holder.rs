//! The stores from which a session gets blobs.

use crate::domain::ids::StoreId;
use crate::mailbox::ClusterName;

/// A store with blobs of a session's mailboxes, as that session numbers it: first the store of this node, then the others
/// in the order in which they first reported blobs. A number takes less memory than a [`Location`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(u32);

impl Holder {
    /// The store of this node, whichever node has put the blobs there.
    pub const HERE: Self = Self(0);

    /// The holder at this index among the other stores.
    pub fn other(index: usize) -> Self {
        Self(u32::try_from(index + 1).unwrap_or(u32::MAX))
    }

    /// Its index among the other stores; `None` for [`Holder::HERE`].
    pub(super) fn index(self) -> Option<usize> {
        (self.0 as usize).checked_sub(1)
    }
}

/// Location of another store than that of this node. Unlike a [`Remote`](crate::cluster::remote::Remote), it is of no
/// certain node or run: the blobs, and the cursor in them, outlast a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A store of this cluster.
    Store(StoreId),
    /// A store of a federated cluster.
    Federated(ClusterName, StoreId),
}
