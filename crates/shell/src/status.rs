//! Everything that `send` and `receive` tell their user on standard error: warnings always, and progress and notes only
//! on a terminal.

use std::io::{IsTerminal, Write, stderr};

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::advice::advised;
use waystation_client::Observer;

const TEMPLATE: &str = "{bar:40} {decimal_bytes} of {decimal_total_bytes}, {decimal_bytes_per_sec}";
const STREAM_TEMPLATE: &str = "{decimal_bytes}, {decimal_bytes_per_sec}";

/// Prints a line for a person who is watching, and nothing in a script.
pub(super) fn note(text: &str) {
    if stderr().is_terminal() {
        print(text);
    }
}

/// Prints a line to standard error. If nobody reads that any more, the command still has to finish its work.
pub(super) fn print(text: &str) {
    drop(writeln!(stderr(), "{text}"));
}

/// Shows a progress bar while a message of several chunks is on its way.
#[derive(Default)]
pub(super) struct Status {
    bar: Mutex<Option<ProgressBar>>,
}

impl Status {
    /// Removes the progress bar, so that something else can be printed. The next progress draws a new one.
    pub(super) fn clear(&self) {
        if let Some(bar) = self.bar.lock().take() {
            bar.finish_and_clear();
        }
    }
}

impl Observer for Status {
    fn progress(&self, done: u64, total: Option<u64>) {
        if total.is_some_and(|total| done >= total) {
            return self.clear();
        }
        let mut bar = self.bar.lock();
        // indicatif draws nothing unless standard error is a terminal.
        let bar = bar.get_or_insert_with(|| {
            let template = if total.is_some() { TEMPLATE } else { STREAM_TEMPLATE };
            let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(total.unwrap_or(done)).with_style(style).with_position(done)
        });
        bar.set_length(total.unwrap_or(done));
        bar.set_position(done);
    }

    fn warn(&self, text: &str) {
        self.clear();
        print(&format!("warning: {}", advised(text)));
    }
}
