//! Finds copies of offered messages in other stores of this cluster. A repeated offer may reach another node than the
//! first one; this check prevents a second copy.

use futures::future::try_join_all;

use super::Offload;
use crate::nodes::convert;
use waystation_cluster::proto::{MailCopies, MailKnown, MailStanding, MailStandings, frame::Body, reply};
use waystation_cluster::roll::Whom;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, MailboxKey, MessageKey};
use waystation_store::{CopyState, MAX_MESSAGES, StoreError};

/// State of a message on the nodes that were asked. Of several answers the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ExistingCopies {
    /// No node reported a copy.
    #[default]
    Nothing,
    /// A node stores it: expiry and id of the copy.
    Stored(Millis, BlobId),
    /// A node stores it, and is offering it to a federated cluster.
    Moving,
    /// It is acknowledged or purged.
    Acknowledged,
}

impl Offload {
    /// Asks the other stores of this cluster for each of these messages; `None` entries yield `Nothing`. A node that
    /// does not answer in time counts as one without copies: a second copy may then be stored, but the message is
    /// delivered once.
    pub(super) async fn existing_copies(
        &self,
        of: impl Iterator<Item = Option<(MailboxKey, MessageKey)>>,
    ) -> Vec<ExistingCopies> {
        let of: Vec<_> = of.collect();
        let mut existing = vec![ExistingCopies::Nothing; of.len()];
        let (numbers, messages): (Vec<_>, Vec<_>) =
            of.into_iter().enumerate().filter_map(|(number, message)| Some((number, message?))).unzip();
        for (numbers, messages) in numbers.chunks(MAX_MESSAGES).zip(messages.chunks(MAX_MESSAGES)) {
            let copies = MailCopies {
                arrival_ms: 0,
                mailboxes: messages.iter().flat_map(|(mailbox, _)| mailbox.0).collect(),
                messages: messages.iter().map(|(_, message)| convert::message(*message)).collect(),
            };
            for (_, answer) in self.nodes.ask_all(Whom::Stores, &Body::MailCopies(copies)).await.answered {
                let reply::Body::MailStandings(answer) = answer else { continue };
                for (number, standing) in numbers.iter().zip(&answer.standings) {
                    existing[*number] = existing[*number].max(ExistingCopies::of(standing));
                }
            }
        }
        existing
    }

    /// Tells a federated cluster which of its offloaded messages are acknowledged or purged in any store of this one.
    pub async fn copies_in_cluster(&self, asked: MailKnown) -> Result<reply::Body, StoreError> {
        let of = convert::mailboxes_from(&asked.mailboxes).zip(convert::messages_from(&asked.messages));
        let mut existing = self.existing_copies(of.take(MAX_MESSAGES).map(Some)).await.into_iter();
        let mut answer = self
            .answer_copies(&MailCopies { mailboxes: asked.mailboxes, messages: asked.messages, arrival_ms: 0 })
            .await?;
        if let reply::Body::MailStandings(here) = &mut answer {
            here.standings.iter_mut().for_each(|it| it.done |= existing.next() == Some(ExistingCopies::Acknowledged));
        }
        Ok(answer)
    }

    pub async fn answer_copies(&self, asked: &MailCopies) -> Result<reply::Body, StoreError> {
        if asked.messages.is_empty() {
            return Ok(reply::Body::MailStandings(MailStandings { standings: Vec::new(), room: self.room().await? }));
        }
        let messages = convert::mailboxes_from(&asked.mailboxes).zip(convert::messages_from(&asked.messages));
        let messages: Vec<_> = messages.take(MAX_MESSAGES).collect();
        let states = self.store.blobs.copy_states(messages.clone(), self.context.moment()).await?;
        let done = messages.iter().zip(&states).map(async |((mailbox, message), state)| match state {
            CopyState::Tombstone => self.acks.is_deletion_void(*mailbox, *message).await.map(|is_void| !is_void),
            _ => self.acks.has_tombstone(*mailbox, *message).await,
        });
        let done = try_join_all(done.collect::<Vec<_>>()).await?;
        let offered = self.journal.offered().await?;
        let standings = messages.iter().zip(states).zip(done);
        let standings = standings.map(|(((mailbox, message), state), done)| match state {
            _ if done => MailStanding { done, ..MailStanding::default() },
            _ if offered.contains(*mailbox, *message) => MailStanding { moving: true, ..MailStanding::default() },
            CopyState::Absent | CopyState::Tombstone => MailStanding::default(),
            CopyState::Live(id, ends) => {
                let id = id.to_bytes().to_vec().into();
                MailStanding { id, ends_ms: ends.0, ..MailStanding::default() }
            }
        });
        Ok(reply::Body::MailStandings(MailStandings { standings: standings.collect(), room: None }))
    }
}

impl ExistingCopies {
    fn of(standing: &MailStanding) -> Self {
        match standing {
            MailStanding { done: true, .. } => Self::Acknowledged,
            MailStanding { moving: true, .. } => Self::Moving,
            MailStanding { ends_ms, id, .. } => {
                convert::blob_id_from(id).map_or(Self::Nothing, |id| Self::Stored(Millis(*ends_ms), id))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::Stamp;

    #[test]
    fn an_acknowledged_copy_outranks_a_moving_one_and_that_a_waiting_one() {
        let id = BlobId::new(Stamp::new(1).unwrap(), MessageKey::of("s", "r", "m"));
        let waits = |ends_ms| MailStanding { id: id.to_bytes().to_vec().into(), ends_ms, ..MailStanding::default() };
        let (moving, done) = (
            MailStanding { moving: true, ..waits(1) },
            MailStanding { done: true, moving: true, ..MailStanding::default() },
        );
        let copies =
            [MailStanding::default(), waits(1), waits(2), moving, done].map(|standing| ExistingCopies::of(&standing));
        assert!(copies.is_sorted_by(|a, b| a < b), "{copies:?}");
        assert_eq!(ExistingCopies::of(&MailStanding { id: "short".into(), ..waits(1) }), ExistingCopies::Nothing);
    }
}
