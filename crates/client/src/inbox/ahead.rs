//! The replies that the keeper has read and the caller has not taken. It does no I/O.

use std::collections::VecDeque;

use bytes::Bytes;

use waystation_wire::vauchi::reply::Reply;

/// The keeper reads no further than this, which is more than a mailbox holds at one node by default.
const MAX_BYTES: usize = 64_000_000;

/// Each reply counts this much beyond its data, which also bounds the number of replies.
const ENTRY_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Ahead {
    replies: VecDeque<Reply>,
    bytes: usize,
}

impl Ahead {
    /// Keeps a reply if it matters to the caller, and returns the bytes that it counts for.
    pub(super) fn push(&mut self, mut reply: Reply) -> usize {
        match &mut reply {
            // A slice would keep the socket's whole buffer alive.
            Reply::Delivery(delivery) => delivery.data = Bytes::copy_from_slice(&delivery.data),
            Reply::Pong(id) => *id = String::new(),
            Reply::CaughtUp { .. } => {}
            _ => return ENTRY_BYTES,
        }
        let bytes = size(&reply);
        self.bytes += bytes;
        self.replies.push_back(reply);
        bytes
    }

    pub(super) fn pop(&mut self) -> Option<Reply> {
        self.replies.pop_front().inspect(|reply| self.bytes -= size(reply))
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < MAX_BYTES
    }

    /// Whether a new connection would change nothing about how these replies are to be read.
    pub(super) fn has_only_pongs(&self) -> bool {
        self.replies.iter().all(|reply| matches!(reply, Reply::Pong(_)))
    }

    pub(super) fn count_backlog_ends(&self) -> usize {
        self.replies.iter().filter(|reply| matches!(reply, Reply::CaughtUp { .. })).count()
    }
}

fn size(reply: &Reply) -> usize {
    ENTRY_BYTES + if let Reply::Delivery(delivery) = reply { delivery.data.len() } else { 0 }
}
