//! Federation: links to other clusters. A node opens one link to each federated cluster that the operator lists (a
//! *peer* in the settings), and accepts links from nodes of other clusters (*callers*).
//!
//! | file | content |
//! |---|---|
//! | **calls to other clusters** | |
//! | `clusters` | the list of federated clusters; adds and removes them at run time |
//! | `cluster`, `status` | the state of one federated cluster, and what operators see of it |
//! | `connection` | connects to a federated cluster |
//! | `dial` | opens a link, to a federation port or a client port |
//! | `roles` | recognises listed URLs that lead to this cluster, or to a cluster that has a link already |
//! | `outbound` | serves a link to a federated cluster, and retries |
//! | `side` | the separate connections for mailbox pages, offloaded blobs and circuits |
//! | `pulls` | reads pages of mailboxes |
//! | `client` | implements the services' API to other clusters |
//! | **calls from other clusters** | |
//! | `server` | the gRPC server that nodes of other clusters call |
//! | `callers` | which callers belong to listed clusters |
//! | `inbound` | links from other clusters, and the quotas of each tenant |
//! | `requests` | handles the frames of callers |
//! | `offload` | stores the blobs of callers |
//! | `drain` | notifies callers when this node leaves service |
//! | **both** | |
//! | `frames` | which frames may cross between clusters |
//! | `problems` | finds links that are down, refused or missing |
//! | `queue` | the queue of outgoing frames |
//! | `lanes`, `reassembly` | send large frames in pieces, and reassemble them |
//! | `transport`, `progress` | the byte stream of a connection, and timeouts that measure its progress |
//! | `tunnel` | connections inside a WebSocket |
//! | `identity` | tells clusters apart |
//! | `report` | the links, problems and shared settings that clusters tell each other |
//! | `flow_control` | limits the data in flight on a circuit |
//! | `read_limits` | message size limits, before and after authentication |
//! | `auth` | authentication by secret or certificate, and which relay a certificate is valid for |
//! | `tokens` | keeps a node without a key for tokens away from regions that require them |
//! | `trust_on_first_use` | pins the first key of each relay that no certificate names |

mod auth;
mod callers;
mod client;
mod cluster;
mod clusters;
mod connection;
mod dial;
mod drain;
mod flow_control;
mod frames;
mod identity;
mod inbound;
mod lanes;
mod offload;
mod outbound;
mod problems;
mod progress;
pub mod proto;
mod pulls;
mod queue;
pub mod read_limits;
mod reassembly;
mod report;
mod requests;
mod roles;
mod server;
mod side;
mod status;
mod tokens;
mod transport;
mod trust_on_first_use;
mod tunnel;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::Instant;

use waystation_cluster::Cluster;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::view::Member;
use waystation_config::{FederationConfig, Secret};
use waystation_domain::ids::{ClusterId, NodeId, Region};
use waystation_domain::limits::MAX_PUBLIC_URL_BYTES;
use waystation_domain::release::Outdated;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::{Metrics, count};
use waystation_outbound::Outbound;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::federation_tls::PresentedCertificates;
use waystation_store::Records;

pub use auth::ClusterAuth;
pub use cluster::Role;
pub use clusters::AddClusterError;
pub use proto::Capacity;
pub use report::Agreement;
pub use status::ClusterStatus;
pub use tokens::{ADMISSION, ClosedRegion, Tokens};

use auth::{Rejected, Side};
use cluster::FederatedCluster;
use drain::Stage;
use identity::{MAX_MEMBERS, Names};
use inbound::Inbound;
use proto::{Hello, Report};
use trust_on_first_use::FirstKeys;
use tunnel::Tunnels;

/// The version of the protocol between clusters.
pub const PROTOCOL: u32 = 1;

/// Lower bound of [`Inner::bulk_timeout`].
const MIN_BULK_TIMEOUT: Duration = Duration::from_secs(30);

/// The warning about a federated cluster with the cluster id and the region of a node of this one.
const SAME_CLUSTER: &str = "it is this very cluster, or has its name: give each cluster a RELAY_CLUSTER_ID of its own, \
                            and no RELAY_CLUSTER_SEEDS of another";

/// Longest version that a node of another cluster may send, in bytes.
const MAX_VERSION_BYTES: usize = 256;

/// Most connections that wait to be accepted.
const BACKLOG: u32 = 1024;

/// Settings of the federation.
pub struct FederationSettings {
    /// The operator's settings.
    pub config: FederationConfig,
    /// This node's relay id, its name among clusters.
    pub relay_id: NodeId,
    /// This cluster's id. Id, region and instance together must differ from those of every other cluster.
    pub cluster: ClusterId,
    /// This cluster's region.
    pub region: Region,
    /// Distinguishes this cluster from others if its operator has not named it, and is empty otherwise.
    pub instance: String,
    /// The proxy for calls to other clusters, and the authorities of their client ports.
    pub outbound: Outbound,
    /// Returns the settings and keys on which other regions should agree.
    pub agreements: Arc<dyn Fn() -> Vec<Agreement> + Send + Sync>,
    /// Whether this node's clients need tokens.
    pub tokens: Tokens,
    /// How clusters authenticate to each other.
    pub auth: ClusterAuth,
    /// Returns how much this cluster stores now.
    pub capacity: Arc<dyn Fn() -> Capacity + Send + Sync>,
}

/// The federation on this node; clones share it.
#[derive(Clone)]
pub struct Federation {
    inner: Arc<Inner>,
}

struct Inner {
    settings: FederationSettings,
    cluster: Cluster,
    /// The port for other clusters, until it opens.
    port: Mutex<Option<TcpSocket>>,
    first_keys: FirstKeys,
    clusters: RwLock<BTreeMap<ClusterName, Arc<FederatedCluster>>>,
    /// Notified whenever the state of a federated cluster changes.
    changes: Arc<watch::Sender<()>>,
    stage: watch::Sender<Stage>,
    inbound: Arc<Inbound>,
    tunnels: Tunnels,
    /// Held while the role of a URL is decided, so that two URLs of one cluster do not both get a link.
    deciding: Mutex<()>,
    /// The current report for callers, and this cluster's agreements at the time of that report.
    report: watch::Sender<Report>,
    agreements: Mutex<Vec<Agreement>>,
    closed_region: watch::Sender<Option<ClosedRegion>>,
    /// Whether a federated cluster has a link to a third cluster that this node does not list.
    lacks_links: AtomicBool,
    /// Whether the kernel has refused BBR for a connection to another machine.
    lacks_bbr: AtomicBool,
    log: Mutex<LogLimiter>,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

impl Federation {
    /// Opens links to the configured clusters, and registers as the services' client for other clusters. `port` is
    /// bound, and accepts callers after [`Federation::open`].
    #[must_use]
    pub fn start(
        settings: FederationSettings,
        cluster: &Cluster,
        records: Arc<dyn Records>,
        port: TcpSocket,
        metrics: &Arc<Metrics>,
        supervisor: &Supervisor,
    ) -> Self {
        let inner = Arc::new(Inner {
            inbound: Arc::new(Inbound::new()),
            tunnels: Tunnels::default(),
            deciding: Mutex::default(),
            report: watch::channel(Report::default()).0,
            agreements: Mutex::default(),
            closed_region: watch::Sender::default(),
            lacks_links: AtomicBool::new(false),
            lacks_bbr: AtomicBool::new(false),
            settings,
            cluster: cluster.clone(),
            port: Mutex::new(Some(port)),
            first_keys: FirstKeys::new(cluster.records.clone(), records),
            clusters: RwLock::default(),
            changes: Arc::new(watch::channel(()).0),
            stage: watch::channel(Stage::Serving).0,
            log: Mutex::new(LogLimiter::once_a_minute()),
            metrics: metrics.clone(),
            supervisor: supervisor.clone(),
        });
        inner.renew_report(Vec::new());
        let this = Self { inner };
        cluster.federation.client.fill(Arc::new(this.clone()));
        for url in &this.inner.settings.config.peers {
            this.call(url, false);
        }
        this
    }

    /// Opens the port for other clusters. Called once this node has joined its own: before that it does not know the
    /// other nodes, and would deny their vaults and the owners of names. A load balancer sends callers that find the
    /// port closed to another node.
    pub fn open(&self) {
        let Some(port) = self.inner.port.lock().take() else { return };
        let listener = port.listen(BACKLOG);
        self.inner.entries().iter().for_each(|cluster| cluster.needed.notify_one());
        // Another process may have bound the port as well, and be the first to listen.
        let listener = listener.map_err(|error| io::Error::other(format!("RELAY_FEDERATION_ADDR: {error}")));
        let inner = self.inner.clone();
        self.inner
            .supervisor
            .spawn("federation port", async move { server::serve(inner, listener?).await.map_err(io::Error::other) });
    }
}

impl Inner {
    /// Whether this node has yet to join its cluster: see [`Federation::open`].
    fn is_joining(&self) -> bool {
        self.port.lock().is_some()
    }

    /// The message in which this node introduces itself.
    fn hello(&self) -> Hello {
        let settings = &self.settings;
        Hello {
            protocol: PROTOCOL,
            relay_id: settings.relay_id.to_string(),
            cluster_id: settings.cluster.to_string(),
            region: settings.region.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            public_url: settings.config.public_url.clone().unwrap_or_default(),
            instance: settings.instance.clone(),
            members: vec![identity::digest(&self.cluster.me)],
            tokens_since_ms: settings.tokens.since().map(|since| since.0),
            ..Hello::default()
        }
    }

    /// The hello for a link, which also lists this cluster's nodes and states this node's timeout.
    fn link_hello(&self) -> Hello {
        let timeout_ms = u32::try_from(self.settings.config.peer_timeout.as_millis()).unwrap_or_default();
        Hello { members: self.members(), keys: self.keys(), timeout_ms, ..self.hello() }
    }

    /// The timeout for HTTP/2 pings and for anything else that may be queued behind bulk data. It is the configured
    /// timeout, but at least [`MIN_BULK_TIMEOUT`].
    fn bulk_timeout(&self) -> Duration {
        self.settings.config.peer_timeout.max(MIN_BULK_TIMEOUT)
    }

    /// Authenticates the sender of a hello, on a link or on a connection beside one. Returns its relay id. A rejected
    /// sender is counted, and logged once a minute.
    async fn admit(
        &self,
        side: Side,
        hello: &Hello,
        shown: &PresentedCertificates,
        beside_link: bool,
    ) -> Result<NodeId, Rejected> {
        let admitted = match self.check_hello(hello) {
            Ok(_) if self.has_withdrawn_secret(shown) => Err(withdrawn()),
            Ok(relay) => {
                let checked = self.settings.auth.check(side, &relay, shown, &self.first_keys, beside_link).await;
                checked.and_then(|()| self.check_tokens(side, hello)).map(|()| relay)
            }
            Err(why) => Err(Rejected::new("unfit", why)),
        };
        if admitted.is_ok() && self.settings.auth.is_by_secondary(shown) {
            self.metrics.used_secondary("federation");
        }
        admitted.inspect_err(|rejected| {
            self.refuse(rejected.reason, &rejected.detail);
            self.report_refusal(rejected.reason, &rejected.detail);
        })
    }

    /// Checks a hello. Returns the relay id, or the reason for rejecting it.
    fn check_hello(&self, hello: &Hello) -> Result<NodeId, String> {
        if hello.version.len() > MAX_VERSION_BYTES || hello.public_url.len() > MAX_PUBLIC_URL_BYTES {
            return Err("its release or URL is too long".to_owned());
        }
        if let Some(outdated) = Outdated::of(&hello.version) {
            return Err(outdated.to_string());
        }
        if hello.protocol != PROTOCOL {
            return Err(format!("it speaks protocol {}, not {PROTOCOL}: upgrade the older cluster", hello.protocol));
        }
        let named = [&hello.relay_id, &hello.cluster_id, &hello.region].map(|name| name.parse::<NodeId>());
        let [Ok(relay), Ok(_), Ok(_)] = named else {
            return Err("its relay, cluster or region id is malformed".to_owned());
        };
        if hello.members.len() > MAX_MEMBERS || !(hello.instance.is_empty() || hello.instance.parse::<NodeId>().is_ok())
        {
            return Err("its instance or its list of nodes is malformed".to_owned());
        }
        if Names::of(hello).is_like(&self.names()) && !self.is_own(hello) {
            return Err(
                "it is this very cluster, or has its name: give each a RELAY_CLUSTER_ID or RELAY_REGION of its \
                own"
                .to_owned(),
            );
        }
        Ok(relay)
    }

    /// Warns when another live node of this cluster has the cluster id and the region of a federated one.
    /// [`Self::check_hello`] compares them with those of this node only, but nodes of one cluster may be in several
    /// regions. Runs as long as the link, because such a node may join meanwhile.
    async fn warn_of_same_cluster(&self, cluster: &FederatedCluster, hello: &Hello) -> Infallible {
        let is_alike = |member: &Member| member.info.region.as_str() == hello.region;
        let mut view = self.cluster.view.clone();
        if hello.cluster_id == self.settings.cluster.as_str()
            && hello.region != self.settings.region.as_str()
            && view.wait_for(|view| view.others().any(is_alike)).await.is_ok()
            && cluster.warn(SAME_CLUSTER)
        {
            let region = &hello.region;
            tracing::warn!(cluster = %cluster.name, region, "wrong cluster in RELAY_FEDERATION_PEERS: {SAME_CLUSTER}");
        }
        std::future::pending().await
    }

    /// Whether the other side has only the secondary secret, and that has been emptied or deleted since the start. Any
    /// other change of its file is a step of a rotation, which takes effect with the restart that follows.
    fn has_withdrawn_secret(&self, shown: &PresentedCertificates) -> bool {
        let secondary = self.settings.config.secondary_secret.as_ref();
        secondary.is_some_and(|secret| secret.current().expose().is_empty())
            && self.settings.auth.is_by_secondary(shown)
    }

    /// Returns once the other side's certificate or secret is no longer valid, which is counted and logged as a
    /// refusal.
    async fn invalidated(&self, side: Side, shown: &PresentedCertificates) -> Rejected {
        let rejected = match self.settings.config.secondary_secret.as_ref().and_then(Secret::file) {
            Some(file) => {
                drop(file.changes().wait_for(|()| self.has_withdrawn_secret(shown)).await);
                withdrawn()
            }
            None => self.settings.auth.invalidated(side, shown).await,
        };
        self.refuse(rejected.reason, &rejected.detail);
        rejected
    }

    /// Counts a rejected node of another cluster, and logs it once a minute.
    fn refuse(&self, reason: &'static str, detail: &str) {
        count(&self.metrics.federation.refused, reason);
        if let Some(left_out) = self.may_log(reason) {
            tracing::warn!(reason, detail, left_out, "refused a node of another cluster");
        }
    }

    /// Whether to log this now: `Some` with the number of messages left out since the last one, `None` to leave this
    /// one out.
    fn may_log(&self, what: &'static str) -> Option<u64> {
        self.log.lock().pass(what, Instant::now())
    }
}

fn withdrawn() -> Rejected {
    Rejected::new("lapsed", "it uses the secondary federation secret, which has been withdrawn")
}
