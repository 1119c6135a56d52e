//! The sockets of the vault and the agents of a [`Cluster`], with checks of what each receives.

mod agents;
mod http;
mod lost;
mod vaults;

use super::Cluster;

pub use agents::AgentSockets;
pub use vaults::VaultSockets;

impl Cluster {
    /// Whether no node has died and no link has broken.
    fn has_never_broken(&self) -> bool {
        self.dead_holders.is_empty() && self.links_held
    }
}

/// The number of a request, from a text that begins with `r` and that number.
fn number_in(text: &str) -> usize {
    let digits = text.trim_start_matches('r').split(' ').next().unwrap_or_default();
    digits.parse().unwrap_or_else(|_| panic!("no request in {text:?}"))
}
