//! The `tracing` crate, with macros that give every member of the workspace a target below `waystation`.
//!
//! `tracing` names an event after its module, such as `waystation_store::rocks`. Operators filter and search their logs
//! for `waystation::store::rocks`, which must not depend on how the code is divided into crates. The workspace's manifest
//! therefore gives this crate the name `tracing`, and the members write `tracing::info!` as usual. The target is computed
//! by the compiler, so it costs nothing, and also holds for the subscriber of a program that embeds a node.

#[doc(hidden)]
pub use tracing as upstream;
// The macros and attributes of `tracing` are left out, because they would use the module's own path.
pub use tracing::{Dispatch, Level, Metadata, Span, Subscriber, dispatcher, field, level_filters, subscriber};

/// The length of `waystation`, with which the name of every member begins.
const PREFIX_BYTES: usize = "waystation".len();

/// The length of the target for the module `path`. Only the root package has no underscore after the prefix.
#[doc(hidden)]
pub const fn target_len(path: &str) -> usize {
    let is_member = path.len() > PREFIX_BYTES && path.as_bytes()[PREFIX_BYTES] == b'_';
    path.len() + is_member as usize
}

/// The target for the module `path`, in which two colons replace the underscore after the prefix.
#[doc(hidden)]
pub const fn target_bytes<const LEN: usize>(path: &str) -> [u8; LEN] {
    let (path, mut target, mut at) = (path.as_bytes(), [b':'; LEN], 0);
    while at < path.len() {
        if at < PREFIX_BYTES || LEN == path.len() {
            target[at] = path[at];
        } else if at > PREFIX_BYTES {
            target[at + 1] = path[at];
        }
        at += 1;
    }
    target
}

/// The target of the calling module.
#[macro_export]
macro_rules! target {
    () => {{
        const BYTES: &[u8; $crate::target_len(module_path!())] = &$crate::target_bytes(module_path!());
        const TARGET: &str = match ::core::str::from_utf8(BYTES) {
            Ok(target) => target,
            Err(_) => module_path!(),
        };
        TARGET
    }};
}

/// Like [`tracing::error!`], with the [`target!`] of the calling module.
#[macro_export]
macro_rules! error {
    ($($rest:tt)+) => { $crate::upstream::event!(target: $crate::target!(), $crate::Level::ERROR, $($rest)+) };
}

/// Like [`tracing::warn!`], with the [`target!`] of the calling module.
#[macro_export]
macro_rules! warn {
    ($($rest:tt)+) => { $crate::upstream::event!(target: $crate::target!(), $crate::Level::WARN, $($rest)+) };
}

/// Like [`tracing::info!`], with the [`target!`] of the calling module.
#[macro_export]
macro_rules! info {
    ($($rest:tt)+) => { $crate::upstream::event!(target: $crate::target!(), $crate::Level::INFO, $($rest)+) };
}

/// Like [`tracing::debug!`], with the [`target!`] of the calling module.
#[macro_export]
macro_rules! debug {
    ($($rest:tt)+) => { $crate::upstream::event!(target: $crate::target!(), $crate::Level::DEBUG, $($rest)+) };
}

/// Like [`tracing::info_span!`], with the [`target!`] of the calling module.
#[macro_export]
macro_rules! info_span {
    ($($rest:tt)+) => { $crate::upstream::info_span!(target: $crate::target!(), $($rest)+) };
}

/// Like [`tracing::debug_span!`], with the [`target!`] of the calling module.
#[macro_export]
macro_rules! debug_span {
    ($($rest:tt)+) => { $crate::upstream::debug_span!(target: $crate::target!(), $($rest)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_the_target_of_a_module_of_the_root_package() {
        assert_eq!(target!(), "waystation::tracing::tests");
    }

    #[test]
    fn the_root_package_keeps_its_targets() {
        const PATH: &str = "waystation::node::data_dir";
        assert_eq!(target_bytes::<{ target_len(PATH) }>(PATH), PATH.as_bytes());
    }
}
