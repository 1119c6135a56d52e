//! Compares this node's admission settings with those of the other nodes and regions, because one that is still
//! open while admission is being turned on opens them all.
//!
//! Each node gossips `NAME=VALUE` pairs. A name may have several values, and two nodes agree on it if they share one.

use crate::node::agreements::{self, OPEN_ON_PURPOSE};
use waystation_cluster::membership::Membership;
use waystation_config::Config;
use waystation_domain::clock::Millis;
use waystation_federation::{ADMISSION, Agreement, Federation};
use waystation_observe::problems::{Kind, Problems};

/// The name of the pair that says since when the store of a node has required tokens.
const SINCE: &str = "since";

/// The comparison, with the text that this node has last gossiped.
pub struct AdmissionCheck {
    config: Config,
    since: Option<Millis>,
    published: String,
}

impl AdmissionCheck {
    pub fn new(config: &Config, since: Option<Millis>) -> Self {
        Self { config: config.clone(), since, published: String::new() }
    }

    /// Publishes this node's settings, whose secrets may have been reloaded, and lists the nodes that differ and the
    /// regions that are open.
    pub(super) async fn check(
        &mut self,
        membership: &Membership,
        federation: Option<&Federation>,
        problems: &Problems,
    ) {
        let own = agreements::between_nodes(&self.config);
        let pairs = own.iter().map(|one| format!("{}={}", one.name, one.value));
        let text = Vec::from_iter(pairs.chain(self.since.map(|since| format!("{SINCE}={}", since.0)))).join(" ");
        if text != self.published {
            membership.publish_admission(&text).await;
            self.published = text;
        }
        let differing = membership.admission_of_others().into_iter().filter_map(|(node, theirs)| {
            let warning = &first_difference(&own, &theirs)?.warning;
            Some((node.to_string(), format!("compared with {node}, {warning}")))
        });
        let differing = differing.chain(federation.into_iter().flat_map(|federation| open_regions(&own, federation)));
        // Only nodes that require tokens report a difference, so that the subject of the problem is the open node,
        // which needs the fix.
        problems.replace(Kind::AdmissionDiffers, differing.filter(|_| self.config.auth.is_some()));
    }
}

/// Returns the URL of each region in which a service needs no token although it does here, with a description. The
/// regions of different operators may differ on purpose.
fn open_regions(own: &[Agreement], federation: &Federation) -> Vec<(String, String)> {
    let closed = || own.iter().filter(|one| one.name.ends_with(ADMISSION) && one.value == "true");
    let open = federation.clusters().into_iter().filter_map(|region| {
        let theirs = &region.report.as_ref().filter(|of| !of.agreements.contains_key(OPEN_ON_PURPOSE))?.agreements;
        let service = closed().find(|one| theirs.get(one.name).is_some_and(|value| *value != one.value))?;
        let service = service.name.trim_end_matches(ADMISSION);
        let detail =
            format!("{service} clients need no token in the region {}, so strangers reach this one", region.region);
        Some((region.url, detail))
    });
    open.collect()
}

/// Returns since when the node with this gossip has required tokens, if it does.
pub fn required_since(gossip: &str) -> Option<Millis> {
    let (_, time) = gossip.split(' ').filter_map(|pair| pair.split_once('=')).find(|(name, _)| *name == SINCE)?;
    Some(Millis(time.parse().unwrap_or_default()))
}

/// Returns the first setting on which the other node's gossip disagrees. Settings that it does not publish are not
/// compared.
fn first_difference<'a>(own: &'a [Agreement], theirs: &str) -> Option<&'a Agreement> {
    let is_shared = |(name, value)| own.iter().any(|one| one.name == name && one.value == value);
    own.iter().find(|one| {
        let pairs = theirs.split(' ').filter_map(|pair| pair.split_once('='));
        let mut named = pairs.filter(|(name, _)| *name == one.name).peekable();
        named.peek().is_some() && !named.any(is_shared)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_requires_tokens_gossips_a_time() {
        assert_eq!(required_since("mailbox-admission=true since=7"), Some(Millis(7)));
        assert_eq!(required_since("mailbox-admission=false RELAY_AUTH_SECRET=0a0b0c"), None);
    }

    #[test]
    fn nodes_agree_during_a_rotation_and_on_audiences_in_any_order() {
        let [old, new] = ["o", "n"].map(|letter| letter.repeat(32));
        let of = |changes: &[(&str, &str)]| {
            let usual = [("RELAY_AUTH_SECRET", old.as_str()), ("RELAY_AUTH_AUDIENCE", "a,b")];
            agreements::between_nodes(&Config::from_pairs([&usual, changes].concat()).unwrap())
        };
        let theirs = String::from_iter(of(&[]).iter().map(|one| format!("{}={} ", one.name, one.value)));
        let differs = |changes: &[(&str, &str)]| first_difference(&of(changes), &theirs).map(|one| one.name);
        assert_eq!(differs(&[("RELAY_AUTH_SECRET", &new), ("RELAY_AUTH_SECONDARY_SECRET", &old)]), None);
        assert_eq!(differs(&[("RELAY_AUTH_AUDIENCE", "b, a"), ("RELAY_SERVICES", "mailbox")]), None);
        assert_eq!(differs(&[("RELAY_AUTH_SERVICES", "vault")]), Some("mailbox-admission"));
        assert_eq!(differs(&[("RELAY_AUTH_SERVICES", "vault,mailbox")]), Some("p2p-admission"));
        for name in ["RELAY_AUTH_SECRET", "RELAY_AUTH_AUDIENCE", "RELAY_AUTH_ISSUER", "RELAY_AUTH_AUDIENCE_CLAIM"] {
            assert_eq!(differs(&[(name, &new)]), Some(name));
        }
    }
}
