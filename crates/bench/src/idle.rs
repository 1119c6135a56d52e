//! The idle benchmark: opens many registered vault connections and holds them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::VaultClient;
use super::counters::{Counters, Event};
use super::error::BenchError;
use super::frames::Head;
use super::identity::VaultIdentity;
use super::load::finish;
use super::process::{OTHER_FILES, require_open_files, usage_of_all};
use super::report::{IdleReport, ProcessCost};
use waystation_client::error::ClientError;
use waystation_client::socket::ConnectOptions;
use waystation_client::url::RelayUrl;

/// Connections opened in parallel.
const PARALLEL_CONNECTS: usize = 64;

/// Connections from one loopback address before the next one is used, because relays limit connections per address.
pub const CONNECTIONS_PER_SOURCE: usize = 800;

/// Limit of connections of one run.
pub const MAX_CONNECTIONS: usize = 1_000_000;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Idle {
    /// The relay to connect to.
    pub url: RelayUrl,
    /// How many connections to open, at most [`MAX_CONNECTIONS`].
    pub connections: usize,
    /// How long to hold them once all are open.
    pub hold: Duration,
    /// Local addresses to connect from, in turn. If empty and the relay is on this machine, loopback addresses from
    /// 127.0.0.1 up are used, for [`CONNECTIONS_PER_SOURCE`] connections each; otherwise the system chooses.
    pub sources: Vec<IpAddr>,
    /// Processes whose memory to report.
    pub processes: Vec<u32>,
}

impl Idle {
    /// Runs the benchmark. Connections that fail to open or break are counted and do not end the run.
    ///
    /// # Errors
    /// Fails if the limit of open files is too low, or a process to watch cannot be read.
    pub async fn run(&self) -> Result<IdleReport, BenchError> {
        require_open_files(self.connections as u64 + OTHER_FILES)?;
        let before = usage_of_all(&self.processes)?;
        let counters = Arc::new(Counters::default());
        let stop = CancellationToken::new();
        counters.start();
        let mut holders = JoinSet::new();

        let began = Instant::now();
        // If the name does not resolve, the connections report that themselves.
        let addresses = lookup_host(self.url.authority()).await.into_iter().flatten();
        let run = rand::random::<u32>();
        let local = reaches_loopback(addresses).await;
        let mut opening = stream::iter(0..self.connections)
            .map(|index| self.open(run, index, local))
            .buffer_unordered(PARALLEL_CONNECTS);
        while let Some(opened) = opening.next().await {
            match opened {
                Ok(vault) => drop(holders.spawn(hold(vault, Arc::clone(&counters), stop.clone()))),
                Err(error) => counters.errors(error.code(), 1),
            }
        }
        let open = holders.len();
        let opening_time = began.elapsed();

        sleep(self.hold).await;
        let processes = ProcessCost::since(before, &self.processes)?;
        let lost = counters.count_of(Event::Lost);
        stop.cancel();
        finish(holders).await?;
        Ok(IdleReport {
            asked: self.connections,
            open,
            refused: counters.error_counts(),
            lost,
            heartbeats_answered: counters.count_of(Event::HeartbeatAnswered),
            opening_seconds: opening_time.as_secs_f64(),
            held_seconds: self.hold.as_secs_f64(),
            processes,
        })
    }

    async fn open(&self, run: u32, index: usize, local: bool) -> Result<VaultClient, ClientError> {
        let identity = VaultIdentity::random(format!("vault_idle_{run:08x}_{index}"))?;
        let source = source_of(index, &self.sources, local);
        VaultClient::connect(&self.url, &identity, ConnectOptions { source, ..ConnectOptions::IDLE }).await
    }
}

/// Whether the relay accepts connections at one of its addresses that is an IPv4 loopback address. `localhost` is often
/// `::1` first, and a relay may listen on one of the two only.
async fn reaches_loopback(addresses: impl Iterator<Item = SocketAddr>) -> bool {
    for address in addresses.filter(|address| address.is_ipv4() && address.ip().is_loopback()) {
        if TcpStream::connect(address).await.is_ok() {
            return true;
        }
    }
    false
}

/// The local address of connection `index`.
fn source_of(index: usize, chosen: &[IpAddr], local: bool) -> Option<IpAddr> {
    if let Some(turn) = index.checked_rem(chosen.len()) {
        return chosen.get(turn).copied();
    }
    let step = u32::try_from(index / CONNECTIONS_PER_SOURCE).ok()?;
    local.then(|| Ipv4Addr::from(u32::from(Ipv4Addr::LOCALHOST).saturating_add(step)).into())
}

/// Keeps one connection open until `stop`.
async fn hold(mut vault: VaultClient, counters: Arc<Counters>, stop: CancellationToken) {
    while let Some(frame) = stop.run_until_cancelled(vault.next()).await {
        match frame {
            Ok(text) if Head::read(&text).is_some_and(|head| head.kind == "heartbeat") => {
                counters.count(Event::HeartbeatAnswered);
            }
            Ok(_) => {}
            Err(_) => {
                counters.count(Event::Lost);
                return;
            }
        }
    }
    vault.close().await;
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_relay_is_local_if_it_listens_on_any_loopback_address_of_ipv4() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        let resolved = [SocketAddr::from((Ipv6Addr::LOCALHOST, address.port())), address];
        assert!(!reaches_loopback(resolved.into_iter()).await, "nobody listens there");
        let _relay = socket.listen(1).unwrap();
        assert!(reaches_loopback(resolved.into_iter()).await);
        assert!(!reaches_loopback(resolved.into_iter().take(1)).await);
    }

    #[test]
    fn loopback_addresses_are_taken_in_turn_from_the_first() {
        let source = |index| source_of(index, &[], true).unwrap().to_string();
        assert_eq!(source(0), "127.0.0.1");
        assert_eq!(source(CONNECTIONS_PER_SOURCE - 1), "127.0.0.1");
        assert_eq!(source(CONNECTIONS_PER_SOURCE), "127.0.0.2");
        assert_eq!(source(255 * CONNECTIONS_PER_SOURCE), "127.0.1.0");
    }

    #[test]
    fn chosen_addresses_are_spread_evenly_and_others_left_to_the_system() {
        let chosen: Vec<IpAddr> = ["10.0.0.1", "10.0.0.2"].iter().map(|text| text.parse().unwrap()).collect();
        assert_eq!(source_of(3, &chosen, true), Some(chosen[1]));
        assert_eq!(source_of(3, &[], false), None);
    }
}
