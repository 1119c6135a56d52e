//! State of a client connection after its handshake.

mod access_state;
mod ack_queue;
mod background;
mod backlog;
mod chains;
mod channel;
mod cursors;
mod elsewhere;
mod holder;
mod inline;
mod mark_delay;
mod origin;
mod pending_marks;
mod pipeline;
mod recently_sent;
mod registry;
mod unanswered;

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

use waystation_cluster::index::Listing;
use waystation_crypto::ed25519::PublicKey;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, MailboxKey, SenderKey};
use waystation_platform::time;
use waystation_security::address_digests::AddressDigests;
use waystation_security::limiter::{ConnectionLimiter, DigestKey};
use waystation_security::subject::Subject;
use waystation_wire::vauchi::handshake::Handshake;

use access_state::AccessState;
pub use ack_queue::{AckQueue, PendingAck, QueuedAck};
pub use chains::{CHUNKS, Chained};
pub use channel::{Channel, acknowledgment, frame, frame_as, handshake_ack, random_id};
pub use cursors::{DeliveryState, Found, QueuedMarks};
use elsewhere::Elsewhere;
pub use holder::{Holder, Holders, Location, Pulled};
pub use inline::{Inline, MAX_INLINE};
pub use mark_delay::ExpectedAck;
pub use origin::Origin;
pub use pending_marks::PendingMarks;
pub use pipeline::{Announcement, Outcome, Pipeline, Stored, Turn};
pub use recently_sent::DedupResult;
pub use registry::{Registry, SHARDS};
use unanswered::Unanswered;

/// Identity of the client, taken from its handshake.
#[derive(Debug, Clone)]
pub struct Identity {
    pub client_id: String,
    /// Name of its mailbox: the routing token if the handshake has one, else the `client_id`.
    pub routing_id: String,
    pub device_id: Option<String>,
    /// Public key whose possession the client proved. Its `client_id` is the hex of this key.
    pub key: Option<PublicKey>,
    pub address: IpAddr,
    /// The subject of the client's admission token, if the relay requires one.
    pub subject: Option<Subject>,
    /// Whether the client opted out of receipts: senders do not learn that it received their blobs.
    pub suppress_presence: bool,
    /// Whether the client itself fetches blobs that were moved to other relays.
    pub accept_hints: bool,
    /// Whether the client wants no deliveries.
    pub send_only: bool,
    /// Whether every recipient of the client's blobs is a key.
    pub to_keys: bool,
    /// Blobs that the client still has from an earlier connection, and that are therefore not sent again.
    pub held: Box<[BlobId]>,
    /// Whether large blobs are delivered in parts.
    pub wants_parts: bool,
    /// A blob that the client has partly received on an earlier connection, and the offset at which to resume it.
    pub resume: Option<(BlobId, u64)>,
}

impl Identity {
    /// Takes the identity from a verified handshake. Its ids are put into lower case, as those of recipients are.
    pub fn new(handshake: &Handshake<'_>, key: Option<PublicKey>, address: IpAddr) -> Self {
        Self {
            client_id: handshake.client_id.to_ascii_lowercase(),
            routing_id: handshake.routing_id().to_ascii_lowercase(),
            device_id: handshake.device_id.as_deref().map(str::to_ascii_lowercase),
            key,
            address,
            subject: None,
            suppress_presence: handshake.suppress_presence,
            accept_hints: handshake.accept_hints,
            send_only: handshake.send_only,
            to_keys: handshake.to_keys,
            held: handshake.held.as_slice().into(),
            wants_parts: handshake.parts && handshake.features.raw,
            resume: handshake.resume_id.as_ref().and_then(|id| id.parse().ok()).zip(handshake.resume_offset),
        }
    }

    pub fn origin(&self) -> Origin {
        Origin { address: self.address.into(), key: self.key, subject: self.subject.clone() }
    }

    /// Whether the mailbox is named by a routing token instead of the `client_id`.
    pub fn has_token(&self) -> bool {
        self.routing_id != self.client_id
    }
}

/// Acknowledgments per minute, and in one burst, for which a session may query all nodes. Only acknowledgments of
/// messages that the session is not known to have received need this; more of them wait.
const QUERIES: NonZeroU32 = NonZeroU32::new(3600).unwrap();

/// One of the two mailboxes of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MailboxKind {
    /// Mailbox of the routing id: blobs from other clients.
    Blobs,
    /// Mailbox of the device: messages from the client's other devices.
    Devices,
}

/// Receipts that the sender of an acknowledged message may get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipts {
    None,
    Delivered,
    /// `Delivered`, then `ReceivedByRecipient`.
    Received,
}

/// A connection whose handshake succeeded.
pub struct Session {
    /// Number of the session, unique on this node.
    pub number: u64,
    pub opened: Millis,
    pub who: Identity,
    /// Key of its mailbox for blobs.
    pub blobs: MailboxKey,
    /// Key of its device's mailbox.
    pub device: Option<MailboxKey>,
    /// Sender whose share of a mailbox is charged for the blobs that this session sends.
    pub sender: SenderKey,
    /// Client address, as the rate limits and quotas count it.
    pub address: AddressKey,
    /// Rate-limit key for its messages.
    pub bucket: DigestKey,
    /// Rate-limit key for its recovery proofs.
    pub recovery_bucket: DigestKey,
    /// Sends and receives its frames.
    pub channel: Channel,
    pub delivery: Mutex<DeliveryState>,
    /// Held while `Delivered` receipts are sent. An acknowledgment waits for it, so that a sender gets `Delivered`
    /// before `ReceivedByRecipient`.
    pub delivered: tokio::sync::Mutex<()>,
    /// Limits how often its acknowledgments may query all nodes.
    pub queries: ConnectionLimiter,
    /// Lists this node for the client's id, if the session has a routing token and no proof.
    pub listing: OnceLock<Listing>,
    /// Caches whether other nodes have sessions of the same mailbox.
    pub elsewhere: Arc<Elsewhere>,
    /// The attachments that the session has lately fetched, each with the store that had the last chunk.
    pub downloads: Mutex<Vec<(MailboxKey, Location)>>,
    /// The blobs that have not been answered yet. Lock this before `access`.
    unanswered: Mutex<Unanswered>,
    access: Mutex<AccessState>,
    decided: Notify,
    /// Monotonic time of the last message in either direction.
    active: AtomicU64,
}

impl Session {
    /// Creates a session whose access is not decided yet.
    pub fn new(number: u64, who: Identity, channel: Channel, addresses: &AddressDigests) -> Self {
        let address = AddressKey::from(who.address);
        let origin = who.origin();
        let (sender, bucket) = (origin.sender(addresses), origin.bucket(&who.routing_id));
        let recovery_bucket = if who.key.is_some() { bucket } else { DigestKey(sender.0) };
        Self {
            number,
            opened: time::now(),
            blobs: MailboxKey::blobs(&who.routing_id),
            device: who.device_id.as_ref().map(|device| MailboxKey::device(&who.client_id, device)),
            sender,
            who,
            address,
            bucket,
            recovery_bucket,
            channel,
            delivery: Mutex::default(),
            listing: OnceLock::new(),
            delivered: tokio::sync::Mutex::default(),
            queries: ConnectionLimiter::new(QUERIES),
            elsewhere: Arc::default(),
            downloads: Mutex::default(),
            unanswered: Mutex::default(),
            access: Mutex::default(),
            decided: Notify::new(),
            active: AtomicU64::new(time::monotonic().0),
        }
    }

    /// Returns the key of one of its mailboxes; `None` if it has no device.
    pub fn mailbox(&self, kind: MailboxKind) -> Option<MailboxKey> {
        match kind {
            MailboxKind::Blobs => Some(self.blobs),
            MailboxKind::Devices => self.device,
        }
    }

    /// Returns which of its two mailboxes this is.
    pub fn kind_of(&self, mailbox: &MailboxKey) -> MailboxKind {
        if self.device == Some(*mailbox) { MailboxKind::Devices } else { MailboxKind::Blobs }
    }

    pub fn reads(&self, mailbox: &MailboxKey) -> bool {
        self.blobs == *mailbox || self.device == Some(*mailbox)
    }

    /// Returns the receipts that the sender may get for an acknowledgment of this session. `received`: the recipient
    /// confirmed receipt (`ReceivedByRecipient`).
    pub fn receipts_for(&self, kind: MailboxKind, received: bool) -> Receipts {
        match kind {
            MailboxKind::Devices => Receipts::None,
            MailboxKind::Blobs if self.who.suppress_presence => Receipts::None,
            MailboxKind::Blobs if received => Receipts::Received,
            MailboxKind::Blobs => Receipts::Delivered,
        }
    }

    /// Records activity on the connection, for the idle timeout.
    pub fn touch(&self) {
        self.active.store(time::monotonic().0, Ordering::Relaxed);
    }

    pub fn idle(&self) -> std::time::Duration {
        time::monotonic().since(Millis(self.active.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
pub mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use waystation_runtime::outbox::Outbox;

    pub fn session(address: u8, token: Option<&str>, key: Option<u8>) -> Session {
        let handshake = Handshake { routing_token: token.map(Into::into), ..Handshake::plain("client", None) };
        let key = key.map(|byte| PublicKey([byte; 32]));
        let addresses = AddressDigests::default();
        addresses.set_key([1; 32]);
        Session::new(
            0,
            Identity::new(&handshake, key, Ipv4Addr::new(10, 0, 0, address).into()),
            Channel::plain(Outbox::new(100)),
            &addresses,
        )
    }

    #[test]
    fn a_client_is_identified_by_its_address_until_it_proves_a_key() {
        let stranger = session(1, None, None);
        assert_eq!(stranger.sender, session(1, Some("other"), None).sender);
        assert_ne!(stranger.sender, session(2, None, None).sender);
        assert_ne!(stranger.bucket, session(1, Some("other"), None).bucket);
        assert_ne!(stranger.bucket, session(2, None, None).bucket, "a stranger cannot use up another's rate");
        let proven = session(1, None, Some(1));
        assert_eq!(proven.sender, session(2, Some("other"), Some(1)).sender);
        assert_eq!(proven.bucket, session(2, Some("other"), Some(1)).bucket);
        assert_ne!(proven.sender, session(1, None, Some(2)).sender);
    }

    #[test]
    fn queries_of_other_nodes_for_a_session_have_a_rate_limit() {
        let session = session(1, None, None);
        let asked = (0..2 * QUERIES.get()).filter(|_| session.queries.check()).count();
        // The limiter releases more permits while the test runs.
        assert!((3600..4600).contains(&asked), "{asked}");
    }
}
