//! The failure detector's knowledge of one other node. All times are readings of the clock of local health.

use std::net::SocketAddr;
use std::time::Duration;

use super::{MIN_PROBING, SUSPECT_AFTER, TIMEOUT};
use crate::gossip::Report;

/// Shortest time between the two signs of life that make a node live. One sign may be the last heartbeat of a dead
/// node, which has waited at a node that was paused.
const CONFIRMATION: Duration = Duration::from_millis(50);

/// How long a node that is not live is probed after it was learned of, or gave a sign of life.
pub const ABSENT_PROBING: Duration = Duration::from_secs(1);

/// Whether a node is in the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Live,
    /// It was declared dead, or has never been live.
    Dead,
    /// It has declared this node dead. It is out of the view for a moment, so that both sides start afresh.
    Rejoining,
}

#[derive(Debug, Clone, Copy)]
pub struct Probing {
    pub began: Duration,
    /// Silence counts from here, unless the node turns out to have been heard later.
    silent_since: Duration,
}

#[derive(Debug)]
pub struct Record {
    /// The address that the node has published at its start.
    pub published: SocketAddr,
    /// The address from which its last heartbeat came.
    pub address: SocketAddr,
    pub verdict: Verdict,
    /// The number of its latest known heartbeat.
    pub number: u64,
    pub heard: Duration,
    /// When a node that is not live gave the first of two signs of life.
    first_sign: Option<Duration>,
    pub probing: Option<Probing>,
    /// How often this node has declared it dead, and how many of these it has confirmed.
    pub deaths: u32,
    pub deaths_confirmed: u32,
    /// How often it has declared this node dead.
    pub deaths_seen: u32,
    /// Whether its last heartbeat had another summary than this node.
    pub differs: bool,
    /// When gossip has named it.
    pub learned: Duration,
    /// Whether it has sent a heartbeat to this very run, which no earlier recording can imitate.
    pub has_answered: bool,
    /// Whether its node has a later run, so that it is not expected back.
    pub is_replaced: bool,
}

impl Record {
    /// A node that gossip has just named. It is probed at once.
    pub fn new(address: SocketAddr, time: Duration) -> Self {
        Self {
            published: address,
            address,
            verdict: Verdict::Dead,
            number: 0,
            heard: Duration::ZERO,
            first_sign: None,
            probing: Some(Probing { began: time, silent_since: time }),
            deaths: 0,
            deaths_confirmed: 0,
            deaths_seen: 0,
            differs: false,
            learned: time,
            has_answered: false,
            is_replaced: false,
        }
    }

    pub fn is_live(&self) -> bool {
        self.verdict == Verdict::Live
    }

    /// How long a live node has been silent. One that is not probed has watchers that vouch for it.
    pub fn silence(&self, time: Duration) -> Duration {
        let probing = self.probing.filter(|_| self.is_live());
        probing.map_or(Duration::ZERO, |probing| time.saturating_sub(self.heard.max(probing.silent_since)))
    }

    /// Starts to probe a live node that has been silent for so long, by this node's knowledge or another's.
    /// Returns false if it is probed already, or was heard a moment ago.
    pub fn suspect(&mut self, silence: Duration, time: Duration) -> bool {
        let is_new = self.is_live() && self.probing.is_none() && time.saturating_sub(self.heard) >= SUSPECT_AFTER;
        if is_new {
            let silent_since = time.saturating_sub(silence.min(TIMEOUT - MIN_PROBING));
            self.probing = Some(Probing { began: time, silent_since });
        }
        is_new
    }

    /// Records that the node was alive `ago`. Returns whether that makes it live.
    pub fn hear(&mut self, ago: Duration, time: Duration) -> bool {
        self.heard = self.heard.max(time.saturating_sub(ago));
        if ago >= SUSPECT_AFTER {
            return false;
        }
        match self.first_sign {
            _ if self.is_live() => self.probing = None,
            None => (self.first_sign, self.probing) = (Some(time), Some(Probing { began: time, silent_since: time })),
            Some(first) if time >= first + CONFIRMATION => {
                (self.verdict, self.first_sign, self.probing) = (Verdict::Live, None, None);
                return true;
            }
            Some(_) => {}
        }
        false
    }

    /// Takes a live node that has declared this one dead out of the view. Returns whether it was in it.
    pub fn rejoin(&mut self, time: Duration) -> bool {
        let was_live = self.is_live();
        if was_live {
            (self.verdict, self.probing) = (Verdict::Rejoining, Some(Probing { began: time, silent_since: time }));
        }
        was_live
    }

    /// Checks the time-outs. Returns whether the verdict has changed.
    pub fn judge(&mut self, time: Duration) -> bool {
        let before = self.verdict;
        if self.silence(time) >= TIMEOUT {
            (self.verdict, self.probing, self.deaths) = (Verdict::Dead, None, self.deaths.saturating_add(1));
        } else if !self.is_live() && self.probing.is_some_and(|probing| time >= probing.began + ABSENT_PROBING) {
            (self.verdict, self.probing, self.first_sign) = (Verdict::Dead, None, None);
        }
        self.verdict != before
    }

    /// The question that other nodes are asked about this one, whose key is `key`.
    pub fn question(&self, key: u64, time: Duration) -> Report {
        Report::new(key, self.number, self.silence(time))
    }

    /// The answer to a question about this node, if there is news for the node that asks.
    pub fn answer(&self, question: &Report, time: Duration) -> Option<Report> {
        let ago = time.saturating_sub(self.heard);
        (self.number > question.number && ago < TIMEOUT).then(|| Report::new(question.node, self.number, ago))
    }
}
