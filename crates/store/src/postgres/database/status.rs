//! The state of the database, as the server reports it and as the node shows it.

use tokio_postgres::Row;

use super::failure::{Failure, Kind};
use waystation_domain::clock::{Millis, is_doubtful};
use waystation_platform::time;

/// How far a change has come when it is reported as stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Into the memory of the database's machine, because `fsync` is off.
    None,
    /// Onto the disk of the primary, which has no standby.
    Local,
    /// Onto the disk of the primary. A standby gets it later.
    Asynchronous,
    /// To a standby too.
    Synchronous,
}

impl Durability {
    pub(super) const ALL: [Self; 4] = [Self::None, Self::Local, Self::Asynchronous, Self::Synchronous];

    /// Its name in metrics and in the status of a node.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Local => "local",
            Self::Asynchronous => "asynchronous",
            Self::Synchronous => "synchronous",
        }
    }

    /// How stored blobs could be lost, and what prevents that.
    pub(super) fn risk(self) -> Option<&'static str> {
        match self {
            Self::None => Some("fsync is off in PostgreSQL, so a crash of its machine can lose all blobs; turn it on"),
            Self::Local => Some(
                "PostgreSQL has no standby, so blobs are lost with its disk, unless its storage is replicated; add a \
                 synchronous standby",
            ),
            Self::Asynchronous => Some(
                "PostgreSQL replicates asynchronously, so a failover can lose blobs that were reported as stored; set \
                 synchronous_standby_names, and synchronous_commit to on",
            ),
            Self::Synchronous => None,
        }
    }
}

/// The state of a [`PostgresStore`](crate::PostgresStore).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PostgresStatus {
    /// The durability in effect when the database last answered.
    pub durability: Durability,
    /// Grows when the database answers again after any failure. A write whose answer was lost may have stored a blob
    /// that nobody was told of.
    pub recoveries: u64,
}

/// The answers of `sql/checks/server.sql` and `sessions.sql`.
pub(super) struct Report {
    pub(super) clock: Millis,
    pub(super) durability: Durability,
    pub(super) dead_rows: i64,
    /// The oldest transaction whose deleted rows vacuum must keep.
    pub(super) oldest_snapshot: Option<String>,
    /// The oldest transaction of this role whose commit waits for a standby.
    pub(super) oldest_unconfirmed: Option<String>,
}

impl Report {
    /// Whether the server's clock and this machine's differ by too much.
    pub(super) fn is_clock_wrong(&self) -> bool {
        is_doubtful(time::now(), [self.clock])
    }

    /// Reads the answer of `summary.sql`: a digest, and the report that holds if the digest has not changed.
    pub(super) fn read_summary(row: &Row, durability: Durability) -> Option<(i32, Self)> {
        let (digest, clock, dead_rows, snapshot, unconfirmed) = serde_json::from_str(row.try_get(0).ok()?).ok()?;
        let [oldest_snapshot, oldest_unconfirmed] =
            [snapshot, unconfirmed].map(|id: Option<u32>| Some(id?.to_string()));
        Some((digest, Self { clock: Millis(clock), durability, dead_rows, oldest_snapshot, oldest_unconfirmed }))
    }

    /// Reads it; fails if nothing can be written on this server.
    pub(super) fn read(row: &Row, sessions: Option<&Row>) -> Result<Self, Failure> {
        if row.try_get("is_read_only")? {
            let advice = "check that RELAY_POSTGRES_URL leads to the primary";
            return Err(Failure::new(Kind::Unavailable, "the server accepts no writes", advice));
        }
        let isolation: &str = row.try_get("isolation")?;
        if isolation != "read committed" {
            let advice = "run ALTER ROLE … SET default_transaction_isolation = 'read committed'";
            return Err(Failure::new(Kind::Refused, format!("transactions of this role are {isolation}"), advice));
        }
        let clock = Millis(u64::try_from(row.try_get::<_, i64>("clock")?).unwrap_or_default());
        let shows = |column| sessions.map_or(Ok(false), |sessions| sessions.try_get::<_, bool>(column));
        // A standby that confirms outranks `fsync`, which Neon turns off because its storage acts as that standby.
        let durability = if row.try_get("waits")? && !shows("subscriber_confirms")? {
            Durability::Synchronous
        } else if !row.try_get::<_, bool>("syncs")? {
            Durability::None
        } else if shows("has_standby")? {
            Durability::Asynchronous
        } else {
            Durability::Local
        };
        Ok(Self {
            clock,
            durability,
            dead_rows: row.try_get("dead_rows")?,
            oldest_snapshot: sessions.unwrap_or(row).try_get("oldest_snapshot")?,
            oldest_unconfirmed: sessions.map_or(Ok(None), |sessions| sessions.try_get("oldest_unconfirmed"))?,
        })
    }
}
