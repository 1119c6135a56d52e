//! Opens and closes sessions, and decides which of them may read a mailbox.
//!
//! A `client_id` is the hex of a public key. Once a client proves that key on any node, or a sender
//! [writes to the key](crate::recipients), the id is *claimed*: only clients that prove the key may read, acknowledge
//! and purge its mailbox, and write to its devices. A routing token in a handshake with a proof belongs to the proven
//! key. Without the proof, a client under a claimed name may only send.
//! With `RELAY_REQUIRE_PROOF`, a client without a proof may only send even if its name is unclaimed.
//!
//! Ids and tokens are claimed separately, and an id takes precedence: otherwise anyone could claim another client's id
//! as a token, and own that client's mailbox before it does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::ClusterName;
use super::context::Context;
use super::delivery::Delivery;
use super::nodes::{Nodes, Remote};
use super::parts::Parts;
use super::refusal::{AccessRefusal, HandshakeRefusal};
use super::session::{Channel, Identity, MailboxKind, Registry, Session, handshake_ack};
use waystation_cluster::claims::Proof;
use waystation_cluster::index::Topic;
use waystation_cluster::links::{AskError, LinkRefused};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_platform::backoff::Backoff;
use waystation_wire::vauchi::proof::{Proof as Signed, TIME_SKEW_SECS};

/// Time after its signature for which a nonce is remembered: the allowed time skew, and a minute for differences
/// between the nodes' clocks.
const NONCE_MEMORY: Duration = Duration::from_secs(TIME_SKEW_SECS + 60);

/// Timeout and retry delay for the first check of which key owns a name. The timeout is long enough for a new node to
/// join its cluster, even on a busy machine. After the timeout, the session may only send until a later check succeeds.
pub const OWNER_TIMEOUT: Duration = Duration::from_secs(10);
const OWNER_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Retry delays of later checks for one session, from first to longest. Each asks once.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));

/// Maximum number of names in one query to a federated cluster.
const NAMES: usize = 256;

/// Opens sessions, and decides their access to mailboxes.
pub struct AccessControl {
    context: Arc<Context>,
    sessions: Arc<Registry>,
    nodes: Arc<Nodes>,
    delivery: Arc<Delivery>,
    next: AtomicU64,
}

impl AccessControl {
    pub fn new(parts: &Parts) -> Arc<Self> {
        let Parts { context, sessions, nodes, delivery, .. } = parts.clone();
        Arc::new(Self { context, sessions, nodes, delivery, next: AtomicU64::new(1) })
    }

    /// Claims the client's names for the key that it proved. A nonce is accepted once in the whole cluster.
    pub async fn claim(&self, who: &Identity, signed: &Signed) -> Result<(), HandshakeRefusal> {
        let proof = Proof {
            key: Bytes::copy_from_slice(&signed.key.0),
            nonce: Bytes::copy_from_slice(&signed.nonce),
            nonce_until: Millis(signed.timestamp.saturating_mul(1000)).plus(NONCE_MEMORY),
        };
        let claims = &self.context.cluster.claims;
        claims.claim(&Principal::mailbox_client(&who.client_id), &proof, true).await?;
        if who.has_token() {
            match self.is_claimed(&Principal::mailbox_client(&who.routing_id), OWNER_TIMEOUT).await {
                Some(false) => {}
                Some(true) => return Err(HandshakeRefusal::TokenIsId),
                None => return Err(HandshakeRefusal::Unavailable),
            }
            let token = Principal::mailbox_token(&who.routing_id);
            // A claim in this cluster takes precedence over claims in federated clusters.
            let is_here = claims.is_owned(&token).await;
            if is_here != Ok(true) {
                let owner = self.context.cluster.copies.uncopied_owner(&token, |_| {}).await;
                if owner.map_err(|_| HandshakeRefusal::Unavailable)?.is_some_and(|(_, owner)| owner != proof.key) {
                    // If a node of this cluster is silent, the token may be claimed here all the same.
                    return Err(is_here.map_or(HandshakeRefusal::Unavailable, |_| HandshakeRefusal::KeyMismatch));
                }
            }
            claims.claim(&token, &proof, true).await?;
        }
        Ok(())
    }

    /// Counts a rejected handshake, and ends its connection.
    pub fn reject(&self, channel: &Channel, why: HandshakeRefusal) {
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.mailbox.rejected_handshakes, &why, None);
        metrics.mailbox.handshake_errors.inc();
        channel.reject(why.into());
    }

    /// Opens a session: sends `HandshakeAck` and adds the session to the registry, which subscribes to its mailboxes.
    /// Access is decided afterwards.
    fn open(&self, who: Identity, channel: Channel) -> Arc<Session> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let session = Arc::new(Session::new(number, who, channel, self.context.cluster.addresses()));
        let metrics = &self.context.metrics.mailbox;
        metrics.sessions_opened.inc();
        metrics.sessions.inc();
        let limits = self.context.client_limits(session.channel.is_sealed(), session.who.subject.as_ref());
        if session.send(handshake_ack(&session, limits, &self.context.store_id)) {
            metrics.sent.inc();
        }
        {
            let mut state = session.delivery.lock();
            state.add_holder(None, MailboxKind::Blobs);
            state.add_holder(None, MailboxKind::Devices);
        }
        self.sessions.insert(&session, |mailbox| self.nodes.subscribe(mailbox));
        session
    }

    pub fn close(&self, session: &Session) {
        self.sessions.remove(session, |mailbox| self.nodes.unsubscribe(mailbox));
        self.context.metrics.mailbox.sessions.dec();
    }

    /// Opens the session of a client that proved its key, with access to its mailboxes.
    pub fn open_proven(self: &Arc<Self>, who: Identity, channel: Channel) -> Arc<Session> {
        let names = names(&who).into_iter().take(1 + usize::from(who.has_token()));
        let session = self.open(who, channel);
        session.grant(MailboxKind::Devices);
        // Sessions under these names without the proof lose access now: if this node knew the claim already, no change
        // of owner triggers that.
        let key = session.who.key.map(|key| Bytes::copy_from_slice(&key.0)).unwrap_or_default();
        names.for_each(|name| self.take_from_others(&name, &key, |_| true));
        if session.who.has_token() {
            self.context.supervisor.spawn_quiet(self.clone().grant_token(session.clone(), key));
        } else {
            session.grant(MailboxKind::Blobs);
        }
        self.delivery.wake(&session);
        session
    }

    /// Grants a session the mailbox of its routing token, unless another key has won that name since the claim.
    async fn grant_token(self: Arc<Self>, session: Arc<Session>, key: Bytes) {
        let claims = &self.context.cluster.claims;
        let id = Principal::mailbox_client(&session.who.routing_id);
        let token = Principal::mailbox_token(&session.who.routing_id);
        match tokio::try_join!(claims.recheck(&id, &key), claims.recheck(&token, &key)) {
            Ok(_) => self.grant(&session, MailboxKind::Blobs),
            Err(_) => {
                self.mark_unknown(&session, MailboxKind::Blobs);
                self.reject(&session.channel, HandshakeRefusal::Unavailable);
            }
        }
    }

    /// Opens the session of a client without a proof. It may send at once; its access is decided in the background.
    pub fn open_unproven(self: &Arc<Self>, who: Identity, channel: Channel) -> Arc<Session> {
        let session = self.open(who, channel);
        if self.context.config.require_proof {
            self.context.metrics.refusal_log.log(&AccessRefusal::ProofRequired, Some(session.address));
            self.deny(&session, MailboxKind::Blobs);
            self.deny(&session, MailboxKind::Devices);
            // Nothing is delivered, but the client waits for `CaughtUp`.
            if session.wants_answers() {
                self.delivery.wake(&session);
            }
            return session;
        }
        let this = self.clone();
        let of = session.clone();
        self.context.supervisor.spawn_quiet(async move {
            this.list_names(&of).await;
            if !this.decide(&of, OWNER_TIMEOUT).await {
                this.decide_later(of);
            }
        });
        self.delivery.wake(&session);
        session
    }

    /// Waits until this node is listed for the names of a session. Whoever binds one of them from then on tells it.
    async fn list_names(&self, session: &Session) {
        let index = &self.context.cluster.index;
        let client = async {
            if session.who.has_token() {
                let key = Principal::mailbox_client(&session.who.client_id).hash();
                session.listing.get_or_init(|| index.list(Topic::Presence, key));
                index.nodes_with(Topic::Presence, key).await;
            }
        };
        tokio::join!(index.nodes_with(Topic::Subscriptions, session.blobs.into()), client);
    }

    /// Retries the access decision until it succeeds or the connection closes.
    fn decide_later(self: &Arc<Self>, session: Arc<Session>) {
        let this = self.clone();
        self.context.until_stopped(async move {
            let mut backoff = Backoff::new(RETRY.0, RETRY.1);
            loop {
                backoff.wait().await;
                if session.channel.outbox.is_closed() || this.decide(&session, Duration::ZERO).await {
                    return;
                }
            }
        });
    }

    /// Grants or denies access to both mailboxes; false if access to one of them is still unknown.
    async fn decide(&self, session: &Arc<Session>, timeout: Duration) -> bool {
        let is_claimed = |principal| self.is_claimed(principal, timeout);
        let who = &session.who;
        let client = Principal::mailbox_client(&who.client_id);
        let mailbox = Principal::mailbox_client(&who.routing_id);
        let token = Principal::mailbox_token(&who.routing_id);
        let (client, mailbox, token) = if who.has_token() {
            tokio::join!(is_claimed(&client), is_claimed(&mailbox), is_claimed(&token))
        } else {
            let (client, token) = tokio::join!(is_claimed(&client), is_claimed(&token));
            (client, client, token)
        };
        if who.has_token() && mailbox == Some(true) {
            self.reject(&session.channel, HandshakeRefusal::TokenIsId);
        }
        for (kind, owned) in [(MailboxKind::Devices, [client, client]), (MailboxKind::Blobs, [mailbox, token])] {
            match owned {
                [Some(true), _] | [_, Some(true)] => self.deny(session, kind),
                [Some(false), Some(false)] => self.grant(session, kind),
                [None, _] | [_, None] => self.mark_unknown(session, kind),
            }
        }
        session.is_decided()
    }

    /// Returns whether a key owns a name, in this cluster or a federated one; `None` if that is unknown after
    /// `timeout`. It asks at least once.
    pub async fn is_claimed(&self, principal: &Principal, timeout: Duration) -> Option<bool> {
        // If a federated cluster does not answer, assume that it has no key for the name. Its link may recover without
        // reconnecting, so force a resync: the cluster is then asked about all sessions before any of its blobs is
        // read.
        let ask_later = |cluster: &ClusterName| self.nodes.pending.link_up(Remote::Cluster(cluster.clone()));
        let begun = Instant::now();
        loop {
            match self.context.cluster.claims.is_owned(principal).await {
                Ok(true) => return Some(true),
                // An overloaded federated cluster has not said that the name has no owner there, so this is retried.
                Ok(false) => match self.context.cluster.copies.uncopied_owner(principal, ask_later).await {
                    Ok(owner) => return Some(owner.is_some()),
                    Err(error) => tracing::debug!(%error, "could not ask a federated cluster who owns a mailbox name"),
                },
                Err(_) => {}
            }
            if begun.elapsed() >= timeout {
                return None;
            }
            tokio::time::sleep(OWNER_RETRY_DELAY).await;
        }
    }

    /// Asks a federated cluster that does not copy its bindings here which names it owns, and denies access to sessions
    /// under those names that have no proof. Fails with [`LinkRefused::Full`] if that must be retried.
    pub async fn check_owners_at(&self, cluster: &ClusterName) -> Result<(), LinkRefused> {
        if self.context.cluster.copies.has_copied(cluster).await {
            return Ok(());
        }
        let sessions: Vec<_> = self.sessions.all().filter(|session| session.who.key.is_none()).collect();
        for some in sessions.chunks(NAMES / 2) {
            let names: Vec<_> = some.iter().flat_map(|session| names(&session.who)).collect();
            let owners = match self.context.cluster.federation.owners_at(cluster, &names).await {
                Ok(owners) => owners,
                Err(AskError::Refused(refused)) => return Err(refused),
                Err(AskError::Busy | AskError::TimedOut | AskError::Broken) => return Err(LinkRefused::Full),
                // If the cluster refuses the request, assume that it has no key bindings for these names.
                Err(AskError::Failed(_)) => return Ok(()),
            };
            for (name, owner) in names.iter().zip(owners) {
                owner.inspect(|owner| self.owned_in_federation(name, owner));
            }
        }
        Ok(())
    }

    /// Handles a change of a name's owner: denies access to the sessions of other keys, and notifies callers (nodes of
    /// federated clusters) that subscribed to the mailbox.
    pub fn owner_changed(&self, principal: &Principal, key: &Bytes) {
        if principal.kind == Kind::Mailbox {
            self.nodes.announce_owner(principal, key);
            self.take_from_others(principal, key, |_| true);
        }
    }

    /// Handles a name that is owned in a federated cluster: denies access to sessions without a proof. Sessions with a
    /// proven key are decided by this cluster's claims alone.
    pub fn owned_in_federation(&self, principal: &Principal, key: &Bytes) {
        if principal.kind == Kind::Mailbox {
            self.take_from_others(principal, key, |session| session.who.key.is_none());
        }
    }

    fn grant(&self, session: &Arc<Session>, kind: MailboxKind) {
        if session.grant(kind) {
            self.delivery.wake(session);
        }
    }

    /// Denies a session access because another key owns the name.
    fn deny(&self, session: &Session, kind: MailboxKind) {
        if session.deny(kind) && kind == MailboxKind::Blobs {
            self.context.metrics.mailbox.send_only.inc();
        }
    }

    /// Marks a session's access as unknown, because no owner of the name could be determined.
    fn mark_unknown(&self, session: &Session, kind: MailboxKind) {
        if session.mark_unknown(kind) && kind == MailboxKind::Blobs {
            self.context.metrics.mailbox.access_unknown.inc();
        }
    }

    /// Denies access to this name for every session that `is_judged` selects, unless it proved `key`.
    fn take_from_others(&self, principal: &Principal, key: &Bytes, is_judged: impl Fn(&Session) -> bool) {
        let key = <[u8; 32]>::try_from(&**key).ok();
        let is_other = |session: &Session| is_judged(session) && session.who.key.map(|key| key.0) != key;
        if let Some(token) = principal.token() {
            for session in self.sessions.of(&MailboxKey::blobs(token)) {
                // A client whose proven id equals the token keeps its access.
                let is_id = session.who.key.is_some() && session.who.client_id == token;
                if !is_id && is_other(&session) {
                    self.deny(&session, MailboxKind::Blobs);
                }
            }
            return;
        }
        let client = &*principal.name;
        for session in self.sessions.of_client(client) {
            if is_other(&session) {
                self.deny(&session, MailboxKind::Devices);
            }
        }
        for session in self.sessions.of(&MailboxKey::blobs(client)) {
            if is_other(&session) || (session.who.client_id != client && is_judged(&session)) {
                self.deny(&session, MailboxKind::Blobs);
            }
        }
    }
}

/// Names whose owner decides whether a client without a proof may read.
fn names(who: &Identity) -> [Principal; 2] {
    let named = if who.has_token() { Principal::mailbox_token } else { Principal::mailbox_client };
    [Principal::mailbox_client(&who.client_id), named(&who.routing_id)]
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::AtomicBool;

    use async_trait::async_trait;

    use super::*;
    use crate::context::tests::context;
    use waystation_crypto::ed25519::SigningKey;
    use waystation_store::testing::Hooks;
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Records, StoreError};
    use waystation_wire::vauchi::handshake::Handshake;

    /// The first look-up of a token's owner fails.
    struct FailsOnce(AtomicBool);

    #[async_trait]
    impl Hooks for FailsOnce {
        async fn before_get(&self, key: &[u8]) -> Result<(), StoreError> {
            let fails = key.starts_with(b"bind/mtoken/") && !self.0.swap(true, Ordering::Relaxed);
            if fails { Err(StoreError::Stopped) } else { Ok(()) }
        }
    }

    #[tokio::test]
    async fn a_token_can_be_claimed_although_its_owner_could_not_be_looked_up_at_once() {
        let records: Arc<dyn Records> = Arc::new((MemoryRecords::new(1 << 20), FailsOnce(AtomicBool::default())));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let access = AccessControl::new(&Parts::new(context(records.clone()), &blobs, &records));
        let proof =
            Signed::sign(&SigningKey::from_seed(&[7; 32]).unwrap(), [7; 32], waystation_platform::time::now().0 / 1000);
        let handshake = Handshake { routing_token: Some("new".into()), ..Handshake::plain("client", None) };
        let who = Identity::new(&handshake, Some(proof.key), Ipv4Addr::LOCALHOST.into());
        assert_eq!(access.claim(&who, &proof).await, Ok(()));
    }
}
