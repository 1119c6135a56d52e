//! Runs a node as a process: handles its signals, and prints its addresses.

use std::convert::Infallible;
use std::ffi::c_int;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use nix::libc::{SIGALRM, SIGIO, SIGPROF, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::greeting::{self, Greeting};
use super::live_settings::LiveSettings;
use super::{Node, StartError, data_dir, doors, identity, memory, open_files, scale_down, startup_warnings};
use waystation_admin::Settings;
use waystation_config::{Config, LogFormat, Service, ServiceSet};
use waystation_observe::logs;
use waystation_observe::trace::Traces;

/// Time-out for sending the last traces.
const TRACE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time-out for printing to standard output.
const PRINT_TIMEOUT: Duration = Duration::from_secs(1);

/// Signals that the node ignores although they end a process by default. It also ignores those for real time, and
/// Rust's runtime ignores SIGPIPE. After SIGXFSZ, a write beyond the limit of file sizes (`LimitFSIZE=`) fails as on a
/// full disk. No tool has a reason to send the others.
const IGNORED: [c_int; 7] = [SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGXFSZ];

/// The other signals that end a process by default. Those that report a fault of the program, such as SIGSEGV and
/// SIGABRT, keep their effect.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
    /// Sent when the power fails, and by LXC to stop a container.
    power: Option<Signal>,
    /// Sent at the soft limit of processor time (`LimitCPU=`), and each second from then on until the hard limit kills
    /// the process. It begins a drain, and cuts none short.
    cpu_limit: Signal,
    is_draining: bool,
    /// Sent when a terminal closes, and to services so that they reload their settings.
    hangup: Signal,
    /// Whether the process runs in a terminal, so that SIGHUP means that the terminal has closed.
    is_in_terminal: bool,
}

impl Signals {
    fn listen() -> std::io::Result<Self> {
        for number in IGNORED.into_iter().chain(waystation_platform::unused_signals()) {
            // From now on the signal does not end the process, although its listener is dropped. Profilers such as Valgrind
            // keep one for themselves, and refuse it.
            drop(signal(SignalKind::from_raw(number)));
        }
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            power: waystation_platform::POWER_SIGNAL.map(SignalKind::from_raw).map(signal).transpose()?,
            cpu_limit: signal(SignalKind::from_raw(SIGXCPU))?,
            is_draining: false,
            hangup: signal(SignalKind::hangup())?,
            is_in_terminal: std::io::stdin().is_terminal(),
        })
    }

    /// Waits for the next signal that ends the node. SIGHUP to a service reloads its settings.
    async fn next(&mut self, settings: &LiveSettings) {
        let hangup = &mut self.hangup;
        let is_in_terminal = self.is_in_terminal;
        // The other signals do not wait for a reload: one of its files may be on a disk that does not answer.
        let hangups = async {
            loop {
                hangup.recv().await;
                if is_in_terminal {
                    return;
                }
                // The log has the outcome.
                drop(settings.reload().await);
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = self.quit.recv() => {}
            Some(()) = async { self.power.as_mut()?.recv().await } => {}
            _ = self.cpu_limit.recv(), if !self.is_draining => {
                tracing::warn!("reached the soft limit of processor time (ulimit -t, LimitCPU=): leaving service");
            }
            () = hangups => {}
        }
    }
}

/// Runs a node until SIGTERM, SIGINT, SIGQUIT, SIGPWR or SIGXCPU, then drains it; a second signal ends it at once. The
/// first signal also ends it at once while it opens its store and ports, because nothing is in flight then.
///
/// # Errors
/// Why the node did not start, or which task failed; [`Superseded`](waystation_cluster::view::Superseded) if another
/// process runs under its id.
pub async fn serve(mut config: Config) -> anyhow::Result<()> {
    let mut signals = Signals::listen()?;
    data_dir::open(&mut config);
    data_dir::check(&config)?;
    let node = identity::node_id(&config)?;
    let traces = Traces::start(&config.trace, &config.outbound_roots, &node)?;
    logs::init(&config.log, &traces)?;
    let _flush = logs::FlushOnDrop;
    startup_warnings::log(&config);
    open_files::adjust_limits(&mut config);
    config.cluster.node_id = Some(node);
    let outcome = run(&config, &mut signals).await;
    if let Err(error) = traces.shutdown(TRACE_TIMEOUT).await {
        tracing::warn!(%error, "the last traces were not sent");
    }
    outcome
}

async fn run(config: &Config, signals: &mut Signals) -> anyhow::Result<()> {
    let settings = LiveSettings::new(config);
    let node = tokio::select! {
        node = Node::open(&settings, None) => node.map_err(|error| explain(error, config))?,
        () = signals.next(&settings) => {
            tracing::info!("received a signal to stop before the node had started");
            return Ok(());
        }
    };
    let joining = async {
        node.join().await?;
        tracing::info!(services = %served(&node, config), "clients may use these services");
        startup_warnings::log_admission(config);
        let doors = doors::describe(&node, config);
        tracing::info!("{doors}");
        announce(&node, config.log.format).await;
        greet(&node, config, &doors).await;
        std::future::pending::<Result<Infallible, StartError>>().await
    };
    tokio::select! {
        reason = failure(&node) => {
            node.stop().await;
            return Err(reason);
        }
        Err(error) = joining => {
            node.stop().await;
            return Err(error.into());
        }
        never = memory::watch_limit(config) => match never {},
        () = node.has_left() => {}
        () = signals.next(&settings) => {}
    }
    tracing::info!("leaving service");
    signals.is_draining = true;
    let drained = drain(&node, config, signals.next(&settings)).await;
    if let Ok(false) = drained {
        tracing::warn!("received a second signal while draining: stopping at once");
        node.abort().await;
    } else {
        node.stop().await;
    }
    drained?;
    print(config.log.format, "DCP Relay stopped".to_owned()).await;
    Ok(())
}

/// Adds the names under which the operator has given the settings in the error. Callers can still downcast the result.
fn explain(error: StartError, config: &Config) -> anyhow::Error {
    let message = error.to_string();
    match config.explain(&message) {
        explained if explained == message => error.into(),
        explained => anyhow::Error::new(error).context(explained),
    }
}

/// Like [`Node::failed`], but keeps the type of the reason, on which the exit code depends.
async fn failure(node: &Node) -> anyhow::Error {
    tokio::select! {
        biased;
        superseded = node.membership.superseded() => anyhow::Error::new(superseded),
        error = node.tokens.missed(&node.membership, node.federation.as_ref()) => error.into(),
        reason = node.supervisor.failed() => anyhow::Error::msg(reason),
    }
}

/// Drains the node. Returns false if `interrupted` comes first.
///
/// # Errors
/// If a task fails meanwhile, its name and the reason. A failure stops all tasks, so the drain would never end.
async fn drain(node: &Node, config: &Config, interrupted: impl Future<Output = ()>) -> anyhow::Result<bool> {
    let leaving = async {
        scale_down::evacuate_if_removed(node, config).await;
        node.drain().await;
    };
    tokio::select! {
        // The end of all tasks can also end the drain.
        biased;
        reason = node.supervisor.failed() => anyhow::bail!("{reason}"),
        () = leaving => Ok(true),
        () = interrupted => Ok(false),
    }
}

/// The services that run. TURN may be enabled and yet be left to another program.
fn served(node: &Node, config: &Config) -> ServiceSet {
    ServiceSet::of(|service| config.services.has(service) && (service != Service::Turn || node.turn.is_some()))
}

/// Logs and prints the node's addresses. Scripts around the relays of DCP and Dusk wait for the printed lines.
async fn announce(node: &Node, format: LogFormat) {
    tracing::info!(
        node = %node.cluster.me.node, nodes = node.membership.view().members.len(), public = %node.public,
        tls = node.tls.map(tracing::field::display), gossip = %node.membership.gossip_address(), admin = %node.admin,
        "serving"
    );
    let mut lines = vec![format!("DCP Relay running on {}", node.public)];
    lines.extend(node.tls.map(|address| format!("TLS on {address}")));
    let addresses = node.p2p.iter().flat_map(|p2p| p2p.addresses.own());
    lines.extend(addresses.map(|address| format!("relay address: {address}")));
    lines.push("Press Ctrl+C to stop".to_owned());
    print(format, lines.join("\n")).await;
}

/// Tells a person at a terminal how to use the node, once the node is ready and the log of its start is written.
async fn greet(node: &Node, config: &Config, doors: &str) {
    if !std::io::stdout().is_terminal() {
        return;
    }
    node.readiness.becomes(true).await;
    // The flush gives up on a log that nobody reads, and has no result.
    drop(tokio::task::spawn_blocking(|| drop(logs::FlushOnDrop)).await);
    let program = &greeting::program();
    let greeting = Greeting { config, public: node.public, tls: node.tls, doors, program };
    print(config.log.format, greeting.text()).await;
}

/// Prints text for people. Prints nothing if logs are JSON: the text is no JSON, and the log contains the same.
async fn print(format: LogFormat, text: String) {
    if format == LogFormat::Text {
        // Standard output may be closed, and its reader may have stopped reading.
        let printing = tokio::task::spawn_blocking(move || writeln!(std::io::stdout(), "{text}").unwrap_or_default());
        drop(tokio::time::timeout(PRINT_TIMEOUT, printing).await);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::os::unix::fs::OpenOptionsExt;

    use nix::libc::{O_NONBLOCK, SIGRTMIN};
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use rustix::process::{Signal as Number, getpid, kill_process};

    use super::*;

    async fn start() -> Node {
        let ports = ["RELAY_LISTEN_ADDR", "RELAY_GRPC_ADDR", "RELAY_GOSSIP_ADDR", "RELAY_ADMIN_ADDR"];
        let others =
            [("RELAY_STORAGE_BACKEND", "memory"), ("RELAY_P2P_ENABLED", "false"), ("RELAY_TURN_ENABLED", "false")];
        let settings = ports.map(|port| (port, "127.0.0.1:0")).into_iter().chain(others);
        Node::start(&Config::from_pairs(settings).unwrap()).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_drain_ends_if_a_task_fails() {
        let node = start().await;
        node.supervisor.spawn("broken", async { Err("disk is full") });
        node.failed().await;
        let config = Config::from_pairs([]).unwrap();
        let drained =
            tokio::time::timeout(Duration::from_secs(30), drain(&node, &config, std::future::pending())).await;
        let reason = drained.expect("the drain goes on").unwrap_err().to_string();
        assert_eq!(reason, "broken: disk is full");
        node.abort().await;
    }

    #[tokio::test]
    async fn a_signal_ends_the_node_while_its_settings_file_does_not_answer() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("settings");
        mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
        let mut config = Config::from_pairs([]).unwrap();
        config.sources.file = Some(pipe.clone());
        let settings = LiveSettings::new(&config);
        // The test listens to other signals than a node, so that Ctrl+C still ends it.
        let unused = || signal(SignalKind::from_raw(SIGRTMIN())).unwrap();
        let mut signals = Signals {
            terminate: signal(SignalKind::user_defined1()).unwrap(),
            interrupt: unused(),
            quit: unused(),
            power: Some(unused()),
            cpu_limit: unused(),
            is_draining: false,
            hangup: signal(SignalKind::user_defined2()).unwrap(),
            is_in_terminal: false,
        };
        kill_process(getpid(), Number::USR2).unwrap();
        let terminate = async {
            // This fails until the reload has opened the pipe. The reload then waits until the writer is dropped.
            let open = || OpenOptions::new().write(true).custom_flags(O_NONBLOCK).open(&pipe);
            let writer = loop {
                if let Ok(writer) = open() {
                    break writer;
                }
                tokio::task::yield_now().await;
            };
            kill_process(getpid(), Number::USR1).unwrap();
            writer
        };
        let ended = async { tokio::join!(signals.next(&settings), terminate) };
        tokio::time::timeout(Duration::from_secs(30), ended).await.expect("the node goes on");
    }
}
