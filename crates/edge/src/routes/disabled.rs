//! Refuses the clients of services that `RELAY_SERVICES` leaves out.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use http::StatusCode;
use serde_json::json;

use crate::errors;
use crate::refusal::Refused;
use waystation_config::{Service, ServiceSet};
use waystation_observe::metrics::Metrics;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::Step;
use waystation_wire::dcp::session;

/// The error code that agents and vaults know for a relay that cannot serve them.
const CODE: &str = "RELAY_UNAVAILABLE";

/// The close code for a violation of the server's policy (RFC 6455, section 7.4.1).
const POLICY_VIOLATION: u16 = 1008;

/// Lets the clients of enabled services pass, and counts the others.
#[derive(Clone)]
pub struct ServiceGate {
    enabled: ServiceSet,
    metrics: Arc<Metrics>,
}

impl ServiceGate {
    /// Returns a gate for a node that serves `enabled`.
    #[must_use]
    pub fn new(enabled: ServiceSet, metrics: Arc<Metrics>) -> Self {
        Self { enabled, metrics }
    }

    /// Whether the node serves `service`.
    #[must_use]
    pub fn serves(&self, service: Service) -> bool {
        self.enabled.has(service)
    }

    /// Whether a client of `service` may pass. One that may not is counted.
    pub(super) fn passes(&self, service: Service) -> bool {
        let passes = self.serves(service);
        if !passes {
            self.count();
        }
        passes
    }

    /// Returns `routes` as they are if `service` is enabled, and otherwise the same paths with a refusal.
    pub(super) fn guard<S: Clone + Send + Sync + 'static>(&self, service: Service, routes: Router<S>) -> Router<S> {
        if self.serves(service) {
            return routes;
        }
        let gate = self.clone();
        routes.route_layer(from_fn(move |_: Request, _: Next| std::future::ready(gate.refuse_request(service))))
    }

    /// Returns the refusal of a request for `service`, unless that is enabled.
    pub(super) fn refusal(&self, service: Service) -> Option<Response> {
        (!self.serves(service)).then(|| self.refuse_request(service))
    }

    /// Returns the refusal of a WebSocket handshake that names no service, if no first message could be served.
    pub(super) fn refusal_of_any_socket(&self) -> Option<Response> {
        let is_useful =
            [Service::Vault, Service::Mailbox, Service::P2p].into_iter().any(|service| self.serves(service));
        (!is_useful).then(|| self.respond("this node serves only TURN: see RELAY_SERVICES"))
    }

    /// Checks the first message of a WebSocket, which has shown that the client wants `service`.
    ///
    /// # Errors
    /// The step that closes the socket, if the service is disabled.
    pub(super) fn admit(&self, service: Service, outbox: &Outbox) -> Result<(), Step> {
        if self.passes(service) {
            return Ok(());
        }
        if service == Service::Vault {
            // Agents and vaults show error frames to their users. Pushing fails only when the socket is being closed.
            let _ = outbox.text(session::error(CODE, reason(service), None));
        }
        Err(Step::Close(POLICY_VIOLATION, reason(service)))
    }

    fn refuse_request(&self, service: Service) -> Response {
        self.respond(reason(service))
    }

    /// The status is 403, because clients repeat a request after 503, and take 404 for an unknown request id.
    fn respond(&self, message: &str) -> Response {
        self.count();
        errors::json(StatusCode::FORBIDDEN, &json!({"error": {"code": CODE, "message": message}}))
    }

    fn count(&self) {
        self.metrics.refuse(&self.metrics.edge.refused, &Refused::ServiceDisabled, None);
    }
}

pub(super) const fn reason(service: Service) -> &'static str {
    match service {
        Service::Vault => "this node does not serve vaults: see RELAY_SERVICES",
        Service::Mailbox => "this node does not serve mailboxes: see RELAY_SERVICES",
        Service::P2p => "this node does not serve libp2p peers: see RELAY_SERVICES",
        Service::Turn => "this node does not serve TURN: see RELAY_SERVICES",
    }
}
