//! Reads the state of the cluster while a page asks for it. All pages get the same reading, so the node's work does not
//! grow with their number, and without a page the node is not called.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::{Mutex, Notify, watch};

use super::doubt::Doubt;
use super::history::History;
use super::node::{AdminPort, Failure, Reading, Refusal};
use super::roster::Roster;
use waystation_admin::proto::ListProblemsResponse;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Interval of readings. It doubles in a cluster of more than [`FEW_NODES`], because the node asks each of them.
const INTERVAL: Duration = Duration::from_secs(1);
const FEW_NODES: usize = 16;

/// Time without a page after which the connection to the node is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the description of a node is used again. Pages ask a little less often.
const DESCRIPTION_LIFETIME: Duration = Duration::from_secs(4);

/// The cluster by the last reading that succeeded.
#[derive(Default, Serialize)]
struct Overview {
    /// When the node was last called.
    at_ms: u64,
    /// Why that call failed, if it did.
    away: Option<String>,
    refusal: Option<Refusal>,
    /// Whether the node has stopped at the end of a drain, and has not answered since.
    drained: bool,
    /// When the node last answered; zero if it never has.
    read_ms: u64,
    cluster_id: String,
    problems: ListProblemsResponse,
    #[serde(flatten)]
    roster: Roster,
    #[serde(skip)]
    history: History,
    #[serde(skip)]
    doubt: Doubt,
}

impl Overview {
    /// Takes the outcome of a reading. Returns whether pages are to get it.
    fn update(&mut self, now: Millis, outcome: Result<Reading, Failure>) -> bool {
        match outcome {
            Ok(reading) if self.doubt.holds_back(now, &reading, self.roster.healthy()) => return false,
            Ok(reading) => self.take_reading(now, reading),
            Err(failure) => self.take_failure(failure),
        }
        self.at_ms = now.0;
        true
    }

    fn take_failure(&mut self, Failure { reason, refusal, has_drained }: Failure) {
        self.doubt.interrupt();
        self.away = Some(reason);
        self.refusal = refusal;
        self.drained = refusal.is_none() && (self.drained || has_drained);
        if has_drained {
            self.roster.called_node_has_left();
        }
    }

    fn take_reading(&mut self, now: Millis, reading: Reading) {
        self.away = None;
        self.refusal = None;
        self.drained = false;
        if reading.cluster_id != self.cluster_id {
            // A forwarded port may lead to another cluster now.
            (self.roster, self.history) = Default::default();
        }
        self.roster.update(now, &reading);
        self.history.add(now, reading.metrics.nodes);
        self.read_ms = now.0;
        self.cluster_id = reading.cluster_id;
        self.problems = reading.problems;
    }
}

pub struct Poller {
    port: AdminPort,
    /// Each receiver is a page that waits for the next reading.
    overview: watch::Sender<Overview>,
    wanted: Notify,
    /// The answers for pages by the id of the node, each with the time of its call.
    descriptions: Mutex<HashMap<String, (Instant, Value)>>,
}

impl Poller {
    pub fn new(port: AdminPort) -> Self {
        Self { port, overview: watch::Sender::default(), wanted: Notify::new(), descriptions: Mutex::default() }
    }

    /// Takes a reading whenever a page waits for one, but no sooner than the interval allows. Runs forever.
    pub async fn run(&self) {
        loop {
            while self.overview.receiver_count() == 0 {
                if tokio::time::timeout(IDLE_TIMEOUT, self.wanted.notified()).await.is_err() {
                    self.port.disconnect().await;
                }
            }
            let begun = tokio::time::Instant::now();
            let reading = self.port.read().await;
            let is_large = reading.as_ref().is_ok_and(|reading| reading.members.members.len() > FEW_NODES);
            self.overview.send_if_modified(|overview| overview.update(time::now(), reading));
            tokio::time::sleep_until(begun + if is_large { 2 * INTERVAL } else { INTERVAL }).await;
        }
    }

    /// Waits for the next reading, and returns it with the points that are later than `after_ms`.
    pub async fn next(&self, after_ms: u64) -> Value {
        let mut readings = self.overview.subscribe();
        self.wanted.notify_one();
        // The sender is part of `self`, so it is not dropped meanwhile.
        let _ = readings.changed().await;
        let overview = readings.borrow();
        json!({ "cluster": *overview, "points": overview.history.after(after_ms) })
    }

    /// Returns the sessions, mailboxes and changed settings of a node of the map, or the `error` that prevents it.
    pub async fn describe(&self, node_id: &str) -> Value {
        if !self.overview.borrow().roster.is_live(node_id) {
            return json!({ "error": "this node is not in the cluster now" });
        }
        let mut descriptions = self.descriptions.lock().await;
        descriptions.retain(|_, (called, _)| called.elapsed() < DESCRIPTION_LIFETIME);
        if let Some((_, answer)) = descriptions.get(node_id) {
            return answer.clone();
        }
        let answer = match self.port.describe(node_id).await {
            Ok(description) => json!(description),
            Err(failure) => json!({ "error": failure.reason }),
        };
        descriptions.insert(node_id.to_owned(), (Instant::now(), answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;
    use crate::cli::admin::Target;

    #[tokio::test(start_paused = true)]
    async fn pages_get_a_reading_at_once_and_then_share_one_each_second() {
        // Without its token, a reading fails before it opens a socket, which would make the paused clock jump.
        let folder = tempfile::tempdir().unwrap();
        let arguments = ["console".into(), "--token-file".into(), folder.path().join("missing")];
        let matches = Target::augment_args(Command::new("console")).get_matches_from(arguments);
        let poller = Poller::new(AdminPort::new(Target::from_arg_matches(&matches).unwrap()));
        let begun = tokio::time::Instant::now();
        let pages = async {
            for seconds in 0..3 {
                let (first, second) = tokio::join!(poller.next(0), poller.next(0));
                assert!(first["cluster"]["away"].as_str().unwrap().contains("missing"), "{first}");
                assert_eq!((first, begun.elapsed()), (second, Duration::from_secs(seconds)));
            }
        };
        tokio::select! {
            () = poller.run() => unreachable!(),
            () = pages => {}
        }
    }
}
