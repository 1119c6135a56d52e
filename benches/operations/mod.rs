//! The operations whose cost is measured in clusters of several sizes.

pub mod cluster;
mod mailbox;
pub mod meter;
mod rendezvous;
mod socket;
mod vault;

use std::time::Duration;

use anyhow::Context;
use futures::future::try_join_all;
use waystation_crypto::ed25519::SigningKey;

use crate::calls::client::Client;
use cluster::{Cluster, GRACE, Node};
use meter::{Cost, Meter};

/// Time after the last operation in which the nodes send what is left of it, delayed TCP acknowledgments included.
const TAIL: Duration = Duration::from_millis(300);

/// The same time for operations that bind a name: the last batch of bindings has reached all nodes by then.
const SPREAD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub enum Operation {
    FirstVisit,
    SignedVisit,
    UnsignedVisit,
    FirstStore,
    Store,
    Fetch,
    FirstRegistration,
    Return,
    AbsentVault,
    Rendezvous,
    Allocation,
}

impl Operation {
    /// In the order in which they must run: `FirstVisit` binds the names of mailboxes to keys, `Fetch` gets the blobs of
    /// `Store`, and `Return` has the vaults of `FirstRegistration`.
    pub const ALL: [Self; 11] = [
        Self::FirstVisit,
        Self::SignedVisit,
        Self::UnsignedVisit,
        Self::FirstStore,
        Self::Store,
        Self::Fetch,
        Self::FirstRegistration,
        Self::Return,
        Self::AbsentVault,
        Self::Rendezvous,
        Self::Allocation,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::FirstVisit => "first signed visit of a key",
            Self::SignedVisit => "signed visit to an empty mailbox",
            Self::UnsignedVisit => "unsigned visit to an empty mailbox",
            Self::FirstStore => "first blob for a new key",
            Self::Store => "store into an empty mailbox",
            Self::Fetch => "visit that fetches a blob",
            Self::FirstRegistration => "a vault's first registration",
            Self::Return => "a vault's return",
            Self::AbsentVault => "request to an absent vault",
            Self::Rendezvous => "rendezvous registration",
            Self::Allocation => "TURN allocation and release",
        }
    }
}

/// Runs operations in one cluster.
pub struct Runner<'a> {
    cluster: &'a Cluster,
    meter: Meter<'a>,
    /// One key for each repeat: that of a mailbox, and of a vault.
    keys: Vec<SigningKey>,
}

impl<'a> Runner<'a> {
    pub fn new(cluster: &'a Cluster, meter: Meter<'a>, repeats: usize) -> anyhow::Result<Self> {
        Ok(Self { cluster, meter, keys: new_keys(repeats)? })
    }

    /// Returns the mean cost of an operation. Visitors, vaults and TURN clients connect and leave each time. Senders,
    /// agents and libp2p peers stay connected.
    pub async fn run(&self, operation: Operation) -> anyhow::Result<Cost> {
        let (nodes, keys) = (&self.cluster.nodes, &self.keys);
        let node = |number: usize| &nodes[number % nodes.len()];
        // A client comes back at another node, and in the long run at each other as often.
        let other = |number: usize| node(number + 1 + number / nodes.len() % (nodes.len() - 1).max(1));
        match operation {
            Operation::FirstVisit => {
                self.repeat(SPREAD + TAIL, async |n| mailbox::visit(node(n), Some(&keys[n])).await).await
            }
            Operation::SignedVisit => self.repeat(TAIL, async |n| mailbox::visit(other(n), Some(&keys[n])).await).await,
            Operation::UnsignedVisit => self.repeat(TAIL, async |n| mailbox::visit(node(n), None).await).await,
            Operation::FirstStore => {
                let (mut senders, keys) =
                    (try_join_all(nodes.iter().map(mailbox::sender)).await?, new_keys(keys.len())?);
                self.repeat(SPREAD + TAIL, async |n| mailbox::store(&mut senders[n % nodes.len()], &keys[n]).await)
                    .await
            }
            Operation::Store => {
                let mut senders = try_join_all(nodes.iter().map(mailbox::sender)).await?;
                self.repeat(TAIL, async |n| mailbox::store(&mut senders[n % nodes.len()], &keys[n]).await).await
            }
            Operation::Fetch => self.repeat(TAIL, async |n| mailbox::fetch(other(n), &keys[n]).await).await,
            Operation::FirstRegistration => {
                self.repeat(GRACE + TAIL, async |n| vault::come_and_leave(node(n), n, &keys[n]).await).await
            }
            Operation::Return => {
                self.repeat(GRACE + TAIL, async |n| vault::come_and_leave(other(n), n, &keys[n]).await).await
            }
            Operation::AbsentVault => {
                let mut agents = try_join_all(nodes.iter().map(vault::agent)).await?;
                self.repeat(TAIL, async |n| vault::ask_absent(&mut agents[n % nodes.len()], n).await).await
            }
            Operation::Rendezvous => {
                let peers = try_join_all(nodes.iter().map(rendezvous::Registrant::connect)).await?;
                self.repeat(TAIL, async |n| peers[n % nodes.len()].register(format!("namespace {n}")).await).await
            }
            Operation::Allocation => self.repeat(TAIL, async |n| allocate_and_release(node(n), n)).await,
        }
    }

    async fn repeat(&self, tail: Duration, once: impl AsyncFnMut(usize) -> anyhow::Result<()>) -> anyhow::Result<Cost> {
        // The clients that stay connected have just come, and those of the last operation have just left.
        tokio::time::sleep(TAIL).await;
        self.cluster.await_settled()?;
        self.meter.mean_cost(self.keys.len(), tail, once).await
    }
}

fn new_keys(count: usize) -> anyhow::Result<Vec<SigningKey>> {
    (0..count).map(|_| SigningKey::from_seed(&rand::random()).ok().context("cannot make a key")).collect()
}

fn allocate_and_release(node: &Node, user: usize) -> anyhow::Result<()> {
    let client = Client::allocate_as(node.turn, &format!("user-{user}"))?;
    client.end()?;
    client.socket.recv(&mut [0; 1500]).context("the server does not confirm the release")?;
    Ok(())
}
