//! Definitions of the settings that size a node's memory.

use super::kinds::{MIB, TIB, bytes};
use crate::setting::Setting;
use crate::{Config, LayerKind};
use waystation_platform::memory::Headroom;

settings! {
    MEMORY;

    /// The memory of one node. The node chooses the values that are unset when it starts.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct MemoryConfig |values| {}

    MEMORY_BYTES => total_bytes: Option<usize> = Setting::new(
        "RELAY_MEMORY_BYTES",
        bytes(64 * MIB, TIB),
        "Memory to which the node fits its threads and its default limits of connections, circuits, allocations, \
         tables and caches. Defaults to the limit of its container or machine",
    );
    TRANSIT_BYTES => transit_bytes: Option<usize> = Setting::new(
        "RELAY_TRANSIT_BYTES",
        bytes(4 * MIB, TIB),
        "Memory budget for messages in transit. When it is used up, those above 16 KiB wait. Defaults to a sixth of \
         RELAY_MEMORY_BYTES, up to 256 MiB",
    );
}

impl MemoryConfig {
    /// Returns one of so many `parts` of the memory, or `most` if that is less or the memory is unknown.
    #[doc(hidden)]
    pub fn part(&self, parts: usize, most: usize) -> usize {
        self.total_bytes.map_or(most, |total| most.min(total / parts))
    }
}

impl Config {
    /// Returns the check of memory for the connections that `setting` limits, unless the operator has chosen a number.
    #[doc(hidden)]
    pub fn headroom(&self, setting: &str, assured_per_mib: usize, reserve_bytes: usize) -> Option<Headroom> {
        let total_bytes = self.memory.total_bytes?;
        let headroom = Headroom { total_bytes, assured: (total_bytes >> 20) * assured_per_mib, reserve_bytes };
        (self.origins.get(setting)?.layer == LayerKind::Default).then_some(headroom)
    }
}
