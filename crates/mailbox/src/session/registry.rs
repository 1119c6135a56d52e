//! Index of this node's sessions by mailbox and by client.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::Session;
use waystation_domain::digest;
use waystation_domain::mailbox::MailboxKey;

/// Shards of the map, each with its own lock.
pub const SHARDS: usize = 64;

type Sessions = SmallVec<Arc<Session>, 1>;

/// The sessions of this node. A mailbox may have any number of them.
///
/// Its locks order the announcements of subscriptions: whoever announces that a mailbox has sessions, or has none any
/// more, does so in a closure that runs under the lock of the mailbox. Otherwise the end of an old subscription could
/// overtake the start of the next, and other nodes would not report blobs to the new session.
pub struct Registry {
    shards: Vec<Mutex<HashMap<MailboxKey, Sessions>>>,
}

impl Registry {
    pub fn new() -> Self {
        Self { shards: std::iter::repeat_with(Mutex::default).take(SHARDS).collect() }
    }

    /// Adds a session under all its keys. Calls `subscribe` for each of its mailboxes, under the lock.
    pub fn insert(&self, session: &Arc<Session>, subscribe: impl Fn(&MailboxKey)) {
        for key in keys(session) {
            let mut shard = self.shard(&key).lock();
            shard.entry(key).or_default().push(session.clone());
            if session.reads(&key) {
                subscribe(&key);
            }
        }
    }

    /// Removes a session. Calls `unsubscribe` for each mailbox that has no session any more, under the lock.
    pub fn remove(&self, session: &Session, unsubscribe: impl Fn(&MailboxKey)) {
        for key in keys(session) {
            let mut shard = self.shard(&key).lock();
            if let Some(sessions) = shard.get_mut(&key) {
                sessions.retain(|other| other.number != session.number);
                if sessions.is_empty() {
                    shard.remove(&key);
                    if session.reads(&key) {
                        unsubscribe(&key);
                    }
                }
            }
            if shard.capacity() > 64 && shard.capacity() > 4 * shard.len() {
                shard.shrink_to_fit();
            }
        }
    }

    pub fn of(&self, mailbox: &MailboxKey) -> Sessions {
        self.shard(mailbox).lock().get(mailbox).cloned().unwrap_or_default()
    }

    pub fn of_client(&self, client_id: &str) -> Sessions {
        self.of(&client_key(client_id))
    }

    /// Calls `work` with whether a mailbox has sessions, under the lock.
    pub fn locked<T>(&self, mailbox: &MailboxKey, work: impl FnOnce(bool) -> T) -> T {
        let shard = self.shard(mailbox).lock();
        work(shard.contains_key(mailbox))
    }

    /// Calls `work` with all mailboxes of one shard that have sessions, under the lock.
    pub fn locked_shard<T>(&self, shard: usize, work: impl FnOnce(Vec<MailboxKey>) -> T) -> T {
        let shard = self.shards[shard].lock();
        let is_read = |(key, sessions): &(&MailboxKey, &Sessions)| sessions.iter().any(|session| session.reads(key));
        let mailboxes: Vec<_> = shard.iter().filter(is_read).map(|(key, _)| *key).collect();
        work(mailboxes)
    }

    /// Returns the sessions of one shard. Each session is in exactly one.
    pub fn in_shard(&self, shard: usize) -> Vec<Arc<Session>> {
        let Some(shard) = self.shards.get(shard).map(Mutex::lock) else { return Vec::new() };
        let own = |(key, sessions): (&MailboxKey, &Sessions)| {
            let own: Sessions = sessions.iter().filter(|session| session.blobs == *key).cloned().collect();
            own
        };
        shard.iter().flat_map(own).collect()
    }

    /// Returns all sessions, locking one shard at a time.
    pub fn all(&self) -> impl Iterator<Item = Arc<Session>> {
        (0..SHARDS).flat_map(|shard| self.in_shard(shard))
    }

    fn shard(&self, key: &MailboxKey) -> &Mutex<HashMap<MailboxKey, Sessions>> {
        &self.shards[usize::from(key.0[0]) % SHARDS]
    }
}

fn keys(session: &Session) -> impl Iterator<Item = MailboxKey> {
    [Some(session.blobs), session.device, Some(client_key(&session.who.client_id))].into_iter().flatten()
}

/// Key under which the sessions of a client are indexed. No mailbox has this key.
fn client_key(client_id: &str) -> MailboxKey {
    MailboxKey(digest(&[b"client", client_id.as_bytes()]))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::super::{Channel, Identity};
    use super::*;
    use waystation_runtime::outbox::Outbox;
    use waystation_wire::vauchi::handshake::Handshake;

    fn session(number: u64, client: &str) -> Arc<Session> {
        let who = Identity::new(&Handshake::plain(client, Some("d")), None, Ipv4Addr::LOCALHOST.into());
        Arc::new(Session::new(number, who, Channel::plain(Outbox::new(100)), &Default::default()))
    }

    #[test]
    fn one_of_two_sessions_leaves_and_the_other_stays() {
        let registry = Registry::new();
        let (a, b, other) = (session(1, "x"), session(2, "x"), session(3, "y"));
        let recorded = Mutex::new(Vec::new());
        let record = |key: &MailboxKey| recorded.lock().push(*key);
        [&a, &b, &other].into_iter().for_each(|session| registry.insert(session, record));
        let of = |client| [MailboxKey::blobs(client), MailboxKey::device(client, "d")];
        assert_eq!(std::mem::take(&mut *recorded.lock()), [of("x"), of("x"), of("y")].concat());
        let mut all: Vec<_> =
            (0..SHARDS).flat_map(|shard| registry.locked_shard(shard, |mailboxes| mailboxes)).collect();
        let mut expected = [of("x"), of("y")].concat();
        all.sort();
        expected.sort();
        assert_eq!(all, expected);
        let numbers = |sessions: Sessions| sessions.iter().map(|s| s.number).collect::<Vec<_>>();
        assert_eq!(numbers(registry.of(&MailboxKey::blobs("x"))), [1, 2]);
        let mut each: Vec<_> = (0..SHARDS).flat_map(|shard| registry.in_shard(shard)).collect();
        each.sort_by_key(|session| session.number);
        assert_eq!(numbers(each.into()), [1, 2, 3], "each once");
        registry.remove(&a, record);
        assert_eq!(*recorded.lock(), []);
        assert_eq!(numbers(registry.of(&MailboxKey::blobs("x"))), [2]);
        assert_eq!(numbers(registry.of(&MailboxKey::device("x", "d"))), [2]);
        assert_eq!(numbers(registry.of_client("x")), [2]);
        registry.remove(&b, record);
        assert_eq!(*recorded.lock(), of("x"));
        registry.remove(&other, record);
        assert!(registry.shards.iter().all(|shard| shard.lock().is_empty()));
    }
}
