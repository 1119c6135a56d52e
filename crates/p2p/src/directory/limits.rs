//! Limits on profiles and searches.

use std::time::Duration;

/// Longest lifetime that can be configured for profiles.
pub const MAX_TTL: Duration = Duration::from_secs(366 * 86_400);

/// A registration that repeats the current profile is not stored while the profile is younger than this, and than a
/// quarter of its lifetime. Clients register every two minutes. So the time at which a peer was last seen may lag
/// behind by this much.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

pub const MAX_RESULTS: usize = 20;

/// Maximum number of profiles that a search examines, newest first; and how many it examines before it lets others lock
/// the table.
pub const MAX_EXAMINED: usize = 1_000;
/// See [`MAX_EXAMINED`].
pub const SEARCH_STEP: usize = 50;

/// Maximum number of concurrent searches. The node's other cores stay free for everything else.
pub const MAX_SEARCHES: usize = 2;

/// Maximum length of a relay's address as text, in bytes.
pub const MAX_RELAY_BYTES: usize = 512;
