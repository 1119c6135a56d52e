//! Joins the metadata that the gossip library has with the verdicts of the failure detector.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;

use chitchat::{Chitchat, ChitchatId, NodeState, Serializable};

use super::detector::{Detector, Verdict};
use super::probation::{Probation, has_passed};
use super::problems::had_blobs;
use crate::node_info::{LEFT, LOAD, NodeInfo, VERSION, flag};
use waystation_domain::clock::Millis;
use waystation_domain::placement::{KeyHash, weight};
use waystation_domain::release::Outdated;

/// All nodes that gossip knows.
#[derive(Debug, Default)]
pub struct Roster {
    /// The live nodes with their metadata, this one included.
    pub live: BTreeMap<ChitchatId, NodeState>,
    pub absent: BTreeMap<ChitchatId, Absence>,
    /// For absent nodes with a store of their own: whether it had blobs.
    pub had_blobs: BTreeMap<ChitchatId, bool>,
    /// The nodes that have left at the end of a drain. A node that fails leaves too, but without one.
    pub drained: HashSet<ChitchatId>,
    pub probation: Probation,
}

/// Why a node is not live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    Dead,
    /// It has announced that it leaves.
    Left,
    /// See [`Verdict::Rejoining`].
    Rejoining,
}

/// The largest change that a reading has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    Nothing,
    Load,
    /// The nodes, their verdicts, or metadata other than load.
    Members,
}

/// The name of a node in heartbeats.
pub fn key_of(id: &ChitchatId) -> u64 {
    KeyHash::of(&[&id.serialize_to_vec()]).0
}

/// Finds what has changed in the state of the gossip library.
#[derive(Default)]
pub struct Reader {
    known: BTreeMap<ChitchatId, Known>,
}

/// A node as it was at the last reading.
struct Known {
    key: u64,
    counter: u64,
    version: u64,
    /// The version of its metadata without the load.
    info_version: u64,
}

impl Reader {
    /// Tells `detector` what has changed since the last call.
    pub fn read(&mut self, chitchat: &Chitchat, detector: &mut Detector, now: Millis) -> Change {
        let states = chitchat.node_states();
        let mut change = Change::Nothing;
        for (id, state) in states {
            let counter = u64::from(state.heartbeat());
            let version = state.max_version();
            let before = self.known.get(id);
            let key = before.map_or_else(|| key_of(id), |known| known.key);
            let info_version = match before {
                Some(known) if known.version == version => known.info_version,
                _ => {
                    let info_version = info_version(state);
                    let is_load = before.is_some_and(|known| known.info_version == info_version);
                    change = change.max(if is_load { Change::Load } else { Change::Members });
                    if id == chitchat.self_chitchat_id() || state.get(LEFT) == Some(flag(true)) {
                        detector.forget(key);
                    } else {
                        detector.learn(key, id.gossip_advertise_addr, now);
                    }
                    info_version
                }
            };
            // Release 0.1 sends no heartbeats, and a node has to count as live to be reported as too old.
            if before.is_some_and(|known| counter > known.counter)
                && state.get(VERSION).and_then(Outdated::of).is_some()
            {
                detector.notice(key, now);
            }
            self.known.insert(id.clone(), Known { key, counter, version, info_version });
        }
        if self.known.len() > states.len() {
            let forgotten = self.known.extract_if(.., |id, _| !states.contains_key(id));
            forgotten.for_each(|(_, known)| detector.forget(known.key));
            change = Change::Members;
        }
        if detector.take_changed() { Change::Members } else { change }
    }

    /// After a reading, tells `detector` which runs have been replaced by a later run of their node. Returns the
    /// addresses at which no node is expected, because their runs were replaced or have left.
    pub fn vacate(&self, chitchat: &Chitchat, detector: &mut Detector) -> HashSet<SocketAddr> {
        let (mut vacated, mut expected) = (HashSet::new(), detector.live_addresses().collect::<HashSet<_>>());
        let mut member: Option<&ChitchatId> = None;
        // The runs of a node are sorted by their generation.
        for ((id, state), known) in chitchat.node_states().iter().zip(self.known.values()).rev() {
            let is_replaced = member.is_some_and(|later| later.node_id == id.node_id);
            if is_replaced {
                detector.replace(known.key);
            } else if has_passed(state) {
                member = Some(id);
            }
            let is_over = is_replaced || detector.verdict(known.key).is_none();
            let addresses = if is_over { &mut vacated } else { &mut expected };
            addresses.insert(id.gossip_advertise_addr);
        }
        &vacated - &expected
    }

    /// The roster after a reading, and its summary. The load is no part of that, because it never settles.
    pub fn roster(&self, chitchat: &Chitchat, detector: &Detector) -> (Roster, u64) {
        let mut roster = Roster::default();
        let mut summary = 0_u64;
        for ((id, state), known) in chitchat.node_states().iter().zip(self.known.values()) {
            let absence = match detector.verdict(known.key) {
                Some(Verdict::Dead) => Absence::Dead,
                Some(Verdict::Rejoining) => Absence::Rejoining,
                None if id != chitchat.self_chitchat_id() => Absence::Left,
                None | Some(Verdict::Live) => {
                    summary = summary.wrapping_add(weight(KeyHash(known.key), KeyHash(known.info_version)));
                    roster.live.insert(id.clone(), state.clone());
                    continue;
                }
            };
            roster.absent.insert(id.clone(), absence);
            if absence == Absence::Left && NodeInfo::from_pairs(state.key_values()).is_ok_and(|info| info.draining) {
                roster.drained.insert(id.clone());
            }
            roster.had_blobs.extend(had_blobs(state).map(|had_blobs| (id.clone(), had_blobs)));
        }
        (roster, summary)
    }
}

fn info_version(state: &NodeState) -> u64 {
    let info = state.key_values_including_deleted().filter(|(key, _)| *key != LOAD);
    info.map(|(_, value)| value.version).max().unwrap_or_default()
}
