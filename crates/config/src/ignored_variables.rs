//! Recognises environment variables that have the name of a setting, or nearly, but were not set for the relay: those
//! that Kubernetes and Docker derive from services, and `HOST`, which conda and csh set to the name of the platform or
//! machine. Others may have been set for all programs of a machine, and give way to those for the relay.

use super::parse;
use super::setting::{Alias, Setting};

/// Variables that many programs read. Of two for one setting, fewer programs read the one that comes first.
const GENERAL: [&str; 4] = ["RUST_LOG", "LOG_LEVEL", "HOST", "PORT"];

/// The rank of the variable `name` among those that set `setting`; if two disagree, the lower rank wins. The setting's
/// own name comes first, then names that other relays have for it, then general ones.
pub(super) fn rank(setting: &Setting, name: &str) -> usize {
    match GENERAL.iter().position(|general| *general == name) {
        Some(position) => 2 + position,
        None => usize::from(name != setting.name),
    }
}

/// Why a variable is ignored; `None` if the operator has set it.
pub(super) fn reason(alias: Alias, text: &str) -> Option<&'static str> {
    if is_service_link(alias.name, text) {
        return Some("Kubernetes has set it for a service of that name");
    }
    // No shell sets it to a text with a comment.
    let is_name = alias.name == "HOST" && !text.is_empty() && !text.contains('#') && parse::ip(text).is_none();
    is_name.then_some("it is not an IP address, and was probably set by a shell or by conda")
}

/// Whether a variable describes a service `NAME` to containers: `NAME_SERVICE_HOST`, `NAME_SERVICE_PORT`,
/// `NAME_PORT=tcp://10.96.0.7:80`, `NAME_PORT_80_TCP_ADDR` and similar ones. Docker's links add the variables of
/// the other container, as `NAME_ENV_VARIABLE`.
pub(super) fn is_service_link(name: &str, text: &str) -> bool {
    let is_url = || ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
    let is_of_port = || {
        let rest = name.rsplit_once("_PORT_").map(|(_, rest)| rest);
        rest.and_then(|rest| rest.split_once('_')).is_some_and(|(port, protocol)| {
            port.parse::<u16>().is_ok() && ["TCP", "UDP", "SCTP"].iter().any(|known| protocol.starts_with(known))
        })
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && is_url())
        || name.contains("_ENV_")
        || is_of_port()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_services_are_known_by_their_form() {
        for (name, text) in [
            ("DCP_RELAY_PORT", "tcp://10.96.0.7:8080"),
            ("RELAY_P2P_PORT", "udp://10.96.0.7:4001"),
            ("RELAY_P2P_SERVICE_HOST", "10.96.0.7"),
            ("RELAY_P2P_SERVICE_PORT_QUIC", "4001"),
            ("RELAY_P2P_PORT_4001_UDP_ADDR", "10.96.0.7"),
        ] {
            assert!(is_service_link(name, text), "{name}");
        }
        for (name, text) in [("RELAY_P2P_PORT", "4001"), ("RELAY_TURN_UDP_PORT", "3478"), ("PORT", "80")] {
            assert!(!is_service_link(name, text), "{name}");
        }
    }

    #[test]
    fn only_the_variable_host_may_belong_to_another_program() {
        assert!(reason(Alias::host("HOST"), "x86_64-conda-linux-gnu").is_some());
        assert!(reason(Alias::host("HOST"), "127.0.0.1").is_none());
        assert!(reason(Alias::host("DCP_RELAY_HOST"), "relay.example").is_none());
    }
}
