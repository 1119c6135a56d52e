//! Raises the process's limit of open files, and divides it between connections and the store.

use rustix::process::{Resource, getrlimit};

use super::turn::can_allocate;
use waystation_config::{Config, LayerKind};
use waystation_store::RocksOptions;

/// Files reserved for everything but connections of clients: the store, links to other nodes and clusters, operators
/// and probes. If the limit is below twice this number, half of it is reserved.
const RESERVED_FILES: u64 = 2_048;

/// The store may keep a quarter of all files open, besides those that it reads or writes at the moment.
const STORE_DIVISOR: u64 = 4;

/// The settings that limit connections and TURN allocations.
pub const SETTINGS: [&str; 3] = ["RELAY_MAX_CONNECTIONS", "RELAY_P2P_MAX_CONNECTIONS", "RELAY_TURN_MAX_ALLOCATIONS"];

/// Most open files of one connection or allocation. A TURN allocation may have two relayed addresses, IPv4 and IPv6, and
/// its client a connection over TCP or TLS.
const FILES: [u128; 3] = [1, 1, 3];

/// If the limits that were set do not fit by themselves, those at their defaults keep at most a quarter of the files, so
/// that no service ends.
const DEFAULTS_DIVISOR: u128 = 4;

/// Connections over TCP that a TURN server without allocations always accepts, for STUN. They use reserved files.
const STUN_CONNECTIONS: usize = 16;

/// Raises the soft limit of open files as far as is possible without privileges. Container engines start processes
/// with a soft limit of 1,024 for old programs that use `select`. Then lowers the limits of connections in `config` to
/// what fits: a node without a free file for its store can neither store blobs nor answer probes.
pub fn adjust_limits(config: &mut Config) {
    if let Err(error) = waystation_platform::raise_open_files_limit() {
        tracing::warn!(%error, "cannot raise the soft limit of open files");
    }
    let limit = getrlimit(Resource::Nofile).current;
    let peers = if config.p2p.enabled { config.p2p.max_connections } else { 0 };
    let relaying =
        config.turn.server.as_ref().filter(|_| waystation_platform::HAS_TURN_SERVER && can_allocate(&config.turn));
    let configured = [config.limits.max_connections, peers, relaying.map_or(0, |turn| turn.allocations)];
    // Whoever sets 0 asks for no limit, and not for the files of the other services.
    let is_set = SETTINGS.map(|name| {
        config.origins.get(name).is_some_and(|origin| origin.layer != LayerKind::Default)
            && config.shown.get(name).is_some_and(|value| value.text != "0")
    });
    let left = files_for_connections(limit.unwrap_or(u64::MAX));
    let fitting = fit_limits(left, configured, is_set);
    let [clients, peers, allocations] = fitting;
    config.limits.max_connections = clients;
    if config.p2p.enabled {
        config.p2p.max_connections = peers;
    }
    if let Some(turn) = &mut config.turn.server {
        // The limit also counts connections over TCP, which a server that serves only STUN has too.
        let unused = usize::try_from(left.saturating_sub(files(fitting, [true; 3]))).unwrap_or(usize::MAX);
        turn.allocations =
            if allocations > 0 { allocations } else { turn.allocations.min(unused.max(STUN_CONNECTIONS)) };
    }
    let limit = limit.map_or("none".to_owned(), |limit| limit.to_string());
    // Defaults are meant to shrink to the machine, unless the limits that were set leave them next to nothing.
    if fitting == configured || files(configured, is_set) <= left - left / DEFAULTS_DIVISOR {
        return tracing::info!(
            limit,
            clients,
            peers,
            allocations,
            "open files: their limit, and the connections that it allows"
        );
    }
    let warning = config.explain(
        "too few open files are allowed for RELAY_MAX_CONNECTIONS, RELAY_P2P_MAX_CONNECTIONS and \
         RELAY_TURN_MAX_ALLOCATIONS, so fewer are accepted: raise the hard limit (ulimit -Hn, LimitNOFILE=), or lower \
         these settings",
    );
    tracing::warn!(limit, clients, peers, "{warning}");
}

/// Returns how many of `limit` files are not reserved.
fn files_for_connections(limit: u64) -> u128 {
    u128::from(limit - RESERVED_FILES.min(limit / 2))
}

/// Returns the files that the `chosen` of these values of [`SETTINGS`] need.
fn files(values: [usize; 3], chosen: [bool; 3]) -> u128 {
    (0..SETTINGS.len()).filter(|index| chosen[*index]).map(|index| values[index] as u128 * FILES[index]).sum()
}

/// Lowers these values of [`SETTINGS`] until they need at most `left` files. Those that were set are served first, and
/// the others share the rest. Within each group, all are lowered by the same factor, and none to zero.
fn fit_limits(left: u128, configured: [usize; 3], is_set: [bool; 3]) -> [usize; 3] {
    let set = files(configured, is_set);
    let defaults = files(configured, is_set.map(|is_set| !is_set));
    if set + defaults <= left {
        return configured;
    }
    let for_defaults = match left.checked_sub(set) {
        Some(rest) => rest,
        None => (left * defaults / (set + defaults)).min(left / DEFAULTS_DIVISOR),
    };
    std::array::from_fn(|index| {
        let value = configured[index];
        let (granted, wanted) = if is_set[index] { (left - for_defaults, set) } else { (for_defaults, defaults) };
        let lowered = (value as u128 * granted).checked_div(wanted).and_then(|lowered| usize::try_from(lowered).ok());
        lowered.map_or(value, |lowered| lowered.max(1).min(value))
    })
}

/// Returns how many files the store may keep open.
pub fn store_limit() -> u16 {
    let most = RocksOptions::DEFAULT.open_files;
    getrlimit(Resource::Nofile)
        .current
        .map_or(most, |limit| u16::try_from(limit / STORE_DIVISOR).map_or(most, |part| part.min(most)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fits limits that all stand at their defaults.
    fn fit(limit: u64, configured: [usize; 3]) -> [usize; 3] {
        fit_limits(files_for_connections(limit), configured, [false; 3])
    }

    #[test]
    fn limits_that_were_set_come_before_defaults() {
        let (clients, turn) = ([true, false, false], [false, false, true]);
        assert_eq!(fit_limits(4_100, [100, 10_000, 10_000], clients), [100, 1_000, 1_000]);
        assert_eq!(fit_limits(4_100, [100_000, 10_000, 1_000], turn), [1_000, 100, 1_000]);
        assert_eq!(fit_limits(5_000, [4_000, 0, 2_000], [true; 3]), [2_000, 0, 1_000]);
    }

    #[test]
    fn a_limit_that_takes_all_files_ends_no_other_service() {
        let clients = [true, false, false];
        assert_eq!(fit_limits(4_000, [4_000, 10_000, 0], clients), [4_000, 1, 0]);
        assert_eq!(fit_limits(4_000, [5_000, 10_000, 0], clients), [3_000, 1_000, 0]);
        assert_eq!(fit_limits(11_000, [100_000, 10_000, 0], clients), [10_000, 1_000, 0]);
    }

    #[test]
    fn connections_leave_files_for_everything_else() {
        assert_eq!(fit(1_048_576, [100_000, 10_000, 10_000]), [100_000, 10_000, 10_000]);
        assert_eq!(fit(u64::MAX, [10_000_000, 10_000_000, 1_000_000]), [10_000_000, 10_000_000, 1_000_000]);
        assert_eq!(fit(12_048, [10_000, 0, 0]), [10_000, 0, 0]);
        assert_eq!(fit(12_047, [10_000, 0, 0]), [9_999, 0, 0]);
        assert_eq!(fit(22_048, [100_000, 100_000, 0]), [10_000, 10_000, 0]);
        assert_eq!(fit(1_024, [100_000, 0, 0]), [512, 0, 0]);
        assert_eq!(fit(1_024, [300, 100, 0]), [300, 100, 0]);
    }

    #[test]
    fn a_turn_allocation_may_need_three_files() {
        assert_eq!(fit(12_048, [4_000, 0, 2_000]), [4_000, 0, 2_000]);
        assert_eq!(fit(7_048, [4_000, 0, 2_000]), [2_000, 0, 1_000]);
    }

    #[test]
    fn the_store_keeps_no_more_files_than_it_needs() {
        assert!((1..=RocksOptions::DEFAULT.open_files).contains(&store_limit()));
    }
}
