//! The status that the task of a name reports to the TLS port and to operators.

use std::sync::Arc;

use tokio::sync::oneshot;

use waystation_domain::clock::Millis;
use waystation_security::server_certificate::ServerCertificate;

/// The state of one name's certificate, as this node knows it.
#[derive(Debug, Clone, Default)]
pub struct NameStatus {
    /// The certificate in effect.
    pub certificate: Option<Arc<ServerCertificate>>,
    /// Whether the node has asked the others for theirs since it has started.
    pub has_asked_others: bool,
    /// When the next order is due.
    pub next_order: Millis,
    /// The node that is ordering now.
    pub ordering_node: Option<String>,
    /// Why the last order has failed, until one succeeds.
    pub error: Option<String>,
}

/// Why a forced renewal has brought no certificate.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    /// The node has no such name.
    #[error("this name is not in RELAY_TLS_DOMAINS of the node")]
    UnknownName,
    /// An order is on its way.
    #[error("an order for this name is under way: wait for its result")]
    Busy,
    /// The order has failed.
    #[error("{0}")]
    Failed(String),
}

/// Gets the result of a forced renewal.
pub(super) type Forced = oneshot::Sender<Result<(), RenewError>>;
