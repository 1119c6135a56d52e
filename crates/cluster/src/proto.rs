//! Messages between the nodes of a cluster, generated from `proto/waystation/cluster/v1`, with their version and
//! conversions.

#![allow(missing_docs, reason = "generated; the .proto file is the documentation")]

tonic::include_proto!("waystation.cluster.v1");

use frame::Body;

/// Version of the protocol between nodes. A node does not talk to nodes of another version.
pub const PROTOCOL: u32 = 1;

impl IndexUpdate {
    /// An update that changes nothing. A link keeps the order of its frames, so the reply shows that the other node has
    /// handled all earlier updates.
    #[must_use]
    pub fn barrier() -> Body {
        Body::IndexUpdate(Self::default())
    }
}

impl MailInterest {
    /// A subscription to no mailbox. Its reply shows that the receiver has handled all earlier subscriptions.
    #[must_use]
    pub fn barrier() -> Body {
        Body::MailInterest(Self::default())
    }
}

impl From<Body> for Frame {
    fn from(body: Body) -> Self {
        Self { ask: 0, body: Some(body) }
    }
}
