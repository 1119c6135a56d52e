//! Counts the system calls and timers of processes with `perf stat`, which needs the kernel's tracepoints and root.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// The columns of the report, and the tracepoints that each one adds up.
const KINDS: [(&str, &[&str]); 7] = [
    ("system calls", &["raw_syscalls:sys_enter"]),
    ("reads", &["syscalls:sys_enter_read", "syscalls:sys_enter_recvfrom"]),
    (
        "writes",
        &[
            "syscalls:sys_enter_write",
            "syscalls:sys_enter_writev",
            "syscalls:sys_enter_sendto",
            "syscalls:sys_enter_pwrite64",
        ],
    ),
    ("polls", &["syscalls:sys_enter_epoll_*wait"]),
    ("futexes", &["syscalls:sys_enter_futex"]),
    ("syncs", &["syscalls:sys_enter_fsync", "syscalls:sys_enter_fdatasync"]),
    ("timers", &["timer:hrtimer_start"]),
];

/// A running `perf stat`.
pub struct Calls(Child);

impl Calls {
    /// Starts `perf` on these processes, and returns once it is counting.
    pub fn start(pids: impl IntoIterator<Item = u32>) -> anyhow::Result<Self> {
        let pids: Vec<_> = pids.into_iter().map(|pid| pid.to_string()).collect();
        let events = KINDS.map(|(_, events)| events.join(",")).join(",");
        let mut perf = Command::new("perf");
        perf.args(["stat", "-x,", "--delay=-1", "--control=fd:0,1", "--pid", &pids.join(","), "--event", &events]);
        let piped = perf.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut perf = piped.spawn().context("cannot start perf")?;
        let (commands, replies) = perf.stdin.as_mut().zip(perf.stdout.as_mut()).context("perf has no pipes")?;
        let is_counting = commands.write_all(b"enable\n").is_ok() && BufReader::new(replies).skip_until(b'\n')? > 0;
        ensure!(is_counting, "perf has failed: {}", String::from_utf8_lossy(&perf.wait_with_output()?.stderr));
        Ok(Self(perf))
    }

    /// Stops `perf`, and formats each count divided by the number of `operations`.
    pub fn finish(self, operations: f64) -> anyhow::Result<String> {
        kill_process(Pid::from_child(&self.0), Signal::INT)?;
        let report = String::from_utf8(self.0.wait_with_output()?.stderr)?;
        let counts = || {
            report.lines().filter_map(|line| {
                let mut fields = line.split(',');
                fields.next()?.parse::<f64>().ok().zip(fields.nth(1))
            })
        };
        let kinds = KINDS.map(|(name, events)| {
            let is_of_kind = |event: &str| events.iter().any(|pattern| matches(pattern, event));
            let sum: f64 = counts().filter(|(_, event)| is_of_kind(event)).map(|(count, _)| count).sum();
            format!("{:.2} {name}", sum / operations)
        });
        Ok(kinds.join(", "))
    }
}

fn matches(pattern: &str, event: &str) -> bool {
    pattern.split_once('*').map_or(pattern == event, |(start, end)| event.starts_with(start) && event.ends_with(end))
}
