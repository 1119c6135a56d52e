//! Beyond its limits the index names more nodes, and never fewer.

use std::sync::Arc;

use super::super::state::{Io, MAX_WAITING, State};
use super::super::tables::{MAX_ENTRIES, Tables};
use super::super::topic::{Topic, Topics};
use super::hash;
use crate::proto::IndexUpdate;
use crate::view::{Member, View};
use waystation_domain::clock::Millis;

#[test]
fn a_node_with_too_many_entries_is_named_for_every_key() {
    let (mut tables, node, settled) = (Tables::default(), Member::test("b", 1).run, Topics::ON_EVERY_NODE.0.into());
    assert!(tables.apply(&node, &IndexUpdate { anew: true, number: 1, settled, ..IndexUpdate::default() }));
    assert!(!tables.may_have(&node, 0, Topic::Blobs.into(), hash(1)));
    let added = vec![0; MAX_ENTRIES + 1];
    assert!(tables.apply(&node, &IndexUpdate { added, number: 2, settled, ..IndexUpdate::default() }));
    assert!(tables.may_have(&node, 0, Topic::Blobs.into(), hash(1)));
    assert_eq!(tables.len(), 0);
}

#[test]
fn when_too_many_look_ups_wait_for_an_owner_all_end_and_name_it() {
    let (mut mine, other) = (Member::test("a", 1), Member::test("b", 1));
    // The other node then owns every key.
    mine.info.draining = true;
    let mut io = Io { now: Millis(0), send: &mut |_, _| true };
    let mut state = State::new(Arc::new(View::assemble(mine, [other.clone()]).0), &mut io);
    (0..MAX_WAITING).for_each(|_| state.look_up(Topic::Blobs.into(), hash(1), (), &mut io));
    assert!(state.finish(&mut io).is_empty());
    state.look_up(Topic::Blobs.into(), hash(1), (), &mut io);
    let ended = state.finish(&mut io);
    assert_eq!(ended.len(), MAX_WAITING + 1);
    assert!(ended.iter().all(|((), found)| found.nodes == [other.run.clone()]));
}
