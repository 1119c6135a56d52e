//! A node in a process of its own, as operators run it.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};

use super::backends::Store;
use super::cluster::SECRET;
use super::launch::Running;
use super::release::CURRENT;
use super::{DEFAULTS, LONG_TIMEOUT, as_settings, free_address, in_time, within};

/// Makes a process its own seed, so that others can join it. A process with seeds has [`SECRET`], unless its settings
/// have another cluster secret.
pub const OWN_SEED: (&str, &str) = ("RELAY_CLUSTER_SEEDS", "its own address");

/// A running process; killed when dropped.
pub struct Process {
    /// Where clients reach it.
    pub public: SocketAddr,
    /// Where other nodes gossip with it.
    pub gossip: SocketAddr,
    running: Running,
    lines: Lines<BufReader<ChildStdout>>,
    log: Option<Lines<BufReader<ChildStderr>>>,
}

impl Process {
    /// Starts the binary with `settings` as its environment and waits until it serves.
    pub async fn start(settings: &[(&str, &str)]) -> Self {
        Self::launch(Command::new(CURRENT), settings, Stdio::inherit()).await
    }

    /// The same with another binary, such as that of a released version.
    pub async fn start_binary(binary: &str, settings: &[(&str, &str)]) -> Self {
        Self::launch(Command::new(binary), settings, Stdio::inherit()).await
    }

    /// The same as [`Process::start`]. [`Process::log_line`] reads its log.
    pub async fn start_with_log(settings: &[(&str, &str)]) -> Self {
        Self::launch(Command::new(CURRENT), settings, Stdio::piped()).await
    }

    /// The same with a limit of open files.
    pub async fn start_with_files(files: u32, settings: &[(&str, &str)]) -> Self {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "ulimit -n \"$0\" && exec \"$1\"", &files.to_string(), CURRENT]);
        Self::launch(shell, settings, Stdio::piped()).await
    }

    /// The same as [`Process::start`], but the process has this file for `/etc/hosts`. That needs root.
    pub async fn start_with_hosts(hosts: &Path, settings: &[(&str, &str)]) -> Self {
        let mut shell = Command::new("unshare");
        shell
            .args(["--mount", "/bin/sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$1\""])
            .arg(hosts)
            .arg(CURRENT);
        Self::launch(shell, settings, Stdio::inherit()).await
    }

    /// Starts the binary, and kills it after this time, whether it is ready or not.
    pub async fn start_and_kill(settings: &[(&str, &str)], after: Duration) {
        let mut process = Self::spawn(Command::new(CURRENT), settings, Stdio::inherit());
        tokio::time::sleep(after).await;
        process.sigkill();
        process.ended().await;
    }

    /// Starts the binary, and does not wait until it serves. Only its settings have its address. [`Process::log_line`]
    /// reads its log.
    pub fn launch_with_log(settings: &[(&str, &str)]) -> Self {
        Self::spawn(Command::new(CURRENT), settings, Stdio::piped())
    }

    /// The same with any command that runs the binary, and any place for its log.
    pub fn spawn(mut command: Command, settings: &[(&str, &str)], log: Stdio) -> Self {
        let (gossip, store) = (free_address(), Store::new(settings));
        let own = [("RELAY_LOG_LEVEL", "error"), ("RELAY_GOSSIP_ADDR", &gossip.to_string())];
        let mut settings = [DEFAULTS, &own, settings, &as_settings(&store.settings)].concat();
        settings.iter_mut().filter(|setting| **setting == OWN_SEED).for_each(|setting| setting.1 = own[1].1);
        if lacks_secret(&settings) {
            settings.push(SECRET);
        }
        command.env_clear().stdout(Stdio::piped()).stderr(log);
        let mut running = Running::node(command.as_std_mut(), &settings, store.folder).unwrap();
        let lines = BufReader::new(ChildStdout::from_std(running.child.stdout.take().unwrap()).unwrap()).lines();
        let log = running.child.stderr.take().map(|log| BufReader::new(ChildStderr::from_std(log).unwrap()).lines());
        Self { public: ([127, 0, 0, 1], 0).into(), gossip, running, lines, log }
    }

    async fn launch(command: Command, settings: &[(&str, &str)], log: Stdio) -> Self {
        let mut process = Self::spawn(command, settings, log);
        process.public = within(LONG_TIMEOUT, "the process prints its address", async {
            while let Some(line) = process.lines.next_line().await.unwrap() {
                if let Some(address) = line.strip_prefix("DCP Relay running on ") {
                    return address.parse().unwrap();
                }
            }
            panic!("the process ended before it served");
        })
        .await;
        process
    }

    /// The next line on its standard output; `None` when it has ended.
    pub async fn line(&mut self) -> Option<String> {
        in_time("the process prints a line", self.lines.next_line()).await.unwrap()
    }

    /// The next line of its log; `None` when it has ended.
    pub async fn log_line(&mut self) -> Option<String> {
        in_time("the process logs a line", self.log.as_mut().unwrap().next_line()).await.unwrap()
    }

    /// Reads the log up to a line that has this text, and returns that line.
    pub async fn logged(&mut self, text: &str) -> String {
        while let Some(line) = self.log_line().await {
            if line.contains(text) {
                return line;
            }
        }
        panic!("the log has ended without {text:?}")
    }

    /// Starts a drain.
    pub fn sigterm(&self) {
        self.running.signal(Signal::TERM).unwrap();
    }

    /// Has it read its settings again.
    pub fn sighup(&self) {
        self.running.signal(Signal::HUP).unwrap();
    }

    /// Kills it.
    pub fn sigkill(&self) {
        self.running.signal(Signal::KILL).unwrap();
    }

    /// Pauses it, and waits until all its threads stand still. Until then they may answer what is sent to them.
    pub fn sigstop(&self) {
        self.running.signal(Signal::STOP).unwrap();
        let pid = Pid::from_child(&self.running.child);
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
    }

    /// Resumes it.
    pub fn sigcont(&self) {
        self.running.signal(Signal::CONT).unwrap();
    }

    /// Waits until it has ended.
    pub async fn ended(&mut self) -> ExitStatus {
        within(LONG_TIMEOUT, "the process ends", self.running.ended()).await.unwrap()
    }

    /// What the kernel says of it in `/proc/PID/status`.
    pub fn kernel_status(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/status", self.running.id())).unwrap()
    }
}

/// Whether these settings have seeds and no cluster secret.
pub(super) fn lacks_secret(settings: &[(&str, &str)]) -> bool {
    let has = |start: &str| settings.iter().any(|(name, value)| name.starts_with(start) && !value.is_empty());
    has(OWN_SEED.0) && !has(SECRET.0)
}

/// The process id of a child that is running.
pub fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().unwrap().cast_signed()).unwrap()
}

/// A command of the binary, without input and with an empty environment. It is killed when dropped.
pub fn waystation(arguments: &[&str]) -> Command {
    let mut command = Command::new(CURRENT);
    command.args(arguments).env_clear().stdin(Stdio::null()).kill_on_drop(true);
    command
}
