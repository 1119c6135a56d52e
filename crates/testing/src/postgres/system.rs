//! Programs, processes and ports for the servers of tests.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// The roots below which Debian's packages are: installed, or unpacked by `scripts/tools/postgres.sh`.
const ROOTS: [&str; 2] = ["/", "/usr/local/lib/waystation-postgres"];

/// The oldest version of PostgreSQL that the relay supports.
const OLDEST: u32 = 15;

/// Only a test that fails waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the path of a program of PostgreSQL: from the server's folder on PATH, or else Debian's newest.
pub fn program(name: &str) -> PathBuf {
    static FOLDER: OnceLock<Option<PathBuf>> = OnceLock::new();
    let folder = FOLDER.get_or_init(|| {
        let versions = ROOTS.iter().filter_map(|root| Path::new(root).join("usr/lib/postgresql").read_dir().ok());
        let numbered =
            |entry: fs::DirEntry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path().join("bin")));
        let debian = versions.flatten().flatten().filter_map(numbered);
        let newest = debian.filter(|(version, bin): &(u32, _)| *version >= OLDEST && bin.join("initdb").exists()).max();
        // A link on PATH may lead to the folder that has the other programs too.
        let on_path = on_path("initdb").and_then(|initdb| Some(initdb.canonicalize().ok()?.parent()?.to_owned()));
        on_path.or(newest.map(|(_, bin)| bin))
    });
    let Some(folder) = folder else {
        panic!("PostgreSQL {OLDEST} or later is missing: run scripts/tools/postgres.sh, or put its initdb on PATH")
    };
    folder.join(name)
}

/// Returns the path of PgBouncer.
pub fn pgbouncer() -> PathBuf {
    let debian = || ROOTS.iter().map(|root| Path::new(root).join("usr/sbin/pgbouncer")).find(|path| path.exists());
    let found = on_path("pgbouncer").or_else(debian);
    found.expect("PgBouncer is missing: run scripts/tools/postgres.sh, or put pgbouncer on PATH")
}

fn on_path(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|folder| folder.join(name)).find(|path| path.is_file())
}

/// Runs a command that must succeed, and returns its output without the last line break.
pub fn output(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// Waits until `condition` holds, which `what` describes.
pub fn wait_until(mut condition: impl FnMut() -> bool, what: impl Fn() -> String) {
    let (start, mut interval) = (Instant::now(), Duration::from_millis(2));
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {}", what());
        std::thread::sleep(interval);
        interval = (interval * 2).min(Duration::from_millis(50));
    }
}

/// Sends a signal to a process, which may have ended.
pub fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).ok();
}

/// Pauses a process, and waits until it has stopped running.
pub fn pause(pid: u32) {
    signal(pid, Signal::STOP);
    wait_until(|| !matches!(status(pid), Some(('R' | 'S' | 'D', _))), || format!("process {pid} pauses"));
}

/// Pauses a process, so that it gets no more children, and then its children. Returns them all.
pub fn freeze(parent: u32) -> Vec<u32> {
    pause(parent);
    let mut processes = children(parent);
    processes.iter().for_each(|pid| signal(*pid, Signal::STOP));
    processes.iter().for_each(|pid| pause(*pid));
    processes.push(parent);
    processes
}

pub fn children(parent: u32) -> Vec<u32> {
    let all = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    all.filter(|pid| status(*pid).is_some_and(|(_, its_parent)| its_parent == parent)).collect()
}

/// Whether a process has ended. An orphan may stay a zombie in a container without an init.
pub fn has_ended(pid: u32) -> bool {
    matches!(status(pid), None | Some(('Z' | 'X', _)))
}

/// The state of a process and its parent; see proc_pid_stat(5).
fn status(pid: u32) -> Option<(char, u32)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}

/// A port of loopback that no other test takes while this value lives.
pub struct Port {
    pub number: u16,
    /// Tests of all processes mark the ports that they have taken at this address.
    _mark: UdpSocket,
}

impl Port {
    /// Takes a port above those of nodes, and below those that the system assigns by itself.
    pub fn free() -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let take = |_| {
            let offset =
                (std::process::id() as u16).wrapping_mul(64).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
            let number = 30_000 + offset % 2_700;
            let mark = UdpSocket::bind((Ipv4Addr::new(127, 255, 0, 1), number)).ok()?;
            TcpListener::bind((Ipv4Addr::LOCALHOST, number)).is_ok().then_some(Self { number, _mark: mark })
        };
        (0..2_700).find_map(take).expect("no port from 30000 to 32699 is free")
    }
}
