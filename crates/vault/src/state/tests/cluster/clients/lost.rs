//! Answers that are lost with the node that stored them.

use crate::record::{Location, Record};
use crate::state::tests::support::Agent;

use super::{Cluster, VaultSockets, number_in};

impl VaultSockets {
    /// Notes that a node has stored an answer.
    pub fn note_stored(&mut self, node: usize, answer: &str) {
        self.stored.push((node, answer.to_owned()));
    }
}

impl Cluster {
    /// Repeats the answers that a dead node had stored and not sent to any other. If the request is also with another
    /// socket of the vault, it is not delivered there again. So it would expire unless the vault answers again.
    pub fn lose_stored(&mut self, dead: usize) {
        let (lost, kept) = std::mem::take(&mut self.vaults.stored).into_iter().partition(|(node, _)| *node == dead);
        self.vaults.stored = kept;
        let lost: Vec<(usize, String)> = lost;
        for (_, answer) in lost {
            let request = number_in(answer.trim_start_matches("answer to "));
            let name = format!("r{request}");
            let id = Agent::new(self.agents.requests[request].agent).id(&name);
            let records =
                || self.hosts.values().filter_map(|host| host.node.state.records.get(&name.as_str().into(), id));
            let is_out =
                records().any(|record| record.is_open() && matches!(record.location, Location::Local(Some(_))));
            if is_out && records().all(Record::is_open) {
                self.vaults.repeat_answer(self.federation.cluster_of(dead), &answer);
            }
        }
    }
}
