//! Fits a node's limits, caches and threads to the memory that is available.
//!
//! The limit of each service is what the memory holds if that service is alone and its clients are idle. What they take
//! together, and when they are busy, is checked at run time by [`Config::headroom`] and by the circuits' backlog.

use std::convert::Infallible;
use std::num::{NonZeroU32, NonZeroUsize};
use std::thread::available_parallelism;
use std::time::Duration;

use tokio::runtime::Builder;

use super::open_files;
use waystation_config::{Config, LayerKind, Origin, RedactedValue};
use waystation_platform::memory::{Headroom, follow_limit, limit};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// How often the node checks whether its limit has changed.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// The memory that is assumed if the system reports no limit.
const ASSUMED_BYTES: usize = 2 << 30;

/// The largest default budget. A large machine usually runs other programs too.
const MAX_TRANSIT_BYTES: usize = 256 << 20;

/// Returns the configuration with a value for each size that the operator has not set. With 1 GiB of memory or more,
/// the limits and caches keep their defaults.
pub fn sized(config: &Config) -> Config {
    let total = total_bytes(config);
    let mut config = config.clone();
    let Config { memory, limits, rocksdb, vault, p2p, gif, turn, shown, origins, .. } = &mut config;
    memory.total_bytes = Some(total);
    let transit = *memory.transit_bytes.get_or_insert((total / 6).min(MAX_TRANSIT_BYTES));
    let mut chosen = vec![("RELAY_MEMORY_BYTES", total), ("RELAY_TRANSIT_BYTES", transit)];
    chosen.retain(|(name, _)| !origins.contains_key(name));
    let mut gif_bytes = usize::try_from(gif.cache_bytes).unwrap_or(usize::MAX);
    let mut gossip_bytes = p2p.gossip.queue_kib.get() as usize * KIB;
    let allocations = turn.server.as_mut().map(|turn| ("RELAY_TURN_MAX_ALLOCATIONS", &mut turn.allocations, 24 * KIB));
    let divisors = [
        ("RELAY_MAX_CONNECTIONS", &mut limits.max_connections, 10 * KIB),
        ("RELAY_TRACKED_ADDRESSES", &mut limits.tracked_addresses, 10 * KIB),
        ("RELAY_P2P_MAX_CONNECTIONS", &mut p2p.max_connections, 40 * KIB),
        ("RELAY_P2P_MAX_CIRCUITS", &mut p2p.max_circuits, 24 * KIB),
        ("RELAY_ROCKSDB_CACHE_BYTES", &mut rocksdb.cache_bytes, 32),
        ("RELAY_ROCKSDB_WRITE_BUFFER_BYTES", &mut rocksdb.write_buffer_bytes, 16),
        ("RELAY_VAULT_RECORDS_BYTES", &mut vault.records_bytes, 8),
        ("RELAY_P2P_DIRECTORY_BYTES", &mut p2p.directory_bytes, 8),
        ("RELAY_P2P_REGISTRATIONS_BYTES", &mut p2p.registrations_bytes, 16),
        ("RELAY_P2P_GOSSIP_QUEUE_BYTES", &mut gossip_bytes, 16),
        ("RELAY_P2P_GIF_CACHE_BYTES", &mut gif_bytes, 64),
    ];
    for (name, value, divisor) in divisors.into_iter().chain(allocations) {
        let is_unset = origins.get(name).is_some_and(|origin| origin.layer == LayerKind::Default);
        let default = shown.get(name).and_then(|shown| shown.text.parse().ok()).unwrap_or(0);
        // A program that embeds the node may have changed the field itself. Too few open files only ever lower it.
        let is_default = *value == default || (*value < default && open_files::SETTINGS.contains(&name));
        let most = total / divisor;
        if is_unset && is_default && default > most {
            *value = most.min(*value);
            chosen.push((name, most));
        }
    }
    gif.cache_bytes = gif_bytes as u64;
    p2p.gossip.queue_kib = u32::try_from(gossip_bytes / KIB).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN);
    for (name, bytes) in chosen {
        shown.insert(name, RedactedValue { text: bytes.to_string(), hidden: false });
        origins.insert(name, Origin { layer: LayerKind::Default, name: name.to_owned() });
    }
    config
}

fn total_bytes(config: &Config) -> usize {
    config.memory.total_bytes.or_else(|| limit()?.try_into().ok()).unwrap_or(ASSUMED_BYTES)
}

/// Returns the check of memory for connections to the client ports. The assured ones fit even as long polls.
pub fn client_headroom(config: &Config) -> Option<Headroom> {
    config.headroom("RELAY_MAX_CONNECTIONS", 25, 6 * KIB)
}

/// Returns the check of memory for callers over TCP and TLS, who may all stop reading at once.
pub fn caller_headroom(config: &Config) -> Option<Headroom> {
    config.headroom("RELAY_TURN_MAX_ALLOCATIONS", 2, 32 * KIB)
}

/// Returns the number of TURN's threads. The sockets of each may hold 16 MiB.
pub fn turn_threads(config: &Config) -> NonZeroUsize {
    threads(available_parallelism().ok(), total_bytes(config) / (128 * MIB))
}

/// Returns the runtime for a node's process. Each thread has a stack, buffers, and a cache of the allocator.
pub fn runtime(config: &Config) -> Builder {
    let total = total_bytes(config);
    let mut builder = Builder::new_multi_thread();
    if !config.sources.environment.contains_key("TOKIO_WORKER_THREADS") {
        builder.worker_threads(threads(available_parallelism().ok(), total / (64 * MIB)).get());
    }
    // Look-ups at a silent name server hold dozens of these threads, and must leave some to the store.
    builder.max_blocking_threads((total / (2 * MIB)).clamp(96, 512));
    builder
}

/// Returns one thread for each core, as far as they are `affordable`. Every node can afford two.
fn threads(cores: Option<NonZeroUsize>, affordable: usize) -> NonZeroUsize {
    cores.min(NonZeroUsize::new(affordable.max(2))).unwrap_or(NonZeroUsize::MIN)
}

/// Has connections and circuits keep to a limit that is lowered while the node runs, and asks for a restart.
pub async fn watch_limit(config: &Config) -> Infallible {
    let mut lowest = total_bytes(config);
    loop {
        if let Some(limit_bytes) = follow_limit().filter(|limit| *limit < lowest) {
            lowest = limit_bytes;
            tracing::warn!(
                limit_bytes,
                "the memory limit is lower than what the node was sized for: restart it, without a higher \
                 RELAY_MEMORY_BYTES, so that its caches fit"
            );
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The budget, the block cache, the write buffers and the vaults' records, in MiB.
    fn sizes(settings: &[(&str, &str)]) -> [usize; 4] {
        let Config { memory, rocksdb, vault, .. } = sized(&Config::from_pairs(settings.iter().copied()).unwrap());
        [memory.transit_bytes.unwrap(), rocksdb.cache_bytes, rocksdb.write_buffer_bytes, vault.records_bytes]
            .map(|bytes| bytes >> 20)
    }

    #[test]
    fn defaults_follow_the_memory_and_settings_stay_as_they_are() {
        assert_eq!(sizes(&[("RELAY_MEMORY_BYTES", "256MiB")]), [42, 8, 16, 32]);
        assert_eq!(sizes(&[("RELAY_MEMORY_BYTES", "1GiB")]), [170, 32, 64, 128]);
        assert_eq!(sizes(&[("RELAY_MEMORY_BYTES", "64GiB")]), [256, 32, 64, 128]);
        let set =
            [("RELAY_MEMORY_BYTES", "256MiB"), ("RELAY_TRANSIT_BYTES", "1GiB"), ("RELAY_ROCKSDB_CACHE_BYTES", "32MiB")];
        assert_eq!(sizes(&set), [1024, 32, 16, 32]);
    }

    #[test]
    fn the_limits_of_all_services_follow_the_memory_unless_they_are_set() {
        let of = |memory, (name, value)| {
            sized(&Config::from_pairs([("RELAY_MEMORY_BYTES", memory), (name, value)]).unwrap())
        };
        let limits = |Config { limits, p2p, turn, .. }: Config| {
            let (allocations, gossip) = (turn.server.unwrap().allocations, p2p.gossip.queue_kib.get() as usize >> 10);
            [limits.max_connections, p2p.max_connections, p2p.max_circuits, allocations, gossip]
        };
        let (other, chosen) = (("RELAY_REGION", "eu"), ("RELAY_MAX_CONNECTIONS", "100000"));
        assert_eq!(limits(of("1GiB", other)), [100_000, 10_000, 10_000, 10_000, 64]);
        assert_eq!(limits(of("128MiB", other)), [13_107, 3_276, 5_461, 5_461, 8]);
        assert_eq!(limits(of("128MiB", chosen))[0], 100_000);
        assert!(client_headroom(&of("128MiB", chosen)).is_none());
    }

    #[test]
    fn a_reload_finds_no_change_in_limits_that_open_files_have_lowered() {
        let loaded = Config::from_pairs([("RELAY_MEMORY_BYTES", "128MiB")]).unwrap();
        let mut started = loaded.clone();
        (started.limits.max_connections, started.p2p.max_connections) = (50_000, 100);
        let started = sized(&started);
        assert_eq!((started.limits.max_connections, started.p2p.max_connections), (13_107, 100));
        assert_eq!(started.shown, sized(&loaded).shown);
    }

    #[test]
    fn threads_follow_the_cores_as_far_as_the_memory_allows() {
        let on = |cores, affordable| threads(NonZeroUsize::new(cores), affordable).get();
        assert_eq!([on(64, 4), on(64, 0), on(3, 4), on(1, 4), on(0, 4)], [4, 2, 3, 1, 1]);
    }
}
