//! Keeps a node that has lost its key for tokens from serving strangers what its store, its cluster or a listed region
//! has served only to the holders of a token. Nobody would notice otherwise, because an open relay ignores the tokens of
//! its users.
//!
//! A store remembers since when it has required tokens, and its nodes tell other nodes and regions that time. It tells a
//! node that has joined without its key from one that was serving before the operator began to turn admission on, node
//! by node. Only the first kind stops.

use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use super::StartError;
use super::load::REPORT_INTERVAL;
use super::problems::admission;
use super::restore::is_in_replaced_store;
use super::stores::Stores;
use waystation_cluster::membership::Membership;
use waystation_config::{Config, Service};
use waystation_domain::clock::Millis;
use waystation_federation::{ClosedRegion, Federation, Tokens};
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::{Record, RecordKind, Records, StoreError, Write};

/// Retry delays, from first to longest, while the store refuses the record.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// What a node's settings say about tokens.
pub enum RequiredTokens {
    /// The node requires them, as its store has since this time.
    Since(Millis),
    /// The operator has said that none are needed, or the node serves only TURN, which never asks for one.
    Waived,
    /// The node has no key, and nobody has said that this is meant. It has served since this time.
    Unsaid(OnceLock<Millis>),
}

impl RequiredTokens {
    /// Compares the settings with the store, and has the store remember them.
    ///
    /// # Errors
    /// If the node has no key, and its store has required tokens or cannot say whether it has.
    pub async fn check_store(config: &Config, stores: &Stores, supervisor: &Supervisor) -> Result<Self, StartError> {
        // The records of the data directory move into a database only later.
        let both = vec![stores.records.clone(), stores.own_records.clone()];
        if config.waives_tokens {
            remember(both, None, supervisor).await;
            return Ok(Self::Waived);
        }
        if config.auth.is_some() {
            let since = first_time(&both).await.ok().flatten().unwrap_or_else(time::now);
            remember(vec![stores.records.clone()], Some(since), supervisor).await;
            return Ok(Self::Since(since));
        }
        if ![Service::Vault, Service::Mailbox, Service::P2p].into_iter().any(|service| config.services.has(service)) {
            return Ok(Self::Waived);
        }
        let store = if stores.database.is_some() { "its database or data directory" } else { "its data directory" };
        match first_time(&both).await {
            Ok(None) if is_in_replaced_store(stores, &key()).await => {
                Err(StartError::NoKey { reason: "the store that a restore has replaced has required them".to_owned() })
            }
            Ok(None) => Ok(Self::Unsaid(OnceLock::new())),
            Ok(Some(_)) => Err(StartError::NoKey { reason: format!("{store} has required them") }),
            Err(error) => Err(StartError::TokensUnknown(error)),
        }
    }

    /// What other nodes and regions are told.
    pub fn stated(&self) -> Tokens {
        match self {
            Self::Since(time) => Tokens::Since(*time),
            Self::Waived => Tokens::Waived,
            Self::Unsaid(_) => Tokens::Unsaid,
        }
    }

    /// Notes that the node has joined its cluster, or serves alone.
    pub fn joined(&self) {
        if let Self::Unsaid(joined) = self {
            joined.get_or_init(time::now);
        }
    }

    /// Waits until this node, without a key, meets a node or a listed region that required tokens before this one began
    /// to serve. That may be long after the start, if the others were down or out of reach.
    pub async fn missed(&self, membership: &Membership, federation: Option<&Federation>) -> StartError {
        let Self::Unsaid(joined) = self else { return pending().await };
        let is_earlier = |since: Millis| joined.get().is_none_or(|joined| since <= *joined);
        let reason = tokio::select! {
            biased;
            node = closed_node(membership, is_earlier) => format!("the node {node} of its cluster requires them"),
            region = closed_region(federation, is_earlier) => format!("the region {region}, which it lists, requires them"),
        };
        StartError::NoKey { reason }
    }
}

/// Waits for a node that requires tokens since a time that `counts`.
async fn closed_node(membership: &Membership, counts: impl Fn(Millis) -> bool) -> String {
    let mut view = membership.watch();
    loop {
        let mut others = membership.admission_of_others().into_iter();
        if let Some((node, _)) = others.find(|(_, gossip)| admission::required_since(gossip).is_some_and(&counts)) {
            return node.to_string();
        }
        // A node may publish its settings a moment after it has entered the view.
        tokio::select! {
            Ok(()) = view.changed() => {}
            () = time::next_tick(REPORT_INTERVAL) => {}
        }
    }
}

/// The same for a listed region.
async fn closed_region(federation: Option<&Federation>, counts: impl Fn(Millis) -> bool) -> String {
    let Some(mut closed) = federation.map(Federation::closed_region) else { return pending().await };
    let is_found = |closed: &Option<ClosedRegion>| closed.as_ref().is_some_and(|closed| counts(closed.since));
    let found = closed.wait_for(is_found).await.ok().and_then(|closed| closed.clone());
    match found {
        Some(ClosedRegion { region, .. }) => region,
        None => pending().await,
    }
}

/// The key of the record. Every release keeps the records with this prefix, and none hands them to another store.
fn key() -> Bytes {
    format!("{}tokens", RecordKind::Lease.prefix()).into()
}

/// Returns the time in the first of `stores` that has one. A record that cannot be decoded stands for the earliest.
async fn first_time(stores: &[Arc<dyn Records>]) -> Result<Option<Millis>, StoreError> {
    for store in stores {
        if let Some(record) = store.get(&key(), time::now()).await? {
            return Ok(Some(Millis(record.value[..].try_into().map_or(0, u64::from_be_bytes))));
        }
    }
    Ok(None)
}

/// Writes the time, or deletes it. A full disk does not keep the node from serving, so it then tries on in the
/// background.
async fn remember(stores: Vec<Arc<dyn Records>>, since: Option<Millis>, supervisor: &Supervisor) {
    let Err(error) = write(&stores, since).await else { return };
    tracing::warn!(%error, "cannot record in the store whether tokens are required: trying again");
    supervisor.spawn_quiet_until_stopped(async move {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while write(&stores, since).await.is_err() {
            backoff.wait().await;
        }
    });
}

async fn write(stores: &[Arc<dyn Records>], since: Option<Millis>) -> Result<(), StoreError> {
    for store in stores {
        let write = match (store.get(&key(), time::now()).await?, since) {
            (None, Some(since)) => Write::Put { key: key(), record: Record::lasting(since.0.to_be_bytes().to_vec()) },
            (Some(_), None) => Write::Delete { key: key() },
            _ => continue,
        };
        store.apply(vec![write], time::now()).await.map(drop)?;
    }
    Ok(())
}
