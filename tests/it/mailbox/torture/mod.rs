//! Mailboxes lose nothing that was stored, and deliver nothing that was deleted, while nodes are killed at random
//! moments, join and leave, and disks fill up.
//!
//! `TORTURE_ROUNDS` sets the number of rounds, and `TORTURE_SEED` repeats a run.

mod check; // compares the mailboxes with the model
mod cluster; // kills two of a cluster's three nodes in turn
mod full_disk; // fills the disk of a node
pub mod live_nodes; // the nodes that clients can connect to
pub mod load; // senders and recipients
mod members; // has nodes join and leave
mod model; // expected contents of the mailboxes
pub mod victims; // a cluster whose nodes are killed

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio_util::sync::CancellationToken;

use self::check::check;
use self::live_nodes::LiveNodes;
use self::load::{RECIPIENTS, Round};
use self::model::Model;

use crate::support::{LONG_TIMEOUT, Process, on_disk, within};

/// Rounds unless `TORTURE_ROUNDS` is set.
const ROUNDS: u64 = 3;

/// Range for the number of messages that are stored in a round before the kill.
const STORED: std::ops::Range<usize> = 20..800;

/// The number in an environment variable.
pub fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// Settings without limits.
const UNLIMITED: &[(&str, &str)] = &[
    ("RELAY_RATE_LIMIT", "10000000"),
    ("RELAY_RECOVERY_RATE_LIMIT", "10000000"),
    ("RELAY_ADDRESS_RATE_LIMIT", "100000000"),
    ("RELAY_CONNECTION_RATE_LIMIT", "100000000"),
    ("RELAY_MAX_BLOBS_PER_USER", "0"),
    ("RELAY_MAX_STORAGE_PER_USER", "0"),
    ("RELAY_MAX_SENDER_SHARE", "1"),
];

/// Settings of a node without limits that stores everything in `directory`.
fn settings(directory: &Path) -> Vec<(&'static str, &str)> {
    [UNLIMITED, &on_disk(directory)].concat()
}

async fn start(directory: &Path) -> Process {
    Process::start(&settings(directory)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn killing_a_node_loses_no_stored_blob_and_returns_no_deleted_one() {
    let (rounds, seed) = (variable("TORTURE_ROUNDS", ROUNDS), variable("TORTURE_SEED", rand::random()));
    eprintln!("TORTURE_ROUNDS={rounds} TORTURE_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let disk = tempfile::tempdir().unwrap();
    let model = Arc::new(Mutex::new(Model::default()));
    for number in 0..rounds {
        if rng.random() {
            // Most often this interrupts the recovery from the kill before.
            let after = Duration::from_millis(rng.random_range(0..200));
            Process::start_and_kill(&settings(disk.path()), after).await;
        }
        let mut process = start(disk.path()).await;
        check(&[process.public], &model, number, true).await.unwrap();
        let nodes = LiveNodes::new(1);
        nodes.add(0, process.public);
        let round = Round { nodes, number, model: model.clone(), over: CancellationToken::new() };
        let mut clients = round.clients(&mut rng);
        round.stores(rng.random_range(STORED), &mut clients).await;
        round.nodes.remove(0);
        process.sigkill();
        process.ended().await;
        while let Some(ended) = within(LONG_TIMEOUT, "the clients end", clients.join_next()).await {
            ended.unwrap().unwrap();
        }
    }
    let process = start(disk.path()).await;
    check(&[process.public], &model, rounds, true).await.unwrap();
    let tally = &model.lock().tally;
    eprintln!("{tally:#?}");
    let ends = RECIPIENTS * (usize::try_from(rounds).unwrap() + 1);
    assert!(tally.stored > ends && tally.deleted > ends, "nothing was done");
    assert!(tally.unanswered > 0 && tally.unsure_and_there + tally.unsure_and_gone > 0, "no kill met work in flight");
}
