//! Issues credentials for a TURN server (`/dusk/turn-credentials/1.0.0`). The server shares a secret with this relay,
//! and accepts the credentials for about a day.
//!
//! The credentials always name the peer that asks or its subject, even if its request names another, so that the TURN
//! server can count the use of each.

use std::fmt::Display;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use libp2p::{Stream, StreamProtocol};

use waystation_config::{Config, Secret, Service};
use waystation_domain::clock::Millis;
use waystation_observe::metrics::Metrics;
use waystation_observe::refusals;
use waystation_platform::time;
use waystation_security::turn_password::turn_password;
use waystation_wire::p2p::turn_credentials::{MAX_REQUEST_BYTES, Request, Response};

use super::framing;
use super::rate_limiter::{ONE, Payer, RateLimiter};
use super::refusal::StreamRefusal;
use super::streams::Connection;

/// The protocol.
pub const TURN_CREDENTIALS: StreamProtocol = StreamProtocol::new("/dusk/turn-credentials/1.0.0");

/// Time-out for reading the request, and for writing the answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The TURN server, and the limits on requests for credentials.
#[derive(Clone)]
pub struct TurnCredentialsSettings {
    /// The secret that is shared with the TURN server.
    pub secret: Secret,
    /// Returns the URIs of the TURN server that clients are to use now; none if there is no such server.
    pub uris: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    /// How long credentials are valid.
    pub life: Duration,
    /// Maximum number of requests from one address per minute.
    pub requests_per_minute: NonZeroU32,
    /// Maximum number of requests of one peer per minute.
    pub requests_of_peer: NonZeroU32,
    /// Number of addresses, and of peers, that have a rate limit of their own; all others share one.
    pub tracked: usize,
}

refusals! {
    enum CredentialsRefusal {
        PeerRate = "peer_rate", "RELAY_P2P_PEER_RATE_LIMIT";
        AddressRate = "address_rate", "RELAY_P2P_ADDRESS_RATE_LIMIT";
        NoServer = "no_server";
    }
}

/// Issues credentials.
pub struct TurnCredentials {
    settings: TurnCredentialsSettings,
    rates: RateLimiter<CredentialsRefusal>,
    metrics: Arc<Metrics>,
}

impl TurnCredentials {
    /// Issues credentials for the TURN server in `settings`.
    #[must_use]
    pub fn new(settings: TurnCredentialsSettings, metrics: Arc<Metrics>) -> Arc<Self> {
        let per_peer = (settings.requests_of_peer, CredentialsRefusal::PeerRate);
        let per_address = (settings.requests_per_minute, CredentialsRefusal::AddressRate);
        Arc::new(Self { rates: RateLimiter::new(per_peer, per_address, settings.tracked), settings, metrics })
    }

    /// Applies reloaded limits.
    pub fn reconfigure(&self, config: &Config) {
        self.rates.set_rates(config.p2p.peer_rate, config.p2p.address_rate);
    }

    /// Handles a stream of [`TURN_CREDENTIALS`]. Malformed requests, those over the rate limit, and all while there is
    /// no server get no answer: the protocol has no error response.
    pub async fn handle(self: Arc<Self>, connection: Arc<Connection>, mut stream: Stream) -> Result<(), StreamRefusal> {
        let metrics = &self.metrics;
        let user = match connection.subject().and(connection.admission(Service::P2p).ok()) {
            Some(admitted) => admitted.limits[Service::Turn as usize].turn_user(admitted.subject),
            None => connection.peer.to_base58(),
        };
        // Malformed requests count against the rate limit too.
        let rate = self.rates.charge(Payer::from(&*connection), ONE);
        framing::read_request(&mut stream, MAX_REQUEST_BYTES, REQUEST_TIMEOUT, Request::read).await?;
        let issue = |()| self.settings.credentials(&user, time::now()).ok_or(CredentialsRefusal::NoServer);
        match rate.and_then(issue) {
            Ok(response) => {
                metrics.p2p.turn_credentials.inc();
                tracing::debug!("generated TURN credentials for peer {}", connection.peer);
                framing::respond(stream, &response.write(), REQUEST_TIMEOUT).await;
            }
            Err(refusal) => metrics.refuse(&metrics.p2p.turn_credentials_refused, &refusal, connection.address),
        }
        Ok(())
    }
}

impl TurnCredentialsSettings {
    /// Makes the credentials of `user`, valid from `now`. `None` if there is no server or no secret for them.
    #[must_use]
    pub fn credentials(&self, user: &impl Display, now: Millis) -> Option<Response> {
        let uris = Some((self.uris)()).filter(|uris| !uris.is_empty())?;
        let username = format!("{}:{user}", now.plus(self.life).0 / 1000);
        let secret = Some(self.secret.current()).filter(|secret| !secret.expose().is_empty())?;
        let password = turn_password(secret.expose(), &username);
        Some(Response { username, password, ttl: self.life.as_secs(), uris })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_name_their_expiry_and_the_peer() {
        let with = |uris: &'static [&'static str]| TurnCredentialsSettings {
            secret: Secret::new(b"north"),
            uris: Arc::new(|| uris.iter().map(|uri| (*uri).to_owned()).collect()),
            life: Duration::from_secs(86_400),
            requests_per_minute: NonZeroU32::MAX,
            requests_of_peer: NonZeroU32::MAX,
            tracked: 1,
        };
        let peer = libp2p::PeerId::random();
        let issued = with(&["turn:a.example:3478"]).credentials(&peer, Millis(1_799_913_600_999)).unwrap();
        assert_eq!(issued.username, format!("1800000000:{peer}"));
        assert_eq!(issued.password, turn_password(b"north", &issued.username));
        assert_eq!((issued.ttl, &issued.uris[..]), (86_400, &["turn:a.example:3478".to_owned()][..]));
        assert!(with(&[]).credentials(&peer, Millis(0)).is_none());
    }
}
