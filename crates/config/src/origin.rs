//! The origin of a setting's value: its layer, and the name under which it was given.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A layer of the configuration. Later layers override earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LayerKind {
    /// The defaults in the table of settings.
    Default,
    /// The configuration file.
    File,
    /// Environment variables.
    Environment,
    /// Command-line flags.
    Flag,
}

/// The layer of a value and the name under which it was given. Prints as `environment PORT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// The layer.
    pub layer: LayerKind,
    /// The setting, file key, variable or flag.
    pub name: String,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let layer = match self.layer {
            LayerKind::Default => "default",
            LayerKind::File => "file",
            LayerKind::Environment => "environment",
            LayerKind::Flag => "flag",
        };
        write!(f, "{layer} {}", self.name)
    }
}
