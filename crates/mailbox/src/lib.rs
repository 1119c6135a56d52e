//! Vauchi mailbox service: stores blobs for offline recipients until they acknowledge them.
//!
//! Clients speak version 1 of Vauchi's protocol, see [`wire::vauchi`](waystation_wire::vauchi).
//!
//! The service consists of parts. Each owns its state, and uses only parts that stand below it in this table.
//!
//! | part | content |
//! |---|---|
//! | `service` | `MailboxService`: creates the parts, and passes calls of other modules to them |
//! | `connection/` | handles the connections and HTTP posts of clients: checks their messages, and stores blobs |
//! | `server/` | answers other nodes and federated clusters, and resyncs each new link |
//! | `offload/` | moves blobs to federated clusters, and accepts blobs from them |
//! | `push/` | wakes the device of a recipient by Web Push |
//! | `recipients` | binds a mailbox to its key before the first blob for that key is stored |
//! | `access` | opens sessions, and decides which of them may read a mailbox |
//! | `parts` | creates the parts below |
//! | `delivery/` | reads blobs from the nodes that store them, and sends them to recipients |
//! | `attachments/` | finds the chunks of a file in all stores, and deletes them when nobody needs them |
//! | `refused_senders/` | lets a recipient refuse a sender, whose blobs are then dropped |
//! | `acks/` | deletes acknowledged messages, and recognizes copies of them by tombstones |
//! | `purges/` | purges mailboxes on all nodes |
//! | `senders/` | shares the store among senders, lists the heaviest senders, and deletes a sender's blobs |
//! | `nodes/` | exchange with other nodes: subscriptions, notifications, pages, receipts, requests |
//! | `local_store/` | this node's store, with its metrics and device records |
//! | `author` | lets a store ignore the requests of a client that had no right to the mailbox |
//! | `session/` | state of one connection: access, requests in progress, delivery cursors |
//! | `context` | settings, clock, metrics, tasks and cluster, which all parts share |
//! | `span` | trace spans of blobs |
//! | `refusal` | the reasons for which clients are refused |

mod access;
mod acks;
mod attachments;
mod author;
mod connection;
mod context;
mod delivery;
mod local_store;
mod nodes;
mod offload;
mod parts;
mod purges;
mod push;
mod recipients;
mod refusal;
mod refused_senders;
mod senders;
mod server;
mod service;
mod session;
mod span;

use waystation_cluster::federation_api::ClusterName;

pub use connection::{MailboxProtocol, Post};
pub use local_store::{BlobHeader, LargestMailboxes, MAX_LARGEST, Receipt};
pub use offload::{Goal, Originals, Progress as OffloadProgress};
pub use purges::{Erased, PurgeError};
pub use senders::{AddressInfo, SenderInfo};
pub use service::{MailboxParts, MailboxService};

/// Maximum length of a name that a client chooses (recipient, sender, device or message id), in bytes. Shipped clients
/// use at most 64.
pub const MAX_NAME_BYTES: usize = 256;

/// The connection is closed for a message of more than this many times `max_message_size`. Smaller messages over that
/// size are refused one by one.
pub const OVERSIZE_FACTOR: usize = 8;

/// Maximum number of purges that are recorded for one mailbox. Five cover an erasure, a later purge without an
/// [author], one by a client without a proof, and those of two keys that claim the same routing token.
const MAX_PURGE_AUTHORS: usize = 5;
