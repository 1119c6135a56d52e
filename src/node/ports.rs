//! Opens the TCP ports of a node. They come first, so that a port that is taken fails the start before the data directory
//! is touched.

use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket};

use super::{StartError, federation, tls};
use waystation_config::Config;
use waystation_runtime::listener::TlsPort;

/// The ports, on which nothing is accepted yet.
pub struct Ports {
    pub public: TcpListener,
    pub tls: Option<(TcpListener, TlsPort)>,
    pub metrics: Option<TcpListener>,
    pub nodes: TcpListener,
    pub admin: TcpListener,
    pub federation: Option<TcpSocket>,
}

impl Ports {
    pub async fn open(config: &Config) -> Result<Self, StartError> {
        Ok(Self {
            public: listen("RELAY_LISTEN_ADDR", config.listen).await?,
            tls: match &config.tls {
                Some(config) => Some(tls::listen(config).await?),
                None => None,
            },
            metrics: match config.metrics.listen {
                Some(address) => Some(listen("RELAY_METRICS_ADDR", address).await?),
                None => None,
            },
            nodes: listen("RELAY_GRPC_ADDR", config.cluster.grpc).await?,
            admin: listen("RELAY_ADMIN_ADDR", config.admin.listen).await?,
            federation: federation::bind(&config.federation)?,
        })
    }
}

async fn listen(setting: &'static str, address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).await.map_err(|source| StartError::Listen { setting, address, source })
}
