//! End-to-end encrypted messages and files, through the mailboxes of a Waystation relay.
//!
//! An [`Identity`] is a key pair, and its [`ClientId`] is the address to which others write. A [`Client`] sends to any
//! ids, and its [`Inbox`] yields each message until you acknowledge it. Both reconnect and change nodes by themselves.
//! They use the same formats as the JavaScript library and the commands `send` and `receive`.
//!
//! This is the example `hello`, which needs a node on this machine:
//!
#![doc = concat!("```no_run\n", include_str!("../examples/hello.rs"), "```")]
//!
//! The client keeps no message on disk. One is safe once its send has succeeded, so keep it in your own database
//! until then. It may arrive twice, and then has the same sender and id. The module [`advanced`] is for programs that
//! filter senders, save large messages as they come, or keep an upload's progress in their own database.

// | file | content |
// |---|---|
// | `client`, `options`, `observer` | the entry to everything else, its settings, and what it reports |
// | `url`, `mailbox_url` | the address of a relay, and that address with a Noise key |
// | `socket`, `arrivals` | opens a WebSocket, with TLS if necessary; notes when bytes have last arrived |
// | `connection` | writes and reads the frames of the mailbox protocol |
// | `session`, `heartbeat` | proves that the client has its key; notices when a node stops answering |
// | `tokens` | asks the application for tokens, and renews them |
// | `dialer` | picks a node, and decides when to try again and when to give up |
// | `outbox`, `source`, `expiry` | sends messages; reads their contents; the end of a lifetime |
// | `inbox`, `message`, `assembly`, `parts` | receive messages, which consist of blobs, which may arrive in parts |
// | `order` | holds a message back while an earlier one of its sender may still come |
// | `acknowledgments` | asks the relay to delete handled blobs, again after a reconnect if necessary |
// | `requests` | refuses senders, over the connection on which a client receives |
// | `files`, `download`, `disk` | send and fetch one attachment, and keep on disk what lets another process go on |
// | `transfers`, `pipeline`, `window` | the requests about attachments, and their connection |
// | `error`, `reasons` | why something fails, and what the relay's refusals mean |
//
// The hidden modules are shared with the load generator and the demo, and may change in any release.

mod acknowledgments;
mod arrivals;
mod assembly;
mod client;
#[doc(hidden)]
pub mod connection;
mod dialer;
mod disk;
mod download;
#[doc(hidden)]
pub mod error;
mod expiry;
mod files;
mod heartbeat;
mod inbox;
#[doc(hidden)]
pub mod mailbox_url;
mod message;
mod observer;
mod options;
mod order;
mod outbox;
mod parts;
mod pipeline;
mod reasons;
mod requests;
mod session;
#[doc(hidden)]
pub mod socket;
mod source;
mod tickets;
mod tokens;
mod transfers;
#[doc(hidden)]
pub mod url;
mod window;

pub use client::Client;
pub use download::Download;
#[doc(inline)]
pub use error::{Error, Refusal};
pub use files::OutgoingFile;
pub use inbox::Inbox;
pub use message::Message;
pub use observer::Observer;
pub use options::Options;
pub use outbox::{Outcome, Outgoing, Sending};
pub use reasons::Reason;
#[doc(inline)]
pub use waystation_crypto::identity::{ClientId, Identity, KeyError};
#[doc(inline)]
pub use waystation_wire::attachment::{AttachmentId, Pointer};
#[doc(inline)]
pub use waystation_wire::blob::{IdError, MessageId};

/// Finer control than most applications need. The commands `send` and `receive` use all of it.
pub mod advanced {
    pub use crate::assembly::Incomplete;
    pub use crate::download::Partial;
    pub use crate::files::{Checkpoint, FileUpload, Progress};
    pub use crate::inbox::{Capacity, Event, Wanted};
    pub use crate::outbox::MAX_RECIPIENTS;
    pub use crate::requests::{Answer, Request};
    pub use crate::source::Source;
    pub use crate::transfers::{Transfers, Turn};
    #[doc(inline)]
    pub use waystation_domain::{clock::Millis, mailbox::BlobId};
    #[doc(inline)]
    pub use waystation_wire::blob::{Chunk, Kind, MAX_MESSAGE_BYTES, Unreadable};
    #[doc(inline)]
    pub use waystation_wire::vauchi::extensions::RefusedSender;
}
