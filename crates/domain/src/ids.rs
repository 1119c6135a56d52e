//! Identifier types: one for each kind of thing that can be addressed, so that the compiler tells them apart.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

/// Longest name of a node, cluster or region, in bytes.
pub const MAX_NAME_BYTES: usize = 64;

/// The text is not a valid name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be 1 to 64 characters from A-Z, a-z, 0-9, '.', '_' and '-'")]
pub struct NameError;

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(Arc<str>);

        impl $name {
            /// The text itself.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    };
}

macro_rules! operator_name {
    ($(#[$doc:meta])* $name:ident) => {
        text_id! { $(#[$doc])* $name }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
                if text.is_empty() || text.len() > MAX_NAME_BYTES || !text.bytes().all(plain) {
                    return Err(NameError);
                }
                Ok(Self(text.into()))
            }
        }
    };
}

macro_rules! client_text {
    ($(#[$doc:meta])* $name:ident) => {
        text_id! { $(#[$doc])* $name }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.into())
            }
        }
    };
}

operator_name! {
    /// A node: one process of a cluster. Its id is unique there; the operator sets it, or the first start makes it.
    NodeId
}
operator_name! {
    /// A store: the blobs and records on one node's disk, which have the node's id, or those in a database that several
    /// nodes share, which have an id of their own.
    StoreId
}

impl From<&NodeId> for StoreId {
    /// The id of the store that a node has for itself.
    fn from(node: &NodeId) -> Self {
        Self(node.0.clone())
    }
}

operator_name! {
    /// A cluster: the nodes that gossip with one another.
    ClusterId
}
operator_name! {
    /// The region of a cluster, as its operator names it.
    Region
}
client_text! {
    /// The id that a vault registers and that agents address. The vault's client may choose any text.
    VaultId
}

/// The id of a request. The agent chooses it, so it is unique only together with its sender.
///
/// An id is looked up a dozen times, so it carries its hash. The hash has a secret key, like that of any `HashMap`, so
/// agents cannot choose ids that collide, and maps of ids need no strong hasher of their own.
#[derive(Clone, PartialOrd, Ord, Eq)]
pub struct RequestId {
    text: Arc<str>,
    hash: u64,
}

impl RequestId {
    /// The text itself.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The hash of the text. It differs between processes.
    #[must_use]
    pub fn keyed_hash(&self) -> u64 {
        self.hash
    }
}

impl From<&str> for RequestId {
    fn from(text: &str) -> Self {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self { text: text.into(), hash: KEY.hash_one(text) }
    }
}

impl PartialEq for RequestId {
    fn eq(&self, other: &Self) -> bool {
        // The text of an old request is in no cache of the processor, and clones need not read it.
        self.hash == other.hash && (Arc::ptr_eq(&self.text, &other.text) || self.text == other.text)
    }
}

impl Hash for RequestId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.text, f)
    }
}

/// Start time of a node's process in milliseconds since 1970, so that a later run has the larger number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// One run of one node. Session announcements of a run are void as soon as a later run of the same node is known.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeRun {
    /// The node.
    pub node: NodeId,
    /// The start time of the run.
    pub generation: Generation,
}

impl fmt::Display for NodeRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.node, self.generation.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_are_equal_and_ordered_by_their_text() {
        let [a, again, b] = ["a", "a", "b"].map(RequestId::from);
        assert!(a == again && a.keyed_hash() == again.keyed_hash() && a != b && a < b);
    }

    #[test]
    fn names_have_1_to_64_plain_characters() {
        assert_eq!("relay-1.eu_west".parse::<NodeId>().map(|n| n.to_string()), Ok("relay-1.eu_west".into()));
        for bad in ["", "two words", "a/b", "ü", &"x".repeat(65)] {
            assert_eq!(bad.parse::<NodeId>(), Err(NameError), "{bad:?}");
        }
    }
}
