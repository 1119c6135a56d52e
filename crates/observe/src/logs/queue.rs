//! A bounded queue of log lines for the thread that writes them, so that a reader that has stopped reading holds up no
//! other thread.
//!
//! This stands in for tracing-appender, which bounds the number of lines and not their bytes, and prints to standard
//! output if its queue is full at the end. That blocks if both outputs are one pipe, and the process would never end.

use std::io::{self, Write};
use std::mem;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The target of audit records. No log filter suppresses them, and no other lines take their room.
pub const AUDIT: &str = "waystation::audit";

/// Most bytes of lines that wait. Further lines are dropped.
pub const MAX_BYTES: usize = 1 << 20;

/// The same for the audit records of refused calls, which are warnings, and for those of accepted calls.
const MAX_WITH_REFUSALS: usize = 2 << 20;
const MAX_WITH_AUDIT: usize = 4 << 20;

/// Lines that wait to be written.
pub struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    lines: Vec<u8>,
    /// Lines dropped since the others were last taken.
    dropped: u64,
    /// Whether the lines that were taken last are still being written.
    is_writing: bool,
}

impl State {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && !self.is_writing
    }
}

impl LogQueue {
    pub const fn new() -> Self {
        let state = State { lines: Vec::new(), dropped: 0, is_writing: false };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Whether the remaining room is needed for the audit records of calls that are running.
    pub fn is_stuck(&self) -> bool {
        self.state.lock().lines.len() > MAX_WITH_AUDIT - MAX_BYTES
    }

    /// Appends a line, or drops and counts it if more than `limit` bytes would wait.
    pub fn push(&self, line: &[u8], limit: usize) {
        let mut state = self.state.lock();
        if state.lines.len() + line.len() > limit {
            state.dropped += 1;
        } else {
            state.lines.extend_from_slice(line);
            self.changed.notify_all();
        }
    }

    /// Waits for lines and takes them all. Also returns how many were dropped after them. By the next call, the lines
    /// count as written.
    pub fn take(&self) -> (Vec<u8>, u64) {
        let mut state = self.state.lock();
        state.is_writing = false;
        self.changed.notify_all();
        self.changed.wait_while(&mut state, |state| state.lines.is_empty());
        state.is_writing = true;
        (mem::take(&mut state.lines), mem::take(&mut state.dropped))
    }

    /// Waits until all lines have been written, but no longer than `timeout`.
    pub fn wait_until_empty(&self, timeout: Duration) {
        self.changed.wait_while_for(&mut self.state.lock(), |state| !state.is_empty(), timeout);
    }
}

/// Appends lines to a queue, up to a limit in bytes.
pub struct Writer<'a>(&'a LogQueue, usize);

impl<'a> MakeWriter<'a> for &LogQueue {
    type Writer = Writer<'a>;

    fn make_writer(&'a self) -> Writer<'a> {
        Writer(self, MAX_BYTES)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Writer<'a> {
        let audit = if *event.level() == Level::WARN { MAX_WITH_REFUSALS } else { MAX_WITH_AUDIT };
        Writer(self, if event.target() == AUDIT { audit } else { MAX_BYTES })
    }
}

/// The logger writes each line with one call.
impl Write for Writer<'_> {
    /// Clients choose some of the text, such as the namespaces of libp2p peers. Its line breaks are escaped, so that it
    /// cannot look like another line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        if text.iter().any(|byte| matches!(byte, b'\n' | b'\r')) {
            let text = String::from_utf8_lossy(text).replace('\n', "\\n").replace('\r', "\\r");
            self.0.push(format!("{text}\n").as_bytes(), self.1);
        } else {
            self.0.push(line, self.1);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_do_not_fit_are_dropped_and_counted() {
        let queue = LogQueue::new();
        let half = vec![b'x'; MAX_BYTES / 2];
        (0..5).for_each(|_| queue.push(&half, MAX_BYTES));
        let (lines, dropped) = queue.take();
        assert_eq!((lines.len(), dropped), (MAX_BYTES, 3));
        queue.push(b"y", MAX_BYTES);
        assert_eq!(queue.take(), (b"y".to_vec(), 0));
    }

    #[test]
    fn neither_other_lines_nor_refusals_take_the_room_of_audit_records() {
        static QUEUE: LogQueue = LogQueue::new();
        let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(&QUEUE).finish());
        let fill = |bytes| QUEUE.state.lock().lines.resize(bytes, b'x');
        for bytes in [MAX_BYTES, MAX_WITH_REFUSALS, MAX_WITH_AUDIT - MAX_BYTES] {
            fill(bytes);
            assert!(!QUEUE.is_stuck());
            tracing::error!("other");
            tracing::upstream::warn!(target: AUDIT, "refused");
            tracing::upstream::info!(target: AUDIT, "erased");
        }
        assert!(QUEUE.is_stuck());
        let text = String::from_utf8(QUEUE.take().0).unwrap();
        assert_eq!(["other", "refused", "erased"].map(|word| text.matches(word).count()), [0, 1, 3]);
    }

    #[test]
    fn a_line_break_within_a_line_begins_no_other() {
        let queue = LogQueue::new();
        for line in ["peer registered under 'x\r\nERROR'\n", "next\n"] {
            Writer(&queue, MAX_BYTES).write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(queue.take().0, b"peer registered under 'x\\r\\nERROR'\nnext\n");
    }

    #[test]
    fn lines_that_are_being_written_are_waited_for() {
        let queue = LogQueue::new();
        let is_empty_within = |timeout| {
            queue.wait_until_empty(timeout);
            queue.state.lock().is_empty()
        };
        queue.push(b"x", MAX_BYTES);
        assert!(!is_empty_within(Duration::ZERO));
        queue.take();
        assert!(!is_empty_within(Duration::ZERO));
        let written = std::thread::scope(|scope| {
            scope.spawn(|| queue.take());
            let written = is_empty_within(Duration::from_secs(60));
            // Ends the thread.
            queue.push(b"y", MAX_BYTES);
            written
        });
        assert!(written);
    }
}
