//! Handles rendezvous requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use libp2p::Stream;

use crate::framing;
use crate::rate_limiter::peer_key;
use crate::refusal::StreamRefusal;
use crate::replicated::Account;
use crate::replicated::table::Entry;
use crate::streams::{Connection, KeepAlive, RecordFormat, RequestKind, RequestPermit};
use waystation_cluster::proto::RendezvousDiscover;
use waystation_domain::clock::Epoch;
use waystation_platform::time;
use waystation_wire::p2p::rendezvous::{
    MAX_REQUEST_BYTES, Request, RequestError, Status, discover_error, read, registered,
};

use super::cookie::{Cookie, CookieError};
use super::limits::{DEFAULT_TTL, MAX_TTL, MIN_TTL};
use super::refusal::RendezvousRefusal;
use super::registration::Registration;
use super::{Rendezvous, peer_record};

/// Time-out for reading the request, and for writing the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

impl Rendezvous {
    /// Handles a stream of [`super::RENDEZVOUS`]. Most clients send one request on it; go-libp2p-rendezvous repeats its
    /// discovery on it every few minutes.
    pub async fn handle(self: Arc<Self>, connection: Arc<Connection>, mut stream: Stream) -> Result<(), StreamRefusal> {
        let mut keep_alive = KeepAlive::new(&connection);
        let mut message = framing::in_time(framing::read(&mut stream, MAX_REQUEST_BYTES), REQUEST_TIMEOUT).await?.ok();
        while self.answer(&connection, message, &mut stream).await? {
            drop(keep_alive);
            let Some(_waiting) = RequestPermit::acquire(&connection, RequestKind::RendezvousWaiting) else { break };
            message = match framing::read_next(&mut stream, MAX_REQUEST_BYTES, REQUEST_TIMEOUT).await {
                Ok(Some(message)) => Some(message),
                Err(StreamRefusal::Malformed) => None,
                // go-libp2p-rendezvous resets the streams that it has finished with.
                Ok(None) | Err(StreamRefusal::Broken) => break,
                Err(refusal) => return Err(refusal),
            };
            keep_alive = KeepAlive::new(&connection);
        }
        framing::respond(stream, &[], REQUEST_TIMEOUT).await;
        Ok(())
    }

    /// Answers a request, or `None` for one that is too long. Returns whether the stream may carry another.
    async fn answer(
        &self,
        connection: &Connection,
        message: Option<Vec<u8>>,
        stream: &mut Stream,
    ) -> Result<bool, StreamRefusal> {
        let metrics = &self.metrics;
        let (response, goes_on) = match message.map_or(Err(RequestError(None)), |message| read(&message)) {
            Ok(request) => (self.respond(connection, request).await, true),
            Err(RequestError(response)) => {
                metrics.refuse(&metrics.p2p.streams_refused, &StreamRefusal::Malformed, None);
                // Without a response, only the end of the stream tells the peer not to wait.
                let goes_on = response.is_some();
                (response, goes_on)
            }
        };
        let response = response.unwrap_or_default();
        // Held until the peer has read the response, so that slow readers cannot fill the memory.
        let kib = u32::try_from(response.len() >> 10).unwrap_or(u32::MAX);
        let _permit = self.responses.try_acquire_many(kib).map_err(|_| StreamRefusal::ResponsesFull)?;
        framing::write_at_pace(stream, &response, REQUEST_TIMEOUT).await.map_err(|_| StreamRefusal::Broken)?;
        Ok(goes_on)
    }

    async fn respond(&self, connection: &Connection, request: Request) -> Option<Vec<u8>> {
        let metrics = &self.metrics;
        let address = connection.limit_key().filter(|_| !self.is_uncounted(connection, &request));
        let rate = address.map_or(Ok(()), |address| self.requests.check(address));
        match request {
            Request::Register { namespace, record, ttl } => {
                let result = match rate {
                    Ok(()) => self.register(connection, &namespace, record, ttl).await,
                    Err(_) => Err(RendezvousRefusal::AddressRate),
                };
                Some(result.map(|ttl| registered(Status::Ok, ttl)).unwrap_or_else(|refusal| {
                    metrics.refuse(&metrics.p2p.registrations_refused, &refusal, connection.address);
                    registered(refusal.status(), 0)
                }))
            }
            Request::Unregister { namespace } => {
                if rate.is_ok() {
                    self.unregister(connection, &namespace).await;
                }
                None
            }
            Request::Discover { namespace, limit, cookie } => {
                let result = match rate {
                    Ok(()) => self.discover(connection, namespace.as_deref(), limit, cookie.as_deref()).await,
                    Err(_) => Err(RendezvousRefusal::DiscoveryRate),
                };
                Some(result.unwrap_or_else(|refusal| {
                    metrics.refuse(&metrics.p2p.discoveries_refused, &refusal, connection.address);
                    discover_error(refusal.status())
                }))
            }
        }
    }

    /// Whether the request renews a registration that is due. Such a request is not counted, so that others at the
    /// address cannot keep the peer from renewing. One with an invalid record leaves the registration due, so each peer
    /// has a limit of its own.
    fn is_uncounted(&self, connection: &Connection, request: &Request) -> bool {
        let Request::Register { namespace, .. } = request else { return false };
        let key = (namespace.as_str().into(), connection.peer);
        let is_due = self.table.lock().get(&key).is_some_and(|registration| registration.is_due(time::now()));
        is_due && self.renewals.check(peer_key(&connection.peer)).is_ok()
    }

    async fn register(
        &self,
        connection: &Connection,
        namespace: &str,
        record: Bytes,
        ttl: Option<u64>,
    ) -> Result<u64, RendezvousRefusal> {
        let ttl = ttl.unwrap_or(DEFAULT_TTL.as_secs());
        if !(MIN_TTL.as_secs()..=MAX_TTL.as_secs()).contains(&ttl) {
            return Err(RendezvousRefusal::Ttl);
        }
        let format = peer_record::check(&record, &connection.peer)?;
        connection.record_format_probe.set(format);
        let mut registration = Registration {
            stamp: Epoch::default(),
            namespace: namespace.into(),
            peer: connection.peer,
            record: Bytes::copy_from_slice(&record),
            ttl,
            expires: time::now().plus(Duration::from_secs(ttl)),
            format,
            account: connection.limit_key().map(|address| Account::of(address, self.cluster.addresses())),
        };
        {
            let _turn = connection.registering.lock().await;
            let at_owners = self.check_at_owners(&registration).await;
            // Checked and added under one lock, or two concurrent requests could both take the last room.
            let mut table = self.table.lock();
            registration.stamp = self.table.next_stamp(&mut table, &registration.key());
            registration.account = at_owners.and_then(|()| table.check_limits(&registration, &self.config))?;
            if !table.insert(registration.clone()) {
                return Err(RendezvousRefusal::Failed);
            }
        }
        self.table.replicate(&registration).await.map_err(|_| RendezvousRefusal::Failed)?;
        connection.record_registration(time::monotonic().plus(Duration::from_secs(ttl)));
        tracing::debug!("peer {} registered under namespace '{namespace}'", connection.peer);
        Ok(ttl)
    }

    /// Whether the peer has registered on this connection, and so is expected to renew that here. It may have removed
    /// its registrations since, on any connection and at any node.
    #[must_use]
    pub fn is_registered(&self, connection: &Connection) -> bool {
        connection.has_registration(time::monotonic()) && self.table.lock().usage(&connection.peer).live > 0
    }

    /// Removes the registrations of a peer that has lost its admission, if it has made any on this connection.
    pub(crate) async fn unregister_all(&self, connection: &Connection) {
        if !self.is_registered(connection) {
            return;
        }
        let is_own = |entry: &Registration| entry.peer == connection.peer && !entry.is_tombstone();
        let own = self.table.lock().page(Epoch::default(), usize::MAX, is_own);
        for registration in own {
            self.unregister(connection, &registration.namespace).await;
        }
    }

    /// Adds a tombstone even if there is no registration here, because one that another node has accepted may still
    /// arrive.
    async fn unregister(&self, connection: &Connection, namespace: &str) {
        let tombstone = {
            let _turn = connection.registering.lock().await;
            let key = (namespace.into(), connection.peer);
            // This brings the registration here. Its tombstone then takes its place, whatever limit is reached.
            let _ = self.check_at_owners(&Registration::longest_tombstone(&key, time::now())).await;
            let mut table = self.table.lock();
            let stamp = self.table.next_stamp(&mut table, &key);
            let account = connection.limit_key().map(|address| Account::of(address, self.cluster.addresses()));
            let tombstone = table.tombstone(&key, stamp, account, &self.config, time::now()).ok();
            tombstone.filter(|tombstone| table.insert(tombstone.clone()))
        };
        if let Some(tombstone) = tombstone {
            // The protocol has no response for errors here. If no node has made the tombstone durable and this one
            // restarts, the registration is back until it expires.
            let _ = self.table.replicate(&tombstone).await;
        }
    }

    async fn discover(
        &self,
        connection: &Connection,
        namespace: Option<&str>,
        limit: Option<u64>,
        cookie: Option<&[u8]>,
    ) -> Result<Vec<u8>, RendezvousRefusal> {
        if namespace.is_none() && !self.config.lists_all {
            return Err(RendezvousRefusal::AllNamespaces);
        }
        let cookie = cookie.unwrap_or_default();
        if Cookie::decode(cookie, namespace) == Err(CookieError::OtherNamespace) {
            return Err(RendezvousRefusal::Cookie);
        }
        let signs = connection.record_format().await;
        let question = RendezvousDiscover {
            namespace: namespace.map(str::to_owned),
            peer: connection.peer.to_bytes().into(),
            form: if let RecordFormat::Known(format) = signs { u32::try_from(format).ok() } else { None },
            unsigned: signs == RecordFormat::Unsigned,
            cookie: Bytes::copy_from_slice(cookie),
            limit: limit.and_then(|limit| u32::try_from(limit).ok()).unwrap_or(u32::MAX),
        };
        let response = match namespace {
            Some(namespace) => {
                self.discover_at_owners(namespace, &question).await.ok_or(RendezvousRefusal::NotDiscovered)?
            }
            None => self.discover_here(&question).response,
        };
        Ok(response.into())
    }
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;
    use libp2p::core::PeerRecord;
    use libp2p::identity::Keypair;
    use libp2p::swarm::ConnectionId;
    use tokio::sync::watch;
    use tokio::time::Instant;

    use super::*;
    use crate::context::tests::context;
    use crate::replicated::Replicated;
    use waystation_cluster::FrameHandler;
    use waystation_cluster::view::{Member, View};
    use waystation_config::Config;
    use waystation_observe::metrics::Dropped;
    use waystation_store::MemoryRecords;

    async fn rendezvous() -> Arc<Rendezvous> {
        let (config, records) = (Config::from_pairs([]).unwrap(), Arc::new(MemoryRecords::new(1 << 20)));
        Rendezvous::open(&config, records, context()).await.unwrap()
    }

    #[tokio::test]
    async fn registrations_are_fetched_from_a_node_that_announces_its_start() {
        let (table, other) = (rendezvous().await.table.clone(), Member::test("b", 1).run);
        assert!(!table.is_fetching(&other));
        table.frame(&other, 0, Registration::invitation());
        assert!(table.is_fetching(&other));
        // It says so again when the first attempt is about to fail.
        table.frame(&other, 0, Registration::invitation());
        assert!(table.begins_anew(&other) && table.is_fetching(&other));
        assert!(!table.begins_anew(&other) && !table.is_fetching(&other));
    }

    #[tokio::test]
    async fn other_nodes_are_told_that_a_peer_has_unregistered_even_if_the_store_fails() {
        let (config, full, mut context) = (Config::from_pairs([]).unwrap(), MemoryRecords::new(0), context());
        let (view, _) = View::assemble(Member::test("a", 1), [Member::test("b", 1)]);
        context.cluster.view = watch::channel(Arc::new(view)).1;
        let metrics = context.metrics.clone();
        let rendezvous = Rendezvous::open(&config, Arc::new(full), context).await.unwrap();
        let (id, remote) = (ConnectionId::new_unchecked(1), "/ip4/192.0.2.1/tcp/1".parse().unwrap());
        rendezvous.unregister(&Connection::inbound(PeerId::random(), id, &remote), "x").await;
        // There is no link to the other node, so the tombstone is to be sent again.
        assert_eq!(metrics.dropped.get_or_create(&Dropped { queue: "rendezvous", reason: "link" }).get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_keeps_failing_is_a_problem_with_its_error() {
        let (config, context) = (Config::from_pairs([]).unwrap(), context());
        let metrics = context.metrics.clone();
        let rendezvous = Rendezvous::open(&config, Arc::new(MemoryRecords::new(0)), context).await.unwrap();
        let (key, remote) = (Keypair::generate_ed25519(), "/ip4/192.0.2.1/tcp/1".parse().unwrap());
        let connection = Connection::inbound(key.public().to_peer_id(), ConnectionId::new_unchecked(1), &remote);
        let record = PeerRecord::new(&key, Vec::new()).unwrap().into_signed_envelope().into_protobuf_encoding();
        let attempts = async {
            let mut interval = tokio::time::interval(Duration::from_millis(250));
            while !metrics.work.assess(&metrics.problems, Instant::now()) {
                interval.tick().await;
                let registered = rendezvous.register(&connection, "x", record.clone().into(), None).await;
                assert_eq!(registered, Err(RendezvousRefusal::Failed));
            }
        };
        let begun = Instant::now();
        tokio::time::timeout(Duration::from_secs(60), attempts).await.unwrap();
        assert_eq!(begun.elapsed(), Duration::from_secs(5));
        let problem = &metrics.problems.list()[0];
        assert!(problem.subject == "registrations" && problem.detail.contains("full"), "{problem:?}");
    }

    #[tokio::test]
    async fn others_at_the_address_of_a_peer_cannot_keep_it_from_renewing_its_registration() {
        let config = Config::from_pairs([("RELAY_P2P_ADDRESS_RATE_LIMIT", "1")]).unwrap();
        let rendezvous = Rendezvous::open(&config, Arc::new(MemoryRecords::new(1 << 20)), context()).await.unwrap();
        let (key, remote) = (Keypair::generate_ed25519(), "/ip4/192.0.2.1/tcp/1".parse().unwrap());
        let connection = Connection::inbound(key.public().to_peer_id(), ConnectionId::new_unchecked(1), &remote);
        let register = async |record: Bytes| {
            let request = Request::Register { namespace: "x".into(), record, ttl: None };
            rendezvous.respond(&connection, request).await.unwrap()
        };
        let make_due = || {
            let mut table = rendezvous.table.lock();
            let key: (Arc<str>, PeerId) = ("x".into(), connection.peer);
            let mut registration = (**table.get(&key).unwrap()).clone();
            registration.stamp = rendezvous.table.next_stamp(&mut table, &key);
            registration.expires = time::now().plus(DEFAULT_TTL / 2);
            assert!(table.insert(registration));
        };
        let record = PeerRecord::new(&key, Vec::new()).unwrap().into_signed_envelope().into_protobuf_encoding();
        let record = Bytes::from(record);
        let (accepted, refused) = (registered(Status::Ok, DEFAULT_TTL.as_secs()), registered(Status::Unavailable, 0));
        assert_eq!(register(record.clone()).await, accepted);
        assert_eq!(register(record.clone()).await, refused, "not due yet");
        make_due();
        assert_eq!(register(record).await, accepted);
        make_due();
        let mut checked = 0;
        while register(Bytes::new()).await != refused {
            checked += 1;
            assert!(checked < 1000, "a peer may have any number of records checked");
        }
    }

    #[tokio::test]
    async fn a_peer_is_expected_where_it_has_registered_until_it_unregisters_anywhere() {
        let rendezvous = rendezvous().await;
        let (key, remote) = (Keypair::generate_ed25519(), "/ip4/192.0.2.1/tcp/1".parse().unwrap());
        let connect = |id| Connection::inbound(key.public().to_peer_id(), ConnectionId::new_unchecked(id), &remote);
        let (first, second) = (connect(1), connect(2));
        let record = PeerRecord::new(&key, Vec::new()).unwrap().into_signed_envelope().into_protobuf_encoding();
        for namespace in ["x", "y"] {
            rendezvous.register(&first, namespace, record.clone().into(), None).await.unwrap();
        }
        assert!(rendezvous.is_registered(&first) && !rendezvous.is_registered(&second));
        rendezvous.unregister(&second, "x").await;
        assert!(rendezvous.is_registered(&first), "in the other namespace");
        rendezvous.unregister(&second, "y").await;
        assert!(!rendezvous.is_registered(&first));
    }
}
