//! The routes of the public port and of the port for metrics.

mod acme;
mod deferred;
mod disabled;
mod health;
mod mailbox;
mod mailbox_post;
mod metrics;
mod peer_mailbox;
mod peers;
mod plain_port;
mod root;
mod turn_credentials;
mod vault;
mod websocket;
mod welcome;

use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn_with_state, map_response_with_state};
use axum::routing::{get, post};

use super::auth::Auth;
use super::blocked;
use super::cors::{self, Cors};
use super::{Edge, errors, rate, throttling};
use waystation_config::Service;
use waystation_federation::Federation;
use waystation_mailbox::MailboxService;
use waystation_p2p::TurnCredentialsSettings;
use waystation_p2p::admission::Passes;
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::readiness::Readiness;
use waystation_vault::VaultService;

pub use acme::challenge_route;
pub use deferred::DeferredRoutes;
pub use disabled::ServiceGate;
pub use metrics::MetricsAccess;
pub use peer_mailbox::peer_mailboxes;
pub use plain_port::local_clients_only;

/// Services and settings that the routes use.
#[derive(Clone)]
pub struct Services {
    /// The port itself.
    pub edge: Edge,
    /// Refuses the clients of services that are disabled.
    pub gate: ServiceGate,
    /// Checks the tokens of clients; `None` if everybody is admitted.
    pub auth: Option<Arc<Auth>>,
    /// Admits libp2p peers; `None` if everybody is admitted.
    pub passes: Option<Arc<Passes>>,
    /// Issues TURN credentials; `None` if the node knows no TURN server.
    pub turn: Option<Arc<TurnCredentialsSettings>>,
    /// The vault service.
    pub vault: VaultService,
    /// The mailbox service.
    pub mailbox: MailboxService,
    /// Takes the WebSockets of other clusters; `None` if federation is disabled.
    pub federation: Option<Federation>,
    /// All requests but health probes wait until this phase has ended.
    pub joining: JoinPhase,
    /// Whether the node is ready for clients.
    pub readiness: Readiness,
    /// The relay's public Noise key, which clients must know: 43 characters of base64url.
    pub noise_public_key: Arc<str>,
    /// Access to the metrics.
    pub metrics_access: MetricsAccess,
}

impl Services {
    /// Returns the check of tokens if the clients of `service` need one.
    fn auth_of(&self, service: Service) -> Option<&Arc<Auth>> {
        self.auth.as_ref().filter(|auth| auth.guards(service))
    }

    /// Makes HTTP routes of `service` ask for a token, if it needs one. WebSockets do so in [`websocket::open`].
    fn admitting(&self, service: Service, routes: Router<Self>) -> Router<Self> {
        match self.auth_of(service) {
            Some(auth) => auth.guard(&[service], routes),
            None => routes,
        }
    }
}

/// Returns the router of the public port. Browsers may send requests from pages of `origins`.
pub fn public(services: Services, origins: Vec<String>) -> Router {
    let edge = services.edge.clone();
    let joining = services.joining.clone();
    let readiness = services.readiness.clone();
    let vault_routes = vault::charged_routes()
        .layer(from_fn_with_state(edge.clone(), rate::requests_per_address))
        .merge(vault::polled_routes().layer(from_fn_with_state(edge.clone(), rate::polls_per_address)))
        .layer(map_response_with_state(edge, vault::record_pairing))
        .merge(vault::self_charging_routes());
    let vault_routes = services.admitting(Service::Vault, vault_routes).merge(vault::socket_routes());
    let admitting = |service, path, handler| services.admitting(service, Router::new().route(path, handler));
    let mut router = services
        .gate
        .guard(Service::Vault, vault_routes)
        .route("/", get(root::socket))
        // Mailbox clients may use any path, and proxies append a slash to the paths of vaults and agents.
        .route("/ws/", get(root::socket))
        .route("/ws-client/", get(root::socket))
        .route("/v1/mailboxes/{id}", get(mailbox::socket))
        .merge(admitting(Service::Mailbox, "/v1/mailboxes/{id}", post(mailbox_post::store)))
        .merge(peers::routes(&services))
        .merge(turn_credentials::routes(&services))
        .fallback(mailbox::socket)
        .layer(from_fn_with_state(services.edge.clone(), throttling::new_work))
        .layer(from_fn_with_state(services.edge.clone(), blocked::refuse_networks))
        .layer(from_fn_with_state(joining, health::await_joining))
        .merge(health::routes())
        .merge(admitting(Service::Mailbox, "/pubkey", get(health::pubkey)))
        .merge(admitting(Service::Vault, "/stats", get(metrics::stats)));
    if services.metrics_access.public {
        router = router.merge(metrics::routes());
    }
    let mut router = router.with_state(services).method_not_allowed_fallback(errors::unknown_route);
    if !origins.is_empty() {
        router = router.layer(from_fn_with_state(Cors::new(origins), cors::apply));
    }
    router.layer(from_fn_with_state(readiness, health::end_connection))
}

/// Returns the router of the separate port for metrics. It answers health probes as well, because clients may use up
/// all connections of the public port.
pub fn private(services: Services) -> Router {
    metrics::routes()
        .route("/", get(metrics::index))
        .route("/pubkey", get(health::pubkey))
        .route("/problems", get(health::problems))
        .merge(health::routes())
        .with_state(services)
        .fallback(errors::unknown_route)
        .method_not_allowed_fallback(errors::unknown_route)
}
