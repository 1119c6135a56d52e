//! The TURN server compared with coturn, under the same load in the same run.
//!
//! Each server is a process of its own with one worker for each core. Clients and peers run in this process. The
//! benchmark compares the CPU time of the servers for each datagram that they relay. It needs
//! Debian's package `coturn`.
//!
//! `make bench BENCH=turn`. With `BINARY=OLD:NEW`, an earlier relay takes the place of coturn.

mod calls;
mod servers;

use std::thread::available_parallelism;

use anyhow::Context;
use calls::client::Client;
use calls::server::TurnServer;
use calls::{LOADS, Load, Measurement};
use serde_json::json;
use servers::{binaries, binary, record};
use waystation_bench::process::require_open_files;

/// Runs of each load through each server in turn. The median is reported.
const ROUNDS: usize = 3;

/// Allocations for the measurement of memory. Hash tables double when they are full. This number fills those of 1, 2, 4
/// or 8 workers by three quarters.
const ALLOCATIONS: usize = 3000;

/// Allocations before the measurement, so that memory that a server needs only once does not count.
const FIRST_ALLOCATIONS: usize = 50;

fn main() -> anyhow::Result<()> {
    // The server needs as many, and some for its store.
    require_open_files(2 * ALLOCATIONS as u64)?;
    compare()?;
    memory()
}

/// The peer, and this relay.
fn start() -> anyhow::Result<[TurnServer; 2]> {
    let workers = available_parallelism()?.get();
    Ok(match &binaries()?[..] {
        [before, after] => [TurnServer::waystation("before", before)?, TurnServer::waystation("after", after)?],
        _ => [TurnServer::coturn(workers)?, TurnServer::waystation("waystation", &binary()?)?],
    })
}

fn compare() -> anyhow::Result<()> {
    let servers = start()?;
    let [coturn, waystation] = servers.each_ref().map(|server| server.name);
    println!("CPU time for each relayed datagram, median of {ROUNDS} rounds");
    println!("{:34} {coturn:>10} {waystation:>13} {:>6}   lost", "", "ratio");
    for load in &LOADS {
        let mut runs = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (server, runs) in servers.iter().zip(&mut runs) {
                let run = load.run(server).with_context(|| format!("{} through {}", load.name, server.name))?;
                let Measurement { cpu_us, lost, .. } = run;
                record(&json!({ "row": load.name, "side": server.name, "cpu": cpu_us, "lost": lost }))?;
                runs.push(run);
            }
        }
        print(load, &runs);
    }
    Ok(())
}

fn print(load: &Load, runs: &[Vec<Measurement>; 2]) {
    let [coturn, waystation] = runs.each_ref().map(|runs| {
        let mut all: Vec<f64> = runs.iter().map(|run| run.cpu_us).collect();
        all.sort_by(f64::total_cmp);
        all.get(all.len() / 2).copied().unwrap_or_default()
    });
    let [lost_by_coturn, lost] = runs.each_ref().map(|runs| {
        let (lost, sent) = runs.iter().fold((0, 0), |(lost, sent), run| (lost + run.lost, sent + run.sent));
        format!("{lost} of {sent}")
    });
    let ratio = waystation / coturn;
    println!("{:34} {coturn:7.1} µs {waystation:10.1} µs {ratio:6.2}   {lost_by_coturn}; {lost}", load.name);
}

/// Prints how much resident memory an allocation takes, without the kernel's memory for its socket.
fn memory() -> anyhow::Result<()> {
    println!("\nresident memory for each of {ALLOCATIONS} allocations");
    for server in start()? {
        let allocate = |count| (0..count).map(|_| Client::allocate(server.address)).collect::<anyhow::Result<Vec<_>>>();
        let _first = allocate(FIRST_ALLOCATIONS)?;
        let before = server.usage()?.resident_bytes;
        let _all = allocate(ALLOCATIONS)?;
        let bytes = server.usage()?.resident_bytes.saturating_sub(before);
        println!("{:34} {:7} bytes", server.name, bytes / ALLOCATIONS as u64);
        record(&json!({ "row": "memory", "side": server.name, "bytes": bytes / ALLOCATIONS as u64 }))?;
    }
    Ok(())
}
