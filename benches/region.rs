//! The cost of crossing from one region to another, in five parts:
//!
//! * `cpu` compares requests between regions with requests between two nodes of a cluster, without any distance.
//! * `distance` counts the round trips of requests, blobs and backlogs on a delayed line, beside NATS gateways.
//! * `bindings` has a new region copy many key bindings over a narrow line while clients are served.
//! * `loss` carries photos, live blobs and requests over real TCP that loses packets.
//! * `history` times a blob after a break, with many old purges and idle clients.
//!
//! `cargo bench --bench region`. These variables change what it does:
//!
//! | variable | effect |
//! |---|---|
//! | `REGION_BENCH_PARTS=distance,bindings` | runs only these parts |
//! | `REGION_BENCH_SIDES=relay` | runs only these of `nats` and `relay` in `distance` |
//! | `REGION_BENCH_ROWS=blob,large-backlog` | runs only these rows of `distance` |
//! | `REGION_BENCH_ROUNDS=9` | runs nine rounds of each row in place of five |
//! | `REGION_BENCH_TRIP_MS=300` | sets the round trip of the line, in place of 150 ms |
//! | `REGION_BENCH_MBIT=50` | sets its rate, in place of 100 Mbit/s in `distance` and 10 in `bindings` |
//! | `REGION_BENCH_BINDINGS=5000` | copies this many bindings in place of 100,000 |
//! | `REGION_BENCH_BINARY=old` | measures this binary in place of the one just built, except in `cpu` |
//! | `REGION_BENCH_LOSS=2` | loses this percentage of the packets in `loss`, in place of 1 |
//! | `REGION_BENCH_BBR=refused` | makes the kernel refuse BBR in `loss` |
//! | `REGION_BENCH_RECIPIENTS=1` | sends the live blobs of `loss` to this many recipients, in place of 20 |
//! | `REGION_BENCH_PURGES=1000`, `REGION_BENCH_CLIENTS=50` | set the old purges and idle clients of `history` |

mod bindings;
#[allow(dead_code, reason = "this benchmark uses only the clients and the NATS server")]
mod brokers;
mod distance;
mod rounds;
mod servers;

use brokers::options::chosen;
use rounds::{LOADS, await_route, compare};
use servers::{Server, free_port};

#[derive(Clone, Copy)]
enum Part {
    Cpu,
    Distance,
    Bindings,
    Loss,
    History,
}

const PARTS: [(&str, Part); 5] = [
    ("cpu", Part::Cpu),
    ("distance", Part::Distance),
    ("bindings", Part::Bindings),
    ("loss", Part::Loss),
    ("history", Part::History),
];

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // `cargo test --benches` asks only whether this builds.
    if std::env::args().any(|argument| argument == "--test") {
        return Ok(());
    }
    for (_, part) in chosen("REGION_BENCH_PARTS", &PARTS)? {
        match part {
            Part::Cpu => compare_cpu().await?,
            Part::Distance => distance::table::measure().await?,
            Part::History => distance::history::measure().await?,
            Part::Loss => distance::loss::measure().await?,
            Part::Bindings => distance::new_region::measure().await?,
        }
        println!();
    }
    Ok(())
}

/// One cluster has two nodes and the other has one. The vault is at the node that answers the other region, or at its
/// neighbour.
async fn compare_cpu() -> anyhow::Result<()> {
    let (eu, us, gossip) = (free_port(), free_port(), free_port());
    let answers = Server::relay_in(("the node that answers", "eu"), (gossip, None), (eu, us))?;
    let neighbour = Server::relay_in(("its neighbour", "eu"), (free_port(), Some(gossip)), (free_port(), us))?;
    let remote = Server::relay_in(("the other region", "us"), (free_port(), None), (us, eu))?;
    let sides = [
        ("two nodes", vec![&neighbour, &answers]),
        ("two regions", vec![&remote, &answers]),
        ("by a node", vec![&remote, &answers, &neighbour]),
    ];
    for (_, servers) in &sides {
        await_route(servers).await?;
    }
    for load in LOADS {
        compare(&sides, load).await?;
    }
    Ok(())
}
