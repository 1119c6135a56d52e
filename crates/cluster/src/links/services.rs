//! The services of this node that handle what other nodes send.

use std::sync::Arc;

use futures::future::BoxFuture;

use crate::proto::{AdminQuery, MailMoved, MailMoving, MoveRows, PullPage, PullRequest, frame::Body, reply};
use crate::view::View;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_runtime::slot::Slot;
use waystation_store::StoreError;

/// A service that exchanges frames with the same service on other nodes. Called in the order of arrival; must not
/// block.
pub trait FrameHandler: Send + Sync {
    /// Handles a frame from `from`, which expects a reply if `ask` is not zero.
    fn frame(&self, from: &NodeRun, ask: u64, body: Body);

    /// A stream from `node` begins: frames that it sent on an older one may be lost. Called before the first frame.
    fn stream_opened(&self, _node: &NodeRun) {}

    /// A stream from `node` has ended, or was replaced by a newer one.
    fn stream_closed(&self, _node: &NodeRun) {}

    /// A stream between this node and `node` was opened, in either direction: frames that were in flight between them
    /// may be lost.
    fn link_up(&self, node: &NodeRun);

    /// Nodes have joined or left the cluster.
    fn view_changed(&self, _before: &View, _now: &View) {}
}

/// Handler for mailbox pages that other nodes and federated clusters request, and for blobs that they move here.
pub trait MailboxHandler: Send + Sync {
    /// Reads a page of a mailbox from a store of this cluster; `None` is that of this node. The error says why it cannot
    /// be read.
    fn pull(&self, store: Option<StoreId>, request: PullRequest) -> BoxFuture<'static, Result<PullPage, String>>;

    /// Stores blobs of a node that is being emptied, and returns the results in their order. Accepted blobs are durable
    /// by then.
    fn store_moved(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>>;

    /// The same for blobs that a federated cluster offers.
    fn store_offered(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>>;
}

/// Handler for the rows of an evacuated node. It replies with `Done` once all are durable.
pub trait RowHandler: Send + Sync {
    /// Stores the rows of a node of this cluster here.
    fn store_rows(self: Arc<Self>, moved: MoveRows) -> BoxFuture<'static, reply::Body>;

    /// Stores the rows of a federated cluster at those nodes of this one where they belong.
    fn place_rows(self: Arc<Self>, moved: MoveRows) -> BoxFuture<'static, reply::Body>;
}

/// Handler for the queries of other nodes' admin ports.
pub trait AdminHandler: Send + Sync {
    /// Returns this node's answer.
    fn answer(self: Arc<Self>, query: AdminQuery) -> BoxFuture<'static, reply::Body>;

    /// Carries out the command of a federated cluster on all nodes. `is_listed` says whether this node calls it.
    fn answer_cluster(self: Arc<Self>, query: AdminQuery, is_listed: bool) -> BoxFuture<'static, reply::Body>;
}

/// Handler for the erasure of a libp2p peer.
pub trait ProfileHandler: Send + Sync {
    /// Removes the profile of the peer with this id, if there is one from before `until`.
    fn erase(self: Arc<Self>, peer: &str, until: Millis) -> BoxFuture<'static, Result<(), StoreError>>;
}

/// The handlers of frames from other nodes.
#[derive(Default)]
pub struct Services {
    /// Presence, claims and replicated records.
    pub cluster: Slot<dyn FrameHandler>,
    /// Vaults.
    pub vault: Slot<dyn FrameHandler>,
    /// Mailboxes.
    pub mailbox: Slot<dyn FrameHandler>,
    /// Rendezvous: registrations of libp2p peers.
    pub rendezvous: Slot<dyn FrameHandler>,
    /// Questions to the owner nodes of registrations.
    pub rendezvous_owner: Slot<dyn FrameHandler>,
    /// Directory of libp2p peers.
    pub directory: Slot<dyn FrameHandler>,
    /// Gossip of libp2p peers.
    pub gossip: Slot<dyn FrameHandler>,
    /// TURN servers.
    pub turn: Slot<dyn FrameHandler>,
    /// Rows of evacuated nodes.
    pub rows: Slot<dyn RowHandler>,
    /// The profiles of libp2p peers.
    pub profiles: Slot<dyn ProfileHandler>,
    /// The admin port.
    pub admin: Slot<dyn AdminHandler>,
}

impl Services {
    /// The slot of the service that handles a frame. Every frame is listed, so that a new one does not compile until it
    /// has been given to a service.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn of(&self, body: &Body) -> Option<&Slot<dyn FrameHandler>> {
        match body {
            Body::Announce(_)
            | Body::Withdraw(_)
            | Body::Locate(_)
            | Body::Holds(_)
            | Body::IndexUpdate(_)
            | Body::IndexReply(_)
            | Body::Claim(_)
            | Body::Bound(_)
            | Body::BindingQuery(_)
            | Body::BindingsSpread(_)
            | Body::CompareRows(_)
            | Body::CopyRows(_)
            | Body::StoreShared(_)
            | Body::MoveRows(_)
            | Body::AdminQuery(_)
            | Body::PushSlots(_)
            | Body::FetchShared(_) => Some(&self.cluster),
            Body::MailInterest(_)
            | Body::MailWaiting(_)
            | Body::MailMark(_)
            | Body::MailAck(_)
            | Body::MailKnown(_)
            | Body::MailPurge(_)
            | Body::MailNotice(_)
            | Body::MailHints(_)
            | Body::MailCopies(_)
            | Body::MailSender(_)
            | Body::MailHolds(_) => Some(&self.mailbox),
            Body::RendezvousPut(_) | Body::RendezvousPull(_) => Some(&self.rendezvous),
            Body::RendezvousCheck(_) | Body::RendezvousDiscover(_) => Some(&self.rendezvous_owner),
            Body::PeerGossip(_) => Some(&self.gossip),
            Body::DirectoryPut(_) | Body::DirectoryPull(_) => Some(&self.directory),
            Body::TurnQuery(_) => Some(&self.turn),
            Body::Outranked(_)
            | Body::Deliver(_)
            | Body::Accepted(_)
            | Body::Refused(_)
            | Body::Answer(_)
            | Body::Adopt(_)
            | Body::VaultRank(_)
            | Body::VaultTombstones(_)
            | Body::SessionProbe(_)
            | Body::ReserveMemory(_)
            | Body::Find(_)
            | Body::Poll(_)
            | Body::ForwardAnswer(_)
            | Body::Notify(_)
            | Body::FetchRequests(_)
            | Body::SessionOpen(_)
            | Body::SessionVerdict(_)
            | Body::SessionData(_)
            | Body::SessionClose(_)
            | Body::SessionSync(_) => Some(&self.vault),
            // The link handles replies itself, and the others travel only between federated clusters.
            Body::Reply(_) | Body::OwnersQuery(_) | Body::PairingClaim(_) | Body::PairingQuery(_) => None,
        }
    }

    fn slots(&self) -> [&Slot<dyn FrameHandler>; 7] {
        [
            &self.vault,
            &self.mailbox,
            &self.rendezvous,
            &self.rendezvous_owner,
            &self.directory,
            &self.gossip,
            &self.turn,
        ]
    }

    /// The handlers that have started; that of presence is the first.
    pub fn all(&self) -> impl Iterator<Item = Arc<dyn FrameHandler>> {
        std::iter::once(&self.cluster).chain(self.slots()).filter_map(Slot::get)
    }

    /// Releases all handlers but that of presence, which works as long as the links.
    pub fn clear(&self) {
        self.slots().into_iter().for_each(Slot::clear);
        self.rows.clear();
        self.profiles.clear();
        self.admin.clear();
    }
}
