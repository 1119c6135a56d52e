//! Explains why a port cannot be opened.

use std::io::{Error, ErrorKind};
use std::net::SocketAddr;

use waystation_platform::LIST_PORTS_COMMAND;

/// Opening a port below this one needs a privilege, unless `net.ipv4.ip_unprivileged_port_start` is lowered.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Returns the system's `error` of binding to `address`, followed by its cause and what to do, if these are known.
#[must_use]
pub fn explain(address: SocketAddr, error: &Error) -> String {
    let advice = match error.kind() {
        ErrorKind::AddrInUse => {
            return format!(
                "{error}; another program, or another setting of this node, uses the port: find the program with \
                 `{LIST_PORTS_COMMAND}` and stop it, or choose another port"
            );
        }
        ErrorKind::PermissionDenied if address.port() < FIRST_UNPRIVILEGED_PORT => {
            "a port below 1024 needs CAP_NET_BIND_SERVICE, which has no effect inside a user namespace such as that \
             of systemd's PrivateUsers=yes"
        }
        ErrorKind::AddrNotAvailable => {
            "the address is not one of this machine: behind NAT or in a container, listen on the address inside, or on \
             0.0.0.0"
        }
        _ => return error.to_string(),
    };
    format!("{error}; {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_has_its_own_advice() {
        let explained = |port, kind| explain(([127, 0, 0, 1], port).into(), &Error::new(kind, "failed"));
        assert!(explained(443, ErrorKind::AddrInUse).starts_with("failed; another program"));
        assert!(explained(443, ErrorKind::PermissionDenied).contains("CAP_NET_BIND_SERVICE"));
        assert!(explained(443, ErrorKind::AddrNotAvailable).contains("not one of this machine"));
        assert_eq!(explained(1024, ErrorKind::PermissionDenied), "failed", "the cause is another one");
    }
}
