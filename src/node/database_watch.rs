//! Helps to ensure that only one cluster uses a database, and that all its nodes use the same copy. The store has the
//! rules for this. This module exchanges the nodes' gossip with the store, and reports as problems the violations that
//! the store cannot prevent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::last_database::remember;
use super::start::Start;
use super::stores::Stores;
use waystation_cluster::membership::Membership;
use waystation_cluster::view::Member;
use waystation_domain::ids::NodeId;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::Kind;
use waystation_platform::time;
use waystation_runtime::join_phase::JoinPhase;
use waystation_store::{Neighbours, PostgresStore, Record, RecordKind, Records, StoreError, Write};

/// The key under which a node gossips which copy of the store it uses.
const GOSSIP_KEY: &str = "database";

/// The time between two searches for other primaries and for nodes outside the cluster.
const INTERVAL: Duration = Duration::from_secs(10);

/// Most nodes whose records are compared.
const MAX_NODES: usize = 256;

/// Starts the tasks, if the node has a database.
pub fn start(start: &Start<'_>, stores: &Stores, membership: &Membership) {
    let Some(database) = stores.database.clone() else { return };
    let Start { config, supervisor, metrics, joining, .. } = start;
    supervisor.spawn_until_stopped("database gossip", gossip(database.clone(), membership.clone(), joining.clone()));
    supervisor.spawn_until_stopped("database memory", remember(database.clone(), config.data_dir.clone()));
    supervisor.spawn_until_stopped("database rivals", find_rivals(database, membership.clone(), metrics.clone()));
}

/// Gives the store the gossip of its other nodes, and publishes which copy this node uses.
async fn gossip(database: Arc<PostgresStore>, membership: Membership, joining: JoinPhase) {
    let (mut copy_state, mut view) = (database.copy_state(), membership.watch());
    loop {
        // The phase is read before the view. Otherwise the store could learn that joining has ended, but not of the
        // nodes that were met.
        let has_joined = joining.has_ended();
        let of_node = |node: &Member| {
            let copy = node.info.extras.get(GOSSIP_KEY).filter(|_| node.store.as_str() == database.id())?;
            Some((node.run.node.to_string(), serde_json::from_str(copy).ok()?))
        };
        let nodes = view.borrow_and_update().others().filter_map(of_node).collect();
        database.set_neighbours(Neighbours { has_joined, nodes });
        let own = copy_state.borrow_and_update().as_ref().and_then(|(copy, _)| serde_json::to_string(copy).ok());
        if let Some(own) = own
            && let Err(error) = membership.publish(GOSSIP_KEY, &own).await
        {
            tracing::warn!(%error, "cannot tell the other nodes which database this one uses: report this as a bug");
        }
        tokio::select! {
            Ok(()) = copy_state.changed() => {}
            Ok(()) = view.changed() => {}
            () = joining.ended(), if !has_joined => {}
            else => return,
        }
    }
}

/// Reports a second primary, and nodes that use the store without being in the cluster.
async fn find_rivals(database: Arc<PostgresStore>, membership: Membership, metrics: Arc<Metrics>) {
    let mut before = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let detail = |host| format!("the server at {host} accepts writes to another copy of the store");
        metrics.problems.set(Kind::DatabaseSplit, "", database.other_primary().await.map(detail));

        // The record of a stopped node remains for a while, so only a record that has changed shows a running node.
        let Ok(now) = outsiders(&database, &membership).await else { continue };
        let running = now.iter().filter(|(node, record)| before.get(*node).is_some_and(|old| old != *record));
        let describe =
            |node: &String| (node.clone(), format!("the node {node} uses the store, and is not in the cluster"));
        metrics.problems.replace(Kind::DatabaseShared, running.map(|(node, _)| describe(node)));
        before = now;
    }
}

/// Renews this node's heartbeat record in the database, and returns the records of nodes that are not in the view. The
/// store cannot refuse a second cluster with the same id and secret, because that looks like a partition of this
/// cluster.
async fn outsiders(store: &PostgresStore, membership: &Membership) -> Result<BTreeMap<String, Record>, StoreError> {
    let (prefix, now) = (format!("{}node/", RecordKind::Lease.prefix()), time::now());
    let key = format!("{prefix}{}", membership.me().node).into();
    store
        .apply(vec![Write::Put { key, record: Record::until(Bytes::new(), now.plus(6 * INTERVAL)) }], now)
        .await
        .map(drop)?;
    let (records, view) = (store.scan(prefix.as_bytes(), None, MAX_NODES, now).await?, membership.view());
    let outsider = |(key, record): (Bytes, Record)| {
        let node: NodeId = str::from_utf8(key.get(prefix.len()..)?).ok()?.parse().ok()?;
        (!view.members.contains_key(&node)).then(|| (node.to_string(), record))
    };
    Ok(records.into_iter().filter_map(outsider).collect())
}
