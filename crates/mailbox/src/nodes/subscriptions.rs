//! Table of the mailboxes to which callers from federated clusters have subscribed. A subscription ends with the link
//! over which it came.

use std::collections::{BTreeMap, HashMap};

use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use crate::session::SHARDS;
use waystation_cluster::federation_api::Caller;
use waystation_domain::mailbox::MailboxKey;

/// Maximum number of subscriptions of one subscriber: about 64 MiB here.
const MAX_PER_CALLER: usize = 1 << 20;

/// Subscriptions by mailbox, some 60 bytes each.
pub struct Subscriptions {
    subscribers: RwLock<Subscribers>,
    /// As many as the session registry has, chosen by the same byte of the key.
    shards: Vec<Mutex<HashMap<MailboxKey, Numbers>>>,
}

/// Numbers of the subscribers of a mailbox. A subscription is void if no subscriber has its number any more.
type Numbers = SmallVec<u32, 2>;

struct Subscribers {
    /// A reset gives a subscriber a new number.
    by_number: BTreeMap<u32, Subscriber>,
    last: u32,
}

struct Subscriber {
    caller: Caller,
    mailboxes: usize,
}

impl Subscribers {
    fn find(&self, caller: &Caller) -> Option<u32> {
        self.by_number.iter().find(|(_, subscriber)| subscriber.caller == *caller).map(|(number, _)| *number)
    }

    fn caller_of(&self, number: u32) -> Option<&Caller> {
        self.by_number.get(&number).map(|subscriber| &subscriber.caller)
    }

    /// Returns the number of a subscriber, and adds it if it is new.
    fn enter(&mut self, caller: &Caller) -> u32 {
        self.find(caller).unwrap_or_else(|| {
            self.last += 1;
            self.by_number.insert(self.last, Subscriber { caller: *caller, mailboxes: 0 });
            self.last
        })
    }
}

impl Subscriptions {
    pub fn new() -> Self {
        Self {
            subscribers: RwLock::new(Subscribers { by_number: BTreeMap::new(), last: 0 }),
            shards: std::iter::repeat_with(Mutex::default).take(SHARDS).collect(),
        }
    }

    /// Adds a subscription. False if the subscriber has too many.
    pub fn add(&self, caller: &Caller, mailbox: MailboxKey) -> bool {
        let mut subscribers = self.subscribers.write();
        let number = subscribers.enter(caller);
        let mut shard = self.shard(&mailbox).lock();
        if shard.get(&mailbox).is_some_and(|numbers| numbers.contains(&number)) {
            return true;
        }
        let subscriber =
            subscribers.by_number.get_mut(&number).filter(|subscriber| subscriber.mailboxes < MAX_PER_CALLER);
        let Some(subscriber) = subscriber else { return false };
        subscriber.mailboxes += 1;
        let numbers = shard.entry(mailbox).or_default();
        numbers.retain(|other| subscribers.caller_of(*other).is_some());
        numbers.push(number);
        true
    }

    pub fn remove(&self, caller: &Caller, mailbox: &MailboxKey) {
        let mut subscribers = self.subscribers.write();
        let Some(number) = subscribers.find(caller) else { return };
        let mut shard = self.shard(mailbox).lock();
        let Some(numbers) = shard.get_mut(mailbox) else { return };
        if let Some(subscriber) = subscribers.by_number.get_mut(&number) {
            subscriber.mailboxes -= usize::from(numbers.contains(&number));
        }
        numbers.retain(|other| *other != number && subscribers.caller_of(*other).is_some());
        if numbers.is_empty() {
            shard.remove(mailbox);
        }
    }

    /// Voids all subscriptions of a subscriber, which is about to send them anew.
    pub fn reset(&self, caller: &Caller) {
        let mut subscribers = self.subscribers.write();
        subscribers.by_number.retain(|_, subscriber| subscriber.caller != *caller);
        subscribers.enter(caller);
    }

    pub fn keep(&self, is_live: impl Fn(&Caller) -> bool) {
        self.subscribers.write().by_number.retain(|_, subscriber| is_live(&subscriber.caller));
    }

    pub fn of(&self, mailbox: &MailboxKey) -> SmallVec<Caller, 2> {
        let numbers = match self.shard(mailbox).lock().get(mailbox) {
            Some(numbers) => numbers.clone(),
            None => return SmallVec::new(),
        };
        let subscribers = self.subscribers.read();
        numbers.iter().filter_map(|number| subscribers.caller_of(*number).copied()).collect()
    }

    pub fn subscribers(&self) -> Vec<Caller> {
        self.subscribers.read().by_number.values().map(|subscriber| subscriber.caller).collect()
    }

    /// Returns the mailboxes of one shard to which such a subscriber has subscribed.
    pub fn in_shard(&self, shard: usize, is_such: impl Fn(&Caller) -> bool) -> Vec<MailboxKey> {
        let subscribers = self.subscribers.read();
        let shard = self.shards[shard].lock();
        let has = |numbers: &Numbers| numbers.iter().any(|number| subscribers.caller_of(*number).is_some_and(&is_such));
        shard.iter().filter(|(_, numbers)| has(numbers)).map(|(mailbox, _)| *mailbox).collect()
    }

    /// Removes void subscriptions, and returns the number of mailboxes that are left.
    pub fn sweep(&self) -> usize {
        let mut left = 0;
        for shard in &self.shards {
            let subscribers = self.subscribers.read();
            let mut shard = shard.lock();
            shard.retain(|_, numbers| {
                numbers.retain(|number| subscribers.caller_of(*number).is_some());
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

    fn held(subscriptions: &Subscriptions, name: &str) -> Vec<u64> {
        subscriptions.of(&MailboxKey::blobs(name)).iter().map(|caller| caller.0).collect()
    }

    #[test]
    fn a_caller_is_subscribed_while_it_has_sessions() {
        let (subscriptions, a, b) = (Subscriptions::new(), Caller(1), Caller(2));
        let mailbox = MailboxKey::blobs("x");
        for subscriber in [&a, &b, &a] {
            assert!(subscriptions.add(subscriber, mailbox));
        }
        assert_eq!(held(&subscriptions, "x"), [1, 2]);
        subscriptions.remove(&a, &mailbox);
        subscriptions.remove(&a, &mailbox);
        assert_eq!(held(&subscriptions, "x"), [2]);
        subscriptions.remove(&b, &mailbox);
        assert_eq!(subscriptions.sweep(), 0);
    }

    #[test]
    fn a_reset_voids_earlier_subscriptions() {
        let (subscriptions, a) = (Subscriptions::new(), Caller(1));
        for name in ["x", "y"] {
            subscriptions.add(&a, MailboxKey::blobs(name));
        }
        subscriptions.reset(&a);
        subscriptions.add(&a, MailboxKey::blobs("y"));
        assert_eq!((held(&subscriptions, "x").len(), held(&subscriptions, "y").len()), (0, 1));
        assert_eq!(
            (0..SHARDS).flat_map(|shard| subscriptions.in_shard(shard, |caller| *caller == a)).collect::<Vec<_>>(),
            [MailboxKey::blobs("y")]
        );
        assert_eq!(subscriptions.sweep(), 1);
    }

    #[test]
    fn subscriptions_end_with_their_caller() {
        let (subscriptions, a, b) = (Subscriptions::new(), Caller(1), Caller(2));
        subscriptions.add(&a, MailboxKey::blobs("x"));
        subscriptions.keep(|caller| *caller != a);
        subscriptions.add(&b, MailboxKey::blobs("y"));
        subscriptions.add(&Caller(3), MailboxKey::blobs("z"));
        assert_eq!(held(&subscriptions, "x"), [0_u64; 0]);
        assert_eq!((held(&subscriptions, "y"), held(&subscriptions, "z")), (vec![2], vec![3]));
    }
}
