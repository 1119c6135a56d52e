//! The services to which the peer of a connection is admitted. `admission::Gate` keeps this current.

use tokio::sync::{Notify, watch};

use waystation_config::{Service, ServiceSet};
use waystation_domain::clock::Millis;
use waystation_observe::refusals;
use waystation_security::limiter::DigestKey;
use waystation_security::signer::Signer;
use waystation_security::subject_limits::SubjectLimits;

refusals! {
    /// Why a peer may not use a service.
    pub enum NotAdmitted {
        Missing = "token_missing", "RELAY_AUTH_SERVICES";
        Service = "token_service";
        Blocked = "blocked";
        Unavailable = "admission_unavailable";
    }
}

/// The admission of a peer, as its last look-up has found it.
#[derive(Debug, Clone, Copy)]
pub struct Admitted {
    /// The digest of the user who has posted the peer's id.
    pub subject: DigestKey,
    /// The services that it may use.
    pub services: ServiceSet,
    /// When the first of them expires.
    pub until: Millis,
    /// The key of the token for each of [`Service::ALL`].
    pub signers: [Signer; Service::ALL.len()],
    /// The limits of each of these tokens.
    pub limits: [SubjectLimits; Service::ALL.len()],
    /// When the last of these tokens was posted.
    pub posted: Millis,
}

/// The admission of one connection.
pub(crate) struct Standing {
    /// Whether all libp2p services require it, and not only mailboxes.
    pub is_required: bool,
    /// The sender is dropped when the connection ends.
    pub current: watch::Receiver<Result<Admitted, NotAdmitted>>,
    /// Signals that the peer has a new pass, that it is blocked, or that the connection has ended.
    pub changed: Notify,
    /// Signals that a stream has waited in vain, so this node may have missed a pass.
    pub doubted: Notify,
}

impl Standing {
    pub fn check(&self, service: Service) -> Result<Admitted, NotAdmitted> {
        let admitted = (*self.current.borrow())?;
        if admitted.services.has(service) { Ok(admitted) } else { Err(NotAdmitted::Service) }
    }

    /// Waits until the peer may use `service`. Returns false if the connection ends first.
    pub async fn wait(&self, service: Service) -> bool {
        let mut current = self.current.clone();
        current.wait_for(|current| current.is_ok_and(|admitted| admitted.services.has(service))).await.is_ok()
    }
}
