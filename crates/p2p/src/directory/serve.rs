//! Handles directory requests.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use libp2p::PeerId;
use libp2p::Stream;

use crate::framing;
use crate::rate_limiter::{ONE, Payer};
use crate::refusal::StreamRefusal;
use crate::replicated::Account;
use crate::replicated::table::Entry;
use crate::streams::Connection;
use waystation_cluster::links::ProfileHandler;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_observe::metrics::count;
use waystation_platform::time;
use waystation_store::StoreError;
use waystation_wire::p2p::directory::{Found, MAX_REQUEST_BYTES, Request, Response};

use super::Directory;
use super::name::{self, Name};
use super::profile::Profile;
use super::refusal::DirectoryRefusal;
use super::search::Search;

/// Time-out for reading the request, and for writing the answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

impl Directory {
    /// Handles a stream of [`super::DIRECTORY`]. A malformed request gets no answer.
    pub async fn handle(self: Arc<Self>, connection: Arc<Connection>, mut stream: Stream) -> Result<(), StreamRefusal> {
        let metrics = &self.context.metrics;
        // Malformed requests count against the rate limit too.
        let rate = self.rates.charge(Payer::from(&*connection), ONE);
        let request = framing::read_request(&mut stream, MAX_REQUEST_BYTES, REQUEST_TIMEOUT, Request::read).await?;
        // Only a valid request within the rate limit takes a permit from others. A request over the limit is refused
        // without one.
        let permit = rate.and_then(|()| self.requests.try_acquire().map_err(|_| DirectoryRefusal::Busy));
        let response = match &permit {
            Ok(_) => self.respond(&connection, request).await,
            Err(refusal) => Err(*refusal),
        };
        let response = response.unwrap_or_else(|refusal| {
            metrics.refuse(&metrics.p2p.directory_refused, &refusal, connection.address);
            Response::Error(refusal.to_string())
        });
        framing::respond(stream, &response.write(), REQUEST_TIMEOUT).await;
        drop(permit);
        Ok(())
    }

    async fn respond(&self, connection: &Connection, request: Request) -> Result<Response, DirectoryRefusal> {
        let (kind, response) = match request {
            Request::Register { display_name, relay_addr } => {
                self.register(connection, &display_name, &relay_addr).await?;
                ("register", Response::Ok)
            }
            Request::Search { query } => ("search", Response::Results(self.search(&query).await)),
            Request::Remove => {
                self.remove(connection).await?;
                ("remove", Response::Ok)
            }
        };
        count(&self.context.metrics.p2p.directory_requests, kind);
        Ok(response)
    }

    async fn register(&self, connection: &Connection, name: &str, relay_addr: &str) -> Result<(), DirectoryRefusal> {
        let name = Name::from(name::validate(name)?);
        let peer = connection.peer;
        let relay = self.relays.check(relay_addr, &peer)?;
        if self.publish(connection.peer, connection.limit_key(), name.clone(), relay).await? {
            tracing::debug!("directory: registered peer {peer} as '{}' (relay: {relay_addr:?})", &*name);
        }
        Ok(())
    }

    /// Adds a tombstone even if there is no profile here, because one that another node has accepted may still arrive.
    async fn remove(&self, connection: &Connection) -> Result<(), DirectoryRefusal> {
        self.publish(connection.peer, connection.limit_key(), Name::from(""), "".into()).await?;
        tracing::debug!("directory: removed profile for {}", connection.peer);
        Ok(())
    }

    /// Replaces the profile of a peer on all nodes. Returns false if the new one need not be stored.
    async fn publish(
        &self,
        peer: PeerId,
        address: Option<AddressKey>,
        name: Name,
        relay: Arc<str>,
    ) -> Result<bool, DirectoryRefusal> {
        let profile = {
            // Checked and added under one lock, or two concurrent requests could both take the last room.
            let mut table = self.table.lock();
            let mut profile = Profile {
                peer,
                name,
                relay,
                expires: time::now().plus(self.config.directory_life),
                stamp: self.table.next_stamp(&mut table, &peer),
                account: address.map(|address| Account::of(address, self.context.cluster.addresses())),
            };
            // Clients repeat their registration every two minutes, and not each is worth a write on every node.
            if !profile.is_tombstone()
                && table.index.is_durable(&peer)
                && table.get(&peer).is_some_and(|known| known.makes_redundant(&profile))
            {
                return Ok(false);
            }
            let max_bytes = self.config.directory_bytes;
            profile.account =
                table.check_memory(&profile, max_bytes, DirectoryRefusal::Full, DirectoryRefusal::AddressFull)?;
            if !table.insert(profile.clone()) {
                return Err(DirectoryRefusal::Failed);
            }
            table.index.set_durable(peer, false);
            profile
        };
        self.table.replicate(&profile).await.map_err(|_| DirectoryRefusal::Failed)?;
        let mut table = self.table.lock();
        // Unless a newer profile is being made durable.
        if table.get(&peer).is_some_and(|known| known.stamp == profile.stamp) {
            table.index.set_durable(peer, true);
        }
        Ok(true)
    }

    /// Runs in steps that unlock the table between them, and only a few searches at a time: threads that wait for the
    /// lock are blocked.
    async fn search(&self, query: &str) -> Vec<Found> {
        let permit = self.searches.acquire().await;
        let mut search = Search::new(&self.table.lock(), query);
        while search.step(&self.table.lock()) {
            tokio::task::yield_now().await;
        }
        drop(permit);
        let results = search.results();
        tracing::debug!("directory: search {query:?} -> {} results", results.len());
        let found = results.into_iter().map(|profile| Found {
            peer_id: profile.peer.to_base58(),
            display_name: profile.name.to_string(),
            last_seen: profile.last_seen().0 / 1000,
            relay_addr: self.relays.circuit_address(&profile.relay, &profile.peer),
        });
        found.collect()
    }
}

impl ProfileHandler for Directory {
    fn erase(self: Arc<Self>, peer: &str, until: Millis) -> BoxFuture<'static, Result<(), StoreError>> {
        let has_profile = |peer: &PeerId| {
            self.table.lock().get(peer).is_some_and(|profile| !profile.is_tombstone() && profile.last_seen() <= until)
        };
        let peer = peer.parse().ok().filter(has_profile);
        Box::pin(async move {
            let Some(peer) = peer else { return Ok(()) };
            let removed = self.publish(peer, None, Name::from(""), "".into()).await;
            removed.map(drop).map_err(|refusal| StoreError::Write { detail: refusal.to_string() })
        })
    }
}
