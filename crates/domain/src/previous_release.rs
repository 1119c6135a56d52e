//! What release 0.5.0 reads on the wire, to tell its equals from still older releases. This version writes these values
//! and never reads them, so they can all go once [`OLDEST`](crate::release::OLDEST) is later than 0.5.0.

/// Keys in gossip, which are set to `1` ahead of all others. Without them, 0.5.0 sends frames that no longer exist.
pub const GOSSIP_FLAGS: [&str; 10] = [
    "heartbeats",
    "index",
    "rows",
    "admin",
    "bindings",
    "live-mail",
    "vault-ranks",
    "reserves-memory",
    "refuses-senders",
    "compares-rows",
];

/// The message number of a gossip payload in one part. Until 0.5.0 has seen it, that release sends a long payload in two
/// halves, which need IP fragments and a large receive buffer.
pub const GOSSIP_MESSAGE_NUMBER: [u8; 4] = *b"many";

/// A word in the gossip key `turn.link`, without which 0.5.0 hands no TURN client over.
pub const TURN_LINK_KINDS: &str = "kinds=2";

/// `Hello::revision`, without which a region of 0.5.0 copies no rows.
pub const FEDERATION_REVISION: u32 = 1;

/// `RowsCompared::knows_purges`, without which a region of 0.5.0 resends all purges and fetches nothing.
pub const KNOWS_PURGES: bool = true;

/// `PullPage::orders_receipts`, without which 0.5.0 waits for the reply to each delivery mark.
pub const ORDERS_RECEIPTS: bool = true;

/// `Done::yes` in the reply with a node's time, without which 0.5.0 converts the times of purges in another way.
pub const CONVERTS_PURGES: bool = true;

/// `MailInterest::once` between nodes, without which 0.5.0 keeps the subscription beside that in the index.
pub const INTEREST_ONCE: bool = true;

/// `MailInterest::takes_blobs`, without which a region of 0.5.0 sends no blob along with its announcement.
pub const TAKES_BLOBS: bool = true;
