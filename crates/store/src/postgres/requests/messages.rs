//! Requests that name messages: acknowledgments, delivery marks and look-ups.

use bytes::Bytes;
use tokio_postgres::Row;

use super::columns::{self, Columns, split};
use crate::postgres::database::{Call, Failure, Request};
use crate::{Acked, CopyState, MessageState, Moment};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, MessageKey};

/// The messages of one call, and its time.
pub struct Messages {
    pub keys: Vec<(MailboxKey, MessageKey)>,
    pub at: Moment,
}

impl Messages {
    pub fn of(mailbox: MailboxKey, messages: Vec<MessageKey>, at: Moment) -> Self {
        Self { keys: messages.into_iter().map(|message| (mailbox, message)).collect(), at }
    }
}

/// Acknowledges messages, and leaves tombstones that expire at this time.
pub struct Ack(pub Messages, pub Millis);

/// Marks messages as delivered.
pub struct MarkDelivered(pub Messages);

/// Looks up the states of messages.
pub struct States(pub Messages);

impl Request for Ack {
    type Answer = Vec<Option<Acked>>;

    fn items(&self) -> usize {
        self.0.keys.len()
    }

    fn call(batch: &[Self]) -> Call<'_> {
        let until = batch.iter().flat_map(|Self(messages, until)| messages.keys.iter().map(|_| columns::time(*until)));
        call("ack_v1", batch.iter().map(|ack| &ack.0)).array(until)
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Self::Answer>, Failure> {
        answers(batch.iter().map(|ack| &ack.0), &rows, None, |row, message| {
            Ok(Some(match row.optional_bytes("destination")? {
                Some(destination) => Acked::Forwarded { destination },
                None => Acked::Blob {
                    position: row.position(message)?,
                    delivered: row.column("delivered")?,
                    receipt: row.bytes("receipt")?,
                },
            }))
        })
    }
}

impl Request for MarkDelivered {
    type Answer = Vec<Option<Bytes>>;

    fn items(&self) -> usize {
        self.0.keys.len()
    }

    fn call(batch: &[Self]) -> Call<'_> {
        call("mark_delivered_v1", batch.iter().map(|mark| &mark.0))
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Self::Answer>, Failure> {
        answers(batch.iter().map(|mark| &mark.0), &rows, None, |row, _| row.optional_bytes("receipt"))
    }
}

impl Request for States {
    type Answer = Vec<(MessageState, CopyState)>;

    fn items(&self) -> usize {
        self.0.keys.len()
    }

    fn call(batch: &[Self]) -> Call<'_> {
        call("message_states_v1", batch.iter().map(|states| &states.0))
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Self::Answer>, Failure> {
        let absent = (MessageState::Absent, CopyState::Absent);
        answers(batch.iter().map(|states| &states.0), &rows, absent, |row, message| match row.column("state")? {
            "live" => {
                let position = row.position(message)?;
                Ok((MessageState::Live(position), CopyState::Live(position.id, row.time("expiry")?)))
            }
            "forwarded" => Ok((MessageState::Forwarded, CopyState::Absent)),
            "tombstone" => Ok((MessageState::Tombstone, CopyState::Tombstone)),
            _ => Err(Failure::malformed("state")),
        })
    }
}

/// A call with an array element for each message of each request.
fn call<'a>(function: &'static str, batch: impl Iterator<Item = &'a Messages> + Clone) -> Call<'a> {
    let all = || batch.clone().flat_map(|messages| messages.keys.iter().map(|key| (key, messages.at)));
    Call::new(function)
        .array(all().map(|((mailbox, _), _)| *mailbox))
        .array(all().map(|((_, message), _)| columns::message(*message)))
        .array(all().map(|(_, at)| columns::now(at)))
        .array(all().map(|(_, at)| columns::horizon(at)))
}

/// The answers for the messages of each request. A message that no row names gets `otherwise`.
fn answers<'a, T: Clone>(
    batch: impl Iterator<Item = &'a Messages> + Clone,
    rows: &[Row],
    otherwise: T,
    read: impl Fn(&Row, MessageKey) -> Result<T, Failure>,
) -> Result<Vec<Vec<T>>, Failure> {
    let keys = batch.clone().flat_map(|messages| &messages.keys);
    let mut all: Vec<_> = keys.map(|(_, message)| (*message, otherwise.clone())).collect();
    for row in rows {
        let (message, answer) = row.item(&mut all)?;
        *answer = read(row, *message)?;
    }
    Ok(split(all.into_iter().map(|(_, answer)| answer), batch.map(|messages| messages.keys.len())))
}
