//! Chooses the sizes of a node's memory budget and caches according to the memory that is available.

use waystation_config::{Config, LayerKind, Origin, RedactedValue};

/// The memory that is assumed if the system reports no limit.
const ASSUMED_BYTES: usize = 2 << 30;

/// The largest default budget. A large machine usually runs other programs too.
const MAX_TRANSIT_BYTES: usize = 256 << 20;

/// Returns the configuration with a value for each size that the operator has not set. With 1 GiB of memory or more,
/// the caches keep their defaults.
pub fn sized(config: &Config) -> Config {
    let mut config = config.clone();
    let Config { memory, rocksdb, vault, shown, origins, .. } = &mut config;
    let detected =
        || waystation_platform::memory::limit().and_then(|bytes| bytes.try_into().ok()).unwrap_or(ASSUMED_BYTES);
    let total = *memory.total_bytes.get_or_insert_with(detected);
    let transit = *memory.transit_bytes.get_or_insert((total / 6).min(MAX_TRANSIT_BYTES));
    let mut chosen = vec![("RELAY_MEMORY_BYTES", total), ("RELAY_TRANSIT_BYTES", transit)];
    chosen.retain(|(name, _)| !origins.contains_key(name));
    for (name, bytes, most) in [
        ("RELAY_ROCKSDB_CACHE_BYTES", &mut rocksdb.cache_bytes, total / 32),
        ("RELAY_ROCKSDB_WRITE_BUFFER_BYTES", &mut rocksdb.write_buffer_bytes, total / 16),
        ("RELAY_VAULT_RECORDS_BYTES", &mut vault.records_bytes, total / 8),
    ] {
        // A program that embeds the node may have changed the field itself.
        let is_default = origins.get(name).is_some_and(|origin| origin.layer == LayerKind::Default)
            && shown.get(name).is_some_and(|value| value.text == bytes.to_string());
        if is_default && *bytes > most {
            *bytes = most;
            chosen.push((name, most));
        }
    }
    for (name, bytes) in chosen {
        shown.insert(name, RedactedValue { text: bytes.to_string(), hidden: false });
        origins.insert(name, Origin { layer: LayerKind::Default, name: name.to_owned() });
    }
    config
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
}
