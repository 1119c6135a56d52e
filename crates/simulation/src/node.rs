//! A node of the simulation: its disk, its settings, and the process that runs the real relay on them.

use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::bail;
use futures::StreamExt;
use tokio::io::AsyncReadExt;
use tokio::runtime::Handle;
use tokio_util::either::Either;
use turmoil::net::TcpStream;
use waystation::admin::Dismissals;
use waystation::config::Config;
use waystation::domain::address::AddressKey;
use waystation::edge::Edge;
use waystation::edge::socket::Socket;
use waystation::mailbox::MailboxService;
use waystation::node::SimulatedDisk;
use waystation::observe::metrics::Metrics;
use waystation::runtime::drain_state::DrainState;
use waystation::runtime::outbox::Outbox;
use waystation_store::Opening;
use waystation_store::backup::FirstStart;
use waystation_store::volume::{MountedVolume, Volume};

use crate::machine::{self, Machine};
use crate::plan::{Habit, Plan};

/// Where clients connect. They send one byte that stands for their address, and then speak as libp2p peers do.
pub const CLIENT_PORT: u16 = 8080;

/// How often regions tell each other how full they are.
pub const CAPACITY_INTERVAL: Duration = Duration::from_secs(10);

const SECRET: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

/// A store with the data directory beside it.
pub struct Disk {
    pub volume: Arc<Volume>,
    folder: PathBuf,
    opening: Opening,
    first_start: FirstStart,
}

impl Disk {
    pub fn empty() -> anyhow::Result<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        // The working directory is a temporary one.
        let folder = std::path::absolute(format!("disk{}", COUNT.fetch_add(1, Ordering::Relaxed)))?;
        std::fs::create_dir(&folder)?;
        Ok(Self { volume: Arc::default(), folder, opening: Opening::Created, first_start: FirstStart::NoList })
    }

    pub fn restored(backup: Volume) -> anyhow::Result<Self> {
        Ok(Self {
            volume: backup.into(),
            opening: Opening::Continued,
            first_start: FirstStart::Whole,
            ..Self::empty()?
        })
    }

    pub fn is_backup(&self) -> bool {
        self.first_start == FirstStart::Whole
    }
}

/// The parts of a node that serves, for the operator.
#[derive(Clone)]
pub struct Process {
    /// Calls of the other fields must run here, because they read this machine's clocks.
    pub runtime: Handle,
    pub mailbox: MailboxService,
    pub metrics: Arc<Metrics>,
    pub drain: DrainState,
    pub dismissals: Option<Arc<dyn Dismissals>>,
}

pub struct Node {
    pub number: usize,
    pub machine: &'static Machine,
    pub region: usize,
    pub store_bytes: u64,
    pub is_in_memory: bool,
    pub disk: RefCell<Disk>,
    /// `Some` from the moment at which the node is ready until it has stopped.
    pub process: RefCell<Option<Process>>,
    /// Whether a fault is using the node.
    pub is_taken: Cell<bool>,
    settings: Vec<(&'static str, String)>,
}

impl Node {
    pub fn new(plan: &Plan, machines: &'static [Machine], number: usize) -> anyhow::Result<Self> {
        let own = &plan.nodes[number];
        Ok(Self {
            number,
            machine: &machines[number],
            region: own.region,
            store_bytes: own.store_bytes,
            is_in_memory: own.is_in_memory,
            disk: Disk::empty()?.into(),
            process: RefCell::default(),
            is_taken: Cell::default(),
            settings: settings(plan, machines, number),
        })
    }

    pub fn name(&self) -> &'static str {
        &self.machine.name
    }

    pub fn process(&self) -> Option<Process> {
        self.process.borrow().clone()
    }

    pub fn volume(&self) -> Arc<Volume> {
        self.disk.borrow().volume.clone()
    }

    /// Runs the relay until it has left service. It is an error if the node stops by itself.
    pub async fn run(self: Rc<Self>) -> anyhow::Result<()> {
        self.machine.state.lock().runtime = Some(Handle::current().id());
        let node = waystation::node::Node::start_on(&self.config()?, Some(self.mount())).await?;
        let mut clients = machine::listen(CLIENT_PORT);
        self.process.replace(Some(Process {
            runtime: Handle::current(),
            mailbox: node.mailbox.clone(),
            metrics: node.metrics.clone(),
            drain: node.drain.clone(),
            dismissals: node.dismissals.get().cloned(),
        }));
        loop {
            tokio::select! {
                Some(tcp) = clients.next() => if !node.mailbox.is_draining() {
                    node.edge.supervisor.spawn_quiet(serve(node.edge.clone(), node.mailbox.clone(), tcp));
                },
                reason = node.failed() => bail!("{reason}"),
                () = node.has_left() => break,
            }
        }
        node.stop().await;
        self.forget_process();
        Ok(())
    }

    pub fn forget_process(&self) {
        self.process.take();
        self.machine.state.lock().takes_callers = false;
    }

    fn config(&self) -> anyhow::Result<Config> {
        let data_dir = self.disk.borrow().folder.display().to_string();
        let settings = self.settings.iter().map(|(name, value)| (*name, value.as_str()));
        Ok(Config::from_pairs(settings.chain([("RELAY_DATA_DIR", data_dir.as_str())]))?)
    }

    fn mount(&self) -> SimulatedDisk {
        let mut disk = self.disk.borrow_mut();
        disk.volume = if self.is_in_memory { Arc::default() } else { disk.volume.copy().into() };
        let machine = self.machine;
        let store = Arc::new(MountedVolume::new(disk.volume.clone(), move |access| machine.delay(access)));
        SimulatedDisk {
            records: store.clone(),
            mailboxes: store,
            opening: std::mem::replace(&mut disk.opening, Opening::Continued),
            first_start: std::mem::replace(&mut disk.first_start, FirstStart::NoList),
        }
    }
}

async fn serve(edge: Edge, mailbox: MailboxService, mut tcp: TcpStream) {
    let Ok(client) = tcp.read_u8().await else { return };
    let address = Ipv4Addr::new(203, 0, 113, client).into();
    let outbox = Outbox::with_account(edge.settings.send_queue_bytes, edge.budget.account(AddressKey::from(address)));
    let protocol = Box::new(mailbox.protocol(address, None, outbox.clone()));
    Socket::new(edge, address, Either::Right(Box::new(tcp)), Vec::new(), outbox, protocol, Box::new(())).await;
}

fn settings(plan: &Plan, machines: &[Machine], number: usize) -> Vec<(&'static str, String)> {
    let own = &plan.nodes[number];
    // A node would take a seed with its own port for itself, if the real machine had that address.
    let gossip = |at: usize| SocketAddr::new(machines[at].ip, 7000 + at as u16).to_string();
    let neighbours = (0..machines.len()).filter(|at| plan.nodes[*at].region == own.region);
    let mut settings = vec![
        ("RELAY_SERVICES", "mailbox".to_owned()),
        ("RELAY_NODE_ID", own.name.clone()),
        ("RELAY_CLUSTER_ID", format!("region{}", own.region)),
        ("RELAY_CLUSTER_SECRET", SECRET.to_owned()),
        ("RELAY_CLUSTER_SEEDS", neighbours.map(gossip).collect::<Vec<_>>().join(",")),
        ("RELAY_GOSSIP_ADDR", gossip(number)),
        ("RELAY_ADVERTISE_HOST", machines[number].ip.to_string()),
        ("RELAY_MAX_STORAGE_BYTES", own.store_bytes.to_string()),
        // The default would depend on the real machine.
        ("RELAY_MEMORY_BYTES", "1GiB".to_owned()),
        ("RELAY_RATE_LIMIT", "60000".to_owned()),
        ("RELAY_FEDERATION_CAPACITY_INTERVAL", CAPACITY_INTERVAL.as_secs().to_string()),
    ];
    // The node opens these ports on the real machine, where nobody calls.
    let ports = ["RELAY_LISTEN_ADDR", "RELAY_ADMIN_ADDR", "RELAY_GRPC_ADDR", "RELAY_FEDERATION_ADDR"];
    settings.extend(ports.map(|name| (name, "127.0.0.1:0".to_owned())));
    settings.extend(plan.mailbox_bytes.map(|bytes| ("RELAY_MAX_STORAGE_PER_USER", bytes.to_string())));
    settings.extend(own.is_in_memory.then(|| ("RELAY_STORAGE_BACKEND", "memory".to_owned())));
    // What a failure has left of an attachment goes with the next sweep, which would be an hour away.
    settings.extend(plan.has(Habit::Attach).then(|| ("RELAY_CLEANUP_INTERVAL", "20".to_owned())));
    if plan.regions > 1 {
        let others = (0..plan.regions).filter(|region| *region != own.region);
        let urls: Vec<_> = others.map(|region| format!("https://{}:7402", machine::balancer(region))).collect();
        settings.extend([
            ("RELAY_FEDERATION_ENABLED", "true".to_owned()),
            ("RELAY_FEDERATION_SECRET", SECRET.chars().rev().collect()),
            ("RELAY_FEDERATION_PEERS", urls.join(",")),
        ]);
    }
    settings
}
