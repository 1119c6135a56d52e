//! The binary of the last release, for tests of upgrades.

use std::process::Command;

/// The binary of this version.
pub const CURRENT: &str = env!("CARGO_BIN_EXE_waystation");

/// Returns the path of the released binary. It must report another version than this one, because an upgrade from a
/// binary to itself cannot show an incompatibility.
pub fn released() -> String {
    let binary =
        std::env::var("WAYSTATION_RELEASED").expect("WAYSTATION_RELEASED is not set; use scripts/with-release.sh");
    let version = |binary| Command::new(binary).arg("--version").output().unwrap().stdout;
    assert!(version(binary.as_str()) != version(CURRENT), "{binary} is this version, and not an earlier release");
    binary
}
