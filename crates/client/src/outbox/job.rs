//! One message for all its recipients, and the encrypted payloads of its frames.
//!
//! If a message is given up halfway, its recipients get a *withdrawal*, which lets them delete the chunks that would
//! otherwise fill their mailboxes. The withdrawal is a job of its own, and the caller hears the outcomes after it.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::lane::Lane;
use super::stores::Stores;
use super::upload::{Cut, Frame, Upload};
use super::{Numbering, Outcome, Outgoing, Submission};
use crate::dialer::Dialer;
use crate::error::Error;
use crate::expiry::Expiry;
use crate::source::Source;
use waystation_crypto::identity::{ClientId, Identity};
use waystation_domain::digest;
use waystation_platform::time;
use waystation_wire::blob::{Chunk, Kind, MessageId, PREFIX_BYTES, SHARED_OVERHEAD_BYTES, Sealer, SharedBody};
use waystation_wire::vauchi::multicast;
use waystation_wire::vauchi::payload::{Chain, ClientPayload, EncryptedUpdate, MulticastUpdate, RoomQuery};
use waystation_wire::vauchi::reply::Terms;

/// The time that is spent on withdrawing a message, including a new connection.
pub(super) const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(3);

const STARTS_OVER: &str = "the message starts over, because the node with its first chunks may be down";

/// One recipient of a message.
#[derive(Clone, Copy)]
pub(super) struct Addressee {
    pub(super) to: ClientId,
    id: MessageId,
    /// Whether the message is in the recipient's lane. A withdrawal never is.
    pub(super) is_queued: bool,
}

pub(super) struct Job {
    pub(super) addressees: Vec<Addressee>,
    pub(super) upload: Upload,
    kind: Kind,
    /// The bytes to send, which are none for a withdrawal, and the size of the message.
    data: Arc<dyn Source>,
    total: usize,
    is_quiet: bool,
    /// A message with a given id is not withdrawn, because it may be sent again under that id.
    may_withdraw: bool,
    pub(super) expiry: Option<Expiry>,
    /// The time at which it is given up, unless the device sleeps meanwhile.
    pub(super) deadline: Option<Instant>,
    stores: Stores,
    /// The number of the connection that the upload has last used.
    connection: u64,
    /// Whether it is larger than a sender's share of an empty mailbox.
    pub(super) is_oversized: bool,
    /// While the answers to several queries come in, the chunk waits, so that its recipients share one frame.
    pub(super) is_collecting: bool,
    /// Whether it is in the schedule's list of ready jobs, and its entry in that of timers.
    pub(super) is_ready: bool,
    pub(super) timer: Option<Instant>,
    /// Where the outcomes go, until the job has ended.
    caller: Option<oneshot::Sender<Vec<Outcome>>>,
    /// The outcomes of the message that this job withdraws.
    withdrawn: Option<Vec<Outcome>>,
}

impl Job {
    /// Numbers a message, and puts it into the lanes of its recipients.
    pub(super) fn new(submission: Submission, lanes: &mut HashMap<ClientId, Lane>, identity: &Identity) -> Self {
        let Submission { number, recipients, message, expiry, outcomes } = submission;
        let Outgoing { data, numbering, is_quiet, .. } = message;
        let address = |to: &ClientId| {
            let lane = lanes.entry(*to).or_default();
            lane.add(number);
            let id = match &numbering {
                Numbering::Next => lane.take_id(),
                Numbering::Fixed(id) => *id,
                Numbering::Receipt => MessageId::first(time::now()),
                // Each pointer has a stream of its own, so a reader that cannot read it sees no gap among the other
                // messages. Its id follows from its contents, so the relay recognises it if it is sent again.
                Numbering::Pointer(data, finished) => {
                    let mut id = MessageId::first(*finished);
                    id.stream[..12].copy_from_slice(&digest(&[b"pointer", data, &to.0])[..12]);
                    id
                }
            };
            Addressee { to: *to, id, is_queued: true }
        };
        let total = data.size() as usize;
        let mut upload = Upload::new(total, recipients.len());
        for (index, to) in recipients.iter().enumerate() {
            identity.shared_key(*to).err().into_iter().for_each(|error| upload.fail(index, &error.into()));
        }
        Self {
            addressees: recipients.iter().map(address).collect(),
            upload,
            kind: match numbering {
                Numbering::Pointer(..) => Kind::Pointer,
                Numbering::Receipt => Kind::Receipt,
                Numbering::Next | Numbering::Fixed(_) => Kind::Message,
            },
            data,
            total,
            is_quiet,
            may_withdraw: matches!(numbering, Numbering::Next),
            expiry,
            deadline: expiry.and_then(|expiry| Instant::now().checked_add(expiry.left())),
            stores: Stores::default(),
            connection: 0,
            is_oversized: false,
            is_collecting: false,
            is_ready: false,
            timer: None,
            caller: Some(outcomes),
            withdrawn: None,
        }
    }

    pub(super) fn size(&self) -> usize {
        if self.is_withdrawal() { 0 } else { self.total }
    }

    pub(super) fn is_withdrawal(&self) -> bool {
        self.withdrawn.is_some()
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now) || self.expiry.is_some_and(Expiry::has_passed)
    }

    /// Whether the outcomes are settled. Some of its frames may still be unanswered.
    pub(super) fn has_ended(&self) -> bool {
        self.caller.is_none()
    }

    /// Ends a job whose upload is over. Tells the caller, or returns the withdrawal that has to come first.
    pub(super) fn end(&mut self, now: Instant) -> Option<Self> {
        let outcome = |(index, it): (usize, &Addressee)| Outcome {
            to: it.to,
            // The recipient drops whatever comes under the id of a withdrawn message, so a retry needs a new one.
            id: if self.may_withdraw && self.upload.needs_withdrawal(index) {
                MessageId::first(time::now())
            } else {
                it.id
            },
            result: self.upload.failure(index).cloned().map_or(Ok(()), Err),
        };
        // A withdrawal that fails needs no report: the message has failed already, and its chunks expire at the relay.
        let outcomes =
            self.withdrawn.clone().unwrap_or_else(|| self.addressees.iter().enumerate().map(outcome).collect());
        let partial = self.addressees.iter().enumerate().filter(|(index, _)| self.upload.needs_withdrawal(*index));
        let addressees = Vec::from_iter(partial.map(|(_, it)| Addressee { is_queued: false, ..*it }));
        let caller = self.caller.take()?;
        if addressees.is_empty() || !self.may_withdraw {
            drop(caller.send(outcomes));
            return None;
        }
        Some(Self {
            upload: Upload::new(0, addressees.len()),
            addressees,
            data: Arc::new(Bytes::new()),
            // A withdrawal is not worth waking the recipient's device.
            is_quiet: true,
            deadline: self.deadline.into_iter().chain([now + WITHDRAWAL_TIMEOUT]).min(),
            stores: Stores::default(),
            connection: 0,
            is_collecting: false,
            is_ready: false,
            timer: None,
            caller: Some(caller),
            withdrawn: Some(outcomes),
            ..*self
        })
    }

    pub(super) fn cut(&self, terms: &Terms) -> Cut {
        let mut cut = Cut::new(terms, self.addressees.len());
        if self.kind == Kind::Pointer {
            cut.chunk_bytes = self.total;
        }
        cut
    }

    /// Prepares for a connection, unless it has already. One store must get all chunks of a message.
    pub(super) fn use_connection(&mut self, connection: u64, terms: &Terms, dialer: &Dialer) -> Result<(), Error> {
        if std::mem::replace(&mut self.connection, connection) == connection {
            return Ok(());
        }
        self.expiry.map_or(Ok(()), |expiry| expiry.check(terms))?;
        let store = self.stores.number(&terms.store_id).map_err(Error::Broken)?;
        if self.upload.move_to(store) {
            dialer.options.observer.warn(STARTS_OVER);
        }
        let fits = self.cut(terms).check_fits(self.size(), terms);
        self.is_oversized = fits.is_err();
        // A recipient who saves the chunks as they come makes room for the rest.
        if dialer.options.waits_for_room { Ok(()) } else { fits.map_err(Error::TooLarge) }
    }

    /// Returns the id by which the relay recognises a repeated chunk, in whichever format it comes.
    pub(super) fn copy_id(&self, recipient: usize, range: &Range<usize>) -> String {
        format!("{}-{}-{}", self.addressees[recipient].id, range.start, range.len())
    }

    pub(super) fn frame_id(&self, frame: &Frame) -> String {
        let suffix = if frame.recipients.len() > 1 { "-group" } else { "" };
        self.copy_id(frame.recipients[0], &frame.range) + suffix
    }

    /// Reads and encrypts a chunk, with a shared body if it has several recipients. `chain` gives each its place.
    pub(super) fn payload(
        &self,
        Frame { range, recipients, is_query }: &Frame,
        identity: &Identity,
        mut chain: impl FnMut(ClientId) -> Option<Chain>,
    ) -> Result<ClientPayload<'static>, Error> {
        let (&Self { kind, total, .. }, first) = (self, self.addressees[recipients[0]]);
        if *is_query {
            let bytes = (range.len() + SHARED_OVERHEAD_BYTES) as u64;
            return Ok(ClientPayload::RoomQuery(RoomQuery { recipient_id: first.to.to_string().into(), bytes }));
        }
        let data = self.data.read(range.start as u64, range.len())?;
        let ttl_secs = self.expiry.and_then(Expiry::ttl_secs);
        let wake = self.is_quiet.then_some(false);
        let chunk = |id| Chunk { kind, id, total, offset: range.start, data: data.clone() };
        if recipients.len() == 1 {
            let ciphertext = Sealer::new(identity, first.to)?.seal(&chunk(first.id)).into();
            let (recipient_id, chain) = (first.to.to_string().into(), chain(first.to));
            let update = EncryptedUpdate { recipient_id, ciphertext, ttl_secs, wake, chain, ..Default::default() };
            return Ok(ClientPayload::EncryptedUpdate(update));
        }
        let body = SharedBody::seal(&data);
        let mut ciphertext = Vec::with_capacity(recipients.len() * PREFIX_BYTES + body.ciphertext().len());
        for Addressee { to, id, .. } in recipients.iter().map(|index| self.addressees[*index]) {
            ciphertext.extend(Sealer::new(identity, to)?.seal_prefix(&chunk(id), &body));
        }
        ciphertext.extend_from_slice(body.ciphertext());
        let copy = |index: &usize| multicast::Recipient {
            recipient_id: self.addressees[*index].to.to_string().into(),
            message_id: self.copy_id(*index, range).into(),
            chain: chain(self.addressees[*index].to),
        };
        Ok(ClientPayload::MulticastUpdate(MulticastUpdate {
            recipients: recipients.iter().map(copy).collect(),
            prefix_bytes: Some(PREFIX_BYTES as u64),
            ciphertext: ciphertext.into(),
            sender_id: None,
            ttl_secs,
            wake,
        }))
    }
}
