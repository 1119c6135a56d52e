//! The stores from which a session gets blobs.

use std::num::NonZeroU32;

use smallvec::SmallVec;

use crate::ClusterName;
use waystation_cluster::proto::MailMove;
use waystation_domain::ids::StoreId;
use waystation_store::Page;

/// A store with blobs of a session's mailboxes. It takes four bytes, far less than a [`Location`]. The store of this
/// node sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// The store of this node, whichever node has put the blobs there.
    Here,
    /// Another store.
    Other(HolderNumber),
}

/// Some holders of one mailbox. Most mailboxes have one or two.
pub type Holders = SmallVec<Holder, 2>;

/// A session numbers the other stores from one, in the order in which they first reported blobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HolderNumber(NonZeroU32);

impl Holder {
    /// Returns the holder at this index among the other stores.
    pub fn other(index: usize) -> Self {
        Self::Other(HolderNumber(NonZeroU32::MIN.saturating_add(u32::try_from(index).unwrap_or(u32::MAX))))
    }

    /// Returns its index among the other stores; `None` for the store of this node.
    pub(super) fn index(self) -> Option<usize> {
        match self {
            Self::Here => None,
            Self::Other(HolderNumber(number)) => Some(number.get() as usize - 1),
        }
    }
}

/// A page from a holder, with the metadata that came with it.
#[derive(Debug, Default)]
pub struct Pulled {
    pub page: Page,
    /// The stores to which the holder has moved blobs that the page may lack.
    pub moved_to: Vec<MailMove>,
    /// An upper bound on how far the holder's clock is ahead of this node's, in milliseconds. `None` for this node's own
    /// store.
    pub clock_lead: Option<i64>,
}

/// Location of another store than that of this node. Unlike a [`Remote`](waystation_cluster::remote::Remote), it is of no
/// certain node or run: the blobs, and the cursor in them, outlast a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A store of this cluster.
    Store(StoreId),
    /// A store of a federated cluster.
    Federated(ClusterName, StoreId),
}
