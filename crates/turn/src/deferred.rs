//! Defers datagrams until other nodes have answered a [look-up](super::look_ups), and handles them then.

use std::time::Duration;

use stun_types::attribute::Nonce;
use stun_types::message::{Message, MessageClass};

use waystation_observe::metrics::count;

use super::client::Client;
use super::look_ups::{Answer, Location, Purpose, Question};
use super::quota::UserDigest;
use super::refusal::DropReason;
use super::server::Server;
use super::socket_io::{Io, Now};

/// Most datagrams that wait for one look-up, and their bytes: the media of a tenth of a second.
const MAX_WAITING: usize = 8;
const MAX_WAITING_BYTES: usize = 8 << 10;

/// Age at which a location is looked up again. Data uses the old one meanwhile.
const REFRESH_AFTER: Duration = Duration::from_secs(2);

impl Server {
    /// The allocations of a user at other nodes; `None` if they have yet to be counted.
    pub(super) fn counted(&self, user: UserDigest) -> Option<usize> {
        match self.look_ups.answer {
            Some(Answer::Allocations(counted, allocations)) if counted == user => Some(allocations),
            _ => self.shared.nodes.load().turn_nodes.is_empty().then_some(0),
        }
    }

    /// Has an Allocate request wait for the count of its user. Returns false if too many wait.
    pub(super) fn count(&mut self, client: Client, user: UserDigest, request: &[u8], now: Now) -> bool {
        let is_open =
            self.begin(Question { worker: self.worker, client, purpose: Purpose::Quota, user: Some(user) }, now);
        is_open && self.wait(Purpose::Quota, client, request)
    }

    /// Where a client has an allocation among the other nodes. If that has to be asked, the datagram waits.
    pub(super) fn locate(&mut self, client: Client, datagram: &[u8], now: Now) -> Location {
        if self.shared.nodes.load().turn_nodes.is_empty() {
            return Location::Nowhere;
        }
        let location = match &self.look_ups.answer {
            Some(Answer::Location(Location::Unknown)) => self.drop_unlocated(),
            Some(Answer::Location(location)) => location.clone(),
            _ => self.look_up(client, datagram, now),
        };
        // A request may still be about the allocation that has ended here, unless the other is newer.
        let ended = self.look_ups.released.get(&client);
        match location {
            Location::At(_, since) if ended.is_some_and(|ended| *ended >= since) => Location::Ended,
            location => location,
        }
    }

    fn look_up(&mut self, client: Client, datagram: &[u8], now: Now) -> Location {
        // Requests are rare, and a wrong refusal ends a call, so they do not rely on an earlier answer.
        let purpose = if self.proves_address(client, datagram, now) { Purpose::Request } else { Purpose::Data };
        let question = Question { worker: self.worker, client, purpose, user: None };
        let known = self.look_ups.locations.get(&client).filter(|_| purpose == Purpose::Data).cloned();
        match known {
            Some((location, found)) if found.plus(REFRESH_AFTER) > now.monotonic => location,
            Some((location @ Location::At(..), _)) => {
                self.begin(question, now);
                location
            }
            _ if self.begin(question, now) && self.wait(purpose, client, datagram) => Location::Unknown,
            _ => self.drop_unlocated(),
        }
    }

    fn drop_unlocated(&self) -> Location {
        self.shared.drop_datagram(DropReason::NotLocated);
        Location::Unknown
    }

    fn proves_address(&self, client: Client, datagram: &[u8], now: Now) -> bool {
        // The first two bits of a STUN message are zero.
        let message = Some(datagram).filter(|bytes| bytes.first().is_some_and(|first| *first < 0x40));
        let request = message.and_then(|bytes| Message::from_bytes(bytes).ok());
        let nonce = request.filter(|message| message.has_class(MessageClass::Request)).and_then(|request| {
            self.shared.nonces.check(request.attribute::<Nonce>().ok()?.nonce(), client.address, now.wall)
        });
        nonce.is_some()
    }

    /// Begins a look-up, unless it is open. Returns false if it is over the budget.
    fn begin(&mut self, question: Question, now: Now) -> bool {
        let Question { client, purpose, .. } = question;
        if self.look_ups.open[purpose as usize].contains_key(&client) {
            return true;
        }
        let has_begun = self.look_ups.may_begin(purpose, now.monotonic) && self.shared.ask(question);
        if has_begun {
            self.look_ups.open[purpose as usize].insert(client, Vec::new());
            count(&self.shared.metrics.turn.look_ups, purpose.label());
        }
        has_begun
    }

    /// Keeps a datagram until an open look-up ends. Returns false if there is no room for it.
    pub(super) fn wait(&mut self, purpose: Purpose, client: Client, datagram: &[u8]) -> bool {
        let Some(waiting) = self.look_ups.open[purpose as usize].get_mut(&client) else { return false };
        let bytes = waiting.iter().map(Vec::len).sum::<usize>() + datagram.len();
        let fits = waiting.len() < MAX_WAITING && bytes <= MAX_WAITING_BYTES;
        if fits {
            waiting.push(datagram.to_vec());
        }
        fits
    }

    /// Handles the datagrams that have waited for this answer.
    pub(super) fn resume(&mut self, question: Question, answer: Answer, now: Now, io: &mut impl Io) {
        let Question { client, purpose, .. } = question;
        let Some(waiting) = self.look_ups.open[purpose as usize].remove(&client) else { return };
        match &answer {
            Answer::Allocations(..) => {}
            // While a node is silent, data keeps its way.
            Answer::Location(Location::Unknown) => {
                self.look_ups.locations.entry(client).and_modify(|(location, found)| {
                    if *location != Location::Nowhere {
                        *found = now.monotonic;
                    }
                });
            }
            Answer::Location(location) => {
                self.look_ups.locations.insert(client, (location.clone(), now.monotonic));
            }
        }
        self.look_ups.answer = Some(answer);
        waiting.iter().for_each(|datagram| self.receive(client, datagram, now, io));
        self.look_ups.answer = None;
    }
}
