//! The kinds of rows that a node keeps beside its blobs, and where each goes when the node is evacuated.

use waystation_domain::placement::OWNERS;
use waystation_store::RecordKind;

/// A kind of row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    ForwardingEntries,
    Tombstones,
    Records(RecordKind),
    /// Records whose key has no known prefix: a later release has written them.
    Unknown,
}

/// The key bindings, which move before the blobs that they protect.
pub const BINDINGS: Kind = Kind::Records(RecordKind::Binding);

/// Which nodes get a row. Every federated cluster gets all that cross, and places them likewise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// This many of the owner nodes of its key.
    Owners(usize),
    /// The nodes among which rendezvous divides registrations.
    Rendezvous,
    /// All nodes in service.
    Everywhere,
    /// No node: this release cannot tell what the row is for.
    Nowhere,
}

/// How the rows of one kind are handed over.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// The name of the rows in reports, in the plural.
    pub name: &'static str,
    pub placement: Placement,
    /// Whether the last node of a cluster hands them to federated clusters. Other rows end with their cluster.
    pub crosses: bool,
}

impl Kind {
    /// All kinds. Forwarding entries come before tombstones, because one of them may become a tombstone meanwhile.
    pub fn all() -> impl Iterator<Item = Self> {
        let records = RecordKind::ALL.iter().copied().map(Self::Records);
        [Self::ForwardingEntries, Self::Tombstones].into_iter().chain(records).chain([Self::Unknown])
    }

    /// The rule of this kind; `None` if no other store needs its rows.
    pub fn rule(self) -> Option<Rule> {
        use Placement::{Everywhere, Nowhere, Owners, Rendezvous};
        let (name, placement, crosses) = match self {
            // Any store finds these through the index, and a second copy would give clients each hint twice.
            Self::ForwardingEntries => ("forwarding entries", Owners(1), true),
            Self::Tombstones => ("tombstones", Owners(1), true),
            Self::Unknown => ("records of an unknown kind", Nowhere, true),
            Self::Records(kind) => match kind {
                RecordKind::Binding => ("key bindings", Owners(OWNERS), true),
                RecordKind::Replicated => ("replicated records", Owners(OWNERS), true),
                // The key of a nonce is a hash that does not tell the name, and so not its owner nodes either.
                RecordKind::Nonce => ("nonces", Everywhere, true),
                RecordKind::Purge => ("purges", Everywhere, true),
                // These three describe this cluster and its links.
                RecordKind::SeenStore => ("ids of other stores", Everywhere, false),
                RecordKind::Offer => ("open offers", Everywhere, false),
                RecordKind::RelayKey => ("keys of relays", Everywhere, false),
                // Rendezvous and the directory stay in one cluster: peers register anew at their next relay.
                RecordKind::Registration => ("registrations", Rendezvous, false),
                RecordKind::Profile => ("profiles", Everywhere, false),
                // The receiver writes these anew when it stores a replicated record, or the message of a device.
                RecordKind::Tag | RecordKind::Device => return None,
                // These coordinate the nodes of one store.
                RecordKind::Unannounced | RecordKind::Lease => return None,
            },
        };
        Some(Rule { name, placement, crosses })
    }

    /// Whether the rows are in a store of the node's own, even if it shares its other rows with other nodes.
    pub fn is_table(self) -> bool {
        matches!(self, Self::Records(RecordKind::Registration | RecordKind::Profile))
    }
}
