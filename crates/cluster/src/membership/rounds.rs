//! The task that sends and receives for the failure detector, and sets the pace of gossip.
//!
//! The gossip library's own rounds are seconds apart. Further rounds are started here at each [`INTERVAL`] for a
//! moment after each change, which every node that learns of it passes on in the same way.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::seq::IteratorRandom;
use tokio::sync::watch;

use super::detector::{Action, Detector, HEARTBEAT_INTERVAL};
use super::probation::Probation;
use super::roster::{Change, Reader, Roster, key_of};
use super::{INTERVAL, Shared};
use crate::gossip::Port;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Nodes with which a round exchanges gossip, as in the library's own rounds.
const FAN_OUT: usize = 3;

/// How long rounds go on after a change. Each node then starts 15 exchanges, so the chance that a node is in none is
/// below e^-15. Such a node notices by the summaries of its neighbours.
const SPREAD_TIME: Duration = INTERVAL.saturating_mul(5);

pub(super) struct Rounds {
    shared: Arc<Shared>,
    port: Port,
    detector: Detector,
    reader: Reader,
    roster: watch::Sender<Roster>,
    probation: Probation,
    /// Whether the published address is one of this machine.
    has_address: bool,
    /// Until when the last change is spread.
    spread_until: Millis,
    /// When seeds are contacted next, unless this node is alone.
    next_contact: Millis,
}

impl Rounds {
    pub fn new(shared: Arc<Shared>, port: Port, roster: watch::Sender<Roster>, has_address: bool) -> Self {
        let now = time::monotonic();
        let detector = Detector::new(key_of(shared.handle.chitchat_id()), shared.gossip, now);
        let (reader, probation) = Default::default();
        Self { shared, port, detector, reader, roster, probation, has_address, spread_until: now, next_contact: now }
    }

    /// Runs until the socket breaks.
    pub async fn run(mut self) -> io::Result<std::convert::Infallible> {
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        self.read(false).await;
        loop {
            let now = time::monotonic();
            let is_busy = self.is_spreading(now) || (self.is_alone() && !self.shared.seeds.lock().is_empty());
            let due = time::instant_of(self.detector.next_tick(is_busy, now));
            if timer.deadline() != due {
                timer.as_mut().reset(due);
            }
            tokio::select! {
                received = self.port.recv() => {
                    let (from, heartbeat) = received?;
                    self.detector.receive(from, &heartbeat, time::monotonic());
                }
                () = self.shared.changed.notified() => self.read(false).await,
                () = &mut timer => self.tick()?,
            }
            self.act().await;
            let has_new_verdict = self.detector.take_changed();
            if has_new_verdict || self.probation == Probation::Probing {
                self.read(has_new_verdict).await;
            }
        }
    }

    fn tick(&mut self) -> io::Result<()> {
        for (from, heartbeat) in self.port.take_waiting()? {
            self.detector.receive(from, &heartbeat, time::monotonic());
        }
        let now = time::monotonic();
        self.detector.tick(now);
        if self.is_spreading(now) {
            // Gossip is much of the work of a cluster that forms on a machine with too little CPU time.
            let fan_out = if self.detector.is_starved() { 1 } else { FAN_OUT };
            let chosen = self.detector.live_addresses().sample(&mut rand::rng(), fan_out);
            chosen.into_iter().for_each(|address| self.shared.gossip_with(address));
        }
        if self.is_alone() || now >= self.next_contact {
            self.next_contact = now.next_multiple_of(HEARTBEAT_INTERVAL);
            self.contact_seeds();
        }
        Ok(())
    }

    /// Contacts some seeds at which no live node is known. That joins clusters that have started separately, and keeps
    /// one together whose machines have all got other addresses.
    fn contact_seeds(&mut self) {
        let seeds = self.shared.seeds.lock();
        let unknown = seeds.iter().copied().filter(|seed| self.detector.live_addresses().all(|live| live != *seed));
        for seed in unknown.sample(&mut rand::rng(), FAN_OUT) {
            self.detector.contact(seed);
        }
    }

    /// Reads the state of the gossip library, and publishes the roster if that or a verdict has changed.
    async fn read(&mut self, has_new_verdict: bool) {
        let chitchat = self.shared.handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        let now = time::monotonic();
        let change = self.reader.read(&chitchat, &mut self.detector, now);
        let is_decided = self.probation.advance(&mut chitchat, &mut self.detector, self.has_address, now);
        if is_decided {
            self.reader.read(&chitchat, &mut self.detector, now);
        }
        let change = if has_new_verdict || is_decided { Change::Members } else { change };
        if change == Change::Nothing {
            return;
        }
        if change == Change::Members || self.shared.follows_load.load(Ordering::Relaxed) {
            self.spread_until = now.plus(SPREAD_TIME);
        }
        let (roster, summary) = self.reader.roster(&chitchat, &self.detector);
        self.detector.set_summary(summary);
        self.port.set_vacated(self.reader.vacate(&chitchat, &mut self.detector));
        self.roster.send_replace(Roster { probation: self.probation.clone(), ..roster });
    }

    async fn act(&mut self) {
        for action in self.detector.take_actions() {
            match action {
                Action::Send(to, heartbeat) => self.port.send(to, &heartbeat).await,
                Action::Gossip(address) => self.shared.gossip_with(address),
            }
        }
    }

    fn is_spreading(&self, now: Millis) -> bool {
        now <= self.spread_until
    }

    fn is_alone(&self) -> bool {
        self.detector.live_addresses().next().is_none()
    }
}
