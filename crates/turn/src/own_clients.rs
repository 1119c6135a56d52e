//! The clients of this node, and their listings in the cluster's index.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use waystation_cluster::index::{Index, Listing, Topic};
use waystation_domain::clock::Millis;
use waystation_domain::placement::KeyHash;

use super::client::{Client, Transport};
use super::quota::UserDigest;

/// The clients of this node; clones share them.
#[derive(Clone, Default)]
pub struct OwnClients(Arc<RwLock<State>>);

#[derive(Default)]
struct State {
    last_number: u64,
    clients: HashMap<u64, OwnClient>,
    /// The numbers of clients over UDP.
    by_address: HashMap<SocketAddr, u64>,
    /// The index, once the node has joined its cluster.
    index: Option<Index>,
}

struct OwnClient {
    client: Arc<Client>,
    worker: usize,
    user: UserDigest,
    /// The time of the allocation, by the monotonic clock.
    since: Millis,
    /// The listings of its user and, over UDP, of its address.
    listings: [Option<Listing>; 2],
}

/// Keeps a client among those of this node until it is dropped.
pub struct Registration {
    clients: OwnClients,
    number: u64,
}

impl OwnClients {
    /// Registers a new client, which this worker serves.
    pub fn add(&self, client: Arc<Client>, worker: usize, user: UserDigest, now: Millis) -> Registration {
        let mut state = self.0.write();
        state.last_number += 1;
        let number = state.last_number;
        if client.transport == Transport::Udp {
            state.by_address.insert(client.address, number);
        }
        let mut own = OwnClient { client, worker, user, since: now, listings: [None, None] };
        state.index.iter().for_each(|index| own.list(index));
        state.clients.insert(number, own);
        Registration { clients: self.clone(), number }
    }

    /// The client that sends from `address` over UDP, and its worker.
    pub fn find(&self, address: SocketAddr) -> Option<(Client, usize)> {
        let state = self.0.read();
        let own = state.clients.get(state.by_address.get(&address)?)?;
        Some((*own.client, own.worker))
    }

    /// The time at which the client that sends from `address` over UDP has got its allocation.
    pub fn since(&self, address: SocketAddr) -> Option<Millis> {
        let state = self.0.read();
        Some(state.clients.get(state.by_address.get(&address)?)?.since)
    }

    /// Lists all clients in the index, now and from now on.
    pub fn list_in(&self, index: Index) {
        let mut state = self.0.write();
        state.clients.values_mut().for_each(|own| own.list(&index));
        state.index = Some(index);
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        let state = self.0.read();
        state.clients.is_empty() && state.by_address.is_empty()
    }
}

impl OwnClient {
    fn list(&mut self, index: &Index) {
        let Client { address, transport, .. } = *self.client;
        let of_address = (transport == Transport::Udp).then(|| index.list(Topic::TurnClients, address_key(address)));
        self.listings = [Some(index.list(Topic::TurnUsers, self.user.key())), of_address];
    }
}

/// The address of a client as nodes send it to each other.
pub fn write_address(address: SocketAddr) -> Bytes {
    let port = address.port().to_be_bytes();
    match address.ip() {
        IpAddr::V4(ip) => Bytes::from([&ip.octets()[..], &port].concat()),
        IpAddr::V6(ip) => Bytes::from([&ip.octets()[..], &port].concat()),
    }
}

/// Reads the bytes of [`write_address`].
pub fn read_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, port) = bytes.split_last_chunk()?;
    let ip = match ip.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(ip).ok()?),
        _ => IpAddr::from(<[u8; 16]>::try_from(ip).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes(*port)))
}

/// The key of a client's address in the cluster's index.
pub fn address_key(address: SocketAddr) -> KeyHash {
    KeyHash::of(&[&write_address(address)])
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut state = self.clients.0.write();
        if let Some(own) = state.clients.remove(&self.number) {
            let address = own.client.address;
            if state.by_address.get(&address) == Some(&self.number) {
                state.by_address.remove(&address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_sent_as_its_ip_address_and_its_port() {
        let v6 = "20010db8000000000000000000000001";
        for (address, bytes) in [("192.0.2.9:7", "c00002090007".to_owned()), ("[2001:db8::1]:258", format!("{v6}0102"))]
        {
            let address = address.parse().unwrap();
            assert_eq!(hex::encode(write_address(address)), bytes);
            assert_eq!(read_address(&write_address(address)), Some(address));
        }
        let readable: Vec<_> = (0..40).filter(|length| read_address(&vec![1; *length]).is_some()).collect();
        assert_eq!(readable, [6, 18]);
    }
}
