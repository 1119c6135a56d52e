//! Starts the parts of a node, phase by phase.

use std::sync::{Arc, OnceLock};

use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

use super::agreements::ClientKeys;
use super::catch_up::CatchUp;
use super::compaction::Compaction;
use super::evacuation::Evacuation;
use super::last_database::LeftDatabase;
use super::live_settings::LiveSettings;
use super::load::LoadReport;
use super::move_in::MoveIn;
use super::ports::Ports;
use super::problems::ProblemReport;
use super::problems::admission::AdmissionCheck;
use super::problems::losses::{LossParts, LossReport};
use super::problems::regions::RegionCheck;
use super::problems::stamp::{self, Stamped};
use super::problems::stand_in::StandIn;
use super::problems::store::StoreCheck;
use super::required_tokens::RequiredTokens;
use super::restore::Restore;
use super::stores::{SimulatedDisk, Stores};
use super::{
    Node, StartError, address_keys, backup_space, blocks, closed_ports, data_dir, database, database_watch, drain,
    federation, identity, noise_key, record_sweep, reload, replaced_relays, settings, tls, turn,
};
use waystation_acme::{AcmeParts, Certificates};
use waystation_cluster::membership::{Membership, MembershipConfig, Resolver};
use waystation_cluster::partition::Partition;
use waystation_cluster::replicated_records::PUSHES;
use waystation_cluster::{Cluster, ClusterSettings};
use waystation_config::Config;
use waystation_crypto::noise::Responder;
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;
use waystation_domain::offload::StorageCapacity;
use waystation_edge::Edge;
use waystation_edge::auth::Auth;
use waystation_edge::tls::certificate_for;
use waystation_mailbox::{MailboxParts, MailboxService};
use waystation_observe::metrics::Metrics;
use waystation_p2p::{Host, HostParts, TurnCredentialsSettings};
use waystation_runtime::budget::Budget;
use waystation_runtime::drain_state::DrainState;
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::listener::TlsPort;
use waystation_runtime::readiness::Readiness;
use waystation_runtime::rounds::Rounds;
use waystation_runtime::supervisor::Supervisor;
use waystation_runtime::throttle::Throttle;
use waystation_security::cluster_secret::ClusterSecret;
use waystation_security::seal::Seal;
use waystation_security::tls::ClusterTls;
use waystation_store::backup::FirstStart;
use waystation_turn::TurnServer;
use waystation_vault::VaultService;

/// The state that all phases of the start share.
pub struct Start<'a> {
    pub config: &'a Config,
    pub settings: Arc<LiveSettings>,
    pub supervisor: Supervisor,
    pub metrics: Arc<Metrics>,
    pub budget: Budget,
    pub throttle: Throttle,
    pub compactions: Arc<Rounds>,
    pub joining: JoinPhase,
    pub closing: CancellationToken,
    /// The cluster, as soon as it has started. It must be cleared if a later phase fails.
    pub cluster: OnceLock<Cluster>,
}

/// The parts that connect a node to the others. TURN belongs here, because its link is announced by gossip.
struct Gossiping {
    cluster: Cluster,
    membership: Membership,
    cut: Partition,
    turn: Option<TurnServer>,
    turn_credentials: Option<TurnCredentialsSettings>,
}

impl<'a> Start<'a> {
    pub fn new(config: &'a Config, settings: &Arc<LiveSettings>, supervisor: Supervisor) -> Self {
        let metrics = Metrics::new();
        metrics.refusal_log.set_values(config);
        metrics.work.set_services(config.services);
        metrics.node.set_build(config.cluster.cluster_id.to_string(), config.cluster.region.to_string());
        let budget = config.memory.transit_bytes.map_or_else(Budget::unlimited, |bytes| Budget::new(bytes, &metrics));
        supervisor.spawn_until_stopped("memory budget", budget.clone().run());
        let throttle = Throttle::new(&budget, metrics.clone());
        if config.overload_control {
            supervisor.spawn_until_stopped("throttle", throttle.clone().run());
        }
        Self {
            config,
            settings: settings.clone(),
            supervisor,
            metrics,
            budget,
            throttle,
            compactions: Arc::default(),
            joining: JoinPhase::default(),
            closing: CancellationToken::new(),
            cluster: OnceLock::new(),
        }
    }

    /// Runs all phases: ports, store, gossip and links, services, federation, reports, routes, and the admin port.
    pub async fn run(&self, simulated: Option<SimulatedDisk>) -> Result<Node, StartError> {
        let Self { config, supervisor, metrics, .. } = self;
        data_dir::check(config)?;
        let me = NodeRun { node: identity::node_id(config)?, generation: identity::generation(config)? };
        let ports = Ports::open(config).await?;
        let public = ports.public.local_addr()?;
        let figures = ports.metrics.as_ref().map(TcpListener::local_addr).transpose()?;
        let federated = ports.federation.as_ref().map(TcpSocket::local_addr).transpose()?;
        let (tls_listener, tls_port) = ports.tls.unzip();
        let http = self.accept_http(ports.public, tls_listener, ports.metrics);

        let first_start = data_dir::prepare(config, &me.node).await?;
        replaced_relays::log_unread_files(config);
        let (first_start, stores) = match simulated {
            Some(disk) => (disk.first_start, Stores::simulated(config, disk)),
            None => (first_start, Stores::open(config, metrics, supervisor).await?),
        };
        stores.disk.iter().for_each(|disk| data_dir::watch(config, disk.clone(), supervisor));
        let stamped = stamp::renew(stores.folder.clone(), &me, first_start).await;
        let secret = settings::cluster_secret(config)?;
        let noise = noise_key::responder(config, &secret)?;
        // Gossip may show that the database is the wrong copy. The node then waits for the right one, so it reads now
        // what it cannot start without.
        let tokens = RequiredTokens::check_store(config, &stores, supervisor).await?;
        let is_restoring = Restore::is_pending(&stores).await?;
        let Gossiping { cluster, membership, cut, turn, turn_credentials } =
            self.gossip(me, ports.nodes, &stores, &secret, tls_port.as_ref()).await?;
        let is_empty = self.judge_store(&cluster, &stores, first_start).await;
        let certificates = self.start_certificates(&cluster, &membership, &secret).await?;
        if let Some((turn, certificates)) = turn.as_ref().zip(certificates.clone()) {
            turn.use_certificates(Box::new(move |name| Box::pin(certificate_for(certificates.clone(), name))));
        }

        let admission = http.edge.admission.clone();
        let vault = VaultService::new(
            config,
            cluster.clone(),
            admission,
            self.budget.clone(),
            metrics.clone(),
            supervisor.clone(),
        );
        vault.start(config)?;
        let mailbox =
            self.start_mailbox(&cluster, &membership, &stores, &http.edge, noise.clone(), stamped.as_ref()).await;
        let move_in = MoveIn::prepare(&stores, &cluster, &mailbox, metrics).await?;
        let restore = is_restoring.then(|| Restore::new(config, &stores, &cluster, &mailbox));
        let p2p = self.start_p2p(&cluster, &membership, &stores, turn_credentials.clone(), tls_port.clone()).await?;
        let keys = ClientKeys {
            noise: noise.key().public_text(),
            turn: turn_credentials.as_ref().map(|credentials| credentials.secret.clone()),
            tokens: tokens.stated(),
        };
        let federate =
            |port| federation::start(self, &cluster, &membership, stores.records.clone(), port, &secret, keys);
        let federation = ports.federation.map(federate).transpose()?;
        let catch_up = federation.clone().filter(|_| self.awaits_regions()).map(|federation| CatchUp {
            cluster: cluster.clone(),
            federation,
            membership: membership.clone(),
            timeout: config.cluster.join_timeout,
            is_empty,
        });

        let drain = DrainState::default();
        let node = Node {
            public,
            tls: tls_port.as_ref().map(|port| port.listen),
            admin: ports.admin.local_addr()?,
            figures,
            cluster,
            membership,
            metrics: metrics.clone(),
            vault,
            mailbox,
            p2p,
            turn,
            federation,
            federated,
            cut,
            readiness: Readiness::new(self.joining.clone(), drain.clone()),
            drain,
            edge: http.edge.clone(),
            dismissals: OnceLock::new(),
            settings: self.settings.clone(),
            supervisor: supervisor.clone(),
            closing: self.closing.clone(),
            joining: self.joining.clone(),
            join_timeout: (!config.cluster.seeds.is_empty()).then_some(config.cluster.join_timeout),
            catch_up,
            drain_timeout: config.drain_timeout,
            move_in,
            left_database: LeftDatabase::find(config),
            restore,
            tokens,
        };
        closed_ports::report(config, &node).await;
        let auth = self.start_auth(&node, &http.edge, &secret)?;
        self.start_upkeep(&node, &stores, auth.clone());
        self.follow_settings(&node, &http.edge);
        let dismissals = LossReport::start(config, loss_parts(&node), &stores, stamped);
        node.dismissals.get_or_init(|| dismissals.clone());
        self.set_routes(&node, &http, &noise, certificates.as_ref(), turn_credentials, auth);
        self.set_tls_services(&node, &http.tls, certificates.clone());
        self.await_drain(&node, http.edge, &stores);
        self.serve_admin(&node, ports.admin, stores, certificates, dismissals);
        Ok(node)
    }

    fn awaits_regions(&self) -> bool {
        let Config { federation, federation_catch_up, .. } = self.config;
        *federation_catch_up && federation.enabled && !federation.peers.is_empty()
    }

    /// Tells the cluster what the store has to catch up with. Returns whether the store is empty.
    async fn judge_store(&self, cluster: &Cluster, stores: &Stores, first_start: FirstStart) -> bool {
        let is_damaged = stores.disk.as_ref().is_some_and(|disk| disk.damage().is_some());
        let has_lost_data = match &stores.database {
            Some(database) => database.is_restored() && self.awaits_regions(),
            None => first_start == FirstStart::Whole || is_damaged,
        };
        if has_lost_data {
            cluster.claims.distrust().await;
        }
        if self.config.federation_catch_up {
            cluster.copies.enable_fetching();
        }
        if !self.awaits_regions() {
            return false;
        }
        let is_empty =
            !has_lost_data && cluster.claims.is_new().await && stores.mailboxes.last_time().await == Ok(Millis(0));
        cluster.copies.begin_catch_up(is_empty);
        is_empty
    }

    async fn gossip(
        &self,
        me: NodeRun,
        listener: TcpListener,
        stores: &Stores,
        secret: &ClusterSecret,
        tls_port: Option<&TlsPort>,
    ) -> Result<Gossiping, StartError> {
        let Self { config, supervisor, metrics, .. } = self;
        let cluster_id = config.cluster.cluster_id.clone();
        // Every user of the machine could compute the keys of a lone node, and so join it.
        let secret = &if config.cluster.is_lone { ClusterSecret::random() } else { secret.clone() };
        let tls = if secret.protects() { Some(ClusterTls::new(secret, &cluster_id, &me.node)?) } else { None };
        let cut = Partition::default();
        let settings = MembershipConfig {
            cluster: config.cluster.clone(),
            me: me.clone(),
            grpc: listener.local_addr()?,
            shared_store: stores.shared_id()?,
            resolver: Resolver::default(),
        };
        let membership = Membership::start(settings, secret, cut.clone(), metrics.clone(), supervisor).await?;
        database_watch::start(self, stores, &membership);
        let (turn, turn_credentials) = turn::start(config, secret, tls_port, metrics, supervisor).await?;
        let settings = ClusterSettings {
            me,
            cluster: cluster_id,
            tls,
            grace: config.vault.reconnect_grace,
            partition: cut.clone(),
            budget: self.budget.clone(),
        };
        let cluster = Cluster::start(settings, membership.watch(), stores.records.clone(), metrics, supervisor);
        self.cluster.get_or_init(|| cluster.clone());
        metrics.node.set_store(cluster.store.to_string(), stores.backend());
        let records = cluster.records.clone();
        config.federation.operator_secret.iter().for_each(|secret| records.blocks.set_operator_secret(secret.expose()));
        address_keys::start(config, &records, supervisor).await?;
        let is_loaded = records.load_blocks().await.is_ok();
        supervisor.spawn_until_stopped("blocks", async move { records.spread_blocks(is_loaded).await });
        if let Some(turn) = &turn {
            turn.use_blocklist(cluster.blocklist().clone());
            turn::join(config, turn, &cluster, &membership, supervisor);
        }
        let links = cluster.links.clone();
        supervisor.spawn("node-to-node port", async move { links.serve(listener).await });
        Ok(Gossiping { cluster, membership, cut, turn, turn_credentials })
    }

    async fn start_certificates(
        &self,
        cluster: &Cluster,
        membership: &Membership,
        secret: &ClusterSecret,
    ) -> Result<Option<Certificates>, StartError> {
        let Some(tls) = &self.config.tls else { return Ok(None) };
        let parts = AcmeParts {
            seal: Seal::new(secret, &self.config.cluster.cluster_id)?,
            cluster: cluster.clone(),
            membership: membership.clone(),
            metrics: self.metrics.clone(),
            supervisor: self.supervisor.clone(),
            joining: self.joining.clone(),
        };
        tls::certificates(self.config, tls, parts).await.map(Some)
    }

    async fn start_mailbox(
        &self,
        cluster: &Cluster,
        membership: &Membership,
        stores: &Stores,
        edge: &Edge,
        noise: Responder,
        stamped: Option<&Stamped>,
    ) -> MailboxService {
        let loads = membership.clone();
        let gossiped = move |node: &NodeRun| {
            loads.load_of(node).map(|load| StorageCapacity { used: load.storage_used, max: load.storage_max })
        };
        let parts = MailboxParts {
            gossiped: Box::new(gossiped),
            store: stores.mailboxes.clone(),
            records: stores.records.clone(),
            store_id: stamp::id_for_clients(cluster, stamped),
            noise,
            budget: self.budget.clone(),
            throttle: self.throttle.clone(),
            admission: edge.admission.clone(),
            cluster: cluster.clone(),
            metrics: self.metrics.clone(),
            supervisor: self.supervisor.clone(),
        };
        let mailbox = MailboxService::new(self.config, parts);
        mailbox.set_merging(stores.database.is_none() && !stores.replaced.is_empty());
        mailbox.start(self.joining.clone(), stamped.and_then(|stamped| stamped.last_run)).await;
        if self.config.web_push.contact.is_some()
            && let Err(error) = membership.publish(PUSHES, "1").await
        {
            tracing::warn!(%error, "cannot tell the other nodes that this one pushes, so it looks every recipient up");
        }
        if let Some(database) = stores.database.clone() {
            let following = database::follow_recoveries(database, cluster.clone(), mailbox.clone());
            self.supervisor.spawn_until_stopped("database recoveries", following);
        }
        mailbox
    }

    async fn start_p2p(
        &self,
        cluster: &Cluster,
        membership: &Membership,
        stores: &Stores,
        turn_credentials: Option<TurnCredentialsSettings>,
        tls: Option<TlsPort>,
    ) -> Result<Option<Host>, StartError> {
        if !self.config.p2p.enabled {
            return Ok(None);
        }
        let parts = HostParts {
            turn_credentials: turn_credentials.filter(|_| self.config.turn.p2p_credentials),
            tls,
            records: stores.own_records.clone(),
            cluster: cluster.clone(),
            membership: membership.clone(),
            metrics: self.metrics.clone(),
            supervisor: self.supervisor.clone(),
            joining: self.joining.clone(),
        };
        Ok(Some(Host::start(self.config, parts).await?))
    }

    /// Starts the tasks that report, reload and sweep.
    fn start_upkeep(&self, node: &Node, stores: &Stores, auth: Option<Arc<Auth>>) {
        let Self { config, supervisor, metrics, .. } = self;
        let load = LoadReport {
            websockets: node.edge.websockets().clone(),
            membership: node.membership.clone(),
            mailbox: node.mailbox.clone(),
            disk: stores.disk.clone(),
            database: stores.database.clone(),
            metrics: metrics.clone(),
            settings: self.settings.clone(),
            accepts_blobs: node.mailbox.accepts_blobs(),
            closing: self.closing.clone(),
        };
        supervisor.spawn_until_stopped("load report", load.run());
        let store_check = StoreCheck { stores: stores.clone(), metrics: metrics.clone() };
        auth.iter().for_each(|auth| supervisor.spawn_quiet_until_stopped(blocks::follow_keys(node, auth)));
        let stand_in = StandIn::new(config, node.readiness.clone(), auth);
        let report = ProblemReport::new(store_check, stand_in, node.membership.clone(), node.federation.clone());
        let admission = AdmissionCheck::new(config, node.tokens.stated().since());
        let regions = RegionCheck::new(&node.cluster, &node.membership, &node.mailbox, node.federation.clone());
        supervisor.spawn_until_stopped("problem report", report.run(admission, regions));
        let checks = self.settings.file_checks.clone();
        supervisor
            .spawn(reload::TASK, reload::watch(reload::files(config), checks, metrics.clone(), supervisor.clone()));
        if let Ok(store) = stores.blobs_on_disk() {
            supervisor.spawn_quiet_until_stopped(backup_space::watch(config, store));
        }
        supervisor.spawn_until_stopped("blocked clients", blocks::enforce(node));
        let compaction = Compaction {
            stores: stores.clone(),
            mailbox: node.mailbox.clone(),
            rounds: self.compactions.clone(),
            interval: config.compaction_interval,
            metrics: metrics.clone(),
        };
        supervisor.spawn_until_stopped("compaction", compaction.run());
        supervisor.spawn(record_sweep::TASK, record_sweep::run(stores.clone(), supervisor.clone()));
    }

    /// Has the services apply the rates and quotas of each reload.
    fn follow_settings(&self, node: &Node, edge: &Edge) {
        let (edge, metrics) = (edge.clone(), self.metrics.clone());
        let (vault, mailbox, p2p, turn) =
            (node.vault.clone(), node.mailbox.clone(), node.p2p.clone(), node.turn.clone());
        self.settings.follow(move |config| {
            metrics.refusal_log.set_values(config);
            edge.reconfigure(config);
            vault.reconfigure(config);
            mailbox.reconfigure(config);
            p2p.iter().for_each(|p2p| p2p.reconfigure(config));
            turn.iter().zip(&config.turn.server).for_each(|(turn, server)| turn.reconfigure(server));
        });
    }

    fn await_drain(&self, node: &Node, edge: Edge, stores: &Stores) {
        let task = drain::DrainTask {
            drain: node.drain.clone(),
            delay: self.config.drain_delay,
            edge,
            membership: node.membership.clone(),
            vault: node.vault.clone(),
            mailbox: node.mailbox.clone(),
            p2p: node.p2p.clone(),
            turn: node.turn.clone(),
            federation: node.federation.clone(),
            cluster: node.cluster.clone(),
            evacuation: Evacuation::start(&node.cluster, &node.mailbox, stores, &node.drain, &self.config.data_dir),
            move_in: node.move_in.clone(),
            metrics: self.metrics.clone(),
            closing: self.closing.clone(),
        };
        self.supervisor.spawn_until_stopped("leaving service", task.run());
    }
}

fn loss_parts(node: &Node) -> LossParts {
    LossParts {
        roll: node.cluster.roll.clone(),
        membership: node.membership.clone(),
        mailbox: node.mailbox.clone(),
        drain: node.drain.clone(),
        joining: node.joining.clone(),
        metrics: node.metrics.clone(),
        supervisor: node.supervisor.clone(),
    }
}
