//! What a worker has to ask other nodes, and the datagrams that wait for the answers.
//!
//! An Allocate request waits until the user's allocations at other nodes are counted. A datagram of a client without an
//! allocation here waits until the node with that allocation is located. Anybody can send the latter from any address,
//! so such look-ups have a budget. Requests whose nonce proves their address have another, which forged ones cannot use
//! up.

use std::collections::HashMap;
use std::time::Duration;

use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;

use super::client::{Client, Transport};
use super::quota::UserDigest;

/// Most look-ups of each [`Purpose`] that a worker waits for.
const MAX_OPEN: usize = 1_024;

/// Most locations that a worker looks up in a second, for proven addresses and again for others.
const MAX_PER_SECOND: u32 = 2_000;

/// Age at which a location is forgotten. With [`MAX_PER_SECOND`], it bounds their number.
const FORGET_AFTER: Duration = Duration::from_secs(6);

/// Time for which a client may repeat a request (RFC 8489, section 6.2.1), and some seconds more.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// Most ended allocations that a worker remembers.
const MAX_RELEASED: usize = 65_536;

/// A question to the other nodes, about a client of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Question {
    pub worker: usize,
    pub client: Client,
    pub purpose: Purpose,
    /// The user whose allocations are counted; `None` if the client is located.
    pub user: Option<UserDigest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Counts the allocations of a user who has proven credentials.
    Quota,
    /// Locates a client that has proven its address.
    Request,
    /// Locates a client whose address may be forged.
    Data,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The allocations of a user at the nodes that have answered.
    Allocations(UserDigest, usize),
    Location(Location),
}

/// Where a client over UDP has an allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// At this node, since this time of the monotonic clock. Of several, it is the newest.
    At(NodeRun, Millis),
    Nowhere,
    /// One that has just ended here, and an older one at another node.
    Ended,
    /// The look-up is open or over its budget, or a node is silent.
    Unknown,
}

/// The look-ups of one worker.
#[derive(Default)]
pub struct LookUps {
    /// The datagrams that wait, by [`Purpose`].
    pub open: [HashMap<Client, Vec<Vec<u8>>>; 3],
    /// The second in which look-ups were last begun, and how many, by [`Purpose`].
    begun: [(u64, u32); 3],
    pub locations: HashMap<Client, (Location, Millis)>,
    /// Clients over UDP whose allocations here have ended lately, and when.
    pub released: HashMap<Client, Millis>,
    /// The answer for the datagrams that are being resumed.
    pub answer: Option<Answer>,
}

impl Purpose {
    pub fn label(self) -> &'static str {
        match self {
            Self::Quota => "quota",
            Self::Request => "request",
            Self::Data => "data",
        }
    }
}

impl LookUps {
    pub fn sweep(&mut self, now: Millis) {
        self.locations.retain(|_, (_, found)| found.plus(FORGET_AFTER) > now);
        self.released.retain(|_, ended| ended.plus(REQUEST_TIMEOUT) > now);
    }

    /// Remembers that the allocation of a client has ended here.
    pub fn release(&mut self, client: Client, now: Millis) {
        if client.transport == Transport::Udp && self.released.len() < MAX_RELEASED {
            self.released.insert(client, now);
        }
    }

    /// Drops the Allocate request of a client that is gone.
    pub fn cancel(&mut self, client: Client) {
        self.open[Purpose::Quota as usize].remove(&client);
    }

    pub fn is_allocating(&self, client: Client) -> bool {
        self.open[Purpose::Quota as usize].contains_key(&client)
    }

    /// Takes one look-up from the budget of its purpose.
    pub fn may_begin(&mut self, purpose: Purpose, now: Millis) -> bool {
        let (second, begun) = &mut self.begun[purpose as usize];
        if *second != now.0 / 1000 {
            (*second, *begun) = (now.0 / 1000, 0);
        }
        let is_in_rate = purpose == Purpose::Quota || *begun < MAX_PER_SECOND;
        let may_begin = is_in_rate && self.open[purpose as usize].len() < MAX_OPEN;
        *begun += u32::from(may_begin);
        may_begin
    }
}
