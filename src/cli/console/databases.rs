//! Derives the PostgreSQL databases for the console's map from the metrics of the nodes that use them.

use std::collections::BTreeMap;

use serde::Serialize;

use super::series::{DURABILITY, MAX_STORED_BYTES, is_on_database, label_of, stored_bytes};
use crate::cli::admin::DATABASE_UP;
use waystation_admin::proto::NodeMetrics;

/// A database as the map shows it. A value is `None` unless a node that can reach the database reports it.
#[derive(Debug, Default, Serialize)]
pub struct Database {
    /// The id of its store.
    id: String,
    /// The nodes that keep their blobs in this database. `cut_off` lists those that cannot reach it now.
    nodes: Vec<String>,
    cut_off: Vec<String>,
    /// The nodes that used it when they last sent their metrics, and are now dead or silent.
    missing: Vec<String>,
    stored_bytes: Option<f64>,
    max_stored_bytes: Option<f64>,
    durability: Option<String>,
}

impl Database {
    /// Returns its nodes if all of them are missing, and the database is among the `dismissed`.
    pub fn given_up(&self, dismissed: &[String]) -> &[String] {
        if self.nodes.is_empty() && dismissed.contains(&self.id) { &self.missing } else { &[] }
    }
}

/// Groups the nodes by database. A database from the previous result, `before`, is kept while any of its nodes is
/// missing, so that it does not vanish from the map when all its nodes are down.
pub fn databases(nodes: &[NodeMetrics], before: &[Database], is_missing: impl Fn(&str) -> bool) -> Vec<Database> {
    let mut databases = BTreeMap::<_, Database>::new();
    for Database { id, nodes, missing, .. } in before {
        let missing: Vec<_> = nodes.iter().chain(missing).filter(|node| is_missing(node)).cloned().collect();
        if !missing.is_empty() {
            databases.insert(id, Database { id: id.clone(), missing, ..Database::default() });
        }
    }
    for node in nodes.iter().filter(|node| is_on_database(node)) {
        let database = databases.entry(&node.store_id).or_default();
        database.id.clone_from(&node.store_id);
        database.nodes.push(node.node_id.clone());
        database.stored_bytes = database.stored_bytes.or(stored_bytes(node));
        database.max_stored_bytes = database.max_stored_bytes.or(node.values.get(MAX_STORED_BYTES).copied());
        if node.values.get(DATABASE_UP) == Some(&0.0) {
            database.cut_off.push(node.node_id.clone());
        } else if database.durability.is_none() {
            let mut in_effect = node.values.iter().filter(|(_, value)| **value > 0.0);
            database.durability = in_effect.find_map(|(series, _)| label_of(series, DURABILITY)).map(str::to_owned);
        }
    }
    databases.into_values().collect()
}
