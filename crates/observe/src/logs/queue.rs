//! A bounded queue of log lines for the thread that writes them, so that a reader that has stopped reading holds up no
//! other thread.
//!
//! This stands in for tracing-appender, which bounds the number of lines and not their bytes, and prints to standard
//! output if its queue is full at the end. That blocks if both outputs are one pipe, and the process would never end.

use std::io::{self, Write};
use std::mem;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Most bytes of lines that wait. Further lines are dropped.
const MAX_BYTES: usize = 1 << 20;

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

    /// Appends a line, or drops and counts it.
    pub fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.lines.len() + line.len() > MAX_BYTES {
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

/// The logger writes each line with one call.
impl Write for &LogQueue {
    /// Clients choose some of the text, such as the namespaces of libp2p peers. Its line breaks are escaped, so that it
    /// cannot look like another line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        if text.iter().any(|byte| matches!(byte, b'\n' | b'\r')) {
            let text = String::from_utf8_lossy(text).replace('\n', "\\n").replace('\r', "\\r");
            self.push(format!("{text}\n").as_bytes());
        } else {
            self.push(line);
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
        (0..5).for_each(|_| queue.push(&half));
        let (lines, dropped) = queue.take();
        assert_eq!((lines.len(), dropped), (MAX_BYTES, 3));
        queue.push(b"y");
        assert_eq!(queue.take(), (b"y".to_vec(), 0));
    }

    #[test]
    fn a_line_break_within_a_line_begins_no_other() {
        let queue = LogQueue::new();
        for line in ["peer registered under 'x\r\nERROR'\n", "next\n"] {
            (&queue).write_all(line.as_bytes()).unwrap();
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
        queue.push(b"x");
        assert!(!is_empty_within(Duration::ZERO));
        queue.take();
        assert!(!is_empty_within(Duration::ZERO));
        let written = std::thread::scope(|scope| {
            scope.spawn(|| queue.take());
            let written = is_empty_within(Duration::from_secs(60));
            // Ends the thread.
            queue.push(b"y");
            written
        });
        assert!(written);
    }
}
