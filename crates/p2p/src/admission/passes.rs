//! Issues and renews passes. Each is announced to all nodes, because its peer may be waiting at any of them.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use libp2p::PeerId;
use tokio::sync::Mutex;

use super::pass::Pass;
use crate::context::SWEEP_INTERVAL;
use waystation_cluster::replicated_records::{ReplicatedRecords, SharedKind};
use waystation_config::{Config, Service, ServiceSet};
use waystation_domain::clock::Millis;
use waystation_observe::refusals;
use waystation_platform::time;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::limiter::DigestKey;
use waystation_security::signer::{IsWithdrawn, Signer};
use waystation_security::subject_limits::SubjectLimits;
use waystation_store::StoreError;

/// Most passes for each connection that a subject, and a node, may have. A browser has a new id on each visit.
const PER_SUBJECT_CONNECTION: usize = 10;
const PER_NODE_CONNECTION: usize = 100;

/// The longest life of a pass, so that it leaves the store even if its token never expires.
const MAX_LIFETIME: Duration = Duration::from_hours(366 * 24);

/// Number of locks among which peers, and subjects, are divided.
const LOCKS: usize = 32;

refusals! {
    /// Why a peer id gets no pass.
    pub enum PassRefusal {
        Taken = "peer_taken";
        SubjectFull = "subject_peers", "RELAY_SUBJECT_MAX_CONNECTIONS";
        Full = "peers_full", "RELAY_P2P_MAX_CONNECTIONS";
        Unavailable = "admission_unavailable";
    }
}

impl From<StoreError> for PassRefusal {
    fn from(_: StoreError) -> Self {
        Self::Unavailable
    }
}

/// What a valid token says of the user who has posted it.
pub struct Poster {
    /// The digest of the user.
    pub subject: DigestKey,
    /// The services for which the token is good.
    pub services: ServiceSet,
    /// The limits that the token sets.
    pub limits: SubjectLimits,
    /// The token's expiry.
    pub expires: Millis,
    /// The token's key.
    pub signer: Signer,
}

/// Writes the records that admit peers. A node has this even if it serves no peers itself.
pub struct Passes {
    records: ReplicatedRecords,
    is_withdrawn: IsWithdrawn,
    /// This node's share of the cluster's passes at the last count, plus those that it has issued since.
    count: AtomicUsize,
    max_count: usize,
    peer_locks: [Mutex<()>; LOCKS],
    subject_locks: [Mutex<()>; LOCKS],
    hasher: RandomState,
}

impl Passes {
    /// Starts the task that counts the passes.
    #[must_use]
    pub fn start(
        config: &Config,
        records: ReplicatedRecords,
        is_withdrawn: IsWithdrawn,
        supervisor: &Supervisor,
    ) -> Arc<Self> {
        let max_count = config.p2p.max_connections.saturating_mul(PER_NODE_CONNECTION);
        let (count, peer_locks, subject_locks, hasher) = Default::default();
        let this = Arc::new(Self { records, is_withdrawn, count, max_count, peer_locks, subject_locks, hasher });
        supervisor.spawn_until_stopped("count of admitted peers", this.clone().keep_count());
        this
    }

    /// Admits `peer` to `services` until `expires`, or for a year, and returns that time. It replaces the pass
    /// of another subject only if the peer has signed the request.
    ///
    /// # Errors
    /// [`PassRefusal`].
    pub async fn issue(
        &self,
        peer: PeerId,
        is_signed: bool,
        Poster { subject, services, limits, expires, signer }: Poster,
        subject_connections: usize,
    ) -> Result<Millis, PassRefusal> {
        let id = peer.to_base58();
        let (_, is_complete) = self.records.fetch_from_all(SharedKind::PeerPass, &id).await?;
        let locks = (
            self.subject_locks[self.hasher.hash_one(subject) as usize % LOCKS].lock().await,
            self.peer_locks[self.hasher.hash_one(peer) as usize % LOCKS].lock().await,
        );
        let (known, now) = (self.records.fetch_here(SharedKind::PeerPass, &id).await?, time::now());
        let own = match known.as_ref().and_then(|known| Pass::decode(known, &*self.is_withdrawn)) {
            Some(pass) if pass.subject == subject => Some(pass),
            _ if is_signed => None,
            Some(pass) if pass.next_expiry(now).is_some() => return Err(PassRefusal::Taken),
            _ if is_complete => None,
            _ => return Err(PassRefusal::Unavailable),
        };
        let expires = expires.min(now.plus(MAX_LIFETIME));
        let mut pass = own.unwrap_or(Pass::new(subject));
        for service in Service::ALL.into_iter().filter(|service| services.has(*service)) {
            pass.allow(service, expires, signer, limits);
        }
        let record = pass.encode(&peer, known.as_ref(), now);
        if own.is_none() {
            let most = subject_connections.saturating_mul(PER_SUBJECT_CONNECTION);
            if self.records.count_tagged_up_to(SharedKind::PeerPass, &record.tag, most).await? >= most {
                return Err(PassRefusal::SubjectFull);
            }
            if self.count.load(Ordering::Relaxed) >= self.max_count {
                return Err(PassRefusal::Full);
            }
            self.records.check_room(&record).await?;
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        self.records.merge(&record).await?;
        drop(locks);
        self.records.announce(record).await;
        Ok(expires)
    }

    /// Counts the stored passes at the start, and again whenever the limit is near, because some may have expired.
    async fn keep_count(self: Arc<Self>) {
        let mut is_counted = false;
        loop {
            let before = self.count.load(Ordering::Relaxed);
            if (!is_counted || before >= self.max_count / 2)
                && let Ok(count) = self.records.count_owned(SharedKind::PeerPass, |_| true).await
            {
                self.count.fetch_add(count.wrapping_sub(before), Ordering::Relaxed);
                is_counted = true;
            }
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }
}
