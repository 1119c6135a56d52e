//! Builds the typed configuration from the merged values.

use super::changes::Fingerprints;
use super::telemetry::Telemetry;
use super::typed::Typed;
use super::values::Values;
use super::{
    AdminConfig, AuthConfig, ClusterConfig, Config, ConfigError, ConfigErrors, FederationAuth, FederationConfig,
    GifConfig, KubernetesConfig, Limits, LogConfig, MailboxConfig, MemoryConfig, MetricsConfig, NoiseConfig, P2pConfig,
    PostgresConfig, ReservationPeers, RocksConfig, Secret, Service, Sources, StorageBackend, TlsConfig, TraceConfig,
    TurnConfig, VaultConfig, WebPushConfig, admin_roles, auth, check, defaults, outbound, p2p, parse, postgres,
    proxy_protocol, secondary, services, table, unknown_variables,
};

impl Config {
    /// Reads all parts. Those that may come from files go first, so that all their errors are reported together with
    /// the earlier `errors`.
    pub(super) fn read(
        values: &Values,
        sources: &Sources,
        cluster_secret: Result<Option<Secret>, ConfigError>,
        mut errors: Vec<ConfigError>,
    ) -> Result<Self, ConfigErrors> {
        let push_access_token =
            check::token(values, &table::VAULT_PUSH_ACCESS_TOKEN, &table::VAULT_PUSH_ACCESS_TOKEN_FILE);
        let push_access_token = noted(push_access_token, &mut errors);
        let cluster_secondary = noted(secondary::cluster(values), &mut errors);
        let federation_secondary = noted(secondary::federation(values), &mut errors);
        let cluster_secret = noted(cluster_secret, &mut errors);
        let roots = noted(outbound::roots(values, sources), &mut errors);
        let p2p_key = noted(p2p::key(values), &mut errors);
        let reservation_peers = noted(ReservationPeers::read(values), &mut errors);
        let gif = noted(GifConfig::read(values), &mut errors);
        let turn = noted(TurnConfig::read(values), &mut errors);
        let metrics = noted(MetricsConfig::read(values), &mut errors);
        let web_push = noted(WebPushConfig::read(values), &mut errors);
        let noise = noted(NoiseConfig::read(values), &mut errors);
        let federation_auth = noted(FederationAuth::read(values), &mut errors);
        let admin = noted(AdminConfig::read(values), &mut errors);
        let admin_roles = noted(admin_roles::read(values), &mut errors);
        let auth = noted(AuthConfig::read(values), &mut errors);
        let tls = noted(TlsConfig::read(values), &mut errors);
        let postgres = noted(PostgresConfig::read(values, sources), &mut errors);
        if !errors.is_empty() {
            return Err(errors.into());
        }

        let postgres = postgres?;
        let postgres_notes = postgres::notes(values, postgres.as_ref());
        Ok(Self {
            services: services::read(values)?,
            listen: values.address(&table::LISTEN_ADDR)?,
            is_plain_port_local: defaults::is_plain_port_local(values),
            tls: tls?,
            data_dir: values.required(&table::DATA_DIR, parse::path)?.as_path().into(),
            storage: values.required(&table::STORAGE_BACKEND, StorageBackend::read)?,
            postgres,
            rocksdb: RocksConfig::read(values)?,
            compaction_interval: Typed::read(values, &table::COMPACTION_INTERVAL_SECS)?,
            metrics: metrics?,
            log: LogConfig::read(values)?,
            trace: TraceConfig::read(values, &Telemetry::of(&sources.environment))?,
            admin: admin?,
            admin_roles: admin_roles?,
            outbound_roots: roots?,
            limits: Limits::read(values)?,
            max_attachment_bytes: Typed::read(values, &table::MAX_ATTACHMENT_BYTES)?,
            attachment_ttl: Typed::read(values, &table::ATTACHMENT_TTL_SECS)?,
            rebalancing: values.required(&table::REBALANCING, parse::boolean)?,
            fair_sharing: values.required(&table::FAIR_SHARING, parse::boolean)?,
            overload_control: values.required(&table::OVERLOAD_CONTROL, parse::boolean)?,
            federation_catch_up: values.required(&table::FEDERATION_CATCH_UP, parse::boolean)?,
            memory: MemoryConfig::read(values)?,
            auth: auth?,
            waives_tokens: auth::is_waived(values),
            drain_timeout: values.duration(&table::DRAIN_TIMEOUT_SECS)?,
            drain_delay: values.duration(&table::DRAIN_DELAY_SECS)?,
            kubernetes: KubernetesConfig::read(values)?,
            trusted_proxies: values.optional(&table::TRUSTED_PROXIES, parse::networks)?.unwrap_or_default(),
            proxy_protocol: values.optional(&table::PROXY_PROTOCOL, proxy_protocol::policies)?.unwrap_or_default(),
            client_ip_header: values.optional(&table::CLIENT_IP_HEADER, parse::name)?,
            cors_origins: values.optional(&table::CORS_ORIGINS, parse::origins)?.unwrap_or_default(),
            vault: VaultConfig::read(values)?,
            push_access_token: push_access_token?,
            mailbox: MailboxConfig::read(values)?,
            web_push: web_push?,
            p2p: P2pConfig::read(values)?,
            p2p_key: p2p_key?,
            p2p_mailboxes: services::read(values)?.has(Service::Mailbox) && defaults::has_mailboxes_for_peers(values),
            reservation_peers: reservation_peers?,
            gif: gif?,
            turn: turn?,
            noise: noise?,
            cluster: ClusterConfig::read(values, cluster_secret?, cluster_secondary?)?,
            federation: FederationConfig::read(values, federation_auth?, federation_secondary?)?,
            sources: sources.clone(),
            origins: values.origins(),
            shown: values.redacted(),
            fingerprints: Fingerprints::of(values),
            unknown_variables: unknown_variables::names(&sources.environment),
            notes: [
                check::without_effect(values),
                p2p::unusable_external(values),
                postgres_notes,
                Telemetry::of(&sources.environment).warnings(),
            ]
            .concat(),
        })
    }
}

/// Adds the errors of a part to `errors`, and passes the part on.
fn noted<T>(part: Result<T, impl Into<ConfigErrors>>, errors: &mut Vec<ConfigError>) -> Result<T, ConfigErrors> {
    part.map_err(Into::into).inspect_err(|own| errors.extend_from_slice(&own.0))
}
