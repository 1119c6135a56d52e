//! The store in PostgreSQL, compared with the bare database in the same run, with equal batches and durability.
//!
//! *Bare* inserts the same blobs into a table that has only a primary key. Each blob goes to a mailbox of its own, so
//! every put creates counts and every acknowledgment deletes them. The last part fills a million mailboxes through a
//! node, which is a process of its own.
//!
//! `cargo bench --bench postgres`. `POSTGRES_BENCH_SHARE=0.1` does a tenth of everything.

mod database;
mod servers;

use std::env;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use bytes::Bytes;
use database::{Cost, Database, insert_bare, put_directly, put_statement};
use futures::future::try_join_all;
use servers::Server;
use waystation::bench::mailbox::{ANSWER_TIMEOUT, MailboxLoad, MailboxReport};
use waystation::bench::process::usage;
use waystation::domain::clock::Millis;
use waystation::domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation::platform::time;
use waystation::store::{Mailboxes, Moment, NewBlob, PageLimit, PostgresStore, Put};

/// The relay has the same allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Connections that write at once.
const WRITERS: usize = 4;

/// Connections on which a node writes blobs by default.
const LANES: usize = 3;

/// Runs of each side in turn. The medians are reported.
const ROUNDS: usize = 3;

/// Clients of a node, and the blobs that each has in flight.
const CLIENTS: (usize, usize) = (64, 4);

/// Mailboxes that each client writes to while the node's rate is measured.
const MAILBOXES: usize = 100;

/// The page that a node asks for.
const PAGE: PageLimit = PageLimit { blobs: 64, bytes: 128 << 10 };

fn main() -> anyhow::Result<()> {
    // `cargo test --benches` asks only whether this builds.
    if env::args().any(|argument| argument == "--test") {
        return Ok(());
    }
    let share: f64 = env::var("POSTGRES_BENCH_SHARE").map_or(Ok(1.0), |share| share.parse())?;
    let bench = Bench { database: Database::start(), share };
    println!("PostgreSQL {}; times are CPU time of the server", bench.database.sql("SHOW server_version"));
    // On one thread, all calls that start together are in the store's queue before it takes a batch.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        bench.writes().await?;
        bench.through_a_node().await?;
        bench.many_mailboxes().await
    })
}

struct Bench {
    database: Database,
    share: f64,
}

impl Bench {
    fn scaled(&self, count: usize) -> usize {
        ((count as f64 * self.share) as usize).max(1)
    }

    async fn writes(&self) -> anyhow::Result<()> {
        let stores = self.database.stores("writes", WRITERS).await?;
        let connections = self.database.connections(WRITERS).await?;
        for (bytes, batch, batches, goal) in [(256, 64, 50, 8.0), (4 << 10, 64, 20, 3.0), (256 << 10, 8, 8, 1.6)] {
            let mut rounds = Vec::new();
            // The first round opens connections and makes plans.
            for _ in 0..=ROUNDS {
                let blobs = Batches::new(self.scaled(batches), batch, bytes);
                let bare = self.each(&connections, &blobs, insert_bare).await?;
                let put = self.each(&stores, &blobs, put).await?;
                rounds.push([
                    bare,
                    put,
                    self.each(&stores, &blobs, mark).await?,
                    self.each(&stores, &blobs, ack).await?,
                ]);
            }
            let [bare, put, mark, ack] = medians(&rounds[1..]);
            println!(
                "{bytes} bytes in batches of {batch}: bare {:.0} us, put {:.0} us, mark {:.0} us, ack {:.0} us; \
                 {:.0} puts a second, bare {:.0}",
                bare.cpu_us, put.cpu_us, mark.cpu_us, ack.cpu_us, put.per_second, bare.per_second
            );
            at_most("put, to bare", put.cpu_us / bare.cpu_us, goal);
            if bytes == 256 {
                at_most("put, mark and ack, to bare", (put.cpu_us + mark.cpu_us + ack.cpu_us) / bare.cpu_us, 16.0);
                at_least("puts a second, to bare", put.per_second / bare.per_second, 0.2);
            }
        }
        Ok(())
    }

    /// Has each writer do `work` for its batches, one after the other.
    async fn each<W>(
        &self,
        writers: &[W],
        blobs: &Batches,
        work: impl AsyncFn(&W, &[NewBlob]) -> anyhow::Result<()>,
    ) -> anyhow::Result<Cost> {
        let all = writers.iter().zip(&blobs.0).map(async |(writer, batches)| {
            for batch in batches {
                work(writer, batch).await?;
            }
            anyhow::Ok(())
        });
        let items = blobs.0.iter().flatten().map(Vec::len).sum();
        self.database.measure(items, async { try_join_all(all).await.map(drop) }).await
    }

    /// Compares a node with calls of its function, in batches of the size that the node has reached.
    async fn through_a_node(&self) -> anyhow::Result<()> {
        let length = Duration::from_secs(4).mul_f64(self.share.max(0.25));
        let node = Server::relay_on_postgres("the relay", &self.database.url(), "node")?;
        let (store, connections) = (self.database.stores("node", 1).await?, self.database.connections(LANES).await?);
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let through_node = load(&node, MAILBOXES, length).await?.stored_per_second();
            let name = "waystation_postgres_batch_size";
            let batch = node.metric(&format!("{name}_sum"))? / node.metric(&format!("{name}_count"))?;
            let begun = Instant::now();
            let writers = connections.iter().enumerate().map(async |(writer, connection)| {
                let mailboxes: Vec<_> = (0..CLIENTS.0 * MAILBOXES / LANES).map(|_| new_mailbox()).collect();
                let (mut next, like, mut stored) = (mailboxes.iter().cycle(), blob(new_mailbox(), &body(256)), 0);
                let statement = put_statement("node", store[0].id(), writer, &like);
                while begun.elapsed() < length {
                    let blobs: Vec<_> =
                        next.by_ref().take(batch.round() as usize).map(|to| blob(*to, &like.body)).collect();
                    put_directly(connection, &statement, &blobs).await?;
                    stored += blobs.len();
                }
                anyhow::Ok(stored)
            });
            let directly = try_join_all(writers).await?.iter().sum::<usize>() as f64 / begun.elapsed().as_secs_f64();
            rounds.push((through_node, directly, batch));
        }
        rounds.sort_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
        let (through_node, directly, batch) = rounds[ROUNDS / 2];
        println!(
            "256 bytes in batches of {batch:.0}: {through_node:.0} a second through a node, {directly:.0} directly"
        );
        at_least("through a node, to its function called directly", through_node / directly, 0.6);
        Ok(())
    }

    async fn many_mailboxes(&self) -> anyhow::Result<()> {
        self.fill(self.scaled(1_000_000) as u64).await?;
        let sides = [self.database.stores("few", WRITERS).await?, self.database.stores("many", WRITERS).await?];
        let mut rounds = [Vec::new(), Vec::new()];
        for _ in 0..=ROUNDS {
            for (stores, rounds) in sides.iter().zip(&mut rounds) {
                let put = self.each(stores, &Batches::new(self.scaled(20), 64, 256), put).await?;
                let [page, empty, hundred] = self.reads(&stores[0]).await?;
                rounds.push([put, page, empty, hundred]);
            }
        }
        let [few, many] = rounds.map(|rounds| medians(&rounds[1..]).map(|cost| cost.cpu_us));
        for (name, [put, page, empty, hundred]) in [("few mailboxes", few), ("beside these", many)] {
            println!(
                "{name}: put {put:.0} us, page of 10 {page:.0} us, empty page {empty:.0} us, 100 empty {hundred:.0} us"
            );
            at_most("100 empty mailboxes, to one", hundred / empty, 7.0);
        }
        at_most("put beside these, to few", many[0] / few[0], 2.0);
        at_most("page beside these, to few", many[1] / few[1], 2.0);
        Ok(())
    }

    /// Fills mailboxes through a node, and prints its memory after each quarter.
    async fn fill(&self, mailboxes: u64) -> anyhow::Result<()> {
        let node = Server::relay_on_postgres("the relay", &self.database.url(), "many")?;
        let count = || self.database.sql("SELECT count(*) FROM many.mailboxes").parse::<u64>();
        let (mut filled, mut quarter) = (0, 0);
        println!("memory of a node:");
        while filled < mailboxes {
            load(&node, 1_000, Duration::from_secs(5).mul_f64(self.share.max(0.2))).await?;
            filled = count()?;
            if quarter == 0 || filled * 4 / mailboxes >= quarter {
                quarter = filled * 4 / mailboxes + 1;
                println!("  {:>4} MiB after {filled} mailboxes", usage(node.child.id())?.resident_bytes >> 20);
            }
        }
        Ok(())
    }

    /// Measures a page of ten blobs, an empty page, and a look-up of a hundred empty mailboxes.
    async fn reads(&self, store: &PostgresStore) -> anyhow::Result<[Cost; 3]> {
        let (mailboxes, body): (Vec<_>, _) = ((0..self.scaled(300)).map(|_| new_mailbox()).collect(), body(256));
        put(store, &mailboxes.iter().flat_map(|to| [to; 10]).map(|to| blob(*to, &body)).collect::<Vec<_>>()).await?;
        let page = async |mailbox| Ok(store.page(mailbox, None, PAGE, now()).await?.blobs.len());
        let look_up = async |_| Ok(store.with_blobs((0..100).map(|_| new_mailbox()).collect()).await?.len());
        Ok([
            self.read_each(&mailboxes, 10, page).await?,
            self.read_each(&mailboxes, 0, async |_| page(new_mailbox()).await).await?,
            self.read_each(&mailboxes, 0, look_up).await?,
        ])
    }

    /// Reads once for each mailbox, one after the other.
    async fn read_each(
        &self,
        mailboxes: &[MailboxKey],
        expected: usize,
        read: impl AsyncFn(MailboxKey) -> anyhow::Result<usize>,
    ) -> anyhow::Result<Cost> {
        let reads = async {
            for mailbox in mailboxes {
                ensure!(read(*mailbox).await? == expected, "a read has not found {expected} blobs");
            }
            Ok(())
        };
        self.database.measure(mailboxes.len(), reads).await
    }
}

/// The batches of each writer.
struct Batches(Vec<Vec<Vec<NewBlob>>>);

impl Batches {
    fn new(batches: usize, blobs: usize, bytes: usize) -> Self {
        let body = body(bytes);
        let batch = |_| (0..blobs).map(|_| blob(new_mailbox(), &body)).collect();
        Self((0..WRITERS).map(|_| (0..batches).map(batch).collect()).collect())
    }
}

fn now() -> Moment {
    Moment { now: time::now(), horizon: Millis(0) }
}

fn new_mailbox() -> MailboxKey {
    MailboxKey(rand::random())
}

fn body(bytes: usize) -> Bytes {
    rand::random_iter().take(bytes).collect()
}

/// A blob with a header and a receipt of the usual sizes.
fn blob(mailbox: MailboxKey, body: &Bytes) -> NewBlob {
    let message = MessageKey::of("sender", "recipient", &rand::random::<u64>().to_string());
    let (header, receipt) = (Bytes::from_static(&[1; 66]), Bytes::from_static(&[2; 100]));
    NewBlob { mailbox, message, rank: 0, from: SenderKey([3; 16]), header, receipt, body: body.clone(), lifetime: None }
}

async fn put(store: &PostgresStore, blobs: &[NewBlob]) -> anyhow::Result<()> {
    let puts = try_join_all(blobs.iter().map(|blob| store.put(blob.clone(), Quota::UNLIMITED, now()))).await?;
    ensure!(puts.iter().all(|put| matches!(put, Put::Stored(_))), "not everything was stored");
    Ok(())
}

async fn mark(store: &PostgresStore, blobs: &[NewBlob]) -> anyhow::Result<()> {
    let marks = blobs.iter().map(|blob| store.mark_delivered(blob.mailbox, vec![blob.message], now()));
    ensure!(try_join_all(marks).await?.iter().flatten().all(Option::is_some), "not everything was marked");
    Ok(())
}

async fn ack(store: &PostgresStore, blobs: &[NewBlob]) -> anyhow::Result<()> {
    let acks = blobs.iter().map(|blob| store.ack(blob.mailbox, vec![blob.message], now(), Duration::from_secs(3600)));
    ensure!(try_join_all(acks).await?.iter().flatten().all(Option::is_some), "not everything was acknowledged");
    Ok(())
}

/// Has clients send blobs to a node, each to so many new mailboxes in turn.
async fn load(node: &Server, mailboxes: usize, duration: Duration) -> anyhow::Result<MailboxReport> {
    let load = MailboxLoad {
        url: node.address.parse()?,
        recipient_url: node.address.parse()?,
        clients: CLIENTS.0,
        in_flight: CLIENTS.1,
        payload_bytes: 256,
        mailboxes,
        deliver: false,
        duration,
        timeout: ANSWER_TIMEOUT,
        processes: Vec::new(),
    };
    let report = load.run().await?;
    if report.stored == 0 || report.failed > 0 || !report.errors.is_empty() {
        bail!("not everything was stored: {report}");
    }
    Ok(report)
}

/// The median of each cost over the rounds.
fn medians<const N: usize>(rounds: &[[Cost; N]]) -> [Cost; N] {
    let median = |index: usize, of: fn(&Cost) -> f64| {
        let mut values: Vec<_> = rounds.iter().map(|round| of(&round[index])).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    std::array::from_fn(|index| Cost {
        cpu_us: median(index, |cost| cost.cpu_us),
        per_second: median(index, |cost| cost.per_second),
    })
}

fn at_most(name: &str, ratio: f64, goal: f64) {
    println!("  {ratio:>5.2} {name} (goal: at most {goal}){}", if ratio <= goal { "" } else { " MISSED" });
}

fn at_least(name: &str, ratio: f64, goal: f64) {
    println!("  {ratio:>5.2} {name} (goal: at least {goal}){}", if ratio >= goal { "" } else { " MISSED" });
}
