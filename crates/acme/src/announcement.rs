//! Each node gossips its names, each with the version of the records that it has. So the others notice new records, and
//! all agree on the node that orders for a name.

use std::collections::{BTreeMap, BTreeSet};

use waystation_cluster::view::{Member, View};
use waystation_domain::digest;
use waystation_domain::placement::{self, KeyHash};

/// The key in a node's metadata. Its value is `TAG:VERSION` for each name, with spaces between.
pub(super) const KEY: &str = "acme";

/// The key of the fingerprint of a node's settings.
pub(super) const SETTINGS_KEY: &str = "acme.settings";

/// Returns the short form of the id of a certificate.
pub(super) fn tag(id: &str) -> String {
    hex::encode(&digest(&[id.as_bytes()])[..8])
}

pub(super) fn write(versions: &BTreeMap<String, u64>) -> String {
    versions.iter().map(|(tag, version)| format!("{tag}:{version}")).collect::<Vec<_>>().join(" ")
}

/// Returns the version that a node announces, if it serves the name.
fn version(member: &Member, tag: &str) -> Option<u64> {
    let mut entries = member.info.extras.get(KEY)?.split(' ');
    entries.find_map(|entry| entry.strip_prefix(tag)?.strip_prefix(':')?.parse().ok())
}

/// Whether another node has newer records than `own`.
pub(super) fn has_news(view: &View, tag: &str, own: u64) -> bool {
    view.others().any(|member| version(member, tag).is_some_and(|version| version > own))
}

/// Whether this node is the one to order, of those that serve the name.
pub(super) fn is_elected(view: &View, tag: &str) -> bool {
    rank(view, tag) == Some(0)
}

/// Returns how many of the nodes that serve the name come before this one. Nodes that drain or cannot write come last.
pub(super) fn rank(view: &View, tag: &str) -> Option<usize> {
    let key = KeyHash::of(&[tag.as_bytes()]);
    let weight = |member: &Member| (!member.info.declines_ownership(), placement::weight(key, member.hash));
    let mine = weight(view.mine()?);
    Some(view.others().filter(|member| version(member, tag).is_some() && weight(member) >= mine).count())
}

/// Returns a fingerprint of the settings that live nodes have. Any node may get the authority's check, so a rolling
/// restart changes it twice: with its first node, and with its last.
pub(super) fn settings(view: &View) -> String {
    let announced = view.members.values().map(|member| member.info.extras.get(SETTINGS_KEY));
    tag(&format!("{:?}", announced.collect::<BTreeSet<_>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, tags: &[&str], version: u64) -> Member {
        let mut member = Member::test(node, 1);
        let versions = tags.iter().map(|tag| ((*tag).to_owned(), version)).collect();
        member.info.extras.insert(KEY.to_owned(), write(&versions));
        member
    }

    fn elected(members: &[Member], tag: &str) -> Vec<String> {
        let serving = members.iter().filter(|member| version(member, tag).is_some());
        let elected = serving.filter(|mine| is_elected(&View::assemble((*mine).clone(), members.to_vec()).0, tag));
        elected.map(|member| member.run.node.to_string()).collect()
    }

    #[test]
    fn one_of_the_nodes_that_serve_a_name_orders_and_none_that_drains() {
        let mut members = [
            member("a", &["all", "own"], 0),
            member("b", &["all"], 0),
            member("c", &["all"], 0),
            Member::test("old", 1),
        ];
        assert_eq!(elected(&members, "own"), ["a"]);
        let first = elected(&members, "all");
        assert_eq!(first.len(), 1);
        members.iter_mut().for_each(|member| member.info.draining = member.run.node.as_str() == first[0]);
        let second = elected(&members, "all");
        assert!(second.len() == 1 && second != first, "{second:?}");
    }

    #[test]
    fn only_a_larger_version_of_the_same_name_is_news() {
        let (view, _) = View::assemble(member("a", &["one"], 9), [member("b", &["one"], 5), member("c", &["two"], 8)]);
        assert_eq!([4, 5].map(|own| has_news(&view, "one", own)), [true, false]);
    }
}
