//! Looks up for subscribers which of their mailboxes have blobs here.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Nodes, Remote, convert};
use crate::session::SHARDS;
use waystation_cluster::proto::{MailInterest, frame::Body};
use waystation_domain::mailbox::MailboxKey;

/// Maximum number of queued look-ups. Beyond it, all subscriptions of the requesting node are looked up again.
const MAX_LOOKUPS: usize = 1 << 14;

#[derive(Debug, Default)]
pub struct Lookups {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    some: VecDeque<Lookup>,
    all_of: BTreeSet<Remote>,
}

#[derive(Debug)]
enum Lookup {
    /// Looks up which of these mailboxes have blobs. The flag says that the subscriber's sessions have received nothing
    /// yet.
    Some(Remote, Bytes, bool),
    /// Looks up all mailboxes to which the node has subscribed.
    All(Remote),
}

impl Lookups {
    /// Queues a look-up of mailboxes to which a node has subscribed. `fresh`: their sessions have received nothing yet.
    pub fn add(&self, subscriber: Remote, mailboxes: Bytes, fresh: bool) {
        let mut state = self.state.lock();
        if state.some.len() < MAX_LOOKUPS {
            state.some.push_back(Lookup::Some(subscriber, mailboxes, fresh));
        } else {
            state.all_of.insert(subscriber);
        }
        self.changed.notify_one();
    }

    fn add_all_of(&self, subscribers: impl Iterator<Item = Remote>) {
        self.state.lock().all_of.extend(subscribers);
        self.changed.notify_one();
    }

    fn len(&self) -> usize {
        let state = self.state.lock();
        state.some.len() + state.all_of.len()
    }

    async fn next(&self) -> Lookup {
        loop {
            if let Some(next) = self.state.lock().pop() {
                return next;
            }
            self.changed.notified().await;
        }
    }
}

impl State {
    fn pop(&mut self) -> Option<Lookup> {
        self.some.pop_front().or_else(|| self.all_of.pop_first().map(Lookup::All))
    }
}

impl Nodes {
    /// Has all subscriptions of all nodes and callers looked up again.
    pub fn look_up_for_all(&self) {
        let nodes = self.others().into_iter().map(Remote::Node);
        self.lookups.add_all_of(nodes.chain(self.callers.subscribers().into_iter().map(Remote::Caller)));
    }

    /// Has all subscriptions of callers looked up again.
    pub fn look_up_for_callers(&self) {
        self.lookups.add_all_of(self.callers.subscribers().into_iter().map(Remote::Caller));
    }

    pub async fn run_lookups(&self) {
        loop {
            let lookup = self.lookups.next().await;
            self.context.metrics.mailbox.lookups.set(self.lookups.len() as i64);
            match lookup {
                Lookup::Some(subscriber, mailboxes, fresh) => {
                    self.look_up(&subscriber, convert::mailboxes_from(&mailboxes), fresh).await;
                }
                Lookup::All(Remote::Caller(caller)) => {
                    for shard in 0..SHARDS {
                        let mailboxes = self.callers.in_shard(shard, |other| *other == caller);
                        self.look_up(&Remote::Caller(caller), mailboxes.into_iter(), false).await;
                    }
                }
                Lookup::All(subscriber) => {
                    // Only that node knows its mailboxes. If the link is down, it sends them on the next one.
                    let again = MailInterest { again: true, ..MailInterest::default() };
                    let _ = self.send(&subscriber, Body::MailInterest(again));
                }
            }
        }
    }

    /// Notifies a subscriber for which of these mailboxes this node stores blobs. Adds recent out-of-order arrivals,
    /// unless its sessions have received nothing yet (`fresh`).
    async fn look_up(&self, subscriber: &Remote, mailboxes: impl Iterator<Item = MailboxKey>, fresh: bool) {
        let mailboxes: Vec<_> = mailboxes.collect();
        let with_blobs = self.store.with_blobs(&mailboxes).await.unwrap_or_else(|error| {
            // The store may have blobs. A subscriber that asks for them gets an error and retries.
            self.context.store_failed("lookup", &error);
            mailboxes
        });
        for mailbox in with_blobs {
            // The link may have been down when these arrived.
            let out_of_order = if fresh { Vec::new() } else { self.store.out_of_order_blobs(mailbox).await };
            self.notify(subscriber, &self.context.cluster.store, mailbox, &out_of_order);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::ids::{Generation, NodeRun};

    #[tokio::test]
    async fn above_the_limit_all_mailboxes_are_looked_up() {
        let lookups = Lookups::default();
        let subscriber = Remote::Node(NodeRun { node: "a".parse().unwrap(), generation: Generation(1) });
        for _ in 0..=MAX_LOOKUPS {
            lookups.add(subscriber.clone(), Bytes::new(), false);
        }
        for _ in 0..MAX_LOOKUPS {
            assert!(matches!(lookups.next().await, Lookup::Some(..)));
        }
        assert!(matches!(lookups.next().await, Lookup::All(of) if of == subscriber));
        assert_eq!(lookups.len(), 0);
    }
}
