//! Limits on registrations.

use std::num::NonZeroU32;
use std::time::Duration;

/// The shortest, the longest and the default lifetime of a registration (specs/rendezvous, "Interaction").
pub const MIN_TTL: Duration = Duration::from_secs(2 * 3600);
/// See [`MIN_TTL`].
pub const MAX_TTL: Duration = Duration::from_secs(72 * 3600);
/// See [`MIN_TTL`].
pub const DEFAULT_TTL: Duration = Duration::from_secs(2 * 3600);

/// Renewals of one peer in a minute that do not count against the limit of its address. Each has a signature to check.
pub const MAX_UNCOUNTED_RENEWALS: NonZeroU32 = NonZeroU32::new(60).unwrap();

/// Maximum number of registrations in one answer (specification, "Recommendations").
pub const MAX_PAGE_LENGTH: usize = 1_000;
