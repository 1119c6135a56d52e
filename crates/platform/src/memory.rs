//! Finds out how much memory this process may use, and how much of that is left.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit that [`follow_limit`] has last read.
static LAST_LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Decides whether the memory has room for another connection of one kind. No fixed number would do, because one
/// connection takes five times as much as another, and all services share the memory.
#[derive(Debug, Clone, Copy)]
pub struct Headroom {
    /// The memory of the node.
    pub total_bytes: usize,
    /// So many connections are always admitted, so that no service can lock out another.
    pub assured: usize,
    /// What is kept free for each connection, mostly for the kernel's part of it.
    pub reserve_bytes: usize,
}

impl Headroom {
    /// Whether a connection may join those that are `open`.
    #[must_use]
    pub fn admits(&self, open: usize) -> bool {
        open < self.assured || open < spare(self.total_bytes) / self.reserve_bytes
    }
}

/// Returns by how many bytes this process may grow if it has `total_bytes`. The last eighth is kept for the program's
/// code and for bursts. On a system without `/proc`, the process counts as empty.
#[must_use]
pub fn spare(total_bytes: usize) -> usize {
    (total_bytes.min(LAST_LIMIT.load(Ordering::Relaxed)) / 8 * 7).saturating_sub(used().unwrap_or(0))
}

/// Returns the resident memory without that of files, which the kernel can take back.
fn used() -> Option<usize> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages = |field| statm.split(' ').nth(field)?.parse::<usize>().ok();
    Some(pages(1)?.saturating_sub(pages(2)?) * rustix::param::page_size())
}

/// Reads the [`limit`] again, and has [`spare`] keep to it from now on.
pub fn follow_limit() -> Option<usize> {
    limit()?.try_into().ok().inspect(|bytes| LAST_LIMIT.store(*bytes, Ordering::Relaxed))
}

/// Returns the lowest of the machine's memory and the limits of the process's cgroup and its ancestors, in bytes.
/// Returns `None` on a system without `/proc`.
#[must_use]
pub fn limit() -> Option<u64> {
    limit_by(|path| fs::read_to_string(path).ok())
}

fn limit_by(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::from_iter(read("/proc/meminfo".as_ref()).as_deref().and_then(total_memory));
    for line in read("/proc/self/cgroup".as_ref()).unwrap_or_default().lines() {
        let Some((controllers, group)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(':')) else {
            continue;
        };
        let (mount, files) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..]),
            "memory" => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes", "memory.stat"][..]),
            _ => continue,
        };
        // Check all ancestors, also because a container may see its own cgroup at the root whatever the path says.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let texts = files.iter().filter_map(|file| read(&Path::new(mount).join(group).join(file)));
            limits.extend(texts.filter_map(|text| limit_in(&text)));
        }
    }
    limits.into_iter().min()
}

/// Reads a file that has only a limit, or `memory.stat`. That one includes the limits of ancestors which a container
/// cannot see, such as its task in Fargate or ECS.
fn limit_in(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.trim_start_matches("hierarchical_memory_limit").trim().parse().ok())
}

fn total_memory(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let system = [("/proc/meminfo", "MemTotal:    4 kB\nMemFree: 1 kB\n"), ("/proc/self/cgroup", groups)];
        limit_by(|path| {
            system.iter().chain(files).find(|(name, _)| Path::new(name) == path).map(|file| file.1.to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_counts_in_both_versions_of_control_groups() {
        assert_eq!(limit_with("0::/\n", &[("/sys/fs/cgroup/memory.max", "max\n")]), Some(4096));
        assert_eq!(limit_with("0::/\n", &[("/sys/fs/cgroup/memory.max", "300\n")]), Some(300));
        let slice = [("/sys/fs/cgroup/a/b/memory.max", "300\n"), ("/sys/fs/cgroup/a/memory.high", "200\n")];
        assert_eq!(limit_with("0::/a/b\n", &slice), Some(200));
        let docker = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "100\n")];
        assert_eq!(limit_with("5:cpu:/\n4:memory:/docker/id\n0::/\n", &docker), Some(100));
        assert_eq!(limit_by(|_| None), None);
    }

    #[test]
    fn the_limit_of_a_task_counts_for_its_containers() {
        let stat = "rss 1\nhierarchical_memory_limit 200\nhierarchical_memsw_limit 400\n";
        let first =
            [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9000\n"), ("/sys/fs/cgroup/memory/memory.stat", stat)];
        assert_eq!(limit_with("4:memory:/ecs/task/relay\n", &first), Some(200));
        let second = [("/sys/fs/cgroup/task/relay/memory.max", "max\n"), ("/sys/fs/cgroup/task/memory.max", "200\n")];
        assert_eq!(limit_with("0::/task/relay\n", &second), Some(200));
    }
}
