//! Metrics of the process, under the standard names of Prometheus client libraries (`process_…`). They are read at
//! each scrape, and left out if the system does not provide them. The number of tasks, which has no such name, comes
//! from the runtime.

use std::fmt;
use std::fs;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use tokio::runtime::Handle;
use tokio::time::Instant;

use waystation_platform::usage::{OPEN_FILES, Usage, boot_time};

/// Least time between two listings of the open files. It takes a tenth of a second to list 80,000, and everybody may
/// read the metrics.
const LIST_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct Process {
    /// The number of open files when they were last listed, and when that was.
    listed: Mutex<Option<(u64, Instant)>>,
    /// The runtime of the services. A scrape may run on another, that of the metrics port.
    runtime: Option<Handle>,
}

/// Adds the collector, which reads the values whenever `registry` is encoded.
pub(super) fn register(registry: &mut Registry) {
    registry.register_collector(Box::new(Process { runtime: Handle::try_current().ok(), ..Process::default() }));
}

impl Process {
    fn open_files(&self) -> Option<u64> {
        match fs::metadata(OPEN_FILES).ok()?.len() {
            // Before Linux 6.2, the size of this folder is not the number of its files. Listing it opens one more.
            0 => self.list(|| Some((fs::read_dir(OPEN_FILES).ok()?.count() as u64).saturating_sub(1))),
            open_files => Some(open_files),
        }
    }

    /// Returns the result of `list`, or that of its last call within [`LIST_INTERVAL`].
    fn list(&self, list: impl FnOnce() -> Option<u64>) -> Option<u64> {
        let mut listed = self.listed.lock();
        if listed.is_none_or(|(_, at)| at.elapsed() >= LIST_INTERVAL) {
            *listed = list().map(|open_files| (open_files, Instant::now()));
        }
        listed.map(|(open_files, _)| open_files)
    }
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut write = |name, help, metric: &dyn EncodeMetric| {
            let encoder = encoder.encode_descriptor(name, help, None, metric.metric_type())?;
            metric.encode(encoder)
        };
        if let (Some(open_files), Some(boot), Ok(now)) = (self.open_files(), boot_time(), Usage::own()) {
            write(
                "process_cpu_seconds",
                "CPU time of the process, in seconds",
                &ConstCounter::new(now.cpu.as_secs_f64()),
            )?;
            write(
                "process_start_time_seconds",
                "When the process started, in seconds since 1970",
                &ConstGauge::new(boot + now.started.as_secs_f64()),
            )?;
            write("process_virtual_memory_bytes", "Virtual memory", &gauge(now.virtual_bytes))?;
            write("process_resident_memory_bytes", "Resident memory", &gauge(now.resident_bytes))?;
            write("process_threads", "Threads", &gauge(now.threads))?;
            write("process_open_fds", "Open files, connections included", &gauge(open_files))?;
        }
        if let Some(runtime) = &self.runtime {
            let tasks = gauge(runtime.metrics().num_alive_tasks() as u64);
            write("waystation_runtime_tasks", "Asynchronous tasks that have not ended", &tasks)?;
        }
        let max_files = getrlimit(Resource::Nofile).current;
        max_files.map_or(Ok(()), |most| write("process_max_fds", "Files that may be open", &gauge(most)))
    }
}

fn gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrapes_in_a_row_list_the_open_files_once() {
        let process = Process::default();
        assert_eq!([Some(3), Some(4)].map(|open_files| process.list(|| open_files)), [Some(3); 2]);
    }

    #[test]
    fn all_metrics_of_this_process_can_be_read() {
        let now = Usage::own().unwrap();
        assert!(now.resident_bytes > 0 && now.threads > 0 && Process::default().open_files() > Some(0), "{now:?}");
        let today = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs_f64();
        let started = boot_time().unwrap() + now.started.as_secs_f64();
        assert!(started > today - 86_400.0 && started < today + 60.0, "{now:?}");
    }
}
