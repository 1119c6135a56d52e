//! The lines that tell what has happened in a run: those of the simulation, and the nodes' logs.

use std::fmt::{self, Write};
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tracing::field::{Field, Visit};
use tracing::upstream::Event;
use tracing::{Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::machine;

static LINES: Mutex<Vec<Line>> = Mutex::new(Vec::new());

/// What a line is about, which decides whether a failure shows it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum About {
    /// A fault, or a step of the operator.
    Cluster,
    /// A user's sessions and mailbox.
    User(usize),
    /// One message.
    Message(usize),
    /// A line of a node's log.
    Log(Level),
}

struct Line {
    time: Duration,
    about: About,
    text: String,
}

/// The simulated time since the start of the run.
pub fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

pub fn note(about: About, text: impl fmt::Display) {
    let line = Line { time: now(), about, text: text.to_string() };
    LINES.lock().push(line);
}

/// Adds those lines of the nodes' logs that pass the filter.
pub fn collect_logs(filter: Targets) -> anyhow::Result<()> {
    Ok(tracing_subscriber::registry().with(filter).with(Logs).try_init()?)
}

pub fn print(is_shown: impl Fn(About) -> bool) {
    for Line { time, text, .. } in LINES.lock().iter().filter(|line| is_shown(line.about)) {
        println!("{:8.3}  {text}", time.as_secs_f64());
    }
}

/// A digest by which two runs can be compared. It leaves out the logs, which name real ports and folders.
pub fn digest() -> String {
    let mut hasher = Sha256::new();
    for line in LINES.lock().iter().filter(|line| !matches!(line.about, About::Log(_))) {
        hasher.update(format!("{:?} {}\n", line.time, line.text));
    }
    hex::encode(&hasher.finalize()[..8])
}

struct Logs;

impl<S: Subscriber> tracing_subscriber::Layer<S> for Logs {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        let mut text = Fields(format!("    {} logs {level}:", machine::current().map_or("?", |it| &it.name)));
        event.record(&mut text);
        note(About::Log(level), text.0);
    }
}

struct Fields(String);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let name = if field.name() == "message" { String::new() } else { format!("{field}=") };
        // Writing to a string cannot fail.
        let _ = write!(self.0, " {name}{value:?}");
    }
}
