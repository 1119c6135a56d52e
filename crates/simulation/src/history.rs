//! What clients have sent, and what they were told. It says nothing about how the relay works.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::trace;

/// An answer that a node has given.
#[derive(Debug, Clone, Copy)]
pub struct Answer {
    pub time: Duration,
    pub node: usize,
}

#[derive(Default)]
pub struct Message {
    pub from: usize,
    pub to: usize,
    pub bytes: usize,
    /// The number of the connection on which it was first sent, and when that was.
    pub connection: usize,
    pub sent: Duration,
    /// Whether it was sent again, so that two stores may have it.
    pub is_repeated: bool,
    pub stored: Option<Answer>,
    /// When it first reached its recipient.
    pub delivered: Option<Duration>,
    pub is_acknowledged: bool,
    /// The first confirmation of an acknowledgment.
    pub confirmed: Option<Answer>,
    /// The node whose disk was lost with the message.
    pub lost_with: Option<usize>,
    /// Whether the operator knows that it is lost.
    pub is_given_up: bool,
    /// Whether a backup or an old disk has brought it back.
    pub has_returned: bool,
    /// When it was first seen in another region than the one that has stored it.
    pub offloaded: Option<Duration>,
    /// Whether the region that has offloaded it has lost a disk since, which may have had the only record of that.
    pub is_untraced: bool,
}

/// A purge or an erasure.
pub struct Purge {
    pub mailbox: usize,
    pub asked: Duration,
    /// When the relay has said that it is done or has failed. Without an answer, it may take effect at any time.
    pub answered: Option<Duration>,
    /// The node that has said that it is done.
    pub done_by: Option<usize>,
    pub erases: bool,
}

#[derive(Default)]
pub struct History {
    pub messages: Vec<Message>,
    pub purges: Vec<Purge>,
    /// The owner and the id of each attachment.
    pub attachments: Vec<(usize, [u8; 32])>,
    /// Each recipient with a sender that it has tried to refuse.
    pub refusals: BTreeSet<(usize, usize)>,
    pub connections: usize,
    /// When a disk was last lost or replaced by an older one.
    pub last_loss: Option<Duration>,
    pub has_evacuated: bool,
    /// Whether a node was replaced, or has returned after leaving without blobs, while no neighbour could see that.
    pub lacks_witness: bool,
    /// The most by which a purge may miss its moment.
    pub purge_error: Duration,
}

impl History {
    pub fn begin_purge(&mut self, mailbox: usize, erases: bool) -> usize {
        self.purges.push(Purge { mailbox, asked: trace::now(), answered: None, done_by: None, erases });
        self.purges.len() - 1
    }

    pub fn end_purge(&mut self, purge: usize, done_by: Option<usize>) {
        (self.purges[purge].answered, self.purges[purge].done_by) = (Some(trace::now()), done_by);
    }

    /// Whether the relay may have deleted a message with good reason.
    pub fn may_be_gone(&self, message: &Message) -> bool {
        let may_cover = |purge: &Purge| purge.answered.is_none_or(|end| message.sent <= end + self.purge_error);
        message.is_acknowledged
            || message.is_given_up
            || self.refusals.contains(&(message.to, message.from))
            || self.purges.iter().any(|purge| purge.mailbox == message.to && may_cover(purge))
    }

    /// The first confirmation of a purge that surely covers a message.
    pub fn purged(&self, message: &Message) -> Option<Answer> {
        self.purges
            .iter()
            .filter(|purge| self.covers(purge, message))
            .find_map(|purge| Some(Answer { time: purge.answered?, node: purge.done_by? }))
    }

    pub fn covers(&self, purge: &Purge, message: &Message) -> bool {
        let is_older = message.stored.is_some_and(|stored| stored.time + self.purge_error < purge.asked);
        purge.mailbox == message.to && is_older && !message.is_repeated
    }

    /// Whether a deletion that was confirmed at this time may be forgotten, because a disk with its record has gone.
    pub fn may_forget(&self, message: &Message, deleted: Duration) -> bool {
        message.is_repeated || message.has_returned || self.last_loss.is_some_and(|loss| loss >= deleted)
    }
}

/// The contents of a message, from which its number can be read.
pub fn contents(number: usize, bytes: usize) -> Vec<u8> {
    (number as u32).to_be_bytes().repeat(bytes / 4)
}

pub fn number_in(contents: &[u8]) -> Option<usize> {
    Some(u32::from_be_bytes(*contents.first_chunk()?) as usize)
}
