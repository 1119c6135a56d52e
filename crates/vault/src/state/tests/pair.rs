//! Fixture of most tests between nodes: two nodes, one with the vault and one with an agent.

use super::support::*;
use crate::state::{Effect, LookupResult, VaultState};
use waystation_cluster::proto::frame::Body;
use waystation_domain::clock::Epoch;
use waystation_domain::principal::Liveness;

/// Two nodes, the vault at the second, and an agent at the first.
pub struct Pair {
    pub origin: Node,
    pub home: Node,
    pub vault: Client,
    pub agent: Agent,
}

impl Pair {
    pub fn new() -> Self {
        let (mut home, vault) = (Node::new(1), Client::new());
        open(&mut home, 1, &vault);
        home.call(VaultState::handle_handover_done);
        Self { origin: Node::new(0), home, vault, agent: Agent::new(1) }
    }

    /// A pair in which the agent's requests of these names have been delivered to the vault.
    pub fn with(names: &[&str]) -> Self {
        let mut pair = Self::new();
        for name in names {
            let effects = pair.submit(name);
            pair.carry(0, effects);
        }
        pair
    }

    /// Submits a request and returns the effects, before any frame is carried.
    pub fn submit(&mut self, name: &str) -> Vec<Effect> {
        let mut effects = self.origin.submit(self.agent.request(name));
        if effects.contains(&Effect::LocateVault { anew: false }) {
            effects.extend(self.origin.located(at(1, 1)));
        }
        effects
    }

    /// Carries frames between the two nodes, as [`carry`] does.
    pub fn carry(&mut self, at: usize, effects: Vec<Effect>) -> Vec<(usize, Effect)> {
        carry(&mut [&mut self.origin, &mut self.home], at, effects)
    }

    /// Has the vault answer a request and returns the effects.
    pub fn answer(&mut self, name: &str) -> Vec<Effect> {
        self.home.call(|state, context| {
            drop(state.handle_vault_answer(&name.into(), format!("answer to {name}").into(), context))
        })
    }
}

/// A lookup result: the vault is connected to that node, with that epoch.
pub fn at(node: usize, epoch: u64) -> LookupResult {
    LookupResult::At(remote(node), Liveness::Live, Epoch(epoch))
}

/// Opens a socket of the vault whose number is its epoch.
pub fn open(node: &mut Node, epoch: u64, vault: &Client) -> Vec<Effect> {
    node.open(session(epoch, epoch, vault))
}

pub fn accepted(name: &str) -> AgentFrame {
    AgentFrame::Accepted(name.to_owned())
}

pub fn answered(name: &str) -> AgentFrame {
    AgentFrame::Answer(format!("answer to {name}"))
}

pub fn not_connected(name: &str) -> AgentFrame {
    AgentFrame::Error("RELAY_VAULT_NOT_CONNECTED".to_owned(), name.to_owned())
}

/// The ids of the requests that are sent to that node.
pub fn delivers(effects: &[Effect], to: usize) -> Vec<String> {
    let names = effects.iter().filter_map(|effect| match effect {
        Effect::SendFrame(node, Body::Deliver(deliver)) if *node == remote(to) => Some(deliver.request_id.clone()),
        _ => None,
    });
    names.collect()
}
