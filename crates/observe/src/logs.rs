//! Sets up logging: one `tracing` subscriber per process, whose log level can be changed at run time.
//!
//! Log lines go to standard error, because standard output is for the output of commands. A thread writes them, so that
//! nobody else waits for a reader that has stopped reading.

mod queue;

use std::io::{self, IsTerminal, Write, stderr};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::json;
use tracing::subscriber::set_global_default;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::filter::{EnvFilter, FilterExt, LevelFilter, ParseError, filter_fn};
use tracing_subscriber::fmt;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;

use super::trace::{self, Traces};
pub use queue::AUDIT;
use queue::LogQueue;
use waystation_config::{LogConfig, LogFormat};
use waystation_domain::text::escaped;

/// Time-out for writing the last lines before the process ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Why logging could not be set up, or its level not changed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The level or directives cannot be parsed.
    #[error("cannot read the log level {level:?}: {reason}; give a level such as info, or directives")]
    Level {
        /// The text given.
        level: String,
        /// The parser's error.
        reason: ParseError,
    },
    /// This process already has a global subscriber.
    #[error("logging is set up already in this process; set it up once")]
    Installed,
    /// The subscriber has been dropped.
    #[error("the log level cannot be changed any more: {0}")]
    Gone(#[from] reload::Error),
    /// The thread that writes the log lines did not start.
    #[error("cannot start the thread that writes the log: {0}")]
    Thread(#[from] io::Error),
}

/// Reads and changes the log level at run time. Clones share one filter.
#[derive(Debug, Clone)]
pub struct LogHandle {
    filter: reload::Handle<EnvFilter, Registry>,
    /// The level and its origin.
    level: Arc<Mutex<(String, String)>>,
    format: LogFormat,
}

/// The handle of the process-wide subscriber, set by [`init`].
static INSTALLED: OnceLock<LogHandle> = OnceLock::new();

/// Log lines on their way to standard error.
static LINES: LogQueue = LogQueue::new();

/// The handle of this process's log level; `None` before [`init`].
#[must_use]
pub fn installed() -> Option<LogHandle> {
    INSTALLED.get().cloned()
}

/// Whether so many lines wait for standard error that the audit record of another call could be lost.
#[must_use]
pub fn is_stuck() -> bool {
    LINES.is_stuck()
}

impl LogHandle {
    /// The current level or directives.
    #[must_use]
    pub fn level(&self) -> String {
        self.level.lock().0.clone()
    }

    /// The origin that the last call of [`LogHandle::set_level`] gave; empty before the first.
    #[must_use]
    pub fn origin(&self) -> String {
        self.level.lock().1.clone()
    }

    /// Replaces the log filter by `level`: a level such as `debug`, or directives for [`EnvFilter`]. Traces do not
    /// change. Operators see `origin` as the source of the level.
    ///
    /// # Errors
    /// [`LogError::Level`] if `level` cannot be parsed; the old filter then stays.
    pub fn set_level(&self, level: &str, origin: &str) -> Result<(), LogError> {
        let mut known = self.level.lock();
        self.filter.reload(filter(level)?)?;
        *known = (level.to_owned(), origin.to_owned());
        Ok(())
    }
}

/// Installs the process-wide subscriber: log lines go to standard error, spans to `traces`. Keep a [`FlushOnDrop`]
/// until the process ends, or its last lines may be lost.
///
/// # Errors
/// [`LogError::Level`], [`LogError::Thread`], and [`LogError::Installed`] on a second call.
pub fn init(config: &LogConfig, traces: &Traces) -> Result<LogHandle, LogError> {
    let (subscriber, handle) = subscriber(config, traces, stderr().is_terminal(), &LINES)?;
    set_global_default(subscriber).map_err(|_| LogError::Installed)?;
    thread::Builder::new().name("log".to_owned()).spawn(write_lines)?;
    Ok(INSTALLED.get_or_init(|| handle).clone())
}

/// Writes log lines until the process ends.
fn write_lines() {
    loop {
        let (lines, dropped) = LINES.take();
        if dropped > 0 {
            // Logged as an error so that every log level shows it. The queue has just been emptied, so it fits.
            tracing::error!(dropped, "log lines were dropped because nobody read standard error");
        }
        // Standard error may be closed.
        let _ = stderr().write_all(harmless(&String::from_utf8_lossy(&lines)).as_bytes());
    }
}

/// Escapes whatever steers a terminal, since a field may quote a client. Only the log's own styles are let through.
fn harmless(lines: &str) -> String {
    const STYLES: [&str; 9] = ["[0m", "[1m", "[2m", "[3m", "[31m", "[32m", "[33m", "[34m", "[35m"];
    let mut parts = lines.split('\x1b');
    let mut shown = escaped(parts.next().unwrap_or_default(), &['\n']);
    for part in parts {
        shown += if STYLES.iter().any(|style| part.starts_with(style)) { "\x1b" } else { "\\u001b" };
        shown += &escaped(part, &['\n']);
    }
    shown
}

/// Prints an error to standard error, after the log lines and in their format, whatever the log level is. It gives up on
/// a reader that has stopped reading, so that the process can end.
pub fn print_error(error: &str) {
    let line = match installed().map(|log| log.format) {
        None => return eprintln!("{}", escaped(error, &['\n'])),
        Some(LogFormat::Text) => format!("{error}\n"),
        Some(LogFormat::Json) => {
            let timestamp = format!("{:.6}", Timestamp::now());
            format!("{}\n", json!({ "timestamp": timestamp, "level": "ERROR", "message": error }))
        }
    };
    LINES.push(line.as_bytes(), queue::MAX_BYTES);
    LINES.wait_until_empty(FLUSH_TIMEOUT);
}

/// Waits when it is dropped, also by a panic, until all log lines have been written. It gives up on a reader that has
/// stopped reading.
pub struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        LINES.wait_until_empty(FLUSH_TIMEOUT);
    }
}

/// Builds the subscriber; log lines go to `writer`, coloured if `ansi`.
///
/// # Errors
/// [`LogError::Level`].
pub fn subscriber<W>(
    config: &LogConfig,
    traces: &Traces,
    ansi: bool,
    writer: W,
) -> Result<(impl Subscriber + Send + Sync + use<W>, LogHandle), LogError>
where
    W: for<'a> fmt::MakeWriter<'a> + Send + Sync + 'static,
{
    let (filter, handle) = reload::Layer::new(filter(&config.level)?);
    let lines = match config.format {
        LogFormat::Text => fmt::layer().with_ansi(ansi).with_writer(writer).boxed(),
        LogFormat::Json => fmt::layer().json().flatten_event(true).with_writer(writer).boxed(),
    };
    let once = filter_fn(|event| !is_repeated(event)).with_max_level_hint(LevelFilter::TRACE);
    let audit = filter_fn(|event| event.target() == AUDIT).with_max_level_hint(LevelFilter::INFO);
    // The filter applies to log lines only, so a quiet log level does not stop the traces.
    let subscriber = Registry::default().with(lines.with_filter(filter.and(once).or(audit))).with(traces.layer());
    let level = Arc::new(Mutex::new((config.level.clone(), String::new())));
    Ok((subscriber, LogHandle { filter: handle, level, format: config.format }))
}

/// Whether a library's event repeats a log line of the relay: a failed export of traces, or the libp2p peer id.
fn is_repeated(event: &Metadata<'_>) -> bool {
    // Malformed STUN would fill the log; the relay counts it.
    let is_codec = ["stun_types", "turn_types"].iter().any(|codec| event.target().starts_with(codec));
    is_codec
        || trace::is_logged_by_exporter(event)
        || (event.target() == "libp2p_swarm" && *event.level() == Level::INFO)
}

fn filter(level: &str) -> Result<EnvFilter, LogError> {
    EnvFilter::try_new(level).map_err(|reason| LogError::Level { level: level.to_owned(), reason })
}

#[cfg(test)]
mod tests {
    use tracing::subscriber::with_default;

    use super::*;

    /// Collects the log lines of a test.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Lines {
        fn take(&self) -> String {
            String::from_utf8(std::mem::take(&mut *self.0.lock())).unwrap()
        }
    }

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns a subscriber, the handle of its level, and the lines that it writes.
    fn set_up(level: &str, format: LogFormat) -> (impl Subscriber + Send + Sync, LogHandle, Lines) {
        let lines = Lines::default();
        let writer = lines.clone();
        let config = LogConfig { level: level.to_owned(), format };
        let (subscriber, handle) = subscriber(&config, &Traces::off(), false, move || writer.clone()).unwrap();
        (subscriber, handle, lines)
    }

    #[test]
    fn a_line_keeps_its_colours_and_nothing_else_that_steers_a_terminal() {
        let line = "\x1b[32m INFO\x1b[0m name=é\x1b[2J\r\u{9b}\u{202e}\n";
        assert_eq!(harmless(line), "\x1b[32m INFO\x1b[0m name=é\\u001b[2J\\u000d\\u009b\\u202e\n");
    }

    #[test]
    fn filters_and_lines_name_a_crate_as_a_module_of_waystation() {
        for format in [LogFormat::Text, LogFormat::Json] {
            for (filter, is_logged) in [("waystation::observe=debug", true), ("waystation::store=debug", false)] {
                let (subscriber, _handle, lines) = set_up(filter, format);
                with_default(subscriber, || tracing::debug!("quiet"));
                assert_eq!(lines.take().contains("waystation::observe::logs::tests"), is_logged, "{filter}");
            }
        }
    }

    #[test]
    fn the_level_decides_and_can_be_changed_at_run_time() {
        let (subscriber, handle, lines) = set_up("info", LogFormat::Text);
        with_default(subscriber, || {
            let speak = || {
                tracing::debug!("quiet");
                tracing::info!(peer = 7, "loud");
            };
            speak();
            let text = lines.take();
            assert!(text.contains("INFO") && text.contains("loud") && text.contains("peer=7"), "{text}");
            assert!(!text.contains("quiet") && !text.contains('\x1b'), "{text:?}");

            handle.set_level("debug", "test").unwrap();
            assert_eq!(handle.clone().level(), "debug");
            speak();
            assert!(lines.take().contains("quiet"));

            handle.set_level("off", "test").unwrap();
            speak();
            assert_eq!(lines.take(), "");
        });
    }

    #[test]
    fn a_level_that_cannot_be_read_changes_nothing() {
        let (subscriber, handle, lines) = set_up("info", LogFormat::Text);
        with_default(subscriber, || {
            let error = handle.set_level("waystation=loud", "test").unwrap_err();
            assert!(error.to_string().contains("waystation=loud"), "{error}");
            assert_eq!(handle.level(), "info");
            tracing::info!("still here");
            assert!(lines.take().contains("still here"));
        });
    }

    #[test]
    fn each_json_line_is_one_object() {
        let (subscriber, _handle, lines) = set_up("info", LogFormat::Json);
        with_default(subscriber, || tracing::warn!(node = "n1", "drained"));
        let line: serde_json::Value = serde_json::from_str(&lines.take()).unwrap();
        assert_eq!(
            (&line["level"], &line["message"], &line["node"]),
            (&"WARN".into(), &"drained".into(), &"n1".into())
        );
    }
}
