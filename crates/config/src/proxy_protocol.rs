//! The ports at which trusted proxies send the PROXY protocol.

use super::parse;
use waystation_security::proxy_protocol::{Policies, Policy};

/// The ports that `RELAY_PROXY_PROTOCOL` may list, in the order of the fields of [`Policies`].
const PORTS: [&str; 3] = ["clients", "p2p", "turn"];

/// The value for an empty list, because an empty value means that the setting is unset.
const NO_PORTS: &str = "none";

/// Parses a list of ports, or [`NO_PORTS`].
pub(super) fn policies(text: &str) -> Option<Policies> {
    let text = text.to_ascii_lowercase();
    let listed: Vec<_> = parse::items(&text).collect();
    let is_none = text == NO_PORTS || parse::boolean(&text) == Some(false);
    let is_list = !listed.is_empty() && listed.iter().all(|port| PORTS.contains(port));
    let [clients, p2p, turn] =
        PORTS.map(|port| if listed.contains(&port) { Policy::Required } else { Policy::Refused });
    (is_none || is_list).then_some(Policies { clients, p2p, turn })
}

#[cfg(test)]
mod tests {
    use super::Policy::{Ignored, Optional, Refused, Required};
    use super::*;
    use crate::Config;

    fn of_ports(text: &str) -> Option<[Policy; 3]> {
        let Policies { clients, p2p, turn } = Config::from_pairs([("RELAY_PROXY_PROTOCOL", text)]).ok()?.proxy_protocol;
        Some([clients, p2p, turn])
    }

    #[test]
    fn listed_ports_require_the_header_and_the_others_refuse_it() {
        assert_eq!(of_ports(""), Some([Optional, Ignored, Refused]));
        assert_eq!(of_ports("p2p"), Some([Refused, Required, Refused]));
        for text in ["clients,turn", "TURN Clients", r#"["clients", "turn"]"#] {
            assert_eq!(of_ports(text), Some([Required, Refused, Required]), "{text}");
        }
        for text in ["none", "off"] {
            assert_eq!(of_ports(text), Some([Refused; 3]), "{text}");
        }
        for text in ["true", "admin", "none,turn", ","] {
            assert_eq!(of_ports(text), None, "{text}");
        }
    }

    #[test]
    fn the_setting_needs_trusted_proxies() {
        let notes = Config::from_pairs([("RELAY_PROXY_PROTOCOL", "p2p")]).unwrap().notes;
        assert_eq!(notes, ["RELAY_PROXY_PROTOCOL has no effect without RELAY_TRUSTED_PROXIES"]);
    }
}
