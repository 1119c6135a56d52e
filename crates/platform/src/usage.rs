//! Reads the resource usage of a process from `/proc`, for the metrics of a node and for the load generator. macOS has
//! no `/proc`, so every read fails there, and callers report the values as unknown.

use std::time::Duration;
use std::{fs, io};

/// The folder with an entry for each file that this process has open.
pub const OPEN_FILES: &str = "/proc/self/fd";

/// A snapshot of a process's resource usage, from `/proc/PID/stat`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// User and system time of all its threads, in steps of 10 ms.
    pub cpu: Duration,
    /// The time from the start of the machine to that of the process.
    pub started: Duration,
    /// Virtual memory.
    pub virtual_bytes: u64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// The number of threads.
    pub threads: u64,
}

impl Usage {
    /// Reads the usage of this process.
    ///
    /// # Errors
    /// The system has no `/proc`.
    pub fn own() -> io::Result<Self> {
        Self::read("/proc/self/stat")
    }

    /// Returns the file with the usage of process `pid`.
    #[must_use]
    pub fn path_of(pid: u32) -> String {
        format!("/proc/{pid}/stat")
    }

    /// Reads a file such as `/proc/self/stat`.
    ///
    /// # Errors
    /// The process has ended, or the file is not as Linux writes it.
    pub fn read(path: &str) -> io::Result<Self> {
        let tick = Duration::from_secs(1).div_f64(rustix::param::clock_ticks_per_second() as f64);
        let page = rustix::param::page_size() as u64;
        Self::parse(&fs::read_to_string(path)?, tick, page).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Parses a `stat` file, whose fields are numbered as in proc(5). Counting starts at the third field, after the
    /// last `)`, because the second field is the process name and may itself contain spaces and parentheses.
    fn parse(stat: &str, tick: Duration, page: u64) -> Option<Self> {
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            cpu: tick.mul_f64((field(14)? + field(15)?) as f64),
            started: tick.mul_f64(field(22)? as f64),
            virtual_bytes: field(23)?,
            resident_bytes: field(24)?.saturating_mul(page),
            threads: field(20)?,
        })
    }
}

/// Returns when the machine started, in seconds since 1970.
pub fn boot_time() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_process_may_look_like_fields() {
        let mut fields = vec!["0".to_owned(); 50];
        for (number, value) in [(14, 150), (15, 50), (20, 9), (22, 300), (23, 4096), (24, 2)] {
            fields[number - 3] = value.to_string();
        }
        let parse = |stat: &str| Usage::parse(stat, Duration::from_millis(10), 4096);
        let expected = Usage {
            cpu: Duration::from_secs(2),
            started: Duration::from_secs(3),
            virtual_bytes: 4096,
            resident_bytes: 8192,
            threads: 9,
        };
        assert_eq!(parse(&format!("7 (a) b 1) {}", fields.join(" "))), Some(expected));
        assert_eq!((parse("7 (a"), parse("7 (a) S 1")), (None, None));
    }
}
