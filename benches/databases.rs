//! How the work of a cluster spreads over one, two and four PostgreSQL servers.
//!
//! Four nodes serve the same [users](spread::users) at the same rate in each layout. A database's *even share* is the
//! work measured with a single database, divided by the number of databases.
//!
//! Run it with `cargo bench --bench databases`. `DATABASES_BENCH_RATE` sets the sessions per second,
//! `DATABASES_BENCH_SECS` sets the length of each measurement, and `DATABASES_BENCH_RELAY` selects another binary of
//! the relay.

#[allow(dead_code, reason = "the bare statements are for another benchmark")]
mod database;
mod servers;
mod spread;

use std::collections::BTreeSet;
use std::env;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use database::Database;
use futures::future::try_join_all;
use servers::{CURRENT, START_TIMEOUT, Server, UNLIMITED_MAILBOXES, free_port, local};
use spread::statements::{Counter, Statements};
use spread::users::{CYCLE, Users};

const NODES: usize = 4;

/// The most that a database may do, as a multiple of its even share.
const GOAL: f64 = 1.3;

struct Bench {
    relay: PathBuf,
    rate: u32,
    length: Duration,
}

/// The work of one database in a second.
struct Work {
    statements: Statements,
    cpu_ms: f64,
}

type Figure<'a> = &'a dyn Fn(&Work) -> f64;

fn main() -> anyhow::Result<()> {
    // `cargo test --benches` asks only whether this builds.
    if env::args().any(|argument| argument == "--test") {
        return Ok(());
    }
    let number = |name, default: u32| env::var(name).map_or(Ok(default), |value| value.parse());
    let bench = Bench {
        relay: env::var_os("DATABASES_BENCH_RELAY").map_or(CURRENT.into(), PathBuf::from),
        rate: number("DATABASES_BENCH_RATE", 50)?,
        length: Duration::from_secs(number("DATABASES_BENCH_SECS", 20)?.into()),
    };
    println!("{NODES} nodes, {} sessions a second; all figures are for one second", bench.rate);
    let mut layouts = Vec::new();
    for count in [1, 2, 4] {
        let databases: Vec<_> = (0..count).map(|_| Database::start()).collect();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        layouts.push(runtime.block_on(bench.measure(&databases))?);
    }
    report(&layouts);
    Ok(())
}

impl Bench {
    async fn measure(&self, databases: &[Database]) -> anyhow::Result<Vec<Work>> {
        let counters = try_join_all(databases.iter().map(|database| Counter::before(database.url()))).await?;
        let nodes = self.cluster(&counters)?;
        let users = Users::start(nodes.iter().map(|node| node.address.clone()).collect(), self.rate)?;
        // The first cycle binds the keys, and fills the mailboxes.
        tokio::time::sleep(CYCLE * 2).await;
        users.take_counts()?;
        let (begun, seconds) = (Instant::now(), self.length.as_secs_f64());
        let of_each = databases.iter().zip(&counters).map(async |(database, counter)| {
            let mut statements = Statements::new();
            let wait = async {
                counter.take();
                tokio::time::sleep(self.length).await;
                statements = counter.take();
                Ok(())
            };
            let cpu_ms = database.measure(1, wait).await?.cpu_us / 1e3 / seconds;
            statements.values_mut().for_each(|count| *count /= seconds);
            anyhow::Ok(Work { statements, cpu_ms })
        });
        let work = try_join_all(of_each).await?;
        let counts = users.take_counts()?;
        println!("{} databases: {}", databases.len(), counts.per_second(begun.elapsed()));
        if counts.is_overloaded() {
            println!("THE FIGURES ARE VOID, because the machine cannot keep up: lower DATABASES_BENCH_RATE");
        }
        Ok(work)
    }

    /// Starts the nodes, assigns the databases to them round-robin, and waits until the nodes are linked.
    fn cluster(&self, databases: &[Counter]) -> anyhow::Result<Vec<Server>> {
        let ports = (0..NODES).map(|_| free_port()).collect::<Vec<_>>();
        let seed = local(ports[0]);
        let start = |(port, database): (&u16, &Counter)| {
            let settings = [
                ("RELAY_STORAGE_BACKEND", "postgres"),
                ("RELAY_POSTGRES_URL", &database.url),
                ("RELAY_CLUSTER_SEEDS", &seed),
                ("RELAY_ADDRESS_MAX_CONNECTIONS", "10000"),
                ("RELAY_LOG_LEVEL", "error"),
            ];
            Server::serve_with(&self.relay, "a node", *port, &[&UNLIMITED_MAILBOXES[..], &settings].concat())
        };
        let nodes = ports.iter().zip(databases.iter().cycle()).map(start).collect::<anyhow::Result<Vec<_>>>()?;
        let deadline = Instant::now() + START_TIMEOUT;
        for node in &nodes {
            while node.metric("waystation_links_up")? < (NODES - 1) as f64 {
                ensure!(Instant::now() < deadline, "the nodes have not met");
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        Ok(nodes)
    }
}

fn report(layouts: &[Vec<Work>]) {
    let row = |name: &str, of: Figure| {
        let sums = layouts.iter().map(|layout| format!("{:>10.0}", layout.iter().map(of).sum::<f64>()));
        println!("{name:<28}{}", sums.collect::<String>());
    };
    println!("\n{:<28}{:>10}{:>10}{:>10}", "sum of all databases", 1, 2, 4);
    let names: BTreeSet<_> = layouts.iter().flatten().flat_map(|work| work.statements.keys()).collect();
    for name in names {
        row(name, &|work| work.statements.get(name).copied().unwrap_or_default());
    }
    let statements = |work: &Work| work.statements.values().sum();
    let totals: [(&str, Figure); 2] = [("statements", &statements), ("CPU time in ms", &|work| work.cpu_ms)];
    totals.iter().for_each(|(name, of)| row(name, of));
    println!();
    for (name, of) in totals {
        for layout in &layouts[1..] {
            let share = of(&layouts[0][0]) / layout.len() as f64;
            let ratios: Vec<_> = layout.iter().map(|work| of(work) / share).collect();
            let verdict = if ratios.iter().all(|ratio| *ratio <= GOAL) { "met" } else { "MISSED" };
            println!(
                "{name} of {} databases, to the even share: {ratios:.2?}; at most {GOAL}: {verdict}",
                layout.len()
            );
        }
    }
}
