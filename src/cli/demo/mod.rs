//! `waystation demo`: starts three nodes on loopback and sends a request from one node to another. Then it adds a second
//! region, serves the console, and keeps a little traffic going.
//!
//! | file | purpose |
//! |---|---|
//! | `cluster` | starts, stops and restarts the nodes |
//! | `keyboard` | reads which node to stop or start |
//! | `traffic` | runs the clients, which move to another node when theirs stops |
//! | `session` | the addresses and the pace that two clients get |
//! | `vaults`, `mailboxes`, `circuits`, `calls` | one session of two clients of each service |

mod calls;
mod circuits;
mod cluster;
mod keyboard;
mod mailboxes;
mod session;
mod traffic;
mod vaults;

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::net::TcpListener;

use self::cluster::{DemoCluster, NODES};
use self::session::Entrance;
use super::admin::Target;
use super::console;
use waystation_bench::client::{AgentClient, VaultClient};
use waystation_bench::frames::Head;
use waystation_bench::identity::VaultIdentity;
use waystation_client::socket::ConnectOptions;

/// Timeout for each step.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs a three-node cluster on loopback, and checks that a vault on one node answers an agent on another. With `once`
/// it then exits; otherwise the cluster runs until the process is told to stop.
///
/// # Errors
/// The step that failed.
pub async fn demo(once: bool) -> anyhow::Result<()> {
    let stop = super::stop_signal()?;
    // All nodes and their clients share this process, and a shell on macOS allows it only 256 files.
    if let Err(error) = waystation_platform::raise_open_files_limit() {
        say!("cannot raise the soft limit of open files: {error}");
    }
    let mut cluster = DemoCluster::new(!once);
    let first = start(&mut cluster, 1).await?;
    let second = start(&mut cluster, 2).await?;
    start(&mut cluster, 3).await?;
    tokio::time::timeout(ANSWER_TIMEOUT, cluster.meet()).await.context("the nodes did not find each other")??;
    say!("the {NODES} nodes see each other");
    tokio::time::timeout(ANSWER_TIMEOUT, round_trip(&first, &second)).await.context("no round trip in time")??;
    if !once {
        tokio::select! {
            failed = stay_up(&mut cluster, &first, &second) => failed?,
            () = stop => {}
        }
    }
    cluster.stop_all().await;
    Ok(())
}

async fn start(cluster: &mut DemoCluster, number: usize) -> anyhow::Result<Entrance> {
    let entrance = cluster.start(number).await.with_context(|| format!("node {number} did not start"))?;
    say!("node {number} serves clients on {}, and `waystation admin --addr {}`", entrance.clients, entrance.admin);
    Ok(entrance)
}

/// Serves the console, runs the traffic and obeys the keyboard. Returns only with an error.
async fn stay_up(cluster: &mut DemoCluster, first: &Entrance, second: &Entrance) -> anyhow::Result<()> {
    let (clients, admin) = cluster.add_region().await.context("the second region did not start")?;
    say!("a second region serves clients on {clients}, and `waystation admin --addr {admin}`");
    let listener = match TcpListener::bind(console::DEFAULT_ADDRESS).await {
        Ok(listener) => listener,
        Err(_) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("the console did not start")?,
    };
    say!("the cluster stays up; point a vault at ws://{}/ws and an agent at", first.clients);
    say!("ws://{}/ws-client, and press Ctrl+C to stop", second.clients);
    say!("\nthe console is at http://{}/\n", listener.local_addr()?);
    say!("it shows both regions, and a little traffic: vault requests, blobs, libp2p circuits and TURN calls");
    if !waystation_platform::HAS_TURN_SERVER {
        say!("the calls are left out on this machine, because the built-in TURN server needs Linux");
    }
    say!("for a web app with messages, photos and calls, run `make chat` in another terminal, and open its links");
    say!("type 3 and Enter to stop node 3, and watch the others carry on; the same starts it again");
    let console = console::serve(Target::plain(first.admin), listener);
    let traffic = traffic::run(cluster.entrances());
    tokio::join!(console, traffic, obey_keyboard(cluster));
    Ok(())
}

async fn obey_keyboard(cluster: &mut DemoCluster) {
    let mut lines = keyboard::lines();
    while let Some(line) = lines.recv().await {
        let Some(number) = line.trim().parse().ok().filter(|number| (1..=NODES).contains(number)) else {
            say!("type a number from 1 to {NODES} and Enter to stop or start that node, or press Ctrl+C");
            continue;
        };
        if cluster.stop(number).await {
            let console = if number == 1 { ", and the console waits for it" } else { "" };
            say!("node {number} has stopped without warning; its clients move to the others{console}");
        } else if let Err(error) = start(cluster, number).await {
            say!("{error:#}");
        }
    }
}

/// Registers a vault at the first node and sends it a request from an agent at the second.
async fn round_trip(first: &Entrance, second: &Entrance) -> anyhow::Result<()> {
    let identity = VaultIdentity::random("vault_demo01")?;
    let mut vault = VaultClient::connect(&first.url()?, &identity, ConnectOptions::BUSY).await?;
    say!("vault {} has registered at node 1 (signed, Ed25519)", identity.vault_id());
    let mut agent = AgentClient::connect(&second.url()?, ConnectOptions::BUSY).await?;
    say!("an agent has connected to node 2");

    let begun = Instant::now();
    agent.request(identity.vault_id(), "req_demo", "aGVsbG8=").await?;
    let request = vault.next().await?;
    say!("node 1 → vault   {request}");
    vault.respond("req_demo", "d29ybGQ=").await?;
    loop {
        let frame = agent.next().await?;
        say!("node 2 → agent   {frame}");
        match Head::read(&frame).map(|head| head.kind) {
            Some("response") => break,
            Some("ack") => {}
            _ => bail!("that is no answer"),
        }
    }
    say!("a vault on node 1 answered an agent on node 2 in {:.1} ms", begun.elapsed().as_secs_f64() * 1e3);
    vault.close().await;
    agent.close().await;
    Ok(())
}
