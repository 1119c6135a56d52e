//! The same while two of a cluster's three nodes are killed in turn, and clients move to those that are left.
//!
//! Once all nodes are back, a message that was answered `Stored` is delivered by any node until it is acknowledged. It
//! is never delivered again after an acknowledgment that a later answer on the same connection proves, or after a purge
//! that was answered. While nodes are killed, there are three exceptions:
//!
//! - If a connection ended with an acknowledgment in flight, the message may come again on another connection.
//! - Blobs that were read ahead when a purge arrived may still come, on the connection that purged.
//! - A sender that lost its node before it read `Stored` may have repeated the message to another one, and both may
//!   have stored it. If one copy was delivered or acknowledged and its node is dead, the other copy is delivered, too.
//!   After an acknowledgment, neither comes again once that node is back.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::check::check;
use super::load::{RECIPIENTS, Round};
use super::model::Model;
use super::variable;
use super::victims::Victims;

use crate::support::{LONG_TIMEOUT, within};

/// Rounds of two kills each, unless `TORTURE_ROUNDS` is set.
const ROUNDS: u64 = 2;

/// Range for the number of messages that are stored between two events.
const STORED: std::ops::Range<usize> = 20..300;

/// Kills two of the nodes in turn: three times in ten, the second while the first is away.
async fn kill_two(victims: &mut Victims, round: &Round, clients: &mut JoinSet<Result<(), String>>, rng: &mut StdRng) {
    let spared = rng.random_range(0..victims.nodes.len());
    let (first, second) = ((spared + 1) % 3, (spared + 2) % 3);
    let both_away = rng.random_bool(0.3);
    round.stores(rng.random_range(STORED), clients).await;
    victims.kill(first).await;
    round.stores(rng.random_range(STORED), clients).await;
    if both_away {
        victims.kill(second).await;
        round.stores(rng.random_range(STORED), clients).await;
    }
    victims.bring_back(first, rng).await;
    if !both_away {
        victims.all_meet().await;
        round.stores(rng.random_range(STORED), clients).await;
        victims.kill(second).await;
        round.stores(rng.random_range(STORED), clients).await;
    }
    victims.bring_back(second, rng).await;
    victims.all_meet().await;
    round.stores(rng.random_range(STORED), clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn killing_two_of_three_nodes_loses_no_blob_and_returns_no_deleted_one() {
    let (rounds, seed) = (variable("TORTURE_ROUNDS", ROUNDS), variable("TORTURE_SEED", rand::random()));
    eprintln!("TORTURE_ROUNDS={rounds} TORTURE_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let model = Arc::new(Mutex::new(Model::default()));
    let mut victims = Victims::start(&[]).await;
    for number in 0..rounds {
        let (nodes, over) = (victims.live.clone(), CancellationToken::new());
        let round = Round { nodes, number, model: model.clone(), over };
        let mut clients = round.clients(&mut rng);
        kill_two(&mut victims, &round, &mut clients, &mut rng).await;
        round.over.cancel();
        while let Some(ended) = within(LONG_TIMEOUT, "the clients have their answers", clients.join_next()).await {
            ended.unwrap().unwrap();
        }
        check(&victims.addresses(), &model, number, false).await.unwrap();
    }
    let tally = &model.lock().tally;
    eprintln!("{tally:#?}");
    let ends = RECIPIENTS * 3 * usize::try_from(rounds).unwrap();
    assert!(tally.stored > 2 * ends && tally.deleted > 2 * ends, "nothing was done");
    assert!(tally.put_twice > 0 && tally.unsure_and_there + tally.unsure_and_gone > 0, "no kill met work in flight");
}
