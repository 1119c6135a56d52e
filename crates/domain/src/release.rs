//! Which releases this version works beside, as nodes of one cluster or as federated clusters.

use semver::Version;

/// The oldest such release. Data from all earlier ones still opens.
pub const OLDEST: Version = Version::new(0, 6, 0);

/// The other side runs a release before [`OLDEST`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "it runs {0}, and this version works only beside {OLDEST} or later: upgrade to {OLDEST} first, or stop all nodes \
     and then upgrade them together"
)]
pub struct Outdated(Version);

impl Outdated {
    /// Judges the version that the other side announces. Every release has announced a semantic version, so any other
    /// text comes from a custom build and is not refused.
    #[must_use]
    pub fn of(announced: &str) -> Option<Self> {
        announced.parse().ok().filter(|version| *version < OLDEST).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for version in ["0.1.0", "0.5.0", "0.5.19", "0.6.0-rc.1"] {
            assert!(Outdated::of(version).is_some_and(|outdated| outdated.to_string().contains(version)), "{version}");
        }
        for version in ["0.6.0", "0.6.1", "0.10.0", "1.0.0-rc.1", env!("CARGO_PKG_VERSION")] {
            assert_eq!(Outdated::of(version), None, "{version}");
        }
    }
}
