//! Keeps a filter of the mailboxes that may have a push subscription, and of the senders that a mailbox may refuse, so
//! that other blobs need no look-up of either record. Like a Bloom filter, it has false positives.
//!
//! The filter has one bit, a *slot*, for all mailboxes whose keys begin with the same three bytes, and two further
//! slots for each pair of a mailbox and a sender. Each node lists the slots of the records in its store, and sends that
//! list and later additions to the other nodes. Bits are not cleared until a restart, because a stale bit only costs a
//! look-up.
//!
//! Until a node has the lists of all live nodes, its filter matches the subscription of every mailbox. A blob
//! waits for the look-up of a refusal, so that part matches every sender only until the node has read its own store.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;

use super::{NODE_TIMEOUT, ReplicatedRecords, SharedKind, decode};
use crate::proto::{PushSlots, RefusedSenders, SharedRecord, frame::Body};
use crate::view::{Member, View};
use waystation_domain::digest;
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::MailboxKey;
use waystation_observe::log_limiter;
use waystation_store::StoreError;

/// The gossip key by which a node announces that it sends pushes.
pub const PUSHES: &str = "web_push";

/// The number of slots for subscriptions, and of those for refusals, which follow them. A bit set of this size takes
/// 2 MiB. A million subscriptions match one mailbox in seventeen, and a million refusals one sender in eighty.
const SLOTS: usize = 1 << 24;

/// Most slots in one frame.
const FRAME_SLOTS: usize = 8192;

/// Minimum time between two rounds of sending, so that new slots are batched. It is also the delay before a retry.
const ROUND: Duration = Duration::from_secs(1);

/// Most node runs in `State::heard` before the dead ones are dropped. They are not dropped earlier, because a node that
/// was only cut off does not send its list again.
const MAX_REMEMBERED: usize = 4096;

/// A node's filter.
#[derive(Default)]
pub(super) struct Filter {
    state: Mutex<State>,
    has_grown: Notify,
}

#[derive(Default)]
struct State {
    all: SlotSet,
    own: SlotSet,
    /// The same slots as `own`, in the order in which they were found.
    own_list: Vec<u32>,
    /// The nodes whose whole list is in `all`. This node is included once it has read its own store.
    heard: HashSet<NodeRun>,
    is_complete: bool,
    has_own_refusals: bool,
}

/// A bit set of slots, which allocates its memory at the first insertion.
#[derive(Default)]
struct SlotSet(Vec<u64>);

impl SlotSet {
    fn contains(&self, slot: u32) -> bool {
        self.0.get(slot as usize / 64).is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    fn insert(&mut self, slot: u32) {
        let slots = if slot as usize >= SLOTS { 2 * SLOTS } else { SLOTS };
        self.0.resize(self.0.len().max(slots / 64), 0);
        if let Some(word) = self.0.get_mut(slot as usize / 64) {
            *word |= 1 << (slot % 64);
        }
    }
}

fn slot_of(MailboxKey([first, second, third, ..]): MailboxKey) -> u32 {
    u32::from_be_bytes([0, first, second, third])
}

fn slots_of(mailbox: MailboxKey, sender: &[u8]) -> [u32; 2] {
    let [a, b, c, d, e, f, ..] = digest(&[b"refused", &mailbox.0, sender]);
    [[1, a, b, c], [1, d, e, f]].map(u32::from_be_bytes)
}

fn pushes(node: &&Member) -> bool {
    node.info.extras.contains_key(PUSHES)
}

impl Filter {
    /// Adds the slots of a record in this node's store to the filter, if it is of one of the two kinds.
    pub(super) fn note(&self, record: &SharedRecord) {
        let mut key = [0; 32];
        if record.value.is_empty() || hex::decode_to_slice(&record.id, &mut key).is_err() {
            return;
        }
        if record.kind == SharedKind::Subscription {
            self.list(slot_of(MailboxKey(key)));
        } else if record.kind == SharedKind::RefusedSenders {
            let refused = RefusedSenders::decode(record.value.clone()).unwrap_or_default().senders;
            refused.iter().flat_map(|each| slots_of(MailboxKey(key), &each.sender)).for_each(|slot| self.list(slot));
        }
    }

    /// Adds a slot to this node's own list, and wakes the task that sends the list.
    fn list(&self, slot: u32) {
        let mut state = self.state.lock();
        if !state.own.contains(slot) {
            state.all.insert(slot);
            state.own.insert(slot);
            state.own_list.push(slot);
            self.has_grown.notify_one();
        }
    }
}

impl ReplicatedRecords {
    /// Returns false if the mailbox certainly has no push subscription in this cluster.
    #[must_use]
    pub fn may_be_subscribed(&self, mailbox: MailboxKey) -> bool {
        let state = self.filter.state.lock();
        !state.is_complete || state.all.contains(slot_of(mailbox))
    }

    /// Adds a mailbox to the filter when a device renews its subscription. The node that first stored the subscription
    /// may have died before it told any other node.
    pub fn confirm_subscriber(&self, mailbox: MailboxKey) {
        self.filter.list(slot_of(mailbox));
    }

    /// Sends the slot of a new subscription to the pushing nodes at once, so that even the very next blob triggers a
    /// push.
    pub async fn announce_subscriber(&self, mailbox: MailboxKey) {
        self.announce_slots(vec![slot_of(mailbox)], pushes).await;
    }

    /// Returns false if no live node has told this one of any refusal or mute.
    #[must_use]
    pub fn may_refuse_anybody(&self) -> bool {
        let state = self.filter.state.lock();
        !state.has_own_refusals || state.all.0.len() > SLOTS / 64
    }

    /// Returns false if no live node has told this one that the mailbox refuses or mutes the sender with this digest.
    #[must_use]
    pub fn may_refuse(&self, mailbox: MailboxKey, sender: &[u8]) -> bool {
        let (has_own_refusals, has_any) = {
            let state = self.filter.state.lock();
            (state.has_own_refusals, state.all.0.len() > SLOTS / 64)
        };
        let is_set = |slot| self.filter.state.lock().all.contains(slot);
        !has_own_refusals || (has_any && slots_of(mailbox, sender).into_iter().all(is_set))
    }

    /// Sends the slots of a new refusal to all nodes at once, so that even the very next blob is refused.
    pub async fn announce_refusal(&self, mailbox: MailboxKey, sender: &[u8]) {
        self.announce_slots(slots_of(mailbox, sender).into(), |_| true).await;
    }

    async fn announce_slots(&self, slots: Vec<u32>, needs_them: fn(&&Member) -> bool) {
        let view = self.context.view();
        let body = Body::PushSlots(PushSlots { slots, ends_list: false });
        let answers = self.context.links.ask_each(view.others().filter(needs_them), &body, NODE_TIMEOUT);
        answers.count().await;
    }

    /// Adds slots that another node has sent.
    pub(crate) fn add_slots(&self, from: &NodeRun, PushSlots { slots, ends_list }: PushSlots) {
        {
            let mut state = self.filter.state.lock();
            slots.into_iter().for_each(|slot| state.all.insert(slot));
            state.heard.extend(ends_list.then(|| from.clone()));
        }
        self.update_completeness();
    }

    /// Recomputes whether the filter is complete, which means that it includes the lists of all live nodes.
    fn update_completeness(&self) {
        let mut state = self.filter.state.lock();
        let view = self.context.view();
        if state.heard.len() > MAX_REMEMBERED {
            state.heard.retain(|run| view.is_live(run));
        }
        state.is_complete = state.heard.contains(&self.me) && view.others().all(|node| state.heard.contains(&node.run));
    }

    /// Reads this node's list from its store, and keeps the filters of the other nodes up to date.
    pub(crate) async fn spread_filter(&self) {
        let mut views = self.context.view.clone();
        let assess = async {
            while views.changed().await.is_ok() {
                self.update_completeness();
            }
        };
        tokio::join!(assess, self.send_lists());
    }

    /// Reads this node's list from the store, and then sends it in rounds whenever the list or the view changes.
    async fn send_lists(&self) {
        let mut views = self.context.view.clone();
        let mut view = views.borrow().clone();
        let mut confirmed = HashMap::new();
        let mut is_store_read = false;
        loop {
            let before = std::mem::replace(&mut view, views.borrow_and_update().clone());
            // Read the store again if a node that shares it has died, which may have written unannounced records.
            is_store_read &= before.siblings().all(|node| view.is_live(&node.run));
            is_store_read = is_store_read || self.read_list().await.inspect_err(log_failure).is_ok();
            let is_done = is_store_read && self.send_round(&view, &mut confirmed).await;
            tokio::time::sleep(ROUND).await;
            if is_done {
                tokio::select! {
                    () = self.filter.has_grown.notified() => {}
                    _ = views.changed() => {}
                }
            }
        }
    }

    async fn read_list(&self) -> Result<(), StoreError> {
        for kind in [SharedKind::RefusedSenders, SharedKind::Subscription] {
            self.rows.for_each(&kind.prefix(), |row| decode(row).iter().for_each(|it| self.filter.note(it))).await?;
            self.filter.state.lock().has_own_refusals = true;
        }
        self.filter.state.lock().heard.insert(self.me.clone());
        self.update_completeness();
        Ok(())
    }

    /// Sends each node the part of this node's list that it lacks. `confirmed` holds the number of slots that
    /// each node has confirmed, or `None` before its first reply. Returns whether all nodes have answered.
    async fn send_round(&self, view: &View, confirmed: &mut HashMap<NodeRun, Option<usize>>) -> bool {
        // Only a node that pushes needs to know that a list is empty.
        let is_empty = self.filter.state.lock().own_list.is_empty();
        let receivers = view.others().filter(|node| pushes(node) || !is_empty);
        let counts = receivers.map(|node| (node.run.clone(), confirmed.remove(&node.run).flatten()));
        *confirmed = counts.collect();
        let sent = join_all(confirmed.iter_mut().map(|(node, count)| self.send_list(node, count))).await;
        !sent.contains(&false)
    }

    async fn send_list(&self, node: &NodeRun, confirmed: &mut Option<usize>) -> bool {
        loop {
            let start = confirmed.unwrap_or(0);
            let (frame, end) = {
                let list = &self.filter.state.lock().own_list;
                let end = list.len().min(start + FRAME_SLOTS);
                (PushSlots { slots: list[start..end].to_vec(), ends_list: end == list.len() }, end)
            };
            if *confirmed == Some(end) {
                return true;
            }
            if self.context.links.ask(node, Body::PushSlots(frame), NODE_TIMEOUT).await.is_err() {
                return false;
            }
            *confirmed = Some(end);
        }
    }
}

fn log_failure(error: &StoreError) {
    if let Some(left_out) = log_limiter::once_a_minute("read push subscriptions") {
        tracing::error!(%error, left_out, "cannot read the push subscriptions and refused senders; will retry");
    }
}
