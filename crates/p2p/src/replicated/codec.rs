//! Which nodes get the entries of a replicated table, and how they are encoded for these and for disk.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use waystation_cluster::Cluster;
use waystation_cluster::FrameHandler;
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{frame::Body, reply};
use waystation_cluster::view::View;
use waystation_domain::clock::Epoch;
use waystation_domain::placement::KeyHash;
use waystation_observe::metrics::P2pMetrics;
use waystation_runtime::slot::Slot;
use waystation_store::{Record, Write};

use super::owners::{Owners, Share};
use super::table::{Entry, Index};

/// An entry that is replicated to other nodes: to all, unless it has owners.
pub trait Replicated: Entry + Sized {
    /// The index that finds entries otherwise than by key.
    type Index: Index<Self>;
    /// An entry as it is sent to other nodes and stored on disk.
    type Encoded: Message + Default + 'static;

    /// The name of the table in metrics and logs.
    const NAME: &'static str;

    /// Prefix of the keys of the records.
    const KEY_PREFIX: &'static [u8];

    /// The longest lifetime of an entry.
    const MAX_LIFETIME: Duration;

    /// The topic for which a node is settled once it has fetched its share, if the table can be divided.
    const TOPIC: Option<Topic> = None;

    /// The nodes among which the table is divided.
    #[must_use]
    fn owners(_view: &View) -> Owners {
        Owners::default()
    }

    /// Whether a node must have this entry of a divided table.
    fn belongs_at(&self, _node: KeyHash, _owners: &Owners) -> bool {
        true
    }

    /// Whether the entry is part of a node's share.
    fn is_in(&self, share: &Share) -> bool {
        !share.owners.is_divided() || self.belongs_at(share.node, &share.owners)
    }

    /// The slot for the receiver of frames about these entries.
    fn slot(cluster: &Cluster) -> &Slot<dyn FrameHandler>;

    /// The key of the entry's record, without the prefix.
    fn record_key(&self) -> Vec<u8>;

    /// Encodes the entry.
    fn encode(&self) -> Self::Encoded;

    /// Decodes an entry; `None` if it is invalid.
    fn decode(encoded: Self::Encoded) -> Option<Self>;

    /// The stamp of an encoded entry, even of an invalid one.
    fn encoded_stamp(encoded: &Self::Encoded) -> Epoch;

    /// A frame that sends entries to another node.
    fn put(entries: Vec<Self::Encoded>) -> Body;

    /// A frame that invites another node to fetch its share from this one, whose table has started or has other owners.
    /// On the wire it is a put without entries.
    #[must_use]
    fn invitation() -> Body {
        Self::put(Vec::new())
    }

    /// A request for the entries of a share after this stamp.
    fn pull(after: Epoch, share: &Share) -> Body;

    /// The reply to such a request.
    fn page(entries: Vec<Self::Encoded>) -> reply::Body;

    /// Decodes a frame; `None` if it is not about these entries.
    fn decode_frame(body: Body) -> Option<TableFrame<Self::Encoded>>;

    /// Decodes the reply to a request; `None` if it is not about these entries.
    fn decode_page(body: reply::Body) -> Option<Vec<Self::Encoded>>;

    /// Sets the metrics for the number of entries and for their memory.
    fn set_metrics(metrics: &P2pMetrics, entries: usize, bytes: usize);
}

/// A frame from another node.
pub enum TableFrame<T> {
    /// Entries to store.
    Put(Vec<T>),
    /// A request for the entries of a share after this stamp.
    Pull(Epoch, Share),
}

impl<T> TableFrame<T> {
    /// Whether this is a [`Replicated::invitation`].
    pub fn is_invitation(&self) -> bool {
        matches!(self, Self::Put(entries) if entries.is_empty())
    }
}

/// The write that stores an entry.
pub fn to_write<E: Replicated>(entry: &E) -> Write {
    let key = [E::KEY_PREFIX, &entry.record_key()].concat();
    Write::Put { key: Bytes::from(key), record: Record::until(entry.encode().encode_to_vec(), entry.expires()) }
}

/// Decodes a stored entry. It is not checked against the clock.
pub fn from_record<E: Replicated>(record: &Record) -> Option<E> {
    E::decode(E::Encoded::decode(record.value.clone()).ok()?)
}
