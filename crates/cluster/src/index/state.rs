//! The rules of the index. They do no input or output: the time and the links are arguments.
//!
//! A look-up leaves a node out only if all of these hold, each for the view of the node that asks:
//! - the key's owner has that view, has a table of the node without a gap, and the key is not in it;
//! - the node has told the owner, and the node that asks, that it is settled;
//! - the node has confirmed the last update with which the asking one took back its own claim to be settled.
//!
//! The last rule makes look-ups symmetric while claims are out of date: a node that may leave this one out by mistake
//! is in this one's result, and gets what this one sends after the update that corrects it.

use std::sync::Arc;
use std::time::Duration;

use super::members::Members;
use super::outgoing::{Health, Outgoing};
use super::own::{OwnEntries, SHARDS};
use super::tables::Tables;
use super::topic::{Entry, Topics};
use crate::proto::{IndexReply, IndexUpdate, frame::Body};
use crate::view::{Member, View};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;

/// Time after which a node that owes a reply is late.
pub const TIMEOUT: Duration = Duration::from_millis(500);

/// Entries after which an update is sent, or a step of a handover ends: 32 KiB on the wire.
pub const PAGE: usize = 4096;

/// Most look-ups that wait for one node. With more it counts as late.
pub const MAX_WAITING: usize = 1 << 16;

/// The monotonic time, and a function that queues a frame for a node or returns false.
pub struct Io<'a> {
    pub now: Millis,
    pub send: &'a mut dyn FnMut(&NodeRun, Body) -> bool,
}

/// The result of a look-up: the nodes that may have data or sessions for the key.
#[derive(Debug, Default)]
pub struct Candidates {
    /// The other nodes that may have something of the key.
    pub nodes: Vec<NodeRun>,
    /// The nodes that answer, and have yet to confirm that this node is not settled.
    pub uninformed: Vec<NodeRun>,
}

/// A look-up that has ended, with the positions of the members that the owner has named; `None` stands for all.
type Ended<W> = (W, Topics, Option<Vec<u32>>);

/// One node's part of the index. Call [`State::finish`] after each event.
pub struct State<W> {
    members: Members,
    own: OwnEntries,
    tables: Tables,
    /// By the positions of the members; `None` for this node, and for nodes without an index.
    outgoing: Vec<Option<Outgoing<W>>>,
    /// The topics of which `own` has all entries, or whose data has been handed over.
    ready: Topics,
    /// Whether the topics for which this node is settled may have changed.
    is_stale: bool,
    settled: Topics,
    /// The highest number of any update, so that no round repeats a number of an earlier one.
    last_number: u64,
    ended: Vec<Ended<W>>,
}

impl<W> State<W> {
    pub fn new(view: Arc<View>, io: &mut Io<'_>) -> Self {
        let mut this = Self {
            members: Members::new(view),
            own: OwnEntries::default(),
            tables: Tables::default(),
            outgoing: Vec::new(),
            ready: Topics::ON_EVERY_NODE.without(Topics::STORED),
            is_stale: true,
            settled: Topics::NONE,
            last_number: 0,
            ended: Vec::new(),
        };
        this.restart_all(io);
        this
    }

    pub fn view(&self) -> &Arc<View> {
        &self.members.view
    }

    pub fn own(&self) -> &OwnEntries {
        &self.own
    }

    /// Takes a new view. If it has other members or owners, all entries are handed over anew.
    pub fn follow(&mut self, view: Arc<View>, io: &mut Io<'_>) {
        let before = std::mem::replace(&mut self.members, Members::new(view));
        if before.digest != self.members.digest {
            self.restart_all(io);
        }
    }

    /// A link to or from a node is new, so updates or their replies may be lost.
    pub fn link_up(&mut self, node: &NodeRun, io: &mut Io<'_>) {
        if let Some(position) = self.position_of(node) {
            self.restart(position, node.clone(), io);
        }
    }

    /// Stops relying on what a node has said, and has it say all again.
    pub fn forget(&mut self, node: &NodeRun, io: &mut Io<'_>) {
        if let Some(number) = self.tables.remove(node) {
            // If the link is down, the next one restarts the node's round.
            (io.send)(node, Body::IndexReply(IndexReply { number, lost: true, ..IndexReply::default() }));
        }
    }

    /// This process was paused, and other nodes may have gone on without it.
    pub fn forget_all(&mut self, io: &mut Io<'_>) {
        self.tables.nodes().iter().for_each(|node| self.forget(node, io));
    }

    pub fn is_ready(&self, topics: Topics) -> bool {
        self.ready.contains(topics)
    }

    pub fn set_ready(&mut self, topics: Topics, is_ready: bool) {
        self.ready = if is_ready { self.ready.with(topics) } else { self.ready.without(topics) };
        self.is_stale = true;
    }

    /// Changes the value of an own entry. The owner is told with the next update, or at once if `is_urgent`.
    pub fn update(&mut self, entry: Entry, change: impl FnOnce(u64) -> u64, is_urgent: bool, io: &mut Io<'_>) {
        if !self.own.update(entry, change) {
            return;
        }
        let owner = self.members.owner(entry.placement());
        if let Some(to) = self.outgoing[owner].as_mut().filter(|to| to.health != Health::Down) {
            to.changed.push(entry);
            if is_urgent || to.changed.len() >= PAGE {
                self.send(owner, IndexUpdate::default(), io);
            }
        }
    }

    /// Begins a look-up. The owner has this node's earlier changes of the key before it answers.
    pub fn look_up(&mut self, topics: Topics, key: KeyHash, waiter: W, io: &mut Io<'_>) {
        self.look_up_both(key, (topics, waiter), None, io);
    }

    /// Begins one look-up of a key, or two look-ups in a single request.
    pub fn look_up_both(&mut self, key: KeyHash, first: (Topics, W), second: Option<(Topics, W)>, io: &mut Io<'_>) {
        let owner = self.members.owner(first.0.entries(key).next().map_or(key, Entry::placement));
        let second_topics = second.as_ref().map_or(0, |(topics, _)| topics.0.into());
        let question = IndexUpdate { key: key.0, topics: first.0.0.into(), second_topics, ..IndexUpdate::default() };
        let look_ups = std::iter::once(first).chain(second);
        let Some(to) = &mut self.outgoing[owner] else {
            for (topics, waiter) in look_ups {
                self.ended.push((waiter, topics, Some(self.listed(topics, key))));
            }
            return;
        };
        if to.health == Health::Up && to.waiting.len() < MAX_WAITING {
            to.waiting.extend(look_ups.map(|(topics, waiter)| (to.sent + 1, topics, waiter)));
            return self.send(owner, question, io);
        }
        let is_down = to.health == Health::Down;
        let has_changes = !to.changed.is_empty();
        if !is_down {
            self.give_up(owner, Health::Late);
        }
        if has_changes {
            self.send(owner, IndexUpdate::default(), io);
        }
        self.ended.extend(look_ups.map(|(topics, waiter)| (waiter, topics, None)));
    }

    /// Sends the changes that wait. Each node that owes a reply gets a waiter, which ends with that reply, or when the
    /// node is given up.
    pub fn flush(&mut self, mut waiter: impl FnMut() -> W, io: &mut Io<'_>) {
        for position in 0..self.outgoing.len() {
            if self.outgoing[position].as_ref().is_some_and(|to| !to.changed.is_empty()) {
                self.send(position, IndexUpdate::default(), io);
            }
            let is_awaited = |to: &&mut Outgoing<W>| to.health == Health::Up && to.sent > to.confirmed;
            if let Some(to) = self.outgoing[position].as_mut().filter(is_awaited) {
                to.waiting.push_back((to.sent, Topics::NONE, waiter()));
            }
        }
    }

    /// The topics for which this node is settled.
    pub fn settled(&self) -> Topics {
        self.settled
    }

    pub fn handle_update(&mut self, from: &NodeRun, update: &IndexUpdate, io: &mut Io<'_>) {
        let mut reply = IndexReply { number: update.number, ..IndexReply::default() };
        if update.number == 0 || !self.tables.apply(from, update) {
            self.forget(from, io);
            reply.lost = true;
        } else if update.topics != 0 && update.view == self.members.digest {
            let listed = |topics| self.listed(Topics(topics as u16), KeyHash(update.key));
            (reply.found, reply.nodes) = (true, listed(update.topics));
            if update.second_topics != 0 {
                (reply.second_found, reply.second_nodes) = (true, listed(update.second_topics));
            }
        }
        // The other node repeats its question if the reply is lost.
        (io.send)(from, Body::IndexReply(reply));
    }

    pub fn handle_reply(&mut self, from: &NodeRun, reply: IndexReply, io: &mut Io<'_>) {
        let Some(position) = self.position_of(from) else { return };
        let Some(to) = self.outgoing[position].as_mut().filter(|to| (to.first..=to.sent).contains(&reply.number))
        else {
            return;
        };
        if reply.lost {
            return self.restart(position, from.clone(), io);
        }
        let was_complete = to.is_complete();
        (to.confirmed, to.awaited_since) = (to.confirmed.max(reply.number), io.now);
        if to.health == Health::Late {
            to.health = Health::Up;
        }
        self.is_stale |= to.is_complete() != was_complete;
        let results = [reply.found.then_some(reply.nodes), reply.second_found.then_some(reply.second_nodes)];
        let mut results = results.into_iter();
        while let Some((number, topics, waiter)) = to.waiting.pop_front_if(|(number, ..)| *number <= reply.number) {
            self.ended.push((waiter, topics, if number == reply.number { results.next().flatten() } else { None }));
        }
    }

    /// Sends the changes that wait, notices late nodes, and tries again at those that are late or down.
    pub fn tick(&mut self, io: &mut Io<'_>) {
        for position in 0..self.outgoing.len() {
            let Some(to) = &self.outgoing[position] else { continue };
            if to.health == Health::Down {
                self.restart(position, to.run.clone(), io);
            } else if to.sent > to.confirmed && io.now.since(to.awaited_since) >= TIMEOUT {
                self.give_up(position, Health::Late);
                self.send(position, IndexUpdate::default(), io);
            } else if !to.changed.is_empty() {
                self.send(position, IndexUpdate::default(), io);
            }
        }
    }

    /// Hands some entries over to the nodes that are furthest behind.
    pub fn hand_over(&mut self, io: &mut Io<'_>) {
        let open = self.outgoing.iter().flatten().filter(|to| to.has_room_for_handover());
        let Some(first) = open.map(|to| to.shard).min() else { return };
        let is_due = |to: &Outgoing<W>| to.has_room_for_handover() && to.shard == first;
        let mut pages: Vec<_> = self.outgoing.iter().map(|to| to.as_ref().is_some_and(is_due).then(Vec::new)).collect();
        let mut end = first;
        let mut read = 0;
        while end < SHARDS && read < PAGE {
            read += self.own.in_shard(end).len();
            for (entry, _) in self.own.in_shard(end) {
                pages[self.members.owner(entry.placement())].iter_mut().for_each(|page| page.push(entry.0));
            }
            end += 1;
        }
        for (position, added) in pages.into_iter().enumerate().filter_map(|(position, page)| Some((position, page?))) {
            if !added.is_empty() {
                self.send(position, IndexUpdate { added, ..IndexUpdate::default() }, io);
            }
            if let Some(to) = &mut self.outgoing[position] {
                (to.shard, to.complete_at) = (end, to.sent);
            }
        }
        self.is_stale = true;
    }

    /// Tells all nodes if this one has become settled or unsettled, and only then returns the look-ups that have ended.
    pub fn finish(&mut self, io: &mut Io<'_>) -> Vec<(W, Candidates)> {
        while std::mem::take(&mut self.is_stale) {
            let is_complete = self.outgoing.iter().flatten().all(Outgoing::is_complete);
            self.settled = if is_complete { self.ready } else { Topics::NONE };
            for position in 0..self.outgoing.len() {
                if self.outgoing[position].as_ref().is_some_and(|to| to.settled != self.settled) {
                    self.send(position, IndexUpdate::default(), io);
                }
            }
        }
        let ended = std::mem::take(&mut self.ended).into_iter();
        ended.map(|(waiter, topics, listed)| (waiter, self.found(topics, listed.as_deref()))).collect()
    }

    /// The other members that every look-up in these topics returns.
    pub fn unsettled(&self, topics: Topics) -> impl Iterator<Item = &Member> {
        let others = self.members.others();
        others.filter(move |(position, member)| !self.is_settled(*position, member, topics)).map(|(_, member)| member)
    }

    /// Whether [`State::hand_over`] can go on.
    pub fn can_hand_over(&self) -> bool {
        self.outgoing.iter().flatten().any(Outgoing::has_room_for_handover)
    }

    /// Whether [`State::tick`] may have anything to do.
    pub fn is_busy(&self) -> bool {
        self.outgoing.iter().flatten().any(Outgoing::is_busy)
    }

    /// Number of entries of this node, and of others at this one.
    pub fn len(&self) -> usize {
        self.own.len() + self.tables.len()
    }

    /// The memory of all entries.
    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        // A hash table has a byte for each slot, and keeps an eighth of them free.
        (self.own.capacity() * (size_of::<(Entry, u64)>() + 1) + self.tables.capacity() * (size_of::<Entry>() + 1)) * 8
            / 7
    }

    fn is_settled(&self, position: usize, member: &Member, topics: Topics) -> bool {
        self.outgoing[position].as_ref().is_some_and(Outgoing::is_informed)
            && self.tables.is_settled(&member.run, self.members.digest, topics)
    }

    fn found(&self, topics: Topics, listed: Option<&[u32]>) -> Candidates {
        let mut found = Candidates::default();
        for (position, member) in self.members.others() {
            let is_listed = listed.is_none_or(|listed| listed.contains(&(position as u32)));
            if is_listed || !self.is_settled(position, member, topics) {
                found.nodes.push(member.run.clone());
            }
            if self.outgoing[position].as_ref().is_some_and(|to| to.health == Health::Up && !to.is_informed()) {
                found.uninformed.push(member.run.clone());
            }
        }
        found
    }

    /// The positions of the members that may have something of a key that this node owns.
    fn listed(&self, topics: Topics, key: KeyHash) -> Vec<u32> {
        let Members { me, digest, .. } = self.members;
        let is_here = !self.ready.contains(topics) || topics.entries(key).any(|entry| self.own.contains(entry));
        let others = self.members.others().filter(|(_, other)| self.tables.may_have(&other.run, digest, topics, key));
        others.map(|(position, _)| position).chain(is_here.then_some(me)).map(|position| position as u32).collect()
    }

    fn position_of(&self, node: &NodeRun) -> Option<usize> {
        self.outgoing.iter().position(|to| to.as_ref().is_some_and(|to| to.run == *node))
    }

    fn restart_all(&mut self, io: &mut Io<'_>) {
        (0..self.outgoing.len()).for_each(|position| self.give_up(position, Health::Down));
        let view = self.members.view.clone();
        self.outgoing = view.members.values().map(|_| None).collect();
        self.set_ready(Topics::HANDED_OVER, false);
        for (position, member) in view.members.values().enumerate() {
            if position != self.members.me {
                self.restart(position, member.run.clone(), io);
            }
        }
    }

    fn restart(&mut self, position: usize, node: NodeRun, io: &mut Io<'_>) {
        self.give_up(position, Health::Down);
        self.last_number += 1;
        self.outgoing[position] = Some(Outgoing::new(node, self.last_number, io.now));
        (self.settled, self.is_stale) = (Topics::NONE, true);
        self.send(position, IndexUpdate { anew: true, ..IndexUpdate::default() }, io);
    }

    /// Ends the look-ups that wait for a node. Their callers go on, so their changes have to be confirmed before this
    /// node is settled again.
    fn give_up(&mut self, position: usize, health: Health) {
        let Some(to) = &mut self.outgoing[position] else { return };
        (to.health, to.complete_at) = (health, to.sent);
        self.ended.extend(to.waiting.drain(..).map(|(_, topics, waiter)| (waiter, topics, None)));
        (self.settled, self.is_stale) = (Topics::NONE, true);
    }

    /// Sends an update, together with the changes that wait.
    fn send(&mut self, position: usize, mut update: IndexUpdate, io: &mut Io<'_>) {
        let Some(to) = self.outgoing[position].as_mut().filter(|to| to.health != Health::Down) else { return };
        for entry in std::mem::take(&mut to.changed) {
            if self.own.contains(entry) { &mut update.added } else { &mut update.removed }.push(entry.0);
        }
        if to.sent == to.confirmed || to.health == Health::Late {
            to.awaited_since = io.now;
        }
        to.sent += 1;
        self.last_number = self.last_number.max(to.sent);
        if to.health == Health::Late {
            to.complete_at = to.sent;
        }
        if !self.settled.contains(std::mem::replace(&mut to.settled, self.settled)) {
            to.retracted_at = to.sent;
        }
        (update.number, update.view, update.settled) = (to.sent, self.members.digest, self.settled.0.into());
        if !(io.send)(&to.run, Body::IndexUpdate(update)) {
            self.give_up(position, Health::Down);
        }
    }
}
