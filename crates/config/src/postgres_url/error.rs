//! Errors in the URL of a database.

/// Why a text is no URL of a database. A mistake may move the password into any part, so no value is quoted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PostgresUrlError(String);

impl PostgresUrlError {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }

    /// The error for a parameter whose value is not one of those that are `accepted`.
    pub(super) fn value(name: &str, accepted: &str) -> Self {
        Self(format!("{name} must be {accepted}"))
    }
}
