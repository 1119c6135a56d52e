//! The kinds of thing for which a node is listed in the index.

use std::ops::BitOr;

use waystation_domain::placement::KeyHash;

/// What a node has of a key. The numbers are on the wire, and must stay below 16.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    /// A session under a name, or requests that wait for one.
    Presence = 0,
    /// Anything that a vault's registration elsewhere concerns: its requests, its answers, or a route to it.
    Vault = 1,
    /// Kept answers of a vault.
    Answers = 2,
    /// Sessions of a mailbox, also those of federated clusters.
    Subscriptions = 3,
    /// Blobs of a mailbox.
    Blobs = 4,
    /// Tombstones or forwarding entries of a mailbox.
    Tombstones = 5,
    /// Replicated records with a tag.
    Tags = 6,
    /// Key bindings. They have no entries: a node is settled once it has caught up and its own bindings have spread.
    Bindings = 7,
    /// Federated clusters that wait for a vault to register.
    Watchers = 8,
    /// TURN allocations of a user.
    TurnUsers = 9,
    /// The TURN allocation of the client at an address.
    TurnClients = 10,
    /// Rendezvous registrations. They are not listed: a node is settled when it has fetched those that it owns.
    Registrations = 11,
}

/// A set of topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Topics(pub u16);

impl Topics {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Topics whose keys are on disk. They are ready once their store has been read.
    pub const STORED: Self = Self::of(Topic::Blobs).with(Self::of(Topic::Tombstones)).with(Self::of(Topic::Tags));

    /// Topics whose data is itself sent to the owner nodes. They are ready for one view at a time.
    pub const HANDED_OVER: Self = Self::of(Topic::Bindings).with(Self::of(Topic::Registrations));

    /// The topics for which every node of this release becomes settled. [`Topic::Registrations`] is not among them,
    /// because only nodes that serve libp2p peers have it. If a later release adds topics, it sees this node as
    /// unsettled for them.
    pub const ON_EVERY_NODE: Self = Self::of(Topic::Presence)
        .with(Self::of(Topic::Vault))
        .with(Self::of(Topic::Answers))
        .with(Self::of(Topic::Watchers))
        .with(Self::of(Topic::Subscriptions))
        .with(Self::of(Topic::TurnUsers))
        .with(Self::of(Topic::TurnClients))
        .with(Self::STORED)
        .with(Self::of(Topic::Bindings));

    /// The set of one topic.
    #[must_use]
    pub const fn of(topic: Topic) -> Self {
        Self(1 << topic as u16)
    }

    /// The union of both sets.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// This set without the topics of the other.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether this set has all topics of the other.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        other.without(self) == Self::NONE
    }

    /// The entries of a key in these topics.
    pub(super) fn entries(self, key: KeyHash) -> impl Iterator<Item = Entry> {
        (0..=TOPIC_BITS)
            .filter(move |topic| self.0 >> topic & 1 == 1)
            .map(move |topic| Entry(key.0 & !TOPIC_BITS | topic))
    }
}

impl From<Topic> for Topics {
    fn from(topic: Topic) -> Self {
        Self::of(topic)
    }
}

impl BitOr for Topic {
    type Output = Topics;

    fn bitor(self, other: Self) -> Topics {
        Topics::of(self).with(Topics::of(other))
    }
}

const TOPIC_BITS: u64 = 0xf;

/// A key in a topic: 60 bits of the key's hash, then the topic. Among a million keys of one node, the chance that any
/// two share an entry is one in two million.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Entry(pub u64);

impl Entry {
    pub fn new(topic: Topic, key: KeyHash) -> Self {
        Self(key.0 & !TOPIC_BITS | topic as u64)
    }

    pub fn is_of(self, topic: Topic) -> bool {
        self.0 & TOPIC_BITS == topic as u64
    }

    /// The hash that chooses the owner node. It is the same in all topics, so one frame can list a key and look it up.
    pub fn placement(self) -> KeyHash {
        KeyHash(self.0 & !TOPIC_BITS)
    }
}
