//! Measures the CPU time of processes, and how often their threads are woken.
//!
//! `/proc/PID/stat` counts in ticks of 10 ms, which is too coarse for a short round with one client. So the total comes
//! from the scheduler, which counts nanoseconds for each thread. The ticks are used to split that total into user and
//! system time.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;

use anyhow::{Context, ensure};
use rustix::param::clock_ticks_per_second;

/// CPU time in seconds.
#[derive(Clone, Copy)]
pub struct CpuTime {
    pub total: f64,
    pub user: f64,
    /// How often threads have gone to sleep, and so had to be woken.
    pub wake_ups: u64,
}

/// The counters of some processes at one moment.
#[derive(Default)]
pub struct Reading {
    threads: HashMap<OsString, Thread>,
    user_ticks: u64,
    system_ticks: u64,
    processes: u64,
}

#[derive(Clone, Copy, Default)]
struct Thread {
    nanoseconds: u64,
    sleeps: u64,
}

impl Reading {
    pub fn of(pids: impl IntoIterator<Item = u32>) -> anyhow::Result<Self> {
        let mut reading = Self::default();
        for pid in pids {
            reading.add(pid).with_context(|| format!("cannot read the CPU time of process {pid}"))?;
        }
        ensure!(!reading.threads.is_empty(), "this kernel has no /proc/PID/schedstat");
        Ok(reading)
    }

    fn add(&mut self, pid: u32) -> anyhow::Result<()> {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = thread?;
            // The thread may have ended since it was listed.
            let read = |name| fs::read_to_string(thread.path().join(name));
            let (Ok(schedstat), Ok(status)) = (read("schedstat"), read("status")) else { continue };
            let (_, switches) = status.split_once("\nvoluntary_ctxt_switches:").context("its switches are missing")?;
            let counters = Thread { nanoseconds: field(&schedstat, 0)?, sleeps: field(switches, 0)? };
            self.threads.insert(thread.file_name(), counters);
        }
        // The name of the process may contain spaces. `utime` and `stime` are the 12th and 13th fields after it.
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let (_, after_name) = stat.rsplit_once(')').context("its name is missing")?;
        self.user_ticks += field(after_name, 11)?;
        self.system_ticks += field(after_name, 12)?;
        self.processes += 1;
        Ok(())
    }

    pub fn since(&self, earlier: &Self) -> CpuTime {
        let (mut nanoseconds, mut wake_ups) = (0, 0);
        for (thread, now) in &self.threads {
            let before = earlier.threads.get(thread).copied().unwrap_or_default();
            nanoseconds += now.nanoseconds.saturating_sub(before.nanoseconds);
            wake_ups += now.sleeps.saturating_sub(before.sleeps);
        }
        let user_ticks = self.user_ticks - earlier.user_ticks;
        let ticks = user_ticks + self.system_ticks - earlier.system_ticks;
        // The scheduler's counters miss threads that have ended, so the ticks serve as a lower bound. Rounding can add
        // up to two ticks for each process.
        let at_least = ticks.saturating_sub(2 * self.processes) as f64 / clock_ticks_per_second() as f64;
        let total = at_least.max(nanoseconds as f64 / 1e9);
        CpuTime { total, user: total * user_ticks as f64 / ticks.max(1) as f64, wake_ups }
    }
}

fn field(text: &str, index: usize) -> anyhow::Result<u64> {
    Ok(text.split_whitespace().nth(index).context("a field is missing")?.parse()?)
}
