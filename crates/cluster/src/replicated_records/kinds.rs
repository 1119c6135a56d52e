//! The kinds of replicated records, and the rules for each. A new kind does not compile until it has all its rules.

use bytes::Bytes;

use waystation_store::RecordKind;

/// Which stores keep the records of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Home {
    /// Those of the two owner nodes of its id. Other nodes drop their copies after a node has joined.
    Owners,
    /// The same, but no node drops a copy, because some readers look only into their own store or into the index.
    OwnersAndWriters,
    /// Every store, because every node needs it at once.
    AllNodes,
}

/// Whether the records of a kind cross to federated clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// They never do, because they are secret or mean nothing there.
    Cluster,
    /// They do only when the last node of their cluster is evacuated.
    OnClosing,
    /// They are [copied](crate::copies) as they are written.
    Copied,
}

/// How two versions of a record become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// The larger version wins.
    Version,
    /// They are [lists](super::lists) of refused senders, and merge by entry.
    Senders,
    /// They are lists of push tokens, and merge by entry.
    Tokens,
}

/// What removes the records of a kind, apart from their expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// Nothing does: they belong to no user, are short-lived, or must outlast an erasure.
    Never,
    /// Erasing or releasing the mailbox whose key is their id, in hexadecimal.
    WithMailbox,
    /// Erasing or releasing the vault that is their id.
    WithVault,
    /// Erasing the key that owns the [proof](super::proof) in their value.
    WithKey,
    /// Erasing the libp2p peer that is their id, or its key.
    WithPeer,
}

/// How far the records of a kind may fill the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    /// They leave the disk's reserve alone.
    Spare,
    /// They may use a small part of the reserve, because clients need them to connect.
    Essential,
    /// They are never refused, because only operators and nodes write them.
    Always,
}

/// The rules of one kind.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Which stores keep its records.
    pub home: Home,
    /// Whether they cross to federated clusters.
    pub reach: Reach,
    /// How two versions become one.
    pub merge: Merge,
    /// What an erasure or the release of a name does to them.
    pub removal: Removal,
    /// How far they may fill the disk.
    pub room: Room,
}

macro_rules! shared_kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal:
        $home:ident, $reach:ident, $merge:ident, $removal:ident, $room:ident;)*) => {
        /// A kind of replicated record.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum SharedKind {
            $($(#[$doc])* $kind,)*
        }

        impl SharedKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// The kind's name in its records. It is on disk, so it never changes.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// The kind's rules.
            #[must_use]
            pub const fn rules(self) -> Rules {
                match self {
                    $(Self::$kind => Rules {
                        home: Home::$home,
                        reach: Reach::$reach,
                        merge: Merge::$merge,
                        removal: Removal::$removal,
                        room: Room::$room,
                    },)*
                }
            }
        }
    };
}

shared_kinds! {
    /// An operator's block of a client, or the release of a name.
    Block = "block": AllNodes, Copied, Version, Never, Always;
    /// The Web Push subscription of a mailbox.
    Subscription = "web-push": Owners, Copied, Version, WithMailbox, Spare;
    /// A recovery proof. Its id is the hash of a key in hexadecimal.
    RecoveryProof = "recovery": Owners, Copied, Version, WithKey, Spare;
    /// The senders whom a mailbox refuses or mutes.
    RefusedSenders = "refused": AllNodes, Copied, Senders, WithMailbox, Spare;
    /// The push tokens of a vault's phones.
    PushTokens = "push_tokens": Owners, OnClosing, Tokens, WithVault, Essential;
    /// The acknowledgment of a message that has a copy in a store which could not be reached.
    Tombstone = "mail-done": OwnersAndWriters, OnClosing, Version, Never, Essential;
    /// An agent's claim to be paired with a vault.
    PairingClaim = "pairing_claim": OwnersAndWriters, OnClosing, Version, Never, Essential;
    /// Whether such a claim still waits for its vault.
    PairingWaiting = "pairing_waiting": OwnersAndWriters, OnClosing, Version, Never, Essential;
    /// The vault to which an invite belongs.
    PairingInvite = "pairing_invite": OwnersAndWriters, OnClosing, Version, Never, Essential;
    /// The pairing of a phone with a vault.
    PhonePairing = "phone_pairing": OwnersAndWriters, OnClosing, Version, Never, Essential;
    /// The admission of a libp2p peer, which is valid in one region.
    PeerPass = "peer_pass": AllNodes, Cluster, Version, WithPeer, Essential;
    /// The last public keys of a token issuer.
    JwkSet = "jwk-set": AllNodes, OnClosing, Version, Never, Always;
    /// A key of the digests of addresses, sealed with the cluster secret.
    AddressKey = "address-key": AllNodes, Cluster, Version, Never, Always;
    /// The cluster's VAPID key.
    PushKey = "web-push-key": AllNodes, OnClosing, Version, Never, Always;
    /// The state of ACME. It has private keys, which stay in their cluster even though they are sealed.
    Acme = "acme": AllNodes, Cluster, Version, Never, Always;
    /// The first key of a federated relay. Each cluster decides for itself whom it trusts.
    RelayKey = "relay-key": OwnersAndWriters, Cluster, Version, Never, Essential;
    /// The relay that has first used a key.
    KeyRelay = "key-relay": OwnersAndWriters, Cluster, Version, Never, Essential;
    /// The watermark of a federated cluster, as the record's version.
    Watermark = "peer-watermark": OwnersAndWriters, Cluster, Version, Never, Essential;
    /// The fact that a federated cluster has once sent all its rows.
    SentAll = "peer-sent-all": AllNodes, Cluster, Version, Never, Always;
}

impl SharedKind {
    /// The kind with this name, or `None` if only a later release knows it.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// The prefix of the keys of its records.
    #[must_use]
    pub fn prefix(self) -> Bytes {
        format!("{}{}/", RecordKind::Replicated.prefix(), self.name()).into()
    }

    /// Whether its records are among the [belongings](crate::belongings) of a key.
    pub(crate) fn has_owner(self) -> bool {
        self.rules().removal == Removal::WithKey
    }
}

impl Rules {
    /// The rules of the kind with this name. The records of a later release are kept, and are handed on in an
    /// evacuation, so that a rollback loses none.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let unknown = Self {
            home: Home::OwnersAndWriters,
            reach: Reach::OnClosing,
            merge: Merge::Version,
            removal: Removal::Never,
            room: Room::Essential,
        };
        SharedKind::of(name).map_or(unknown, SharedKind::rules)
    }
}

impl From<SharedKind> for String {
    fn from(kind: SharedKind) -> Self {
        kind.name().to_owned()
    }
}

impl PartialEq<SharedKind> for String {
    fn eq(&self, kind: &SharedKind) -> bool {
        self == kind.name()
    }
}
