//! Why a call has failed, whether another attempt may help, and what the operator can do.

use std::time::Duration;

use tokio_postgres::error::{DbError, Severity, SqlState};

use crate::StoreError;
use crate::postgres::connect::ConnectError;
use waystation_domain::causes::with_causes;

/// The advice if the server does not answer.
const CHECK_SERVER: &str = "check that the database is running and can be reached";

/// The advice if commits wait for a standby.
const CHECK_STANDBY: &str = "check the standbys that synchronous_standby_names requires";

/// The advice if the role lacks a right.
pub(super) const GRANT: &str = "have an administrator run the SQL that `waystation postgres-schema --role ROLE` prints";

/// The advice by which an operator overrules what a schema and its nodes remember.
pub(super) const REASSIGN: &str = "run the SQL that `waystation postgres-schema --reassign` prints";

/// A kind of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The connection has ended, or leads to a server that accepts no writes. A new one may help.
    Unavailable,
    /// The server has another copy of the store than the cluster uses. The right server may come back.
    OtherCopy,
    /// No answer came in time.
    Timeout,
    /// The server has rolled the statement back because of others.
    Conflict,
    /// A commit may be missing on the standby.
    Unconfirmed,
    /// The server refuses this node, or this node the database, until an operator changes something.
    Refused,
    /// The schema, or a part of it, does not exist.
    NoSchema,
    /// The server has refused this statement.
    Statement,
    /// The clocks of this machine and of the database differ.
    Clock,
    /// Too many calls wait.
    QueueFull,
}

impl Kind {
    /// The values of the label `reason`.
    pub(super) const REASONS: [&str; 6] = ["unavailable", "timeout", "unconfirmed", "statement", "clock", "queue_full"];

    /// The label `reason`.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Unavailable | Self::OtherCopy | Self::Refused | Self::NoSchema => "unavailable",
            Self::Timeout | Self::Conflict => "timeout",
            Self::Unconfirmed => "unconfirmed",
            Self::Statement => "statement",
            Self::Clock => "clock",
            Self::QueueFull => "queue_full",
        }
    }

    /// Whether another attempt may succeed soon.
    pub(super) fn is_transient(self) -> bool {
        matches!(self, Self::Unavailable | Self::OtherCopy | Self::Timeout | Self::Conflict | Self::Unconfirmed)
    }
}

/// A failure, with one line that names its cause and what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub(super) kind: Kind,
    pub(super) detail: String,
}

impl Failure {
    pub(super) fn new(kind: Kind, cause: impl AsRef<str>, advice: &str) -> Self {
        Self { kind, detail: format!("{}; {advice}", cause.as_ref().replace(['\r', '\n'], " ")) }
    }

    pub(super) fn silent(after: Duration) -> Self {
        let advice = "check that the database and its synchronous standby are running, and not overloaded";
        Self::new(Kind::Timeout, format!("no answer came within {} seconds", after.as_secs()), advice)
    }

    pub(super) fn warned() -> Self {
        let cause = "a commit came with a warning, so the standby may lack it";
        Self::new(Kind::Unconfirmed, cause, "see the log of the database")
    }

    pub(super) fn stalled() -> Self {
        Self::new(Kind::Unconfirmed, "commits wait for a standby that does not confirm them", CHECK_STANDBY)
    }

    pub(super) fn clock() -> Self {
        let cause = "the clocks of this machine and of the database differ by more than an hour";
        Self::new(Kind::Clock, cause, "check the time synchronization of both")
    }

    pub(super) fn queue_full() -> Self {
        Self::new(Kind::QueueFull, "too many calls wait for the database", "check that it is not overloaded")
    }

    /// An answer that the functions of the schema do not give.
    pub fn malformed(what: &str) -> Self {
        let advice = "check that nothing but Waystation changes the schema";
        Self::new(Kind::Statement, format!("the answer has an invalid {what}"), advice)
    }

    /// Only the message is shown: the server's details and hints may quote rows.
    fn of_server(error: &DbError) -> Self {
        let code = error.code();
        let message = error.message();
        let missing = [SqlState::INVALID_SCHEMA_NAME, SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_FUNCTION];
        let conflicts = [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED, SqlState::QUERY_CANCELED];
        let (kind, advice) = if missing.contains(code) {
            (Kind::NoSchema, "restore the schema, or correct RELAY_POSTGRES_SCHEMA")
        } else if conflicts.contains(code) {
            (Kind::Conflict, "check the database for long transactions, and for a standby that is late")
        } else if *code == SqlState::INSUFFICIENT_PRIVILEGE {
            (Kind::Refused, GRANT)
        } else if *code == SqlState::READ_ONLY_SQL_TRANSACTION {
            (Kind::Unavailable, "check that RELAY_POSTGRES_URL leads to the primary")
        } else if *code == SqlState::DISK_FULL {
            (Kind::Statement, "enlarge the disk of the database, or lower RELAY_MAX_STORAGE_BYTES")
        } else if *code == SqlState::TOO_MANY_CONNECTIONS || ["08", "57"].iter().any(|c| code.code().starts_with(c)) {
            // These classes are connection exceptions, which poolers report too, and shutdowns.
            (Kind::Unavailable, CHECK_SERVER)
        } else if error.parsed_severity() == Some(Severity::Fatal) || error.severity() == "FATAL" {
            // The connection ends, whatever the code. Supabase's pooler gives XX000 for a server that it has lost.
            (Kind::Unavailable, CHECK_SERVER)
        } else {
            (Kind::Statement, "see the log of the database")
        };
        Self::new(kind, message, advice)
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(error) => Self::of_server(error),
            None => Self::new(Kind::Unavailable, with_causes(&error), CHECK_SERVER),
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        Self { kind: if error.is_transient() { Kind::Unavailable } else { Kind::Refused }, detail: error.to_string() }
    }
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        Self::Postgres { detail: failure.detail }
    }
}
