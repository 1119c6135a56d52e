//! The names in a data directory, and so in a backup. An id or a key that is not in [`IDENTITY_FILES`] is in no backup.

/// The directory of the RocksDB store.
pub const STORE: &str = "store";

/// The node's id in its cluster, unless a setting gives it.
pub const NODE_ID: &str = "node_id";

/// The node id of the last start, whatever gave it.
pub const LAST_NODE_ID: &str = "last_node_id";

/// The ledger of the stores in the cluster. A backup has a copy in [`STORE`], which a restore adds to the present one.
pub const KNOWN_STORES: &str = "known_stores";

/// Identifies the PostgreSQL store that the node last used, and which copy of that store. Backups leave it out, because
/// nodes with PostgreSQL make none.
pub const LAST_DATABASE: &str = "last_database";

/// The id by which federated clusters know the node.
pub const RELAY_ID: &str = "relay_id";

/// The node's own Noise key. Vauchi's relay uses the same name.
pub const NOISE_KEY: &str = "relay_noise_key.bin";

/// The Noise keys that clients were given, whatever gave them to the node.
pub const USED_NOISE_KEYS: &str = "used_noise_keys";

/// The libp2p key.
pub const P2P_KEY: &str = "p2p_keypair";

/// A copy of the libp2p key that the operator has supplied through a setting.
pub const GIVEN_P2P_KEY: &str = "given_p2p_keypair";

/// What a node with neither seeds nor a cluster secret keys the digests of addresses with. Backups leave it out, or
/// they would give those addresses away.
pub const ADDRESS_SECRET: &str = "address_secret";

/// The files beside the store that a backup has, and that a restore replaces.
pub const IDENTITY_FILES: [&str; 7] =
    [NODE_ID, LAST_NODE_ID, RELAY_ID, NOISE_KEY, USED_NOISE_KEYS, P2P_KEY, GIVEN_P2P_KEY];
