//! One run: faults beside users, then recovery, rest, and a last visit of every user.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use futures::future::{join_all, try_join_all};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rustix::process::{Resource, Rlimit, setrlimit};
use tempfile::TempDir;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use turmoil::{Protocol, Sim};

use crate::faults::{self, CLIENTS};
use crate::node::CAPACITY_INTERVAL;
use crate::plan::{Fault, Habit, Plan, pick};
use crate::promises::RECOVERY;
use crate::trace::{self, About};
use crate::troubles::Trouble;
use crate::world::{Power, World, within};
use crate::{attachments, stores, users};

/// The steps of simulated time in milliseconds, of which a seed chooses one. Packets arrive only between steps, but
/// timers are exact to a millisecond.
const TICKS: [u64; 3] = [10, 25, 40];

/// How long the relay may take for each thing that it owes after the faults.
const DUTY_TIME: Duration = Duration::from_secs(75);

/// How long the links must be silent. Whatever a node repeats at each of its intervals comes within this time.
const SILENCE: Duration = CAPACITY_INTERVAL.saturating_add(Duration::from_secs(2));

/// Ends a run in which a task spins, so that simulated time stands still.
const MAX_CPU_SECONDS: u64 = if cfg!(debug_assertions) { 300 } else { 30 };

/// Runs a seed, prints the verdict, and returns whether the seed holds.
pub fn replay(seed: u64, prints_all: bool, logs: Targets) -> anyhow::Result<bool> {
    setrlimit(Resource::Cpu, Rlimit { current: Some(MAX_CPU_SECONDS), maximum: Some(MAX_CPU_SECONDS) })?;
    trace::collect_logs(logs)?;
    // Nodes sync their small files, which a folder in memory does at once. It is made before the random numbers are
    // seeded, because finding a free name takes more of them while other runs are under way.
    let folder = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new())?;
    std::env::set_current_dir(&folder)?;
    let path = folder.path().to_owned();
    let default_hook = std::panic::take_hook();
    // Tokio would catch the panic of a task, and a node survives some.
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        println!("seed {seed} fails: {}", panic.to_string().replace('\n', " "));
        drop(std::fs::remove_dir_all(&path));
        std::process::exit(1);
    }));
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    // A new thread has not seeded its hash maps and its random numbers yet.
    let running = std::thread::Builder::new().stack_size(64 << 20).spawn(move || simulate(seed, prints_all))?;
    running.join().ok().context("the run has panicked")?
}

fn simulate(seed: u64, prints_all: bool) -> anyhow::Result<bool> {
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    let world = Rc::new(World::new(Plan::choose())?);
    let mut sim = build(&world, seed);
    while world.failure.borrow().is_none() && !sim.step().map_err(|error| anyhow::anyhow!("{error}"))? {
        between_steps(&world, &mut sim);
    }
    let failure = world.failure.take();
    if prints_all || failure.is_some() {
        println!("{}", world.plan);
        let about = failure.as_ref().map_or(&[][..], |failure| &failure.about);
        let explains =
            |line| matches!(line, About::Cluster | About::Log(Level::WARN | Level::ERROR)) || about.contains(&line);
        trace::print(|line| prints_all || explains(line));
    }
    let (seconds, messages) = (sim.elapsed().as_secs(), world.history.borrow().messages.len());
    match &failure {
        None => println!("seed {seed} holds: {seconds} seconds, {messages} messages, trace {}", trace::digest()),
        Some(failure) => println!("seed {seed} fails: {}\nTo repeat it: make simulate SEED={seed}", failure.text),
    }
    Ok(failure.is_none())
}

fn build(world: &Rc<World>, seed: u64) -> Sim<'static> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(Duration::from_millis(pick(&TICKS)))
        .simulation_duration(Duration::from_secs(1800))
        .max_message_latency(Duration::from_millis(pick(&[1, 30, 80])))
        .tcp_capacity(4096)
        .udp_capacity(256)
        .enable_random_order()
        // Gossip encodes its messages through sockets on the real loopback.
        .enable_tokio_io()
        .build();
    for node in &world.nodes {
        let (world, node) = (world.clone(), node.clone());
        sim.host(node.machine.ip, move || {
            let (world, node) = (world.clone(), node.clone());
            async move {
                if let Err(error) = node.clone().run().await {
                    world.fail([], format_args!("a node stops by itself ({}: {error:#})", node.name()));
                }
                std::future::pending().await
            }
        });
    }
    let distance = Duration::from_millis(pick(&[10, 40, 150]));
    for (at, one) in world.nodes.iter().enumerate() {
        for other in world.nodes[..at].iter().filter(|other| other.region != one.region) {
            sim.set_link_latency(one.machine.ip, other.machine.ip, distance);
        }
    }
    let world = world.clone();
    sim.client(CLIENTS, async move { Ok(world.phases().await?) });
    sim
}

fn between_steps(world: &World, sim: &mut Sim<'_>) {
    for power in world.power.take() {
        match power {
            Power::Off(node) => {
                world.nodes[node].forget_process();
                sim.crash(world.nodes[node].machine.ip);
            }
            Power::On(node) => sim.bounce(world.nodes[node].machine.ip),
        }
    }
    // turmoil holds all packets of a line or none, so those of gossip are let through by hand.
    let troubles = world.troubles.borrow();
    for trouble in troubles.present() {
        let Trouble::Unlinked(a, b) = trouble else { continue };
        if !troubles.present().any(|it| [Trouble::Paused(a), Trouble::Paused(b)].contains(&it)) {
            let line = (world.nodes[a.min(b)].machine.ip, world.nodes[a.max(b)].machine.ip);
            sim.links(|links| {
                let held = links.filter(|link| link.pair() == line).flatten();
                held.filter(|sent| matches!(sent.protocol(), Protocol::Udp(_))).for_each(|sent| sent.deliver());
            });
        }
    }
}

impl World {
    async fn phases(self: Rc<Self>) -> anyhow::Result<()> {
        if self.plan.faults.contains(&Fault::WrongClock) {
            self.nodes.iter().for_each(|node| self.set_clock(node));
        }
        if !within(DUTY_TIME, || self.nodes.iter().all(|node| node.process().is_some())).await {
            self.fail([], "the nodes do not start");
        }
        sleep(Duration::from_secs(3)).await;
        spawn_local(self.clone().watch_stores());
        let mut clients: Vec<_> =
            (0..self.plan.active_users).map(|it| spawn_local(users::live(self.clone(), it))).collect();
        clients.extend(self.plan.has(Habit::Intrude).then(|| spawn_local(users::intrude(self.clone()))));
        clients.extend(self.plan.has(Habit::Erase).then(|| spawn_local(faults::erase(self.clone()))));
        clients.extend(self.plan.faults.contains(&Fault::SlowStore).then(|| spawn_local(faults::strain(self.clone()))));
        let files = (0..3).filter(|_| self.plan.has(Habit::Attach));
        let files: Vec<_> = files.map(|_| spawn_local(attachments::exchange(self.clone()))).collect();
        try_join_all((0..self.plan.concurrent_faults).map(|_| faults::cause(self.clone()))).await?;
        join_all(clients).await;

        trace::note(About::Cluster, "the faults are over");
        self.recover().await;
        self.await_silence("while mail waits").await;

        trace::note(About::Cluster, "all users empty their mailboxes");
        join_all((0..self.plan.users).map(async |user| {
            if timeout(DUTY_TIME, users::empty_mailbox(&self, user)).await.is_err() {
                self.fail([About::User(user)], format_args!("a backlog is never complete (u{user})"));
            }
        }))
        .await;
        if timeout(DUTY_TIME, join_all(files)).await.is_err() {
            self.fail(self.all_users(), "a request about an attachment never ends");
        }
        self.await_empty_stores().await;
        self.await_silence("without mail").await;
        Ok(())
    }

    /// The operator dismisses the losses, and the relay deletes what it could not while the faults lasted.
    async fn recover(&self) {
        sleep(if self.history.borrow().last_loss.is_some() { RECOVERY } else { RECOVERY / 4 }).await;
        for node in &self.nodes {
            self.dismiss(node).await;
        }
        if !within(DUTY_TIME, || self.undeleted_message().is_none()).await
            && let Some(number) = self.undeleted_message()
        {
            self.fail_message(number, "a message stays after its acknowledgment or purge");
        }
    }

    async fn await_empty_stores(&self) {
        // The chunks of an attachment whose list of recipients is lost look like an upload, which has a day to finish.
        let may_keep_chunks = self.history.borrow().last_loss.is_some();
        let with_chunks = || self.nodes.iter().find(|node| !may_keep_chunks && stores::usage(node).blobs > 0);
        within(DUTY_TIME, || self.stored_messages().next().is_none() && with_chunks().is_none()).await;
        if let Some((number, node)) = self.stored_messages().next() {
            self.fail_message(number, format_args!("a store is not empty in the end ({})", node.name()));
        } else if let Some(node) = with_chunks() {
            let parts = Vec::from_iter(self.attachments_on(node).into_iter().map(|(_, parts)| parts)).join("; ");
            self.fail(self.all_users(), format_args!("a part of an attachment stays ({}: {parts})", node.name()));
        }
    }

    /// Waits until no node sends anything to a neighbour, and regions tell each other only how full they are.
    async fn await_silence(&self, when: &str) {
        // Sweeps ask other nodes, and these runs have one every few seconds.
        if self.plan.has(Habit::Attach) {
            return sleep(SILENCE).await;
        }
        // On each link, both sides ping three times within their timeout, answer the pings, and report.
        let reports = 23 * self.nodes.len() as u64 * (self.plan.regions as u64 - 1);
        let deadline = trace::now() + DUTY_TIME;
        loop {
            let before = self.frames();
            sleep(SILENCE).await;
            let [in_clusters, between] = [0, 1].map(|kind| self.frames()[kind] - before[kind]);
            trace::note(
                About::Cluster,
                format_args!("{in_clusters} frames within clusters, and {between} between them"),
            );
            if in_clusters == 0 && between <= reports {
                return;
            } else if trace::now() > deadline {
                return self.fail([], format_args!("the links do not fall silent {when}"));
            }
        }
    }

    /// How many frames all nodes have sent within their clusters, and to others.
    fn frames(&self) -> [u64; 2] {
        self.nodes.iter().filter_map(|node| node.process()).fold([0, 0], |[within, between], process| {
            [within + process.metrics.cluster.frames_sent.get(), between + process.metrics.federation.frames_sent.get()]
        })
    }

    fn all_users(&self) -> Vec<About> {
        (0..self.plan.users).map(About::User).collect()
    }
}
