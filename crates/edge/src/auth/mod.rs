//! Admission by tokens: the application signs a JWT for each of its users, and each node verifies it locally.
//!
//! A token never leaves this module. The services get only its [`Subject`].
//!
//! | file | content |
//! |---|---|
//! | `token` | parses a token, and verifies its signature |
//! | `policy` | checks a token's claims against the settings |
//! | `key_server` | keeps the JWK Set of an issuer current |
//! | `key_fetcher`, `saved_keys` | download a JWK Set, and save it for the next start |
//! | `signers` | knows which keys have been withdrawn |
//! | `check` | checks a token without a running node |
//! | `request` | finds the token of an HTTP request, and guards routes |
//! | `socket` | closes a WebSocket or mailbox stream when its token or key ends, and accepts renewed tokens |
//! | `refusal` | the reasons for refusing a client, and how they are sent |

mod check;
mod key_fetcher;
mod key_server;
pub mod policy;
mod refusal;
mod request;
mod saved_keys;
mod signers;
mod socket;
pub mod token;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

use super::Edge;
pub use check::check;
use key_fetcher::KeyFetcher;
use key_server::KeyServer;
use policy::{Policy, Rejected, Verified};
pub(super) use refusal::RETRY_AFTER;
pub use refusal::{AuthRefusal, Fault};
pub(super) use request::token_of;
pub use saved_keys::SavedKeys;
use signers::Signers;
pub(super) use socket::{Denial, Grant};
use token::Token;
use waystation_config::{AuthConfig, Service, ServiceSet};
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_observe::log_limiter;
use waystation_observe::refusals::Refusal;
use waystation_outbound::Outbound;
use waystation_p2p::admission::Gate;
use waystation_platform::time;
use waystation_security::jwk_set::JwkSet;
use waystation_security::limiter::{DigestKey, KeyedLimiter};
use waystation_security::quota::Quota;
use waystation_security::signer::{IsWithdrawn, Signer};
use waystation_security::subject::Subject;
use waystation_security::subject_limits::SubjectLimits;

/// Checks the tokens of a node's clients, and keeps the limits of their subjects.
pub struct Auth {
    services: ServiceSet,
    policy: Policy,
    /// The key server of each issuer, in the order of `policy.issuers`. `None` if the issuer's keys are not fetched.
    key_servers: Vec<Option<Arc<KeyServer>>>,
    signers: Arc<Signers>,
    requests: KeyedLimiter<DigestKey>,
    messages: Arc<KeyedLimiter<DigestKey>>,
    /// The messages beyond the rate of a connection, which only a token with a rate of its own allows.
    extra_messages: KeyedLimiter<DigestKey>,
    connections: Quota<DigestKey>,
    max_connections: AtomicUsize,
    /// The admissions of libp2p peers; `None` if the node serves none.
    peers: Option<Arc<Gate>>,
    edge: Edge,
}

/// A JWK Set, and the server from which it came.
type FetchedSet<'a> = (&'a KeyServer, Arc<JwkSet>);

/// A client whose token is valid.
#[derive(Clone)]
pub(super) struct Admitted {
    pub subject: Subject,
    pub services: ServiceSet,
    pub limits: SubjectLimits,
    pub expires: Millis,
    pub signer: Signer,
}

impl Auth {
    /// Starts the tasks that fetch JWK Sets from servers. The rate limiters track up to `tracked` subjects
    /// individually.
    ///
    /// # Errors
    /// As [`Outbound::client`].
    pub fn start(
        config: &AuthConfig,
        outbound: &Outbound,
        saved: SavedKeys,
        tracked: usize,
        peers: Option<Arc<Gate>>,
        edge: &Edge,
    ) -> Result<Arc<Self>, rustls::Error> {
        let (policy, saved, mut key_servers) = (Policy::new(config), Arc::new(saved), Vec::new());
        for issuer in &policy.issuers {
            key_servers.push(KeyFetcher::new(issuer, config, outbound)?.map(KeyServer::new).map(Arc::new));
        }
        let signers = Signers::new(&policy, &key_servers);
        edge.supervisor.spawn_quiet_until_stopped(signers.clone().follow(peers.clone()));
        for server in key_servers.iter().flatten().cloned() {
            edge.supervisor.spawn_until_stopped("keys of tokens", server.run(saved.clone(), edge.metrics.clone()));
        }
        let this = Arc::new(Self {
            services: config.services,
            policy,
            key_servers,
            signers,
            requests: KeyedLimiter::per_minute(config.subject_rate, tracked),
            messages: Arc::new(KeyedLimiter::per_minute(config.subject_message_rate, tracked)),
            extra_messages: KeyedLimiter::per_minute(NonZeroU32::MIN, tracked),
            connections: Quota::default(),
            max_connections: config.subject_max_connections.into(),
            peers,
            edge: edge.clone(),
        });
        this.peers.iter().for_each(|gate| gate.use_keys(this.is_withdrawn()));
        Ok(this)
    }

    /// Returns the check of keys for the passes of libp2p peers, which other nodes may have issued.
    #[must_use]
    pub fn is_withdrawn(&self) -> IsWithdrawn {
        let signers = self.signers.clone();
        Arc::new(move |signer, accepted| signers.is_withdrawn(signer, accepted))
    }

    /// Whether a key that this node has accepted has been withdrawn since.
    pub(crate) fn has_withdrawn(&self, signer: Signer) -> bool {
        self.signers.is_withdrawn(signer, Millis(0))
    }

    /// Returns once that is so.
    pub(crate) async fn withdrawn(&self, signer: Signer) {
        let mut changes = self.key_changes();
        while !self.has_withdrawn(signer) && changes.changed().await.is_ok() {}
    }

    /// Returns a receiver that is notified when a key may have been withdrawn.
    #[must_use]
    pub fn key_changes(&self) -> watch::Receiver<Vec<Signer>> {
        self.signers.changes()
    }

    /// Applies the reloaded limits of subjects.
    pub fn reconfigure(&self, config: &AuthConfig) {
        self.requests.set_rate(config.subject_rate);
        self.messages.set_rate(config.subject_message_rate);
        self.max_connections.store(config.subject_max_connections, Ordering::Relaxed);
    }

    /// Most connections of a subject with these limits.
    pub(crate) fn max_connections(&self, limits: &SubjectLimits) -> usize {
        limits.connections().unwrap_or_else(|| self.max_connections.load(Ordering::Relaxed))
    }

    fn charge_request(&self, subject: DigestKey, limits: &SubjectLimits) -> Result<(), AuthRefusal> {
        let taken = self.requests.check_at(subject, NonZeroU32::MIN, limits.request_rate());
        taken.map(drop).map_err(|_| AuthRefusal::SubjectRate)
    }

    /// Whether the clients of `service` need a token.
    #[must_use]
    pub fn guards(&self, service: Service) -> bool {
        self.services.has(service)
    }

    /// Whether the node needs keys from servers, and has no set from any of them.
    #[must_use]
    pub fn lacks_keys(&self) -> bool {
        let mut servers = self.key_servers.iter().flatten().peekable();
        servers.peek().is_some() && !servers.any(|server| server.has_set())
    }

    /// Checks a token, and charges one request to its subject's rate limit. A refusal is not counted in the metrics
    /// here, because the caller may still serve the client without a token. The token must be good for one of the
    /// `wanted` services, if there are any.
    async fn admit(&self, token: Option<&str>, wanted: &[Service]) -> Result<Admitted, AuthRefusal> {
        let Verified { subject, services, limits, expires, by_secondary, signer } =
            self.verify(token.ok_or(AuthRefusal::Missing)?).await?;
        let metrics = &self.edge.metrics;
        if by_secondary {
            metrics.used_secondary("auth");
        }
        let subject = Subject::new(subject, &limits, self.messages.clone());
        if self.is_blocked(&subject) {
            return Err(AuthRefusal::Blocked);
        }
        self.charge_request(subject.key(), &limits)?;
        let services = services.unwrap_or(ServiceSet::of(|_| true));
        if !wanted.is_empty() && !wanted.iter().any(|service| services.has(*service)) {
            return Err(AuthRefusal::Service);
        }
        metrics.edge.admitted.inc();
        Ok(Admitted { subject, services, limits, expires, signer })
    }

    /// Verifies a token. If it fails in a way that a new key would explain, this refreshes the JWK Set and tries again.
    async fn verify(&self, token: &str) -> Result<Verified, AuthRefusal> {
        let (server, tried) = match self.verify_now(token) {
            // A new key may have no id or reuse the old id, so a wrong signature or algorithm also warrants a fetch.
            (Err(AuthRefusal::UnknownKey | AuthRefusal::Signature | AuthRefusal::Algorithm), Some(fetched)) => fetched,
            (verified, _) => return verified,
        };
        server.refresh(&tried).await;
        // The cooldown may have prevented the fetch. An older token's key was withdrawn, so its client needs a new one.
        let may_be_new = || {
            Arc::ptr_eq(&server.keys(), &tried)
                && Token::parse(token).is_ok_and(|it| it.is_recent(time::now().0 / 1000))
        };
        match self.verify_now(token).0 {
            Err(AuthRefusal::UnknownKey) if server.has_failed() || may_be_new() => Err(AuthRefusal::KeysUnavailable),
            verified => verified,
        }
    }

    /// Verifies a token with the cached keys. Also returns the JWK Set that was tried, if it came from a server.
    fn verify_now(&self, token: &str) -> (Result<Verified, AuthRefusal>, Option<FetchedSet<'_>>) {
        let token = match Token::parse(token) {
            Ok(token) => token,
            Err(fault) => return (Err(fault.refusal), None),
        };
        let signer = self.policy.signer(&token);
        let server = self.key_servers[signer].as_deref().filter(|_| token.needs_public_key());
        let keys = server.map(KeyServer::keys).or_else(|| self.policy.issuers[signer].keys_in_file());
        (self.policy.verify(&token, keys.as_deref(), time::now()).map_err(log_rejection), server.zip(keys))
    }

    fn is_blocked(&self, subject: &Subject) -> bool {
        self.edge.blocks().is_some_and(|blocks| blocks.has(subject.key()))
    }

    fn count(&self, why: AuthRefusal, address: AddressKey) {
        self.edge.metrics.refuse(&self.edge.metrics.edge.not_admitted, &why, Some(address));
    }
}

/// Returns the refusal for the client. If the token is correctly signed and has not merely expired, this also logs the
/// fault, because the issuer and the relay's settings then disagree.
fn log_rejection(rejected: Rejected) -> AuthRefusal {
    let Fault { refusal, explanation } = &rejected.faults[0];
    if rejected.is_signed
        && *refusal != AuthRefusal::Expired
        && let Some(left_out) = log_limiter::once_a_minute(refusal.label())
    {
        tracing::warn!(reason = refusal.label(), left_out, "refused a correctly signed token: {explanation}");
    }
    *refusal
}
