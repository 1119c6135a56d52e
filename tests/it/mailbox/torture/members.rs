//! The same while nodes join and leave, so that mailboxes and names change their owners under load. The promises and
//! their exceptions are those of [`super::cluster`].

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::check::check;
use super::load::Round;
use super::model::Model;
use super::variable;
use super::victims::Victims;

use crate::support::{LONG_TIMEOUT, within};

/// Rounds unless `TORTURE_ROUNDS` is set.
const ROUNDS: u64 = 1;

/// Nodes that join the first three with empty stores.
const SPARES: usize = 2;

/// Range for the number of messages that are stored between two events.
const STORED: std::ops::Range<usize> = 20..200;

/// Has one or two nodes leave, and then all nodes that do not run join. Every other change meets a cluster that has not
/// come to rest after the last.
async fn change(victims: &mut Victims, round: &Round, clients: &mut JoinSet<Result<(), String>>, rng: &mut StdRng) {
    let mut nodes: Vec<_> = (0..victims.nodes.len()).collect();
    nodes.shuffle(rng);
    let running: Vec<_> = nodes.iter().copied().filter(|node| victims.is_running(*node)).collect();
    let leaving = &running[..rng.random_range(1..=running.len() / 2)];
    let joining = nodes.iter().filter(|node| leaving.contains(node) || !running.contains(node));
    for node in leaving.iter().chain(joining).copied() {
        round.stores(rng.random_range(STORED), clients).await;
        if victims.is_running(node) {
            victims.stop(node).await;
        } else {
            victims.bring_back(node, rng).await;
        }
        if rng.random() {
            victims.all_meet().await;
        }
    }
    victims.all_meet().await;
    round.stores(rng.random_range(STORED), clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn nodes_that_join_and_leave_lose_no_blob_and_return_no_deleted_one() {
    let (rounds, seed) = (variable("TORTURE_ROUNDS", ROUNDS), variable("TORTURE_SEED", rand::random()));
    eprintln!("TORTURE_ROUNDS={rounds} TORTURE_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let model = Arc::new(Mutex::new(Model::default()));
    let mut victims = Victims::with_spares(SPARES, &[]).await;
    for number in 0..rounds {
        let (nodes, over) = (victims.live.clone(), CancellationToken::new());
        let round = Round { nodes, number, model: model.clone(), over };
        let mut clients = round.clients(&mut rng);
        change(&mut victims, &round, &mut clients, &mut rng).await;
        round.over.cancel();
        while let Some(ended) = within(LONG_TIMEOUT, "the clients have their answers", clients.join_next()).await {
            ended.unwrap().unwrap();
        }
        check(&victims.addresses(), &model, number, false).await.unwrap();
    }
    eprintln!("{:#?}", model.lock().tally);
}
