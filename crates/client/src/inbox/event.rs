//! What an inbox reports to a caller who wants finer control, and whose messages it takes.

#[cfg(doc)]
use super::Inbox;
use crate::message::Message;
use crate::reasons::Reason;
use crate::requests::Answer;
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::BlobId;
use waystation_wire::blob::{Chunk, Unreadable};

/// Something that the caller of [`Inbox::next_event`] has to deal with.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A message has arrived. It is delivered again until it is passed to [`Inbox::acknowledge`].
    Message(Message),
    /// A part of a message has arrived, or its withdrawal. The caller either saves it and calls [`Inbox::delete`], or
    /// passes it to [`Inbox::assemble`].
    Chunk(BlobId, ClientId, Chunk),
    /// The relay has processed all acknowledgments so far.
    Confirmed,
    /// A blob cannot be decrypted. It stays at the relay unless it is passed to [`Inbox::pass_over`] or
    /// [`Inbox::delete`].
    Unreadable(BlobId, Unreadable),
    /// A blob is from a sender who is not wanted. It stays at the relay unless it is passed to [`Inbox::delete`].
    /// If it points to an attachment, its message comes with it.
    Unwanted(BlobId, ClientId, Option<Message>),
    /// A request that was passed to [`Inbox::ask`] has ended.
    Answer(Answer),
    /// A chunk stays at the relay for now, because incomplete messages have used up their memory.
    NoRoom,
    /// Everything that was waiting when the connection opened has been delivered.
    CaughtUp {
        /// The relay's reason why some messages may be missing.
        gap: Option<Reason>,
    },
}

/// What one sender may have in a mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// The size of all its blobs.
    pub bytes: usize,
    /// The number of its blobs.
    pub blobs: usize,
}

/// The senders whose messages an inbox takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// All but these.
    AllBut(Vec<ClientId>),
    /// Only these.
    Only(Vec<ClientId>),
    /// None. The relay then delivers nothing, and only answers requests.
    Nobody,
}

impl Wanted {
    pub(super) fn includes(&self, from: ClientId) -> bool {
        match self {
            Self::AllBut(senders) => !senders.contains(&from),
            Self::Only(senders) => senders.contains(&from),
            Self::Nobody => false,
        }
    }
}
