//! Takes a node that cannot serve its clients out of the load balancer, but only while another node can replace it.
//!
//! A healthy node that is in service gossips which services it offers. Such a node is always ready, so the nodes of a
//! cluster never all become unready in favour of each other.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use waystation_cluster::membership::Membership;
use waystation_config::{Config, Service, ServiceSet};
use waystation_edge::auth::Auth;
use waystation_runtime::readiness::Readiness;

/// How long another node must have been healthy while this one was not. Nodes notice a shared failure at slightly
/// different times, and gossip takes a moment.
const STEP_BACK_DELAY: Duration = Duration::from_secs(3);

/// Decides whether this node *steps back*, which means that it reports itself as not ready.
pub struct StandIn {
    services: ServiceSet,
    readiness: Readiness,
    auth: Option<Arc<Auth>>,
    /// Whether the node has started without the keys that verify tokens, and has not been ready yet. Even a moment of
    /// readiness would let a rolling restart proceed to the nodes that still have keys.
    awaits_keys: bool,
    /// Whether this node currently gossips an offer of its services.
    is_offered: bool,
    /// Since when this node has been unhealthy while another could take its clients.
    replaceable_since: Option<Instant>,
}

impl StandIn {
    pub fn new(config: &Config, readiness: Readiness, auth: Option<Arc<Auth>>) -> Self {
        let awaits_keys = !config.cluster.seeds.is_empty() && auth.as_deref().is_some_and(Auth::lacks_keys);
        readiness.step_back(awaits_keys);
        Self { services: config.services, readiness, auth, awaits_keys, is_offered: false, replaceable_since: None }
    }

    /// Tells the other nodes whether this one can take their clients, and sets its readiness.
    pub(super) async fn update(&mut self, membership: &Membership, is_unfit: bool, now: Instant) {
        let lacks_keys = self.auth.as_deref().is_some_and(Auth::lacks_keys);
        let (is_unfit, is_in_service) = (is_unfit || lacks_keys, self.readiness.is_in_service());
        let is_offered = !is_unfit && is_in_service;
        if std::mem::replace(&mut self.is_offered, is_offered) != is_offered {
            membership.publish_offer(&if is_offered { self.services.to_string() } else { String::new() }).await;
        }
        let is_replaceable = is_unfit && membership.any_other_offers(|offer| covers(offer, self.services));
        let steps_back = self.observe(is_replaceable, now);
        if self.awaits_keys {
            self.awaits_keys = lacks_keys && (is_replaceable || !is_in_service);
            self.readiness.step_back(self.awaits_keys || steps_back);
        } else if self.readiness.step_back(steps_back) {
            match (steps_back, is_unfit) {
                (true, _) => {
                    tracing::warn!("this node is not ready, because it fails its clients and another can serve them")
                }
                (false, true) => tracing::warn!("this node is ready despite its trouble, because no other can serve"),
                (false, false) => tracing::info!("this node takes clients again"),
            }
        }
    }

    /// Returns whether the node has been replaceable for long enough to step back.
    fn observe(&mut self, is_replaceable: bool, now: Instant) -> bool {
        self.replaceable_since = is_replaceable.then(|| self.replaceable_since.unwrap_or(now));
        self.replaceable_since.is_some_and(|since| now.duration_since(since) >= STEP_BACK_DELAY)
    }
}

/// Whether the offer of another node includes all of these services. It may list more, including services of a later
/// release.
fn covers(offer: &str, services: ServiceSet) -> bool {
    let is_offered = |service: Service| offer.split(',').any(|name| name == service.name());
    Service::ALL.into_iter().filter(|service| services.has(*service)).all(is_offered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_runtime::drain_state::DrainState;
    use waystation_runtime::join_phase::JoinPhase;

    #[test]
    fn a_node_steps_back_once_it_has_been_replaceable_for_three_seconds_and_returns_at_once() {
        let readiness = Readiness::new(JoinPhase::default(), DrainState::default());
        let (mut stand_in, begun) = (StandIn::new(&Config::from_pairs([]).unwrap(), readiness, None), Instant::now());
        let steps_back =
            |second: &u64| stand_in.observe(![3, 9].contains(second), begun + Duration::from_secs(*second));
        assert_eq!((0..12).filter(steps_back).collect::<Vec<_>>(), [7, 8]);
    }

    #[test]
    fn only_a_node_with_all_services_of_this_one_stands_in_for_it() {
        let services = ServiceSet::of(|service| matches!(service, Service::Vault | Service::Turn));
        assert!(covers("vault,mailbox,turn,later", services));
        assert!(!covers("vault,mailbox", services) && !covers("", services));
    }
}
