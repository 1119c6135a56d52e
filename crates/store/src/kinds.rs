//! The kinds of [`Records`](super::Records), by the prefixes of their keys.
//!
//! Every module that keeps records takes its key prefix from here. An evacuation matches on all kinds, so a new kind
//! does not compile until the evacuation has a rule for it. Records of an unknown kind keep an evacuation from
//! completing.

macro_rules! record_kinds {
    ($($(#[$doc:meta])* $kind:ident = $prefix:literal,)*) => {
        /// A kind of record.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RecordKind {
            $($(#[$doc])* $kind,)*
        }

        impl RecordKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// The prefix of its keys. It is on disk, so it never changes.
            #[must_use]
            pub const fn prefix(self) -> &'static str {
                match self {
                    $(Self::$kind => $prefix,)*
                }
            }
        }
    };
}

record_kinds! {
    /// The key that owns a name.
    Binding = "bind/",
    /// A copy of a new binding that other nodes may not have been told of.
    Unannounced = "unannounced/",
    /// The nonce of a proof that has been used.
    Nonce = "nonce/",
    /// A replicated record, such as a pairing claim or a recovery proof.
    Replicated = "shared/",
    /// An entry of the index of replicated records by tag.
    Tag = "tag/",
    /// A purge, for nodes and clusters that were away.
    Purge = "purged/",
    /// A device for which messages are stored.
    Device = "device/",
    /// Another store of the cluster, which may have blobs.
    SeenStore = "seen/",
    /// A journal entry of blobs that were offered to a federated cluster.
    Offer = "offer/",
    /// The lease of the one node that does a job for a shared store, or other state that concerns one store only.
    Lease = "lease/",
    /// The first key of a federated relay, as releases kept it before they replicated such keys.
    RelayKey = "relay/",
    /// The rendezvous registration of a libp2p peer.
    Registration = "rendezvous/",
    /// The profile of a libp2p peer in the directory.
    Profile = "directory/",
}

impl RecordKind {
    /// The kind of the record with this key; `None` if this release does not know it.
    #[must_use]
    pub fn of(key: &[u8]) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| key.starts_with(kind.prefix().as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_one_kind_at_most() {
        for kind in RecordKind::ALL {
            let matching = RecordKind::ALL.iter().filter(|other| kind.prefix().starts_with(other.prefix()));
            assert_eq!(matching.collect::<Vec<_>>(), [kind]);
        }
        assert_eq!((RecordKind::of(b"bind/vname"), RecordKind::of(b"bind")), (Some(RecordKind::Binding), None));
    }
}
