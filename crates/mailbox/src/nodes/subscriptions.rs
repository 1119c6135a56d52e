//! Table of the mailboxes to which other nodes, or callers from federated clusters, have subscribed. A subscription
//! ends with the link over which it came.

use std::collections::{BTreeMap, HashMap};

use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use crate::session::SHARDS;
use waystation_domain::mailbox::MailboxKey;

/// Maximum number of subscriptions of one node: about 64 MiB here.
const MAX_PER_NODE: usize = 1 << 20;

/// Subscriptions by mailbox, some 60 bytes each. `N` identifies the subscriber.
pub struct Subscriptions<N> {
    nodes: RwLock<Subscribers<N>>,
    /// As many as the session registry has, chosen by the same byte of the key.
    shards: Vec<Mutex<HashMap<MailboxKey, Numbers>>>,
}

/// Numbers of the subscribers of a mailbox. A subscription is void if no subscriber has its number any more.
type Numbers = SmallVec<[u32; 2]>;

struct Subscribers<N> {
    /// A reset gives a subscriber a new number.
    by_number: BTreeMap<u32, Node<N>>,
    last: u32,
}

struct Node<N> {
    run: N,
    mailboxes: usize,
}

impl<N: Clone + PartialEq> Subscribers<N> {
    fn find(&self, run: &N) -> Option<u32> {
        self.by_number.iter().find(|(_, node)| node.run == *run).map(|(number, _)| *number)
    }

    fn run_of(&self, number: u32) -> Option<&N> {
        self.by_number.get(&number).map(|node| &node.run)
    }

    /// Returns the number of a subscriber, and adds it if it is new.
    fn enter(&mut self, run: &N) -> u32 {
        self.find(run).unwrap_or_else(|| {
            self.last += 1;
            self.by_number.insert(self.last, Node { run: run.clone(), mailboxes: 0 });
            self.last
        })
    }
}

impl<N: Clone + PartialEq> Subscriptions<N> {
    pub fn new() -> Self {
        Self {
            nodes: RwLock::new(Subscribers { by_number: BTreeMap::new(), last: 0 }),
            shards: std::iter::repeat_with(Mutex::default).take(SHARDS).collect(),
        }
    }

    /// Adds a subscription. False if the node has too many.
    pub fn add(&self, run: &N, mailbox: MailboxKey) -> bool {
        let mut nodes = self.nodes.write();
        let number = nodes.enter(run);
        let mut shard = self.shard(&mailbox).lock();
        if shard.get(&mailbox).is_some_and(|numbers| numbers.contains(&number)) {
            return true;
        }
        let node = nodes.by_number.get_mut(&number).filter(|node| node.mailboxes < MAX_PER_NODE);
        let Some(node) = node else { return false };
        node.mailboxes += 1;
        let numbers = shard.entry(mailbox).or_default();
        numbers.retain(|other| nodes.run_of(*other).is_some());
        numbers.push(number);
        true
    }

    pub fn remove(&self, run: &N, mailbox: &MailboxKey) {
        let mut nodes = self.nodes.write();
        let Some(number) = nodes.find(run) else { return };
        let mut shard = self.shard(mailbox).lock();
        let Some(numbers) = shard.get_mut(mailbox) else { return };
        if let Some(node) = nodes.by_number.get_mut(&number) {
            node.mailboxes -= usize::from(numbers.contains(&number));
        }
        numbers.retain(|other| *other != number && nodes.run_of(*other).is_some());
        if numbers.is_empty() {
            shard.remove(mailbox);
        }
    }

    /// Voids all subscriptions of a node, which is about to send them anew.
    pub fn reset(&self, run: &N) {
        let mut nodes = self.nodes.write();
        nodes.by_number.retain(|_, node| node.run != *run);
        nodes.enter(run);
    }

    pub fn keep(&self, is_live: impl Fn(&N) -> bool) {
        self.nodes.write().by_number.retain(|_, node| is_live(&node.run));
    }

    pub fn of(&self, mailbox: &MailboxKey) -> SmallVec<[N; 2]> {
        let numbers = match self.shard(mailbox).lock().get(mailbox) {
            Some(numbers) => numbers.clone(),
            None => return SmallVec::new(),
        };
        let nodes = self.nodes.read();
        numbers.iter().filter_map(|number| nodes.run_of(*number).cloned()).collect()
    }

    pub fn subscribers(&self) -> Vec<N> {
        self.nodes.read().by_number.values().map(|node| node.run.clone()).collect()
    }

    /// Returns the mailboxes of one shard to which such a node has subscribed.
    pub fn in_shard(&self, shard: usize, is_such: impl Fn(&N) -> bool) -> Vec<MailboxKey> {
        let nodes = self.nodes.read();
        let shard = self.shards[shard].lock();
        let has = |numbers: &Numbers| numbers.iter().any(|number| nodes.run_of(*number).is_some_and(&is_such));
        shard.iter().filter(|(_, numbers)| has(numbers)).map(|(mailbox, _)| *mailbox).collect()
    }

    /// Removes void subscriptions, and returns the number of mailboxes that are left.
    pub fn sweep(&self) -> usize {
        let mut left = 0;
        for shard in &self.shards {
            let nodes = self.nodes.read();
            let mut shard = shard.lock();
            shard.retain(|_, numbers| {
                numbers.retain(|number| nodes.run_of(*number).is_some());
                !numbers.is_empty()
            });
            if shard.capacity() > 64 && shard.capacity() > 4 * shard.len() {
                shard.shrink_to_fit();
            }
            left += shard.len();
        }
        left
    }

    fn shard(&self, mailbox: &MailboxKey) -> &Mutex<HashMap<MailboxKey, Numbers>> {
        &self.shards[usize::from(mailbox.0[0]) % SHARDS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::ids::{Generation, NodeRun};

    fn run(node: &str, generation: u64) -> NodeRun {
        NodeRun { node: node.parse().unwrap(), generation: Generation(generation) }
    }

    fn held(subscriptions: &Subscriptions<NodeRun>, name: &str) -> Vec<String> {
        subscriptions.of(&MailboxKey::blobs(name)).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_node_is_subscribed_while_it_has_sessions() {
        let (subscriptions, a, b) = (Subscriptions::new(), run("a", 1), run("b", 1));
        let mailbox = MailboxKey::blobs("x");
        for node in [&a, &b, &a] {
            assert!(subscriptions.add(node, mailbox));
        }
        assert_eq!(held(&subscriptions, "x"), ["b@1", "a@1"].map(str::to_owned).into_iter().rev().collect::<Vec<_>>());
        subscriptions.remove(&a, &mailbox);
        subscriptions.remove(&a, &mailbox);
        assert_eq!(held(&subscriptions, "x"), ["b@1"]);
        subscriptions.remove(&b, &mailbox);
        assert_eq!(subscriptions.sweep(), 0);
    }

    #[test]
    fn a_reset_voids_earlier_subscriptions() {
        let (subscriptions, a) = (Subscriptions::new(), run("a", 1));
        for name in ["x", "y"] {
            subscriptions.add(&a, MailboxKey::blobs(name));
        }
        subscriptions.reset(&a);
        subscriptions.add(&a, MailboxKey::blobs("y"));
        assert_eq!((held(&subscriptions, "x").len(), held(&subscriptions, "y").len()), (0, 1));
        assert_eq!(
            (0..SHARDS).flat_map(|shard| subscriptions.in_shard(shard, |run| *run == a)).collect::<Vec<_>>(),
            [MailboxKey::blobs("y")]
        );
        assert_eq!(subscriptions.sweep(), 1);
    }

    #[test]
    fn subscriptions_end_with_their_run() {
        let (subscriptions, a, b) = (Subscriptions::new(), run("a", 1), run("b", 1));
        subscriptions.add(&a, MailboxKey::blobs("x"));
        subscriptions.keep(|run| *run != a);
        subscriptions.add(&b, MailboxKey::blobs("y"));
        subscriptions.add(&run("a", 2), MailboxKey::blobs("z"));
        assert_eq!(held(&subscriptions, "x"), [""; 0]);
        assert_eq!((held(&subscriptions, "y"), held(&subscriptions, "z")), (vec!["b@1".into()], vec!["a@2".into()]));
    }
}
