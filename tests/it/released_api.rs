//! A program that embeds a node still compiles: this file names all that `cli`, `config` and `node` offered in the
//! releases up to 0.4.0. A release adds to it, and nothing is taken out.
//!
//! `_` stands for a type of an internal module, which may change.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, Uri};
use ipnet::IpNet;
use libp2p::{Multiaddr, PeerId};
use rustls::RootCertStore;
use waystation::cli;
use waystation::config::*;
use waystation::node::{self, Node, StartError};

/// Compiles if each struct has these public fields, with these types.
macro_rules! fields {
    ($($name:ident { $($field:ident: $type:ty),* $(,)? })*) => {
        $(const _: fn($name) = |value| { $(let _: $type = value.$field;)* };)*
    };
}

/// Compiles if each enum has these variants, with these fields.
macro_rules! variants {
    ($($name:ident { $($variant:ident $({ $($named:tt)* })? $(($unnamed:tt))?),* $(,)? })*) => {
        $($(const _: fn($name) -> bool = |value| matches!(value, $name::$variant $({ $($named)* })? $(($unnamed))?);)*)*
    };
}

fields! {
    AdminConfig { listen: SocketAddr, token: Option<_>, secondary_token: Option<_>, tls: Option<_>, backups: PathBuf }
    ClusterConfig {
        node_id: Option<_>, cluster_id: _, seeds: Vec<String>, join_timeout: Duration, secret: Option<Secret>,
        secondary_secret: Option<Secret>, region: _, grpc: SocketAddr, gossip: SocketAddr,
        advertise_host: Option<String>,
    }
    FederationConfig {
        enabled: bool, peers: Vec<PeerUrl>, relay_id: Option<_>, listen: SocketAddr, proof: FederationAuth,
        secondary_secret: Option<Secret>, public_url: Option<String>, peer_timeout: Duration,
        capacity_interval: Duration, offload_threshold: f64, offload_refuse: f64, callers: Vec<String>,
        websocket: Option<bool>, operator_secret: Option<Secret>,
    }
    Config {
        listen: SocketAddr, data_dir: PathBuf, storage: StorageBackend, rocksdb: RocksConfig, log: LogConfig,
        metrics: MetricsConfig, admin: AdminConfig, trace: TraceConfig, outbound_roots: Arc<RootCertStore>,
        limits: Limits, drain_timeout: Duration, trusted_proxies: Vec<IpNet>, client_ip_header: Option<HeaderName>,
        cors_origins: Vec<String>, vault: VaultConfig, push_access_token: Option<Secret>, mailbox: MailboxConfig,
        p2p: P2pConfig, gif: GifConfig, turn: TurnConfig, noise: NoiseConfig, cluster: ClusterConfig,
        federation: FederationConfig, sources: Sources, origins: BTreeMap<&'static str, Origin>,
        shown: BTreeMap<&'static str, RedactedValue>, unknown_variables: Vec<String>, notes: Vec<String>,
        services: ServiceSet, tls: Option<TlsConfig>, postgres: Option<PostgresConfig>,
        compaction_interval: Option<Duration>, admin_roles: Option<_>, fair_sharing: bool, overload_control: bool,
        federation_catch_up: bool, max_attachment_bytes: u64, memory: MemoryConfig, auth: Option<AuthConfig>,
        drain_delay: Duration, kubernetes: KubernetesConfig, proxy_protocol: _, web_push: WebPushConfig,
        p2p_key: Option<_>, reservation_peers: ReservationPeers,
    }
    Origin { layer: LayerKind, name: String }
    PeerUrl { address: String, tls: bool, path: Option<String> }
    RedactedValue { text: String, hidden: bool }
    Setting {
        name: &'static str, kind: Kind, default: Option<&'static str>, doc: &'static str, aliases: &'static [Alias],
        flags: &'static [Alias],
    }
    Alias { name: &'static str, meaning: Meaning }
    Sources { file: Option<PathBuf>, environment: BTreeMap<String, OsString>, flags: BTreeMap<&'static str, String> }
    GifConfig {
        key: Option<Secret>, url: Uri, content_filter: String, timeout: Duration, rate: NonZeroU32,
        peer_rate: NonZeroU32, address_rate: NonZeroU32, cache_bytes: u64,
    }
    GossipConfig {
        topics: Vec<String>, kib: NonZeroU32, address_kib: NonZeroU32, send_kib: NonZeroU32, queue_kib: NonZeroU32,
        rate: NonZeroU32, address_rate: NonZeroU32,
    }
    Limits {
        max_connections: usize, address_max_connections: usize, address_rate: NonZeroU32, connection_rate: NonZeroU32,
        max_message_size: usize, send_queue_bytes: usize, write_timeout: Duration, handshake_timeout: Duration,
        idle_timeout: Duration, tracked_addresses: usize,
    }
    MailboxConfig {
        rate: NonZeroU32, recovery_rate: NonZeroU32, max_blobs: Option<u64>, max_bytes: Option<u64>,
        max_device_messages: Option<u64>, sender_share: f64, total_bytes: u64, ttl: Duration,
        cleanup_interval: Duration, dedup_memory: Duration, require_proof: bool,
    }
    NoiseConfig { key: Option<_>, required: bool }
    RocksConfig { cache_bytes: usize, write_buffer_bytes: usize, reserve_bytes: u64 }
    LogConfig { level: String, format: LogFormat }
    MetricsConfig { listen: Option<SocketAddr>, token: Option<Secret>, public: bool }
    P2pConfig {
        listen: Vec<Multiaddr>, gossip: GossipConfig, enabled: bool, external: Vec<Multiaddr>, max_connections: usize,
        peer_max_connections: usize, address_max_connections: usize, address_rate: NonZeroU32, trusted: Vec<PeerId>,
        idle_timeout: Duration, max_reservations: usize, address_max_reservations: usize, reservation_life: Duration,
        max_circuits: usize, peer_max_circuits: usize, address_max_circuits: usize, circuit_duration: Option<Duration>,
        circuit_idle_timeout: Option<Duration>, circuit_bytes: Option<u64>, circuit_rate: Option<NonZeroU32>,
        peer_max_registrations: usize, namespace_max_registrations: usize, registrations_bytes: usize, lists_all: bool,
        directory_bytes: usize, directory_life: Duration, directory_relays: Vec<Multiaddr>, peer_rate: NonZeroU32,
    }
    TurnServerConfig {
        ports: RangeInclusive<u16>, listen: Option<[Option<IpAddr>; 2]>, public: Option<[Option<IpAddr>; 2]>,
        tls: Option<(u16, _)>, allowed_peers: Vec<IpNet>, denied_peers: Vec<IpNet>, link: SocketAddr, realm: String,
        allocations: usize, user_allocations: usize, address_allocations: usize, address_rate: NonZeroU32,
        user_rate: Option<NonZeroU32>, public_name: Option<String>, inside: [Option<IpAddr>; 2],
        fixed_user_allocations: usize, secondary_secret: Option<Secret>, users: Option<_>, allowed_ranges: Vec<_>,
        denied_ranges: Vec<_>,
    }
    VaultConfig {
        rate: NonZeroU32, reconnect_grace: Duration, session_mode: bool, max_pending: usize, records_bytes: usize,
        push_url: Option<Uri>,
    }
    TraceConfig {
        endpoint: Option<Uri>, protocol: OtlpProtocol, headers: HeaderMap, sample_ratio: f64, follows_parent: bool,
        resource: Vec<(String, String)>,
    }
    TurnConfig {
        enabled: bool, secret: Option<Secret>, host: Option<String>, is_host_fixed: bool, udp_port: u16, tcp_port: u16,
        credentials_life: Duration, server: Option<TurnServerConfig>, p2p_credentials: bool,
    }
    Node {
        public: SocketAddr, admin: SocketAddr, figures: Option<SocketAddr>, cluster: _, membership: _, metrics: Arc<_>,
        vault: _, mailbox: _, p2p: Option<_>, turn: Option<_>, federation: Option<_>, federated: Option<SocketAddr>,
        cut: _, tls: Option<SocketAddr>,
    }
    AuthConfig {
        secret: Option<Secret>, secondary_secret: Option<Secret>, jwks: Option<JwksSource>, audience: Option<String>,
        audience_claims: Vec<String>, issuer: Option<String>, discovery: bool, http_networks: Vec<IpNet>,
        services: ServiceSet, subject_max_connections: usize, subject_rate: NonZeroU32,
        subject_message_rate: NonZeroU32, subject_max_bytes: Option<u64>,
    }
    AdminGrant { name: String, token: Option<[u8; 32]>, is_operator: bool }
    PostgresConfig { url: PostgresUrl, schema: String, connections: usize }
    ReservationPeers { file: Option<_> }
    TlsConfig {
        listen: Option<SocketAddr>, public_host: Option<String>, public_port: Option<u16>,
        certificates: CertificateSource,
    }
    AcmeConfig {
        names: Vec<String>, directory: String, email: Option<String>, challenges: Vec<AcmeChallenge>,
        external_account: Option<(String, Secret)>,
    }
    WebPushConfig {
        contact: Option<String>, key: Option<Arc<_>>, allowed_networks: Vec<IpNet>, proxy_hosts: Vec<String>,
        delay: Duration, rate: NonZeroU32, subscription_ttl: Duration,
    }
    MemoryConfig { total_bytes: Option<usize>, transit_bytes: Option<usize> }
    KubernetesConfig { account_dir: Option<PathBuf>, evacuation_timeout: Duration }
}

variants! {
    ConfigError {
        Invalid { setting: _, accepted: _, origin: _, given: _ }, Missing { setting: _, accepted: _ },
        Conflict { setting: _, first: _, second: _ }, NotText { setting: _, name: _ }, File { path: _, reason: _ },
        NotToml { path: _, reason: _ }, UnknownKey { key: _, path: _ }, UnknownGuard { name: _, meant: _ },
        Merge { reason: _ }, QueueTooSmall { queue: _, margin: _, least: _ }, SameAddress { one: _, other: _ },
        TwoSecrets { direct: _, file: _ }, SecondaryAlone { secondary: _, first: _ },
        FederationNeedsProof { setting: _ }, HalfFederationTls, FederationContradiction { one: _, other: _, reason: _ },
        PinsWithoutTls, OffloadRatios, NamedFile { setting: _, path: _, reason: _ }, NeedsSecret { setting: _ },
        NeedsAdminProof, HalfAdminTls, HalfTurnTls, TurnPortRange, NeedsTurnHost, NeedsAdvertiseHost { setting: _ },
        NoTransport { address: _, reason: _ }, ServiceSwitchedOff { service: _, switch: _, origin: _ },
        JwksWithoutAudience, ClaimsWithoutKeys,
    }
    FederationAuth { Nothing, Insecure, Secret(_), Certificates { tls: _, pins: _ } }
    Reach { Loopback, WithoutTls, Everywhere }
    StorageBackend { RocksDb, Memory }
    LogFormat { Text, Json }
    LayerKind { Default, File, Environment, Flag }
    Meaning { Whole, Host, Port, Switch(_), Seconds }
    Kind {
        Integer { min: _, max: _, unit: _ }, Ratio, Boolean, Choice { accepted: _, replaced: _ }, Address, Path, Name,
        Host, Ips, PublicIps, LogFilter, Url, Networks, Header, Origins, Seeds, Peers, Pins, Multiaddrs, PeerIds,
        Topics, ClientUrl, Secret, Token, NoiseKey, Domains, HostAndPort, Email, ProxiedPorts, Services, PostgresUrl,
        Schema, PeerKey, Text, PathOrUrl, SigningSecret, TokenServices, Contact, VapidKey, Texts,
    }
    Unit { Count, PerMinute, Bytes, Seconds, Milliseconds }
    OtlpProtocol { Grpc, Http }
    StartError {
        Listen { setting: _, address: _, source: _ }, Identity(_), Noise(_), Store(_), Secret(_), Names(_), Tls(_),
        Membership(_), Push(_), P2p(_), Address(_), DataDir(_), KeyServer(_), Acme(_), Turn(_),
    }
    JwksSource { File(_), Url(_), Discovery(_) }
    Service { Vault, Mailbox, P2p, Turn }
    TurnPassword { Text(_), Key(_) }
    CertificateSource { Files(_), Acme(_) }
    AcmeChallenge { TlsAlpn, Http }
}

type Environment = BTreeMap<String, OsString>;

const _: u8 = cli::EXIT_USAGE;
const _: fn(Vec<OsString>, Environment) -> ExitCode = cli::run;

const _: usize = MIN_SECRET_BYTES;
const _: &str = FILE_VARIABLE;
const _: fn() -> Environment = process_environment;
const _: fn(Option<PathBuf>, Environment, BTreeMap<&'static str, String>) -> Sources = Sources::new;
const _: fn(&Sources) -> Result<Config, ConfigErrors> = Config::load;
const _: fn(ConfigErrors) -> Vec<ConfigError> = |errors| errors.0;
const _: fn(&[u8]) -> Secret = Secret::new;
const _: fn(&Secret) -> &[u8] = Secret::expose;
const _: fn(&Secret) -> Secret = Secret::current;
const _: fn(&Secret) -> bool = |secret| secret.file().is_some();
const _: fn(&str) -> Option<PeerUrl> = PeerUrl::parse;
const _: fn(&PeerUrl) -> &str = PeerUrl::host;
const _: fn(Reach, &PeerUrl) -> bool = Reach::allows;
const _: fn(&FederationAuth) -> Reach = FederationAuth::reach;
const _: fn(&Pins) -> usize = Pins::len;
const _: &[Service] = &Service::ALL;
const _: fn(Service) -> &'static str = Service::name;
const _: fn(fn(Service) -> bool) -> ServiceSet = ServiceSet::of;
const _: fn(ServiceSet, Service) -> bool = ServiceSet::has;
const _: fn(&ReservationPeers, &PeerId) -> bool = ReservationPeers::allows;
const _: for<'a> fn(&'a TurnUsers, &str) -> Option<&'a TurnPassword> = TurnUsers::password;
const _: fn(AcmeChallenge) -> &'static str = AcmeChallenge::name;
const _: fn(&PostgresUrl) -> bool = |url| url.file().is_some();
const _: fn(PostgresUrlError) -> Box<dyn Error> = Box::from;

// These are the names of 0.1.0.
const _: fn(FederationProof) -> FederationAuth = std::convert::identity;
const _: fn(Shown) -> RedactedValue = std::convert::identity;

const _: fn() -> &'static [&'static Setting] = || table::SETTINGS;
const _: fn(&str) -> Option<&'static str> = table::nearest;
const _: [fn() -> String; 3] = [table::help, table::markdown, table::grouped_markdown];
const _: Setting = Setting::new("RELAY_NAME", Kind::integer(0, 1, Unit::Count), "Help")
    .or("0")
    .aliases(&[Alias::whole("WHOLE"), Alias::host("HOST"), Alias::port("PORT")])
    .flags(&[Alias::seconds("--seconds"), Alias::switch("--on", "1")]);
const _: fn(&Setting) -> String = Setting::key;
const _: fn(&Setting) -> bool = Setting::is_secret;
const _: fn(&Kind, &str) -> bool = Kind::accepts;
const _: fn(&Kind) -> bool = Kind::is_list;
const _: fn(&Kind, &str) -> String = Kind::correction;

const _: fn(Config) -> anyhow::Result<()> = |config| futures::executor::block_on(node::serve(config));
const _: fn(&Node) = |node| futures::executor::block_on(node.drain());
const _: fn(&Node) = |node| futures::executor::block_on(node.has_left());

#[tokio::test]
async fn a_program_for_a_released_version_starts_and_stops_nodes() -> Result<(), Box<dyn Error + Send + Sync>> {
    let ports = ["RELAY_LISTEN_ADDR", "RELAY_ADMIN_ADDR", "RELAY_GRPC_ADDR", "RELAY_GOSSIP_ADDR"];
    let others = [("RELAY_STORAGE_BACKEND", "memory"), ("RELAY_P2P_ENABLED", "false"), ("RELAY_TURN_ENABLED", "false")];
    let config = Config::from_pairs(ports.map(|name| (name, "127.0.0.1:0")).into_iter().chain(others))?;

    let node = Node::start(&config.clone()).await?;
    let failure: Option<String> = futures::FutureExt::now_or_never(node.failed());
    assert_eq!(failure, None);
    let _late: Vec<&'static str> = node.stop().await;

    Node::start(&config).await?.abort().await;
    Ok(())
}
