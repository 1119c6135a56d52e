//! Checks each thing that a client is told against the manual's promises.

use std::time::Duration;

use crate::history::{self, Answer, History, Message};
use crate::trace::{self, About};
use crate::troubles::Trouble;
use crate::world::{Session, World};

/// How long after the end of a fault the relay may still act as if it lasted.
pub const RECOVERY: Duration = Duration::from_secs(20);

impl World {
    /// A user's session has got a blob. Returns its number, if it is a message for that user.
    pub fn check_delivery(&self, user: usize, session: &Session, contents: &[u8]) -> Option<usize> {
        let history = self.history.borrow();
        let known = history::number_in(contents).and_then(|number| Some((number, history.messages.get(number)?)));
        let Some((number, message)) = known.filter(|(number, it)| contents == history::contents(*number, it.bytes))
        else {
            self.fail([About::User(user)], format_args!("a blob arrives that nobody has sent (u{user})"));
            return None;
        };
        if message.to != user {
            self.fail([About::Message(number), About::User(user)], format_args!("a stranger reads mail (m{number})"));
            return None;
        }
        if message.delivered.is_none() {
            self.check_order(&history, number, message);
        }
        let is_before = |deleted: &Answer| deleted.time < session.opened && !history.may_forget(message, deleted.time);
        if history.purged(message).filter(is_before).is_some_and(|purge| self.could_ask(session.node, purge.node)) {
            self.fail_message(number, "a purged message is delivered");
        }
        if message.confirmed.filter(is_before).is_some_and(|ack| !self.has_overtaken(number, message, ack))
            && self.is_calm()
        {
            self.fail_message(number, "an acknowledged message is delivered again");
        }
        Some(number)
    }

    /// Whether a blob was on its way to another region when it was acknowledged, which that region soon hears.
    fn has_overtaken(&self, number: usize, message: &Message, ack: Answer) -> bool {
        message.offloaded.is_none_or(|seen| seen + Duration::from_secs(1) >= ack.time)
            && trace::now() < ack.time + RECOVERY
            && self.stored_messages().any(|(it, holder)| it == number && self.is_abroad(message, holder))
    }

    /// The blobs of one connection to one mailbox arrive in order while all stores can be reached.
    fn check_order(&self, history: &History, number: usize, message: &Message) {
        let is_plain = |message: &Message| !message.is_repeated && !message.has_returned;
        let is_outage = |trouble: Trouble| !matches!(trouble, Trouble::Replaced(_));
        for (later, other) in history.messages.iter().enumerate().skip(number + 1) {
            if (other.connection, other.to) == (message.connection, message.to)
                && is_plain(message)
                && !message.is_untraced
                && is_plain(other)
                && other.delivered.is_some_and(|at| !self.troubles.borrow().before(at, RECOVERY).any(is_outage))
            {
                let about = [About::Message(number), About::Message(later), About::User(message.to)];
                return self.fail(about, format_args!("messages arrive out of order (m{number} after m{later})"));
            }
        }
    }

    /// A session was told that it has everything which was stored before it `asked`.
    pub fn check_backlog(&self, user: usize, session: &Session, asked: Duration) {
        let history = self.history.borrow();
        let is_due = |message: &Message| {
            message.to == user && message.stored.is_some_and(|it| it.time < asked) && !history.may_be_gone(message)
        };
        let mut messages = history.messages.iter().enumerate().filter(|_| !history.lacks_witness);
        if let Some((number, message)) = messages.find(|(at, it)| is_due(it) && !session.delivered.contains_key(at)) {
            let what = if message.lost_with.is_some() { "a lost message" } else { "a stored message" };
            self.fail_message(number, format_args!("a backlog is called complete without {what}"));
        }
    }

    /// A node has said that it has stored a blob that follows `last` in a chain.
    pub fn check_chain(&self, number: usize, last: usize) {
        let history = self.history.borrow();
        let Message { from, to, stored, .. } = history.messages[last];
        // A sender whom the recipient refuses is told `Stored` whatever has come before.
        if stored.is_none() && !history.refusals.contains(&(to, from)) {
            self.fail_message(number, "a blob is stored behind a refused one of its chain");
        }
    }

    /// A node has said that it is full. It may only if it cannot move blobs to a neighbour.
    pub fn check_full(&self, node: usize, number: usize) {
        let has_room = |other: usize| {
            // Moves may have filled it since the last look into the stores.
            self.note_fill(&self.nodes[other]);
            let is_empty = self.last_filled[other].get() + RECOVERY < trace::now();
            is_empty && !self.troubles.borrow().recent(RECOVERY).any(|trouble| trouble.parts(node, other))
        };
        // Small mailboxes may be full at the neighbour.
        let mut neighbours = self.neighbours(node).filter(|it| !it.is_in_memory && self.plan.mailbox_bytes.is_none());
        if let Some(other) = neighbours.find(|other| has_room(other.number)) {
            let (node, other) = (self.name(node), other.name());
            self.fail_message(number, format_args!("a node is full beside one with room ({node}, {other})"));
        }
    }

    /// Whether a node has lately been able to get an answer from another, however slowly.
    fn could_ask(&self, node: usize, other: usize) -> bool {
        if self.nodes[node].region != self.nodes[other].region {
            return self.is_calm();
        }
        let is_away = |trouble: Trouble| trouble.is_of(other) && trouble != Trouble::Slow(other) && node != other;
        !self.troubles.borrow().recent(RECOVERY).any(|trouble| is_away(trouble) || trouble.is_between(node, other))
    }

    pub fn is_calm(&self) -> bool {
        self.troubles.borrow().recent(RECOVERY).next().is_none()
    }
}
