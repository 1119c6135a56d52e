//! Follows vaults that move between clusters. As within a cluster, requests go to the session of the highest rank.
//!
//! If a session in another cluster outranks the sessions here, these are *suspended*: they stay open, but their node
//! acts as if it did not have the vault. Other nodes and clusters then find the newer session by their usual look-ups.
//! The suspension ends when no other cluster has a session that is as live as the suspended ones.

use std::time::Duration;

use crate::record::Location;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::principal::Liveness;

use super::federation::FEDERATION_RANK;
use super::{Context, Rank, Route, Session, VaultState};

/// How often a node with suspended sessions checks that the newer session still exists, because its node may die
/// without notice.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long the requests of a vault that has moved here from another cluster may take to follow it.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's knowledge of the vault's sessions in other clusters.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The cluster to which requests were last routed, and the rank that it has reported.
    followed: Option<(ClusterName, Rank)>,
    /// The suspended sessions, with the highest rank last. While there are any, the node has no active session of the
    /// vault.
    pub suspended: Vec<Session>,
    /// When the federated clusters are next asked for the vault, by the monotonic clock.
    check_at: Millis,
}

impl VaultState {
    /// Handles a federated cluster's report of a session. Requests are routed there, unless a session of the same or a
    /// higher rank is known.
    pub fn handle_rank_in(&mut self, cluster: &ClusterName, rank: Rank, context: &mut Context<'_>) {
        if rank.0 == Liveness::Waiting {
            return self.handle_gone_from(cluster, context);
        }
        // If the clocks of the two clusters differ, a dead socket here may seem to be the newer one. A probe exposes
        // it.
        self.sockets().for_each(|(_, outbox)| outbox.probe());
        if self.highest_known_rank() >= Some(rank) {
            return;
        }
        let there = Remote::Cluster(cluster.clone());
        for record in self.records.iter_mut() {
            if record.is_open() && record.is_in_federation() && !record.is_located_at(&there) {
                record.set_location(Location::Unknown);
            }
        }
        self.moves.followed = Some((cluster.clone(), rank));
        (self.lost_until, self.federation_lookup.found_at) = (None, context.monotonic);
        if !self.is_home() {
            self.send_tombstones(&there, context);
            self.route = Route::At(there, FEDERATION_RANK);
            return self.route_requests(context);
        }
        self.moves.suspended.append(&mut self.sessions);
        self.moves.check_at = context.monotonic.plus(CHECK_INTERVAL);
        self.move_to(there, FEDERATION_RANK, context);
        self.check_suspended(context);
    }

    /// Handles the end of the vault's session in a federated cluster, or of the link to that cluster.
    pub fn handle_gone_from(&mut self, cluster: &ClusterName, context: &mut Context<'_>) {
        self.moves.followed.take_if(|(followed, _)| followed == cluster);
        self.moves.check_at = context.monotonic;
        self.check_suspended(context);
    }

    /// Whether the vault has only just registered, so that its requests may still be on their way from another cluster.
    pub fn expects_requests(&self, context: &Context<'_>) -> bool {
        let is_new = !self.sessions.is_empty() && context.monotonic < self.opened_at.plus(FOLLOW_TIMEOUT);
        is_new && context.topology.is_federated()
    }

    /// Whether the sessions here get no requests, because another cluster has a newer one.
    pub fn is_suspended(&self) -> bool {
        !self.moves.suspended.is_empty()
    }

    fn highest_known_rank(&self) -> Option<Rank> {
        let routed = match (&self.route, &self.moves.followed) {
            (Route::At(Remote::Cluster(at), _), Some((followed, rank))) if at == followed => Some(*rank),
            (Route::At(_, rank), _) => Some(*rank),
            _ => None,
        };
        routed.max(self.sessions().last().map(Session::rank))
    }

    /// Asks the federated clusters for the vault, if sessions are suspended and the next check is due.
    pub(super) fn check_suspended(&mut self, context: &mut Context<'_>) {
        if !self.is_suspended() {
            return;
        }
        if self.moves.check_at <= context.monotonic {
            self.moves.check_at = context.monotonic.plus(CHECK_INTERVAL);
            self.ask_federation(context);
        }
        self.set_timer(self.moves.check_at.since(context.monotonic), context);
    }

    /// Resumes the suspended sessions, unless a look-up has `found` a session in another cluster that is at least as
    /// live.
    pub(super) fn resume_unless(&mut self, found: Option<Liveness>, context: &mut Context<'_>) {
        let Some(rank) = self.moves.suspended.last().map(Session::rank).filter(|rank| Some(rank.0) > found) else {
            return;
        };
        self.sessions.append(&mut self.moves.suspended);
        (self.lost_until, self.last_activity) = (None, context.monotonic);
        self.announce(context);
        if matches!(&self.route, Route::At(Remote::Node(_), there) if *there > rank) {
            return;
        }
        self.route = Route::Unknown;
        for record in self.records.iter_mut().filter(|record| record.is_open()) {
            record.set_location(Location::Local(None));
        }
        self.flush(context);
        self.find_higher_rank(context);
    }
}
