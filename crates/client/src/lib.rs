//! The client's side of a relay's protocols, for the commands, the load generator and the demo. No node uses this
//! crate.
//!
//! | file | content |
//! |---|---|
//! | [`url`], [`mailbox_url`] | the address of a relay, and that address with a Noise key |
//! | [`socket`] | opens a WebSocket, with TLS and a token if necessary |
//! | `arrivals` | notes when bytes have last arrived |
//! | `connection` | writes and reads the frames of the mailbox protocol |
//! | `session` | proves that the client has its key, and notices when a node stops answering |
//! | [`dialer`] | picks a node, and decides when to try again and when to give up |
//! | [`outbox`], `upload` | send messages, and choose the next chunk |
//! | `stores` | tells apart the stores that a message's chunks go to |
//! | [`inbox`], [`assembly`], `parts` | receive messages, which consist of blobs, which may arrive in parts |
//! | `order` | holds a message back while an earlier one of its sender may still come |
//! | [`transfers`], `pipeline`, `window` | upload and download attachments, over a connection of their own |
//! | [`requests`] | replies, and refusals of senders, over the connection on which a client receives |
//! | `acknowledgments` | asks the relay to delete handled blobs, again after a reconnect if necessary |
//! | [`error`], [`reasons`] | why a connection fails, and what the relay's refusals mean |

mod acknowledgments;
mod arrivals;
pub mod assembly;
pub mod connection;
pub mod dialer;
pub mod error;
pub mod inbox;
pub mod mailbox_url;
mod order;
pub mod outbox;
mod parts;
mod pipeline;
pub mod reasons;
pub mod requests;
mod session;
pub mod socket;
mod stores;
pub mod transfers;
mod upload;
pub mod url;
mod window;

/// Shows the user how sending or receiving is going.
pub trait Observer: Send + Sync {
    /// Reports that `done` of `total` bytes of a message have been transferred. A stream has no total.
    fn progress(&self, done: u64, total: Option<u64>);

    /// Reports an obstacle that the client is trying to get past. The text is safe for a terminal.
    fn warn(&self, text: &str);
}
