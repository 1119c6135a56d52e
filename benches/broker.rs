//! The relay beside a plain message broker, `nats-server`: requests that are answered, and messages that are stored.
//!
//! One load generator drives both over WebSocket, in alternating rounds, so that other load on the machine affects both
//! alike. Servers are processes of their own. `scripts/tools/nats.sh` finds or fetches the broker.
//!
//! `cargo bench --bench broker`. These variables change what it does:
//!
//! | variable | effect |
//! |---|---|
//! | `BROKER_BENCH_ROWS=lone-store,stores` | runs only these rows |
//! | `BROKER_BENCH_SHARE=0.2` | shortens each round to a fifth |
//! | `BROKER_BENCH_BINARY=old:new` | measures these binaries of the relay side by side, in place of the one just built |

mod brokers;
mod servers;

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{bail, ensure};
use brokers::{Broker, Load, Nats, Round, Work};

/// Rounds of each side. The medians are reported.
const ROUNDS: usize = 5;

const ROUND: Duration = Duration::from_millis(1500);

/// Round trips before a row under load: more than the relay keeps answers of, so that it evicts one for each request.
const WARM_UP: usize = 160_000;

/// Each row has a name, a load, and the goal for its ratio.
const ROWS: [(&str, Load, Goal); 7] = [
    ("one-node", Load { work: Work::Requests { nodes: 1 }, clients: 1, in_flight: 32 }, Goal::Cpu(1.2)),
    ("one-node-8", Load { work: Work::Requests { nodes: 1 }, clients: 8, in_flight: 16 }, Goal::Cpu(1.2)),
    ("two-nodes", Load { work: Work::Requests { nodes: 2 }, clients: 1, in_flight: 32 }, Goal::Cpu(1.2)),
    ("two-nodes-8", Load { work: Work::Requests { nodes: 2 }, clients: 8, in_flight: 16 }, Goal::Cpu(1.2)),
    ("lone-request", Load { work: Work::Requests { nodes: 2 }, clients: 1, in_flight: 1 }, Goal::Latency(1.2)),
    ("lone-store", Load { work: Work::Stores, clients: 1, in_flight: 1 }, Goal::Latency(1.0)),
    ("stores", Load { work: Work::Stores, clients: 64, in_flight: 1 }, Goal::Cpu(0.55)),
];

const DIFFERENCES: &str = "\
Alike: WebSocket without TLS for clients, one write for each message that they send, the same bytes in requests and
responses, TLS between nodes, blobs of 256 bytes that are synced before the answer, and the detection of repeated blobs.
Not alike:
  - The relay parses and checks each request and response, applies rate limits, and keeps each answer for repeats and
    polls, on both nodes. NATS reads a subject, and keeps nothing.
  - The relay acknowledges each request and each response: it sends clients four messages for a round trip, and NATS
    two. Between nodes it sends three frames, and NATS two.
  - NATS puts several messages into one WebSocket frame. The relay's protocols have one in each.
  - The relay gets a blob as a JSON array, 3.6 times as long, and keeps quotas and sorted indexes on disk. JetStream
    gets the bytes, and appends them to the log of one stream.
  - JetStream syncs each message by itself. The relay syncs all that wait together.
  - Clients run on the same cores as the servers. Their CPU time is not counted, but it adds to the latencies.";

/// The largest ratio to NATS that a row should have.
#[derive(Clone, Copy)]
enum Goal {
    Cpu(f64),
    Latency(f64),
}

// One thread leaves the other cores to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    // `cargo test --benches` asks only whether this builds.
    if env::args().any(|argument| argument == "--test") {
        return Ok(());
    }
    let share: f64 = env::var("BROKER_BENCH_SHARE").map_or(Ok(1.0), |share| share.parse())?;
    let binaries = env::var_os("BROKER_BENCH_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_waystation").into());
    let binaries: Vec<PathBuf> = env::split_paths(&binaries).map(std::path::absolute).collect::<Result<_, _>>()?;
    let names = ROWS.map(|(name, ..)| name).join(",");
    let chosen = env::var("BROKER_BENCH_ROWS").unwrap_or_else(|_| names.clone());
    let chosen: Vec<_> = chosen.split(',').collect();
    if let Some(unknown) = chosen.iter().find(|chosen| ROWS.iter().all(|(name, ..)| name != *chosen)) {
        bail!("BROKER_BENCH_ROWS has the unknown row {unknown:?}; choose from {names}");
    }
    let nats = Nats::find()?;
    println!("Beside {}. Medians of {ROUNDS} rounds; the range of the ratios is in brackets.\n", nats.version);
    for (name, load, goal) in ROWS.into_iter().filter(|(name, ..)| chosen.contains(name)) {
        println!("{name}: {load}");
        compare(&nats, &binaries, load, goal, ROUND.mul_f64(share)).await?;
    }
    println!("\n{DIFFERENCES}");
    Ok(())
}

/// Runs a load through NATS and each binary in turn, and prints the results.
async fn compare(nats: &Nats, binaries: &[PathBuf], load: Load, goal: Goal, length: Duration) -> anyhow::Result<()> {
    let mut sides = vec![("NATS".to_owned(), nats.start(load.work)?, Vec::new())];
    for binary in binaries {
        sides.push((file_name(binary), Broker::relay(binary, load.work)?, Vec::new()));
    }
    for (_, broker, _) in &sides {
        broker.await_answers(load.work).await?;
        let mut left = if load.in_flight > 1 { WARM_UP } else { 1 };
        while left > 0 {
            left = left.saturating_sub(broker.run(load, ROUND / 3).await?.operations);
        }
    }
    for _ in 0..ROUNDS {
        for (name, broker, rounds) in &mut sides {
            let round = broker.run(load, length).await?;
            ensure!(round.cpu_us > 0.0, "the round of {name} was too short to measure; raise BROKER_BENCH_SHARE");
            rounds.push(round);
        }
    }
    let Some(((name, _, base), relays)) = sides.split_first() else { return Ok(()) };
    println!("{}", figures(name, base));
    for (name, _, rounds) in relays {
        let (cpu, latency) = (ratios(rounds, base, |r| r.cpu_us), ratios(rounds, base, |r| r.latency_us));
        let (what, ratio, most) = match goal {
            Goal::Cpu(most) => ("CPU time", median(&cpu), most),
            Goal::Latency(most) => ("latency", median(&latency), most),
        };
        println!(
            "{}  CPU time {}, latency {}; goal for {what} {most}: {}",
            figures(name, rounds),
            with_range(&cpu),
            with_range(&latency),
            if ratio <= most { "met" } else { "missed" }
        );
    }
    Ok(())
}

fn file_name(binary: &Path) -> String {
    binary.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn figures(name: &str, rounds: &[Round]) -> String {
    let of = |value: fn(&Round) -> f64| median(&sorted(rounds.iter().map(value)));
    let (rate, cpu, latency) = (of(|r| r.per_second), of(|r| r.cpu_us), of(|r| r.latency_us));
    format!("  {name:<18} {rate:>7.0} a second, {cpu:>6.1} us of CPU time each, latency {latency:>6.0} us")
}

/// The ratio in each round, in ascending order.
fn ratios(rounds: &[Round], base: &[Round], value: fn(&Round) -> f64) -> Vec<f64> {
    sorted(rounds.iter().zip(base).map(|(round, base)| value(round) / value(base)))
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

fn median(sorted: &[f64]) -> f64 {
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn with_range(sorted: &[f64]) -> String {
    let [least, most] = [sorted.first(), sorted.last()].map(|ratio| ratio.copied().unwrap_or_default());
    format!("{:.2} ({least:.2} to {most:.2})", median(sorted))
}
