//! The round-trip benchmark: agents send requests and vaults answer them, for a fixed time.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::agent::Agent;
use super::client::{AgentClient, VaultClient};
use super::counters::{Counters, Event};
use super::error::BenchError;
use super::identity::VaultIdentity;
use super::in_flight::InFlight;
use super::process::{OTHER_FILES, require_open_files};
use super::report::{Latency, LoadReport};
use super::vault::Vault;
use waystation_client::error::ClientError;
use waystation_client::socket::ConnectOptions;
use waystation_client::url::RelayUrl;

/// Warm-up before the measurement, so that caches, allocators and the scheduler settle.
pub const WARM_UP: Duration = Duration::from_secs(1);

/// Limit of requests that one agent has in flight.
pub const MAX_IN_FLIGHT: usize = 1024;

/// Limit of vaults of one run.
pub const MAX_VAULTS: usize = 10_000;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Load {
    /// The relay that agents connect to.
    pub agent_url: RelayUrl,
    /// The relay that vaults connect to: the same, or another node of its cluster.
    pub vault_url: RelayUrl,
    /// Vaults, each with a connection and a key of its own, and one agent for each.
    pub vaults: usize,
    /// Requests that each agent keeps in flight, at most [`MAX_IN_FLIGHT`].
    pub in_flight: usize,
    /// Bytes of a payload before base64, in requests and in responses.
    pub payload_bytes: usize,
    /// How long to measure, after [`WARM_UP`].
    pub duration: Duration,
    /// Processes whose CPU time and memory to report.
    pub processes: Vec<u32>,
}

impl Load {
    /// Runs the benchmark. Errors of single requests are counted in the report and do not end the run.
    ///
    /// # Errors
    /// Fails if a connection cannot be opened at the start, or a process to watch cannot be read.
    pub async fn run(&self) -> Result<LoadReport, BenchError> {
        require_open_files(2 * self.vaults as u64 + OTHER_FILES)?;
        let counters = Arc::new(Counters::default());
        let vaults_stop = CancellationToken::new();
        let agents_stop = CancellationToken::new();
        let mut vault_workers = JoinSet::new();

        let run = rand::random::<u32>();
        let vaults = self.connect_vaults(run, &counters).await?;
        let agents = self.connect_agents(run, &counters).await?;
        for (vault, client) in vaults {
            vault_workers.spawn(vault.run(client, vaults_stop.clone()));
        }
        let mut agent_workers = JoinSet::new();
        for (agent, client) in agents {
            agent_workers.spawn(agent.run(client, agents_stop.clone()));
        }

        let (seconds, processes) = counters.measure(self.duration, &self.processes).await?;

        agents_stop.cancel();
        finish(agent_workers).await?;
        vaults_stop.cancel();
        finish(vault_workers).await?;
        Ok(LoadReport {
            vaults: self.vaults,
            in_flight: self.in_flight,
            payload_bytes: self.payload_bytes,
            seconds,
            round_trips: counters.round_trips().count(),
            latency: Latency::of(counters.round_trips()),
            agent_acks: counters.count_of(Event::AgentAck),
            vault_acks: counters.count_of(Event::VaultAck),
            reconnects: counters.count_of(Event::Reconnect),
            errors: counters.error_counts(),
            processes,
        })
    }

    async fn connect_vaults(
        &self,
        run: u32,
        counters: &Arc<Counters>,
    ) -> Result<Vec<(Vault, VaultClient)>, BenchError> {
        let payload = self.payload();
        let mut vaults = Vec::with_capacity(self.vaults);
        for index in 0..self.vaults {
            let failed = |cause| BenchError::Start { role: "vault", index, cause };
            let identity = VaultIdentity::random(vault_id(run, index)).map_err(failed)?;
            let url = self.vault_url.clone();
            let payload = Arc::clone(&payload);
            let counters = Arc::clone(counters);
            let vault = Vault { url, identity, payload, counters };
            let client = vault.connect().await.map_err(failed)?;
            vaults.push((vault, client));
        }
        Ok(vaults)
    }

    async fn connect_agents(
        &self,
        run: u32,
        counters: &Arc<Counters>,
    ) -> Result<Vec<(Agent, AgentClient)>, BenchError> {
        let payload = self.payload();
        let mut agents = Vec::with_capacity(self.vaults);
        for index in 0..self.vaults {
            let failed = |cause: ClientError| BenchError::Start { role: "agent", index, cause };
            let client = AgentClient::connect(&self.agent_url, ConnectOptions::BUSY).await.map_err(failed)?;
            // With the slot and the sequence number the id is `req_` and 32 hexadecimal digits, as in shipped agents.
            let in_flight = InFlight::new(format!("req_{run:08x}{index:08x}"), self.in_flight);
            let url = self.agent_url.clone();
            let payload = Arc::clone(&payload);
            let counters = Arc::clone(counters);
            agents.push((Agent { url, vault_id: vault_id(run, index), payload, counters, in_flight }, client));
        }
        Ok(agents)
    }

    /// Random bytes, which cannot be compressed on the way, like encrypted payloads.
    fn payload(&self) -> Arc<str> {
        let mut bytes = vec![0; self.payload_bytes];
        rand::fill(&mut bytes[..]);
        STANDARD.encode(bytes).into()
    }
}

fn vault_id(run: u32, index: usize) -> String {
    format!("vault_bench_{run:08x}_{index}")
}

pub(super) async fn finish(mut workers: JoinSet<()>) -> Result<(), BenchError> {
    while let Some(ended) = workers.join_next().await {
        ended?;
    }
    Ok(())
}
