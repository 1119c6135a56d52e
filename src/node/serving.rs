//! Connects the client, metrics and admin ports to the services that answer on them.

use std::sync::Arc;

use tokio::net::TcpListener;

use super::problems::store::StoreCheck;
use super::record_count::RecordCounter;
use super::start::Start;
use super::stores::Stores;
use super::{Node, StartError, database, memory, settings};
use waystation_acme::Certificates;
use waystation_admin::{AdminParts, Dismissals};
use waystation_crypto::noise::Responder;
use waystation_edge::auth::{Auth, SavedKeys};
use waystation_edge::routes::{self, DeferredRoutes, MetricsAccess, ServiceGate, Services};
use waystation_edge::tls::{Tls, TlsServices};
use waystation_edge::{Edge, EdgeSettings, Parts, accept, metrics_port};
use waystation_observe::logs;
use waystation_p2p::TurnCredentialsSettings;
use waystation_p2p::admission::Passes;
use waystation_security::admission::Admission;
use waystation_security::cluster_secret::ClusterSecret;
use waystation_security::proxies::TrustedProxies;
use waystation_security::seal::Seal;

/// The client and metrics ports. They answer health probes at once, and other requests once their routes are set.
pub(super) struct HttpPorts {
    pub edge: Edge,
    pub tls: Tls,
    public_routes: DeferredRoutes,
    metrics_routes: DeferredRoutes,
}

impl Start<'_> {
    /// Starts to accept connections before the services exist, so that health probes are answered during a long start.
    pub(super) fn accept_http(
        &self,
        public: TcpListener,
        for_tls: Option<TcpListener>,
        for_metrics: Option<TcpListener>,
    ) -> HttpPorts {
        let Self { config, supervisor, metrics, closing, .. } = self;
        let edge = Edge::new(Parts {
            settings: EdgeSettings {
                proxy_protocol: config.proxy_protocol.clients,
                headroom: memory::client_headroom(config),
                ..EdgeSettings::from(&config.limits)
            },
            admission: Arc::new(Admission::new(settings::admission(config))),
            budget: self.budget.clone(),
            throttle: self.throttle.clone(),
            proxies: TrustedProxies {
                networks: config.trusted_proxies.clone(),
                header: config.client_ip_header.clone(),
            },
            metrics: metrics.clone(),
            supervisor: supervisor.clone(),
        });
        let public_routes = DeferredRoutes::new(metrics.clone());
        let metrics_routes = DeferredRoutes::new(metrics.clone());
        if let Some(listener) = for_metrics {
            let edge = Edge::new(settings::metrics_port(supervisor));
            supervisor
                .spawn("metrics port", metrics_port::run(edge, listener, metrics_routes.router(), closing.clone()));
        }
        let tls = Tls::default();
        let serve = |listener, tls, router| accept::run(edge.clone(), listener, tls, router, closing.clone());
        if let Some(listener) = for_tls {
            supervisor.spawn("TLS port", serve(listener, Some(tls.clone()), public_routes.router()));
        }
        let plain_routes = match config.is_plain_port_local {
            true => routes::local_clients_only(public_routes.router(), edge.clone()),
            false => public_routes.router(),
        };
        supervisor.spawn("public port", serve(public, None, plain_routes));
        HttpPorts { edge, tls, public_routes, metrics_routes }
    }

    /// Starts the verification of tokens; `None` if admission is off.
    pub(super) fn start_auth(
        &self,
        node: &Node,
        edge: &Edge,
        secret: &ClusterSecret,
    ) -> Result<Option<Arc<Auth>>, StartError> {
        let config = self.config;
        let Some(settings) = &config.auth else { return Ok(None) };
        let saved = SavedKeys::new(node.cluster.records.clone(), Seal::new(secret, &config.cluster.cluster_id)?);
        let peers = node.p2p.as_ref().map(|host| host.gate().clone());
        let auth = Auth::start(settings, &config.outbound(), saved, config.limits.tracked_addresses, peers, edge);
        auth.map(Some).map_err(StartError::KeyServer)
    }

    /// Gives the client and metrics ports their routes, now that the services run.
    pub(super) fn set_routes(
        &self,
        node: &Node,
        http: &HttpPorts,
        noise: &Responder,
        certificates: Option<&Certificates>,
        turn: Option<TurnCredentialsSettings>,
        auth: Option<Arc<Auth>>,
    ) {
        let config = self.config;
        http.edge.use_blocklist(node.cluster.blocklist().clone());
        let services = Services {
            edge: http.edge.clone(),
            gate: ServiceGate::new(config.services, self.metrics.clone()),
            passes: auth
                .as_ref()
                .map(|auth| Passes::start(config, node.cluster.records.clone(), auth.is_withdrawn(), &self.supervisor)),
            auth,
            turn: turn.map(Arc::new),
            vault: node.vault.clone(),
            mailbox: node.mailbox.clone(),
            federation: node.federation.clone(),
            joining: self.joining.clone(),
            readiness: node.readiness.clone(),
            noise_public_key: noise.key().public_text().into(),
            metrics_access: MetricsAccess { public: config.metrics.public, token: config.metrics.token.clone() },
        };
        if let Some(auth) = services.auth.clone() {
            self.settings.follow(move |config| config.auth.iter().for_each(|limits| auth.reconfigure(limits)));
        }
        node.p2p.iter().for_each(|p2p| p2p.serve_mailboxes(routes::peer_mailboxes(&services)));
        http.metrics_routes.set(routes::private(services.clone()));
        let public = routes::public(services, config.cors_origins.clone());
        http.public_routes.set(match certificates {
            Some(Certificates::Acme(acme)) => public.merge(routes::challenge_route(acme.challenges.clone())),
            _ => public,
        });
    }

    /// Gives the TLS port its certificates, and the TURN and libp2p services that share the port.
    pub(super) fn set_tls_services(&self, node: &Node, tls: &Tls, certificates: Option<Certificates>) {
        let Some((certificates, address)) = certificates.zip(node.tls) else { return };
        let has_plain_turn = node.turn.as_ref().is_some_and(|turn| turn.tcp_port == address.port());
        let p2p = node.p2p.clone().map(Arc::new);
        // Only a second call would fail.
        drop(tls.set(TlsServices { certificates, turn: node.turn.clone(), has_plain_turn, p2p }));
    }

    /// Starts the admin port, and the count of records for its status.
    pub(super) fn serve_admin(
        &self,
        node: &Node,
        listener: TcpListener,
        stores: Stores,
        certificates: Option<Certificates>,
        dismissals: Arc<dyn Dismissals>,
    ) {
        let store_check = StoreCheck { stores: stores.clone(), metrics: self.metrics.clone() };
        let records = RecordCounter::new(stores.records.clone(), self.metrics.clone());
        self.supervisor.spawn_until_stopped("record count", records.clone().run());
        let parts = AdminParts {
            records,
            config: self.config.clone(),
            settings: self.settings.clone(),
            listen: node.public,
            log: logs::installed(),
            cluster: node.cluster.clone(),
            membership: node.membership.clone(),
            vault: node.vault.clone(),
            mailbox: node.mailbox.clone(),
            p2p: node.p2p.clone(),
            turn: node.turn.clone(),
            certificates,
            federation: node.federation.clone(),
            drain: node.drain.clone(),
            websockets: node.edge.websockets().clone(),
            readiness: node.readiness.clone(),
            metrics: self.metrics.clone(),
            supervisor: self.supervisor.clone(),
            store: stores.blobs_on_disk(),
            compactions: self.compactions.clone(),
            check_store: Arc::new(move || _ = store_check.check()),
            store_status: database::status(stores, &node.cluster, node.move_in.clone()),
            dismissals,
            identity_files: settings::identity_files(self.config),
        };
        self.supervisor.spawn("operators' port", waystation_admin::serve(parts, listener));
    }
}
