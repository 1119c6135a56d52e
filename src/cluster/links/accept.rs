//! Accepts TCP or TLS connections from other nodes, within the quotas for connections and handshakes.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::quota::{Limits, Permits, Tenant};
use crate::runtime::listener::{Listener, secure};
use crate::runtime::supervisor::Supervisor;
use crate::security::address::AddressKey;
use crate::security::federation_tls::PresentedCertificates;
use crate::security::quota::Quota;

use super::client::MAX_CONNECT_TIMEOUT;
use super::stream::NodeStream;

/// Time-out for a TLS handshake.
pub const TLS_TIMEOUT: Duration = MAX_CONNECT_TIMEOUT;

/// Most TLS handshakes at once, and from one address.
const HANDSHAKES: usize = 64;
const HANDSHAKES_OF_ADDRESS: usize = HANDSHAKES / 2;

/// Quota for connections of federated clusters, by tenant. A connection counts from the end of its TLS handshake.
#[derive(Clone)]
pub struct ConnectionQuota {
    permits: Permits,
    tenant_of: Arc<TenantOf>,
}

/// Returns the tenant of a connection from its address and the certificates that it showed.
type TenantOf = dyn Fn(IpAddr, &PresentedCertificates) -> Tenant + Send + Sync;

impl ConnectionQuota {
    /// Allows as many connections as `limits` says. `tenant_of` returns the tenant of each.
    #[must_use]
    pub fn new(limits: Limits, tenant_of: Arc<TenantOf>) -> Self {
        Self { permits: Permits::new(limits), tenant_of }
    }

    fn admit(&self, from: IpAddr, stream: NodeStream) -> io::Result<NodeStream> {
        let permit = self.permits.take(&(self.tenant_of)(from, &stream.shown()), 1).ok_or_else(quota_exceeded)?;
        Ok(stream.with_permit(permit))
    }
}

fn quota_exceeded() -> io::Error {
    io::Error::new(io::ErrorKind::QuotaExceeded, "it has as many connections as it may have")
}

/// Accepts connections on `listener` until the node stops, each with the TLS settings that are current then. One
/// address may use half of the handshakes at once. `refused` is called with the address and the reason for each
/// connection that is rejected.
pub fn accepted(
    name: &'static str,
    listener: TcpListener,
    tls: impl Fn() -> Option<Arc<ServerConfig>> + Send + Sync + 'static,
    quota: Option<ConnectionQuota>,
    supervisor: &Supervisor,
    refused: impl Fn(IpAddr, &io::Error) + Clone + Send + Sync + 'static,
) -> ReceiverStream<Result<NodeStream, io::Error>> {
    let handshakes = Quota::default();
    let listener = Listener::new(listener, "cannot accept a connection from another node; retrying");
    listener.incoming(name, supervisor, HANDSHAKES, move |tcp, from, _| {
        let from = from.ip();
        let handshake = handshakes.take_one(AddressKey::from(from), HANDSHAKES_OF_ADDRESS);
        let securing = secure(tcp, tls(), TLS_TIMEOUT);
        let quota = quota.clone();
        let opening = async move {
            let _handshake = handshake.ok_or_else(quota_exceeded)?;
            let stream = NodeStream::new(securing.await?);
            match quota {
                Some(quota) => quota.admit(from, stream),
                None => Ok(stream),
            }
        };
        let refused = refused.clone();
        opening.map(move |opened| opened.inspect_err(|error| refused(from, error)).ok())
    })
}
