//! Applies passes to connections. Each connection that needs one has a task, which looks it up when the peer connects,
//! when a new one is announced, when it expires, and when its key is withdrawn.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::pass::Pass;
use crate::connections::Connections;
use crate::context::Context;
use crate::refusal::ConnectionRefusal;
use crate::rendezvous::Rendezvous;
use crate::streams::{Admitted, Connection, NotAdmitted, Standing};
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::SharedKind;
use waystation_config::{Config, Service};
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_platform::time;
use waystation_security::admission::{self, Admission};
use waystation_security::limiter::{AddressLimiter, DigestKey};
use waystation_security::quota::{Permit, Quota};
use waystation_security::signer::{IsWithdrawn, Signer};

/// How long a stream waits for an announcement, and then again for a look-up. Stock peers reserve as soon as they
/// start, which may be a moment before the application has posted their id.
const WAIT: Duration = Duration::from_secs(1);

/// Timeout of a look-up, and the pause after one that got no answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a peer stays after its pass has expired, while nobody can tell whether that was renewed.
const MAX_OVERSTAY: Duration = Duration::from_secs(60);

/// The longest time between two look-ups of a valid pass, because the wall clock may be set meanwhile.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// Most look-ups at other nodes that strangers cause in a minute, from one address and in total.
const ADDRESS_LOOKUPS: NonZeroU32 = NonZeroU32::new(600).unwrap();
const TOTAL_LOOKUPS: NonZeroU32 = NonZeroU32::new(6000).unwrap();

/// Decides which peers are served.
pub struct Gate {
    /// Whether `RELAY_AUTH_SERVICES` lists libp2p. If not, only mailbox streams ask for a pass.
    pub(crate) is_required: bool,
    is_withdrawn: OnceLock<IsWithdrawn>,
    address_lookups: AddressLimiter,
    total_lookups: AddressLimiter,
    subjects: Quota<DigestKey>,
    subject_connections: AtomicUsize,
    limits: Arc<Admission>,
    connections: Arc<Connections>,
    rendezvous: Arc<Rendezvous>,
    context: Context,
}

impl Gate {
    pub(crate) fn new(
        config: &Config,
        limits: Arc<Admission>,
        connections: Arc<Connections>,
        rendezvous: Arc<Rendezvous>,
        context: Context,
    ) -> Arc<Self> {
        let open = connections.clone();
        context.cluster.records.observe(move |record| {
            if record.kind == SharedKind::PeerPass
                && let Ok(peer) = record.id.parse()
            {
                open.of_peer(&peer).iter().for_each(|connection| connection.review_admission());
            }
        });
        let this = Self {
            is_required: config.auth.as_ref().is_some_and(|auth| auth.services.has(Service::P2p)),
            is_withdrawn: OnceLock::new(),
            address_lookups: AddressLimiter::per_minute(ADDRESS_LOOKUPS, config.limits.tracked_addresses),
            total_lookups: AddressLimiter::per_minute(TOTAL_LOOKUPS, 1),
            subjects: Quota::default(),
            subject_connections: AtomicUsize::default(),
            limits,
            connections,
            rendezvous,
            context,
        };
        this.reconfigure(config);
        Arc::new(this)
    }

    pub(crate) fn reconfigure(&self, config: &Config) {
        let most = config.auth.as_ref().map_or(0, |auth| auth.subject_max_connections);
        self.subject_connections.store(most, Ordering::Relaxed);
    }

    /// Makes passes end with their keys from now on.
    pub fn use_keys(&self, is_withdrawn: IsWithdrawn) {
        self.is_withdrawn.get_or_init(|| is_withdrawn);
        self.review_keys();
    }

    /// Looks up anew the passes of connected peers that depend on a withdrawn key.
    pub fn review_keys(&self) {
        for open in self.connections.all() {
            let held = open.connection.standing.get().and_then(|standing| standing.current.borrow().ok());
            if held.is_some_and(|held| self.has_lost_key(&held)) {
                open.connection.review_admission();
            }
        }
    }

    fn is_withdrawn(&self, signer: Signer, posted: Millis) -> bool {
        self.is_withdrawn.get().is_some_and(|is_withdrawn| is_withdrawn(signer, posted))
    }

    fn has_lost_key(&self, held: &Admitted) -> bool {
        held.signers.iter().any(|signer| self.is_withdrawn(*signer, held.posted))
    }

    /// Returns the peer's admission to `service`, for which it waits up to two seconds.
    ///
    /// # Errors
    /// [`NotAdmitted`].
    pub async fn admit(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        service: Service,
    ) -> Result<Admitted, NotAdmitted> {
        let standing = self.standing(connection);
        if timeout(WAIT, standing.wait(service)).await.is_err() {
            standing.doubted.notify_one();
            let _ = timeout(WAIT, standing.wait(service)).await;
        }
        standing.check(service)
    }

    /// Returns the standing of a connection. The first call starts the task that keeps it current.
    pub(crate) fn standing<'a>(self: &Arc<Self>, connection: &'a Arc<Connection>) -> &'a Standing {
        connection.standing.get_or_init(|| {
            let (sender, current) = watch::channel(Err(NotAdmitted::Unavailable));
            let (changed, doubted) = (Notify::new(), Notify::new());
            let standing = Arc::new(Standing { is_required: self.is_required, current, changed, doubted });
            self.context.spawn(self.clone().follow(connection.clone(), standing.clone(), sender));
            standing
        })
    }

    /// Follows the pass of a connection, and closes the connection when it loses its admission to libp2p.
    async fn follow(
        self: Arc<Self>,
        connection: Arc<Connection>,
        standing: Arc<Standing>,
        sender: watch::Sender<Result<Admitted, NotAdmitted>>,
    ) {
        let (mut _permit, mut is_doubted) = (None, false);
        while !connection.is_closed() {
            let (held, counted) = (sender.borrow().ok(), connection.subject());
            // The boxes keep the task of an idle connection small.
            let found = Box::pin(self.decide(&connection, held, is_doubted)).await;
            let served = found.ok().filter(|found| self.is_required && found.services.has(Service::P2p));
            let limit = |admitted: Admitted| admitted.limits[Service::P2p as usize].connections();
            if let Some((subject, most)) = served.map(|served| (served.subject, limit(served)))
                && (Some(subject), most) != (counted, held.and_then(limit))
            {
                _permit = None;
                match self.count(&connection, subject, most) {
                    Ok(permit) => _permit = Some(permit),
                    Err(refusal) => {
                        self.context.metrics.refuse(&self.context.metrics.p2p.connections_refused, &refusal, None);
                        self.connections.close(connection.id).await;
                        break;
                    }
                }
            }
            sender.send_modify(|current| *current = found);
            if counted.is_some() && served.is_none() {
                tracing::debug!("disconnecting peer {}, whose admission has ended", connection.peer);
                self.connections.close(connection.id).await;
                Box::pin(self.rendezvous.unregister_all(&connection)).await;
                break;
            }
            let pause = match found.map(|found| found.until.since(time::now())) {
                Ok(Duration::ZERO) | Err(NotAdmitted::Unavailable) => LOOKUP_TIMEOUT,
                left => left.unwrap_or(MAX_PAUSE).min(MAX_PAUSE),
            };
            let doubted = async {
                standing.doubted.notified().await;
                while !self.may_ask(&connection) {
                    sleep(LOOKUP_TIMEOUT).await;
                }
            };
            is_doubted = tokio::select! {
                _ = timeout(pause, standing.changed.notified()) => false,
                () = doubted => true,
            };
        }
        sender.send_modify(|current| *current = current.and(Err(NotAdmitted::Unavailable)));
    }

    /// Returns the admission that follows `held`.
    async fn decide(
        &self,
        connection: &Connection,
        held: Option<Admitted>,
        is_doubted: bool,
    ) -> Result<Admitted, NotAdmitted> {
        let lookup = timeout(LOOKUP_TIMEOUT, self.look_up(connection, held, is_doubted));
        let (found, is_certain) = lookup.await.ok().flatten().unwrap_or_default();
        let kept = held.filter(|held| !is_certain && time::now().since(held.until) < MAX_OVERSTAY);
        let kept = kept.filter(|held| !self.has_lost_key(held));
        let admitted =
            kept.or(found).ok_or(if is_certain { NotAdmitted::Missing } else { NotAdmitted::Unavailable })?;
        if self.context.cluster.blocklist().has(admitted.subject) { Err(NotAdmitted::Blocked) } else { Ok(admitted) }
    }

    /// Reads the peer's pass, and asks the other nodes unless that allows all that the peer had. Also returns whether
    /// the result is certain. Returns `None` if the store fails, or if strangers have caused too many look-ups.
    async fn look_up(
        &self,
        connection: &Connection,
        held: Option<Admitted>,
        is_doubted: bool,
    ) -> Option<(Option<Admitted>, bool)> {
        let (records, id) = (&self.context.cluster.records, connection.peer.to_base58());
        let read = |record: Option<SharedRecord>| {
            let (record, now) = (record?, time::now());
            let pass = Pass::decode(&record, |signer, posted| self.is_withdrawn(signer, posted))?;
            let (Pass { subject, signers, limits, .. }, posted) = (pass, Millis(record.version));
            Some(Admitted {
                subject,
                services: pass.services(now),
                until: pass.next_expiry(now)?,
                signers,
                limits,
                posted,
            })
        };
        let had = |service: &Service| held.is_some_and(|held| held.services.has(*service));
        let suffices = |found: Admitted| Service::ALL.into_iter().filter(had).all(|of| found.services.has(of));
        if !is_doubted {
            let here = read(records.fetch_here(SharedKind::PeerPass, &id).await.ok()?);
            if here.is_some_and(suffices) {
                return Some((here, true));
            }
            if held.is_none() && !self.may_ask(connection) {
                return None;
            }
        }
        let (record, is_complete) = records.fetch_from_all(SharedKind::PeerPass, &id).await.ok()?;
        let found = read(record);
        Some((found, is_complete || found.is_some_and(suffices)))
    }

    fn may_ask(&self, connection: &Connection) -> bool {
        connection.limit_key().is_none_or(|key| self.address_lookups.check(key).is_ok())
            && self.total_lookups.check(AddressKey::OVERFLOW).is_ok()
    }

    /// Counts a connection for its subject, and no longer for its address. `most` is the limit of its token.
    fn count(
        &self,
        connection: &Connection,
        subject: DigestKey,
        most: Option<usize>,
    ) -> Result<Permit<DigestKey>, ConnectionRefusal> {
        self.limits.request(AddressKey::of_subject(subject.0)).map_err(|_| ConnectionRefusal::AddressRate)?;
        connection.limit_key().into_iter().for_each(|key| self.limits.refund_request(key));
        connection.permit.lock().iter_mut().for_each(|permit| permit.keep_only(&admission::Connections::All));
        let most = most.unwrap_or_else(|| self.subject_connections.load(Ordering::Relaxed));
        self.subjects.take_one(subject, most).ok_or(ConnectionRefusal::SubjectFull)
    }
}

#[cfg(test)]
mod tests;
