//! A call of one function of the schema, as an unnamed statement: it takes one round trip, and leaves nothing in the
//! session.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use tokio::time::timeout;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::failure::Failure;
use crate::postgres::connect::Connection;
use waystation_domain::mailbox::MailboxKey;

/// A Rust type that is sent as a type of PostgreSQL.
pub trait Argument {
    /// The form in which the driver takes it.
    type Sql: ToSql + Send + Sync;
    /// The type of one value.
    const TYPE: Type;
    /// The type of an array of such values.
    const ARRAY: Type;

    fn into_sql(self) -> Self::Sql;
}

macro_rules! arguments {
    ($($rust:ty: $type:ident, $array:ident;)*) => {
        $(impl Argument for $rust {
            type Sql = Self;
            const TYPE: Type = Type::$type;
            const ARRAY: Type = Type::$array;

            fn into_sql(self) -> Self {
                self
            }
        })*
    };
}

arguments! {
    bool: BOOL, BOOL_ARRAY;
    i16: INT2, INT2_ARRAY;
    i32: INT4, INT4_ARRAY;
    i64: INT8, INT8_ARRAY;
    &str: TEXT, TEXT_ARRAY;
    &[u8]: BYTEA, BYTEA_ARRAY;
    Vec<u8>: BYTEA, BYTEA_ARRAY;
}

impl<T: Argument> Argument for Option<T> {
    type Sql = Option<T::Sql>;
    const TYPE: Type = T::TYPE;
    const ARRAY: Type = T::ARRAY;

    fn into_sql(self) -> Self::Sql {
        self.map(T::into_sql)
    }
}

impl Argument for MailboxKey {
    type Sql = Vec<u8>;
    const TYPE: Type = Type::BYTEA;
    const ARRAY: Type = Type::BYTEA_ARRAY;

    fn into_sql(self) -> Vec<u8> {
        self.0.into()
    }
}

/// A function and its arguments.
#[derive(Clone)]
pub struct Call<'a> {
    function: &'static str,
    /// The columns to read, if `function` is a table with the rest of a query instead.
    columns: Option<&'static str>,
    arguments: Vec<(Arc<dyn ToSql + Send + Sync + 'a>, Type)>,
}

impl<'a> Call<'a> {
    pub fn new(function: &'static str) -> Self {
        Self { function, columns: None, arguments: Vec::new() }
    }

    /// A read of one table of the schema: `query` is all that follows `SELECT * FROM`.
    pub fn select(query: &'static str) -> Self {
        Self::select_only("*", query)
    }

    /// Like [`Call::select`], for some of the columns.
    pub fn select_only(columns: &'static str, query: &'static str) -> Self {
        Self { columns: Some(columns), ..Self::new(query) }
    }

    /// Adds an argument.
    pub fn value<T: Argument + 'a>(mut self, value: T) -> Self {
        self.arguments.push((Arc::new(value.into_sql()), T::TYPE));
        self
    }

    /// Adds an argument that is an array.
    pub fn array<T: Argument + 'a>(self, values: impl IntoIterator<Item = T>) -> Self {
        self.array_or_null(Some(values))
    }

    /// Adds an argument that is an array, or NULL.
    pub fn array_or_null<T: Argument + 'a>(mut self, values: Option<impl IntoIterator<Item = T>>) -> Self {
        let values = values.map(|values| Vec::from_iter(values.into_iter().map(T::into_sql)));
        self.arguments.push((Arc::new(values), T::ARRAY));
        self
    }

    /// Puts the arguments that every write begins with before the others: see `begin_batch_v1`.
    pub(super) fn in_batch(self, store_id: &'a str, writer: i64, batch: i64) -> Self {
        let mut call = Self::new(self.function).value(store_id).value(writer).value(batch);
        call.arguments.extend(self.arguments);
        call
    }

    /// Runs it in `schema`, which is quoted.
    pub(super) async fn run(
        &self,
        connection: &Connection,
        schema: &str,
        silence_timeout: Duration,
    ) -> Result<Vec<Row>, Failure> {
        let places: Vec<_> = (1..=self.arguments.len()).map(|number| format!("${number}")).collect();
        let sql = match self.columns {
            Some(columns) => format!("SELECT {columns} FROM {schema}.{}", self.function),
            None => format!("SELECT * FROM {schema}.{}({})", self.function, places.join(", ")),
        };
        let arguments = self.arguments.iter().map(|(value, kind)| (&**value as &(dyn ToSql + Sync), kind.clone()));
        let arguments: Vec<_> = arguments.collect();
        query(connection, &sql, &arguments, silence_timeout).await
    }
}

/// Runs a statement, unless the server is silent for longer than `silence_timeout`. Returns only after the last row and
/// the commit that follows it.
///
/// It never asks the server to cancel: a commit whose wait for the standby is cancelled reports success.
pub(super) async fn query(
    connection: &Connection,
    sql: &str,
    arguments: &[(&(dyn ToSql + Sync), Type)],
    silence_timeout: Duration,
) -> Result<Vec<Row>, Failure> {
    let silent = |_| Failure::silent(silence_timeout);
    let sent = connection.client().query_typed_raw(sql, arguments.to_vec());
    let mut stream = pin!(timeout(silence_timeout, sent).await.map_err(silent)??);
    let mut rows = Vec::new();
    while let Some(row) = timeout(silence_timeout, stream.try_next()).await.map_err(silent)?? {
        rows.push(row);
    }
    Ok(rows)
}
