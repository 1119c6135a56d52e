//! Reads the parts of the configuration that may come from files, so that all their errors are reported together.

use std::sync::Arc;

use rustls::RootCertStore;

use super::admin_roles::{self, AdminGrant};
use super::secondary::Secondary;
use super::values::Values;
use super::{
    AdminConfig, AuthConfig, ConfigError, ConfigErrors, FederationAuth, GifConfig, MetricsConfig, NoiseConfig,
    PostgresConfig, ReservationPeers, Secret, Sources, TlsConfig, TurnConfig, WebPushConfig, check, outbound, p2p,
    table,
};
use waystation_security::peer_key::PeerKey;
use waystation_security::reload::Reloaded;

/// Parts of the configuration that may be read from files.
pub(super) struct FromFiles {
    pub cluster_secret: Option<Secret>,
    pub secondary: Secondary,
    pub federation_auth: FederationAuth,
    pub roots: Arc<RootCertStore>,
    pub admin: AdminConfig,
    pub admin_roles: Option<Reloaded<Vec<AdminGrant>>>,
    pub auth: Option<AuthConfig>,
    pub tls: Option<TlsConfig>,
    pub push_access_token: Option<Secret>,
    pub p2p_key: Option<PeerKey>,
    pub reservation_peers: ReservationPeers,
    pub gif: GifConfig,
    pub turn: TurnConfig,
    pub metrics: MetricsConfig,
    pub web_push: WebPushConfig,
    pub noise: NoiseConfig,
    pub postgres: Option<PostgresConfig>,
}

impl FromFiles {
    /// Reads all parts, and adds all their errors to `errors`.
    pub(super) fn read(
        values: &Values,
        sources: &Sources,
        cluster_secret: Result<Option<Secret>, ConfigError>,
        errors: &mut Vec<ConfigError>,
    ) -> Option<Self> {
        let push_access_token =
            check::token(values, &table::VAULT_PUSH_ACCESS_TOKEN, &table::VAULT_PUSH_ACCESS_TOKEN_FILE);
        let push_access_token = keep(push_access_token, errors);
        let secondary = keep(Secondary::read(values), errors);
        let cluster_secret = keep(cluster_secret, errors);
        let roots = keep(outbound::roots(values, sources), errors);
        let p2p_key = keep(p2p::key(values), errors);
        let reservation_peers = keep(ReservationPeers::read(values), errors);
        let gif = keep(GifConfig::read(values), errors);
        let turn = keep(TurnConfig::read(values), errors);
        let metrics = keep(MetricsConfig::read(values), errors);
        let web_push = keep(WebPushConfig::read(values), errors);
        let noise = keep(NoiseConfig::read(values), errors);
        let federation_auth = keep(FederationAuth::read(values), errors);
        let admin = keep(AdminConfig::read(values), errors);
        let admin_roles = keep(admin_roles::read(values), errors);
        let auth = keep(AuthConfig::read(values), errors);
        let tls = keep(TlsConfig::read(values), errors);
        let postgres = keep(PostgresConfig::read(values, sources), errors);
        Some(Self {
            cluster_secret: cluster_secret?,
            secondary: secondary?,
            federation_auth: federation_auth?,
            roots: roots?,
            admin: admin?,
            admin_roles: admin_roles?,
            auth: auth?,
            tls: tls?,
            push_access_token: push_access_token?,
            p2p_key: p2p_key?,
            reservation_peers: reservation_peers?,
            gif: gif?,
            turn: turn?,
            metrics: metrics?,
            web_push: web_push?,
            noise: noise?,
            postgres: postgres?,
        })
    }
}

/// Returns the value, or adds its errors to `errors`.
fn keep<T, E: Into<ConfigErrors>>(read: Result<T, E>, errors: &mut Vec<ConfigError>) -> Option<T> {
    read.map_err(|error| errors.extend(error.into().0)).ok()
}
