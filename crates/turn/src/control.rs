//! Lists and ends allocations for operators.

use std::net::SocketAddr;
use std::time::Duration;

use super::auth::{is_current, user_of};
use waystation_domain::clock::Millis;

use super::allocation::Allocation;
use super::client::{Client, Transport};
use super::family::Family;
use super::server::Server;
use super::socket_io::Io;

/// An allocation as operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllocationInfo {
    /// The relayed addresses, one for each family at most, IPv4 first.
    pub relayed: Vec<SocketAddr>,
    /// The user name of the client's credentials, without the expiry.
    pub user: String,
    /// The client's address.
    pub client: SocketAddr,
    /// The client's transport.
    pub transport: Transport,
    /// Time until it expires unless the client refreshes it.
    pub lifetime: Duration,
    /// Whether the client has sent data lately.
    pub in_use: bool,
    /// Bytes relayed to peers, and to the client.
    pub bytes: [u64; 2],
}

/// Selects allocations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// All allocations of a user.
    User(String),
    /// The allocation with this relayed address.
    Relayed(SocketAddr),
    /// All allocations of blocked users and networks.
    Blocked,
    /// All allocations whose secret or fixed password has been withdrawn.
    Withdrawn,
}

/// The server has stopped and cannot answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the TURN server has stopped")]
pub struct Unresponsive;

impl Server {
    /// Describes the allocation with this first relayed address. One with two addresses is listed once.
    pub(super) fn describe(&self, relayed: SocketAddr, now: Millis) -> Option<AllocationInfo> {
        let client = self.clients[Family::of(relayed.ip())].get(&relayed.port())?;
        let allocation = self.allocations.get(client)?;
        let addresses: Vec<_> = allocation.relays.iter().flatten().map(|relay| relay.address).collect();
        (addresses.first() == Some(&relayed)).then(|| AllocationInfo {
            relayed: addresses,
            user: allocation.user().to_owned(),
            client: client.address,
            transport: client.transport,
            lifetime: allocation.expires().since(now),
            in_use: allocation.is_in_use(now),
            bytes: allocation.permit.bytes(),
        })
    }

    pub(super) fn is_blocked(&self, client: &Client, username: &str) -> bool {
        let blocks = self.shared.blocklist.get();
        blocks.is_some_and(|blocks| blocks.has_user(user_of(username)) || blocks.has_address(client.address.ip()))
    }

    /// Ends allocations, and returns how many.
    pub(super) fn end_selected(&mut self, which: &Selector, io: &mut impl Io) -> usize {
        let is_selected = |client: &Client, allocation: &Allocation| match which {
            Selector::Blocked => self.is_blocked(client, &allocation.username),
            Selector::Withdrawn => !is_current(&self.shared, &allocation.username, &allocation.password),
            Selector::User(user) => allocation.user() == user,
            Selector::Relayed(address) => allocation.relays.iter().flatten().any(|relay| relay.address == *address),
        };
        let selected = self.allocations.iter().filter(|(client, allocation)| is_selected(client, allocation));
        let clients: Vec<_> = selected.map(|(client, _)| **client).collect();
        clients.iter().for_each(|client| self.end(*client, io));
        clients.len()
    }
}
