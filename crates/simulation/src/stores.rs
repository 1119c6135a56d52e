//! Looks into the stores, past their nodes, and checks what they hold.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use waystation::domain::clock::Millis;
use waystation::domain::mailbox::{self, MailboxKey, Usage};
use waystation_store::volume::Volume;
use waystation_store::{MAX_PAGE_BLOB_BYTES, MAX_PAGE_BLOBS, Mailboxes, Moment, PageLimit, StoredBlob};

use crate::history::{self, Message};
use crate::machine;
use crate::node::Node;
use crate::promises::RECOVERY;
use crate::trace::{self, About};
use crate::troubles::Trouble;
use crate::world::{Session, World};

const INTERVAL: Duration = Duration::from_secs(2);

/// How long a connected recipient may have to wait for a blob whose store is within reach.
const DELIVERY_TIME: Duration = RECOVERY;

/// How long a node that was declared dead holds old mail back, because it may have missed purges.
const REJOIN_TIME: Duration = Duration::from_secs(60);

impl World {
    /// The numbers of the messages on a volume.
    pub fn messages_on(&self, volume: &Volume) -> Vec<usize> {
        let blobs = self.users.iter().flat_map(|user| blobs_on(volume, MailboxKey::blobs(&user.id)));
        blobs.filter_map(|blob| history::number_in(&blob.body)).collect()
    }

    /// The attachments of which a node has blobs. Each has its owner, and a text with its name and these blobs' ranks.
    pub fn attachments_on(&self, node: &Node) -> BTreeSet<(usize, String)> {
        let describe = |(owner, id): &(usize, [u8; 32])| {
            let attachment = MailboxKey::attachment(&self.users[*owner].key.public_key().0, id);
            let ranks = Vec::from_iter(blobs_on(&node.volume(), attachment).iter().map(|blob| blob.position.rank));
            (!ranks.is_empty()).then(|| (*owner, format!("{} of u{owner}, ranks {ranks:?}", hex::encode(&id[..3]))))
        };
        self.history.borrow().attachments.iter().filter_map(describe).collect()
    }

    /// Each stored message with its node.
    pub fn stored_messages(&self) -> impl Iterator<Item = (usize, &Rc<Node>)> {
        self.nodes.iter().flat_map(|node| self.messages_on(&node.volume()).into_iter().map(move |it| (it, node)))
    }

    /// Checks the stores for as long as the run lasts.
    pub async fn watch_stores(self: Rc<Self>) {
        let mut arrivals = vec![BTreeMap::<usize, Duration>::new(); self.nodes.len()];
        let mut attachments = vec![BTreeSet::new(); self.nodes.len()];
        loop {
            tokio::time::sleep(INTERVAL).await;
            for (node, known) in self.nodes.iter().zip(&mut attachments) {
                let earlier = std::mem::replace(known, self.attachments_on(node));
                for change @ (owner, parts) in known.symmetric_difference(&earlier) {
                    let has = if known.contains(change) { "now has" } else { "no longer has" };
                    trace::note(About::User(*owner), format_args!("{} {has} {parts}", node.name()));
                }
            }
            for (node, known) in self.nodes.iter().zip(&mut arrivals) {
                let since = |number: usize| (number, known.get(&number).copied().unwrap_or_else(trace::now));
                let present: BTreeMap<_, _> = self.messages_on(&node.volume()).into_iter().map(since).collect();
                for number in present.keys().filter(|number| !known.contains_key(*number)) {
                    let message = &mut self.history.borrow_mut().messages[*number];
                    if self.is_abroad(message, node) {
                        message.offloaded.get_or_insert_with(trace::now);
                    }
                    trace::note(
                        About::Message(*number),
                        format_args!("m{number} is now in the store of {}", node.name()),
                    );
                }
                for number in known.keys().filter(|number| !present.contains_key(*number)) {
                    trace::note(
                        About::Message(*number),
                        format_args!("m{number} has left the store of {}", node.name()),
                    );
                }
                *known = present;
                self.check_room(node, known.keys().copied());
                known.iter().for_each(|(number, since)| self.check_waiting(node.number, *number, *since));
            }
        }
    }

    /// Whether a node is in another region than the one that has stored a message.
    pub fn is_abroad(&self, message: &Message, node: &Node) -> bool {
        message.stored.is_some_and(|stored| self.nodes[stored.node].region != node.region)
    }

    /// Notes the time if a store is more than two fifths full.
    pub fn note_fill(&self, node: &Node) {
        if usage(node).bytes > node.store_bytes * 2 / 5 {
            self.last_filled[node.number].set(trace::now());
        }
    }

    /// No store passes a limit, unless an evacuation has needed the room.
    fn check_room(&self, node: &Node, messages: impl Iterator<Item = usize>) {
        let (history, used, name) = (self.history.borrow(), usage(node).bytes, node.name());
        self.note_fill(node);
        if history.has_evacuated {
            return;
        }
        if used > node.store_bytes {
            self.fail([], format_args!("a store passes its limit ({name}, {used} bytes)"));
        }
        let (mut mailboxes, mut shares) = (BTreeMap::new(), BTreeMap::new());
        let limit = self.plan.mailbox_bytes.unwrap_or(u64::MAX);
        for number in messages {
            let message = &history.messages[number];
            let add = |sum: &mut u64| {
                *sum += mailbox::charge(message.bytes);
                *sum
            };
            if node.is_in_memory {
                self.fail_message(number, "a message has moved from a disk into memory");
            } else if add(mailboxes.entry(message.to).or_default()) > limit {
                self.fail_message(number, format_args!("a mailbox passes its limit ({name})"));
            } else if add(shares.entry((message.to, message.from)).or_default()) > limit / 2 {
                self.fail_message(number, format_args!("a sender passes its share of a mailbox ({name})"));
            }
        }
    }

    /// A blob reaches its connected recipient in time, whatever has happened to the nodes that do not have it.
    fn check_waiting(&self, holder: usize, number: usize, since: Duration) {
        let history = self.history.borrow();
        let message = &history.messages[number];
        let Some(session) = &*self.users[message.to].session.borrow() else { return };
        let is_within_reach = || match self.nodes[holder].region == self.nodes[session.node].region {
            true => !self.troubles.borrow().recent(DELIVERY_TIME).any(|it| it.parts(holder, session.node)),
            // The link may lead through any node of the other region.
            false => self.is_calm(),
        };
        if since.max(session.opened) + DELIVERY_TIME < trace::now()
            && !session.delivered.contains_key(&number)
            && !history.may_be_gone(message)
            && is_within_reach()
            && !self.may_await_others(session.node)
            && !self.is_paced_by_slow_store(message.to, session)
        {
            let holder = self.name(holder);
            self.fail_message(number, format_args!("a connected recipient waits for a blob within reach ({holder})"));
        }
    }

    /// Whether a user keeps getting a backlog of which a slow store has a part. The order is promised as long as that
    /// store answers, so each page takes its time.
    fn is_paced_by_slow_store(&self, user: usize, session: &Session) -> bool {
        let is_slow =
            |node: &Node| self.troubles.borrow().recent(DELIVERY_TIME).any(|it| it == Trouble::Slow(node.number));
        let has_part = |node: &Node| !blobs_on(&node.volume(), MailboxKey::blobs(&self.users[user].id)).is_empty();
        session.delivered.values().any(|at| *at + DELIVERY_TIME >= trace::now())
            && self.nodes.iter().any(|node| is_slow(node) && has_part(node))
    }

    /// Whether a node may have learnt that it was declared dead, and has reached no neighbour since.
    fn may_await_others(&self, node: usize) -> bool {
        let troubles = self.troubles.borrow();
        let was_silent = |it| it == Trouble::Paused(node) || matches!(it, Trouble::Cut(a, b) if a == node || b == node);
        let is_apart = |other: &Rc<Node>| troubles.recent(DELIVERY_TIME).any(|it| it.parts(node, other.number));
        troubles.ended(REJOIN_TIME + DELIVERY_TIME).any(was_silent) && self.neighbours(node).all(is_apart)
    }

    /// A message that is still stored although its acknowledgment or its purge was confirmed.
    pub fn undeleted_message(&self) -> Option<usize> {
        let history = self.history.borrow();
        self.stored_messages().map(|(number, _)| number).find(|number| {
            let message = &history.messages[*number];
            let mut deletions = message.confirmed.into_iter().chain(history.purged(message));
            deletions.any(|deleted| !history.may_forget(message, deleted.time))
        })
    }
}

/// No run puts more into one mailbox than fits into a page.
fn blobs_on(volume: &Volume, mailbox: MailboxKey) -> Vec<StoredBlob> {
    let limit = PageLimit { blobs: MAX_PAGE_BLOBS, bytes: MAX_PAGE_BLOB_BYTES };
    let at = Moment { now: machine::wall_clock(), horizon: Millis(0) };
    let page = volume.mailboxes.page(mailbox, None, limit, at).now_or_never().and_then(Result::ok);
    page.unwrap_or_default().blobs
}

pub fn usage(node: &Node) -> Usage {
    node.volume().mailboxes.usage().now_or_never().and_then(Result::ok).unwrap_or_default()
}
