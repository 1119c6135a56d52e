//! Definitions of the settings that size a node's memory.

use super::kinds::{MIB, TIB, bytes};
use crate::setting::Setting;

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
