//! No blob is lost, returns or is skipped when the primary's machine is lost under load, if the standby is synchronous.
//!
//! In each round replication stalls, the primary is killed and its disk deleted, the standby is promoted and gets a new
//! standby, and one of three nodes is killed. The stall matters: without it an asynchronous standby is seldom behind.
//! In every other round the disk survives, and the former primary comes back and accepts writes before the node restarts.
//!
//! `FAILOVER_ROUNDS` sets the number of rounds, and `FAILOVER_SEED` repeats their choices.

mod ledger; // what clients were told, and which promises were broken
mod load; // senders and recipients

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::block_in_place;

use self::ledger::Faults;
use self::load::Load;

use crate::mailbox::torture::variable;
use crate::mailbox::torture::victims::Victims;
use crate::support::postgres::{Server, url_of};

/// Rounds unless `FAILOVER_ROUNDS` is set.
const ROUNDS: u64 = 2;

/// Range for the number of messages that are stored between two events.
const STORED: std::ops::Range<usize> = 100..400;

/// Three servers that take turns as the primary, and three nodes whose URL names them all.
struct Site {
    nodes: Victims,
    primary: Server,
    standby: Server,
    /// The primary of the round before.
    former: Server,
}

impl Site {
    async fn start(is_synchronous: bool) -> Self {
        let former = Server::without_data();
        let (primary, standby) = block_in_place(|| {
            let primary = Server::start(&[("wal_keep_size", "256MB"), ("jit", "off")]);
            let standby = primary.standby();
            if is_synchronous {
                // A promoted standby confirms no write until it has a standby itself.
                let names = [&primary, &standby, &former].map(Server::name).join(",");
                [&primary, &standby].iter().for_each(|server| server.set("synchronous_standby_names", &names));
                primary.wait_for("SELECT sync_state FROM pg_stat_replication", "sync");
            }
            (primary, standby)
        });
        let url = url_of(&[&primary, &standby, &former]);
        let nodes = Victims::start(&[("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL", &url)]).await;
        Self { nodes, primary, standby, former }
    }

    /// Promotes the standby, and makes a new one on the third server.
    fn fail_over(&mut self) {
        std::mem::swap(&mut self.primary, &mut self.standby);
        std::mem::swap(&mut self.standby, &mut self.former);
        block_in_place(|| {
            self.primary.promote();
            self.standby.follow(&self.primary);
        });
    }

    /// Starts the former primary as it was. It waits for no standby, so it would confirm blobs that are deleted with it.
    fn bring_former_back(&self) {
        self.former.write("postgresql.auto.conf", "");
        block_in_place(|| self.former.restart());
    }
}

/// The moment of a round at which a node is killed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kill {
    BeforeStall,
    InStall,
    WithoutPrimary,
    AfterFailover,
}

/// Runs one round, and returns the time from the loss of the primary until new blobs are stored.
async fn round(site: &mut Site, load: &Load, number: u64, rng: &mut StdRng) -> Duration {
    let moments = [Kill::BeforeStall, Kill::InStall, Kill::WithoutPrimary, Kill::AfterFailover];
    let (moment, victim) = (moments[rng.random_range(0..moments.len())], rng.random_range(0..site.nodes.nodes.len()));
    let kill_at = async |now, site: &mut Site| {
        if now == moment {
            site.nodes.kill(victim).await;
        }
    };
    let mut clients = load.start(number, rng);
    clients.store(rng.random_range(STORED)).await;
    kill_at(Kill::BeforeStall, site).await;
    clients.store(rng.random_range(STORED)).await;

    block_in_place(|| {
        site.primary.stall_replication();
        site.primary.wait_for("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'", "t");
    });
    kill_at(Kill::InStall, site).await;
    if number % 5 == 1 {
        // The nodes give up and repeat their writes, which the primary has committed and the standby will never get.
        clients.are_refused().await;
    }
    tokio::time::sleep(Duration::from_millis(rng.random_range(0..500))).await;

    let comes_back = number.is_multiple_of(2);
    block_in_place(|| if comes_back { site.primary.kill() } else { site.primary.destroy() });
    let lost_at = Instant::now();
    kill_at(Kill::WithoutPrimary, site).await;
    site.fail_over();
    clients.store(1).await;
    let pause = lost_at.elapsed();

    if comes_back {
        site.bring_former_back();
    }
    clients.store(rng.random_range(STORED)).await;
    kill_at(Kill::AfterFailover, site).await;
    site.nodes.bring_back(victim, rng).await;
    site.nodes.all_meet().await;
    clients.store_at(site.nodes.addresses()[victim]).await;
    clients.store(rng.random_range(STORED)).await;
    block_in_place(|| site.former.destroy());
    clients.finish().await;
    pause
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn with_a_synchronous_standby_no_blob_is_lost_returns_or_is_skipped() {
    let (rounds, seed) = (variable("FAILOVER_ROUNDS", ROUNDS), variable("FAILOVER_SEED", rand::random()));
    eprintln!("FAILOVER_ROUNDS={rounds} FAILOVER_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut site = Site::start(true).await;
    let load = Load::new(site.nodes.live.clone());
    let mut pauses = Vec::new();
    for number in 0..rounds {
        pauses.push(round(&mut site, &load, number, &mut rng).await);
        let ledger = load.ledger.lock();
        eprintln!("round {}: {ledger}", number + 1);
        assert_eq!(ledger.faults, Faults::default());
    }
    pauses.sort_unstable();
    let [least, median, most] = [0, pauses.len() / 2, pauses.len() - 1].map(|index| pauses[index]);
    eprintln!("from the loss of the primary to the next stored blob: {least:.1?} to {most:.1?}, median {median:.1?}");
}

/// The control: the same load and the same checks notice a loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn with_an_asynchronous_standby_blobs_are_lost() {
    let mut site = Site::start(false).await;
    let load = Load::new(site.nodes.live.clone());
    let mut clients = load.start(0, &mut StdRng::seed_from_u64(0));
    clients.store(STORED.end).await;
    block_in_place(|| site.primary.stall_replication());
    clients.store(STORED.end).await;
    block_in_place(|| site.primary.destroy());
    site.fail_over();
    clients.store(STORED.end).await;
    clients.finish().await;
    let ledger = load.ledger.lock();
    eprintln!("asynchronous: {ledger}");
    assert!(!ledger.faults.lost.is_empty());
}
