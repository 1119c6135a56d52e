//! The admin port: `waystation.admin.v1` over gRPC, with reflection and the standard health service.
//!
//! | file | purpose |
//! |---|---|
//! | `listener`, `idle` | accepts connections; closes idle ones |
//! | `auth`, `gate` | authenticates calls; checks their roles and writes the audit trail |
//! | `service` | gives each call its role, and implements it in a few lines |
//! | `status`, `problems`, `dismiss`, `members`, `clusters`, `drain`, `settings`, `backups`, `verify`, `offload`, `certificates` | the work of the calls |
//! | `sessions`, `allocations` | the same of calls that list and end what clients have |
//! | `nodes`, `vitals` | the same of calls that ask other nodes, and this node's answers to theirs |
//! | `senders`, `blocks`, `erase`, `compact` | the same of calls for incidents and erasure, which act on all nodes |
//! | `inspect/` | gathers what all regions have for one user |
//! | `release`, `regions` | releases a name; passes commands to federated clusters, and carries out theirs |
//! | `address_keys` | exchanges the keys of the digests of addresses with federated clusters |
//! | `client` | reads the keys, subjects and networks that operators name |
//! | `archive` | streams a backup |
//! | `watch` | streams the changes of a list |
//! | `proto`, `names` | the generated messages; their enumerations as words |
//!
//! Calls change the node only through its services.

mod address_keys;
mod allocations;
mod archive;
mod auth;
mod backups;
mod blocks;
mod certificates;
mod client;
mod clusters;
mod compact;
mod dismiss;
mod drain;
mod erase;
mod gate;
mod idle;
mod inspect;
mod listener;
mod members;
pub mod names;
mod nodes;
mod offload;
mod problems;
pub mod proto;
mod regions;
mod release;
mod senders;
mod service;
mod sessions;
mod settings;
mod status;
mod verify;
mod vitals;
mod watch;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use waystation_acme::Certificates;
use waystation_cluster::Cluster;
use waystation_cluster::membership::Membership;
use waystation_config::Config;
use waystation_federation::Federation;
use waystation_mailbox::MailboxService;
use waystation_observe::logs::LogHandle;
use waystation_observe::metrics::Metrics;
use waystation_p2p::Host;
use waystation_runtime::drain_state::DrainState;
use waystation_runtime::level::Level;
use waystation_runtime::readiness::Readiness;
use waystation_runtime::rounds::Rounds;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::RocksStore;
use waystation_turn::TurnServer;
use waystation_vault::VaultService;

pub use auth::MAX_REASON_BYTES;
pub use client::user_hash;
pub use dismiss::{DismissError, Dismissals, Dismissed};
pub use settings::Settings;
pub use status::RecordCounts;

use auth::Auth;
use proto::admin_server::AdminServer;
use service::Service;

/// The name by which health checks ask for this service alone.
const NAME: &str = "waystation.admin.v1.Admin";

/// Largest request, in bytes.
const MAX_CALL_BYTES: usize = 64 * 1024;

/// Most calls at one time on one connection.
const MAX_CALLS: u32 = 64;

/// Interval of pings on a connection, and time-out for their answers.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(10));

/// Time-out for clients to receive the end of their streams when the node stops.
const STREAM_END_TIMEOUT: Duration = Duration::from_millis(500);

/// Settings and services that the admin port uses.
pub struct AdminParts {
    /// The settings at the start.
    pub config: Config,
    /// The settings in effect.
    pub settings: Arc<dyn Settings>,
    /// Address of the port for clients.
    pub listen: SocketAddr,
    /// The process's log filter; `None` if another program has installed the logger.
    pub log: Option<LogHandle>,
    /// The connection to the other nodes of the cluster.
    pub cluster: Cluster,
    /// Gossip membership: the live nodes of the cluster.
    pub membership: Membership,
    /// The vault service.
    pub vault: VaultService,
    /// The mailbox service.
    pub mailbox: MailboxService,
    /// The service for libp2p peers, if there is one.
    pub p2p: Option<Host>,
    /// The TURN server, if there is one.
    pub turn: Option<TurnServer>,
    /// The certificates of the TLS port, if there is one.
    pub certificates: Option<Certificates>,
    /// Links to federated clusters, if federation is enabled.
    pub federation: Option<Federation>,
    /// Whether the node is in service.
    pub drain: DrainState,
    /// The number of open WebSockets.
    pub websockets: Level,
    /// Whether the node is ready for clients.
    pub readiness: Readiness,
    /// Metrics.
    pub metrics: Arc<Metrics>,
    /// The background tasks.
    pub supervisor: Supervisor,
    /// The store that backups copy, or the reason why there is none.
    pub store: Result<Arc<RocksStore>, &'static str>,
    /// The full compactions of the node's files.
    pub compactions: Arc<Rounds>,
    /// Counts the records of the node's store.
    pub records: Arc<dyn RecordCounts>,
    /// Brings the problems of the node's store up to date.
    pub check_store: Arc<dyn Fn() + Send + Sync>,
    /// Describes the node's store.
    pub store_status: Arc<dyn Fn() -> proto::StoreStatus + Send + Sync>,
    /// Dismisses lost nodes and lost data.
    pub dismissals: Arc<dyn Dismissals>,
    /// Files in the data directory that a backup includes if they exist.
    pub identity_files: Vec<PathBuf>,
}

/// A stream of responses.
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Why the admin port cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// gRPC failed as a whole.
    #[error("the port for operators: {0}")]
    Grpc(#[from] tonic::transport::Error),
    /// The descriptors of its messages are invalid.
    #[error("reflection on the port for operators: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// Serves the admin port on `listener` until the node stops.
///
/// # Errors
/// [`ServeError`].
pub fn serve(parts: AdminParts, listener: TcpListener) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(async move {
        let supervisor = parts.supervisor.clone();
        let metrics = parts.metrics.clone();
        let stop = parts.supervisor.token();
        let (tls, connections) = (parts.config.admin.tls.clone(), Arc::<idle::Connections>::default());
        supervisor.spawn_until_stopped("idle admin connections", connections.clone().evict(metrics.clone()));
        let readiness = parts.readiness.clone();
        let auth = Auth::new(&parts.config, metrics.clone());
        let (health, checks) = tonic_health::server::health_reporter();
        let accepted = listener::incoming(
            listener,
            tls,
            auth.is_open(),
            connections.clone(),
            metrics,
            &supervisor,
            listener::HANDSHAKE_TIMEOUT,
        );
        // The library initially reports "serving".
        set_health(&health, readiness.is_ready()).await;
        supervisor.spawn_until_stopped("health of the operators' port", report_health(readiness, health));
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let service = Service::new(parts, connections);
        service.parts.cluster.services.admin.fill(service.clone());
        service.exchange_address_keys();
        let admin = AdminServer::from_arc(service).max_decoding_message_size(MAX_CALL_BYTES);
        let track = |routes: tonic::service::Routes| {
            tower::service_fn(move |request: http::Request<tonic::body::Body>| {
                let activity = request.extensions().get::<auth::Connection>().map(|it| it.activity.clone());
                idle::track(routes.clone(), activity, request)
            })
        };
        let serving = tonic::transport::Server::builder()
            .max_concurrent_streams(MAX_CALLS)
            .http2_keepalive_interval(Some(KEEPALIVE.0))
            .http2_keepalive_timeout(Some(KEEPALIVE.1))
            .layer(tower::layer::layer_fn(track))
            // The health service needs no token: probes have none, and it reveals no more than `/ready`.
            .add_service(checks)
            .add_service(InterceptedService::new(reflection().build_v1()?, auth.clone()))
            .add_service(InterceptedService::new(reflection().build_v1alpha()?, auth.clone()))
            .add_service(InterceptedService::new(admin, auth))
            .serve_with_incoming_shutdown(accepted, stop.clone().cancelled_owned());
        let timeout = async {
            stop.cancelled().await;
            tokio::time::sleep(STREAM_END_TIMEOUT).await;
        };
        tokio::select! {
            served = serving => Ok(served?),
            () = timeout => Ok(()),
        }
    })
}

/// Keeps the gRPC health status equal to `/ready`.
async fn report_health(readiness: Readiness, health: HealthReporter) {
    loop {
        let ready = readiness.is_ready();
        set_health(&health, ready).await;
        readiness.becomes(!ready).await;
    }
}

async fn set_health(health: &HealthReporter, ready: bool) {
    let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    for name in ["", NAME] {
        health.set_service_status(name, status).await;
    }
}
