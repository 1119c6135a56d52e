//! The configuration: one [`table`] lists all settings, four layers give them values, and [`Config`] is the typed
//! result.
//!
//! The layers are the defaults, a TOML file, the environment and flags; each overrides those before it. Every value is
//! checked in its own layer, checks that involve several settings run on the merged values, and all errors are reported
//! together before any port opens.
//!
//! ```
//! use waystation_config::{Config, LayerKind, Sources};
//!
//! let mut sources = Sources::default();
//! sources.environment.insert("RELAY_LISTEN_ADDR".into(), "127.0.0.1:9000".into());
//! let config = Config::load(&sources)?;
//! assert_eq!(config.listen.port(), 9000);
//! assert_eq!(config.origins["RELAY_LISTEN_ADDR"].layer, LayerKind::Environment);
//!
//! let errors = Config::from_pairs([("RELAY_MAX_CONNECTIONS", "many"), ("RELAY_LOG_FORMAT", "xml")]).unwrap_err();
//! assert_eq!(errors.0.len(), 2, "{errors}");
//! # Ok::<(), waystation_config::ConfigErrors>(())
//! ```

mod admin;
mod admin_roles;
mod as_given;
mod auth;
mod auth_values;
mod changes;
mod check;
mod cluster;
mod defaults;
mod empty_locks;
mod error;
mod federation;
mod federation_auth;
mod ignored_variables;
mod issuers;
mod kind;
mod layer;
mod log_format;
mod names;
mod networks;
mod origin;
mod outbound;
mod p2p;
mod parse;
mod partial;
mod peer_url;
mod placeholders;
mod postgres;
#[doc(hidden)]
pub mod postgres_url;
mod proxy_protocol;
mod public_ips;
mod read;
mod redacted;
mod reloadable;
mod reservation_peers;
mod secondary;
mod secret;
mod service_set;
mod services;
mod setting;
mod sources;
mod spelling;
pub mod table;
mod telemetry;
mod tls;
mod turn;
mod turn_users;
mod typed;
mod unknown_variables;
mod values;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderName;
use ipnet::IpNet;
use rustls::RootCertStore;

pub use admin::AdminConfig;
pub use admin_roles::AdminGrant;
pub use auth::AuthConfig;
#[doc(hidden)]
pub use auth::TokenSettings;
#[doc(hidden)]
pub use changes::Fingerprints;
pub use cluster::ClusterConfig;
pub use error::{ConfigError, ConfigErrors};
pub use federation::FederationConfig;
pub use federation_auth::{FederationAuth, Reach};
#[doc(hidden)]
pub use issuers::Issuer;
pub use issuers::JwksSource;
pub use kind::{Kind, Unit};
#[doc(hidden)]
pub use layer::has_invalid_port;
pub use log_format::LogFormat;
pub use origin::{LayerKind, Origin};
pub use parse::{MIN_SECRET_BYTES, Pins};
pub use peer_url::PeerUrl;
pub use postgres::PostgresConfig;
pub use postgres_url::{PostgresUrl, PostgresUrlError};
pub use redacted::RedactedValue;
pub use reservation_peers::ReservationPeers;
pub use secret::Secret;
pub use service_set::{Service, ServiceSet};
pub use setting::{Alias, Meaning, Setting};
pub use sources::{FILE_VARIABLE, Sources};
#[doc(hidden)]
pub use spelling::log_filter;
pub use table::gif::GifConfig;
pub use table::gossip::GossipConfig;
pub use table::kubernetes::KubernetesConfig;
pub use table::limits::Limits;
pub use table::mailbox::{MailboxConfig, NoiseConfig};
pub use table::memory::MemoryConfig;
pub use table::node::RocksConfig;
pub use table::observe::{LogConfig, MetricsConfig};
pub use table::p2p::P2pConfig;
pub use table::turn::TurnServerConfig;
pub use table::vault::VaultConfig;
pub use table::web_push::WebPushConfig;
pub use telemetry::{OtlpProtocol, TraceConfig};
pub use tls::{AcmeChallenge, AcmeConfig, CertificateSource, TlsConfig};
pub use turn::TurnConfig;
pub use turn_users::{TurnPassword, TurnUsers};
pub use waystation_platform::process_environment;

use values::Values;
use waystation_outbound::Outbound;
use waystation_security::peer_key::PeerKey;
use waystation_security::proxy_protocol::Policies;
use waystation_security::reload::Reloaded;

/// All settings, complete and checked.
#[derive(Debug, Clone)]
pub struct Config {
    /// The services that the node offers to clients.
    pub services: ServiceSet,
    /// The address to which clients connect; port 0 picks a free port.
    pub listen: SocketAddr,
    /// Whether that port answers other machines only health checks and ACME challenges, because they are to use TLS.
    pub is_plain_port_local: bool,
    /// The port that serves all clients over TLS, if there is one.
    pub tls: Option<TlsConfig>,
    /// The folder for all data that must outlive the process.
    pub data_dir: waystation_platform::directory::Directory,
    /// The backend of the node's own store. With [`Config::postgres`] it is RocksDB, for the tables of libp2p.
    pub storage: StorageBackend,
    /// The database for mailboxes and records; `None`: they are in the node's own store.
    pub postgres: Option<PostgresConfig>,
    /// Memory and disk limits of RocksDB.
    pub rocksdb: RocksConfig,
    /// How often deleted contents are removed from the files of RocksDB; `None`: only on request.
    pub compaction_interval: Option<Duration>,
    /// The log level and format.
    pub log: LogConfig,
    /// The metrics port and its access.
    pub metrics: MetricsConfig,
    /// The admin port.
    pub admin: AdminConfig,
    /// The roles of named callers of the admin port; `None`: every accepted caller is an operator.
    pub admin_roles: Option<Reloaded<Vec<AdminGrant>>>,
    /// The export of traces.
    pub trace: TraceConfig,
    /// The certificate authorities that all outgoing TLS calls trust: push notifications, GIF search, traces and ACME.
    pub outbound_roots: Arc<RootCertStore>,
    /// Limits for clients.
    pub limits: Limits,
    /// Whether the heaviest user is refused first when something runs short.
    pub fair_sharing: bool,
    /// Whether new work is slowed and refused when the node cannot keep up.
    pub overload_control: bool,
    /// Whether a starting node catches up with the listed regions before it serves.
    pub federation_catch_up: bool,
    /// The maximum size of one attachment, or 0 if none may be uploaded.
    pub max_attachment_bytes: u64,
    /// The longest lifetime of an attachment; `None`: that of all blobs.
    pub attachment_ttl: Option<Duration>,
    /// Whether a node that fills up moves blobs to emptier stores of its cluster.
    pub rebalancing: bool,
    /// The size of the node's memory, and its budget for bytes in transit.
    pub memory: MemoryConfig,
    /// Admission by tokens; `None`: everybody is admitted.
    pub auth: Option<AuthConfig>,
    /// Whether the operator has said that no client needs a token, even if the store or the cluster has required one.
    pub waives_tokens: bool,
    /// Time-out of a drain before the process exits; zero: exit at once.
    pub drain_timeout: Duration,
    /// Time for which a node that an operator drains is not ready, and still serves.
    pub drain_delay: Duration,
    /// The evacuation of a pod that is removed.
    pub kubernetes: KubernetesConfig,
    /// Proxies that are trusted to report the client's address.
    pub trusted_proxies: Vec<IpNet>,
    /// How each port treats the PROXY protocol on connections of trusted proxies.
    pub proxy_protocol: Policies,
    /// The header with the client's address; `None`: `X-Forwarded-For`.
    pub client_ip_header: Option<HeaderName>,
    /// Web origins, in lower case, that may call the HTTP interface (CORS); `*` alone: all origins.
    pub cors_origins: Vec<String>,
    /// The vault service.
    pub vault: VaultConfig,
    /// The access token for the push service at [`VaultConfig::push_url`]; `None`: no token is sent.
    pub push_access_token: Option<Secret>,
    /// The mailbox service.
    pub mailbox: MailboxConfig,
    /// Web Push for mailboxes.
    pub web_push: WebPushConfig,
    /// The service for libp2p peers.
    pub p2p: P2pConfig,
    /// The libp2p key; `None`: the node keeps its own.
    pub p2p_key: Option<PeerKey>,
    /// Whether libp2p peers may open mailboxes.
    pub p2p_mailboxes: bool,
    /// The libp2p peers that may take a reservation.
    pub reservation_peers: ReservationPeers,
    /// GIF search for libp2p peers.
    pub gif: GifConfig,
    /// TURN credentials for libp2p peers.
    pub turn: TurnConfig,
    /// Noise encryption for mailbox clients.
    pub noise: NoiseConfig,
    /// Membership in the cluster.
    pub cluster: ClusterConfig,
    /// Federation with other clusters.
    pub federation: FederationConfig,
    /// The sources of the configuration, kept to read it again.
    pub sources: Sources,
    /// The origin of each setting's value, by setting name; settings without a value are omitted.
    pub origins: BTreeMap<&'static str, Origin>,
    /// The printable value of each setting, by setting name; settings without a value are omitted.
    pub shown: BTreeMap<&'static str, RedactedValue>,
    #[doc(hidden)]
    pub fingerprints: Fingerprints,
    /// Environment variables that start with `RELAY_` but are not settings; the node warns about them.
    pub unknown_variables: Vec<String>,
    /// Further warnings about the environment, such as variables that were ignored, with the reason.
    pub notes: Vec<String>,
}

/// The storage backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageBackend {
    /// RocksDB in the data folder.
    RocksDb,
    /// Memory only; all data is lost at exit.
    Memory,
}

impl Config {
    /// Reads and checks the configuration.
    ///
    /// # Errors
    /// All errors of the configuration together, with the names that the operator has typed.
    pub fn load(sources: &Sources) -> Result<Self, ConfigErrors> {
        let mut errors = Vec::new();
        let layers = sources.layers(&mut errors);
        let mut values = merge(layers, &errors)?;
        errors.extend(services::apply(&mut values));
        errors.extend(empty_locks::check(&values, sources));
        defaults::apply(&mut values);
        errors.extend(check::send_queue(&values).err());
        errors.extend(federation::check_ratios(&values).err());
        let cluster_secret = check::secret(&values, &table::CLUSTER_SECRET, &table::CLUSTER_SECRET_FILE);
        errors.extend(check::cluster(&values, !matches!(cluster_secret, Ok(None))));
        errors.extend(check::ports(&values));
        errors.extend(p2p::check_listen(&values));
        errors.extend(unknown_variables::check(&sources.environment));
        let mut config = Self::read(&values, sources, cluster_secret, errors)
            .map_err(|errors| ConfigErrors::explained(errors, &values))?;
        config.notes.extend(outbound::unusable_proxy(sources));
        config.notes.extend(config.auth.iter().flat_map(|auth| auth.notes(&values)));
        // The warnings of the layers have the typed names already.
        let explained = config.notes.iter().map(|note| config.explain(note));
        config.notes = values.notes.into_iter().chain(explained).collect();
        Ok(config)
    }

    /// Loads the defaults with `pairs` as the environment and no file, for tests and demonstrations.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn from_pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self, ConfigErrors> {
        let environment = pairs.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        Self::load(&Sources { environment, ..Sources::default() })
    }

    /// Whether the operator has given the setting with this name, rather than left it to its default.
    #[doc(hidden)]
    pub fn is_chosen(&self, name: &str) -> bool {
        self.origins.get(name).is_some_and(|origin| origin.layer != LayerKind::Default)
    }

    /// Returns the rules for outgoing calls.
    #[doc(hidden)]
    pub fn outbound(&self) -> Outbound {
        Outbound::new(self.outbound_roots.clone(), &self.sources.environment)
    }
}

/// Merges the layers. The commands that look for the local node use this too, so that they arrive at the node's port.
fn merge(layers: [layer::Layer; 4], errors: &[ConfigError]) -> Result<Values, ConfigError> {
    let mut values = Values::merge(layers, errors)?;
    p2p::move_client_port(&mut values);
    Ok(values)
}

impl StorageBackend {
    fn read(text: &str) -> Option<Self> {
        match text {
            "rocksdb" | postgres::BACKEND => Some(Self::RocksDb),
            "memory" => Some(Self::Memory),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
