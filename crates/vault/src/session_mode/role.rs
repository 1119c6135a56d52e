//! Tells vaults from agents by their first frame, on a path that serves both.

use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_observe::metrics::VaultMetrics;
use waystation_platform::time;
use waystation_wire::dcp::frame::Frame;
use waystation_wire::dcp::session;

/// The role that the first frame of a connection shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// A vault, because it registers.
    Vault,
    /// An agent, because it pairs or sends a request.
    Agent,
    /// Not known yet; the frame is the reply.
    Unknown(Utf8Bytes),
}

impl Role {
    /// Determines the role from a first frame, and counts the error if the frame is refused.
    pub(crate) fn of(message: &[u8], metrics: &VaultMetrics) -> Self {
        let refusal = |message| {
            metrics.error("RELAY_INVALID_ENVELOPE");
            session::error("RELAY_INVALID_ENVELOPE", message, None)
        };
        let kind = Frame::parse(message).map(|frame| frame.kind);
        match kind.as_deref() {
            Some("register") => Self::Vault,
            Some("pair" | "request") => Self::Agent,
            Some("heartbeat" | "ping") => Self::Unknown(session::heartbeat(time::now())),
            Some(_) => Self::Unknown(refusal("Say register (a vault) or pair (an agent) first")),
            None => Self::Unknown(refusal("Invalid message format")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_frame_tells_vaults_from_agents() {
        let metrics = waystation_observe::metrics::Metrics::new();
        assert_eq!(Role::of(br#"{"type":"register","vault_id":"v"}"#, &metrics.vault), Role::Vault);
        assert_eq!(Role::of(br#"{"type":"pair","vault_id":"v","token":"t"}"#, &metrics.vault), Role::Agent);
        assert_eq!(Role::of(br#"{"type":"request","payload":{}}"#, &metrics.vault), Role::Agent);
        for other in [r#"{"type":"ping"}"#, r#"{"type":"message"}"#, "[]", ""] {
            assert!(matches!(Role::of(other.as_bytes(), &metrics.vault), Role::Unknown(_)), "{other}");
        }
        assert_eq!(metrics.vault.error_count.get(), 3);
    }
}
