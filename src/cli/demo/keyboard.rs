//! Reads the lines that the reader of the demo types.

use std::io::{IsTerminal, stdin};

use tokio::sync::mpsc;

use waystation_platform::is_in_foreground;

/// Returns the lines of standard input. There are none for a job in the background of a terminal, which would be
/// stopped if it read.
pub fn lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    if !stdin().is_terminal() || is_in_foreground().unwrap_or(false) {
        // A read cannot be cancelled, and on a thread of the runtime it would delay the exit.
        std::thread::spawn(move || {
            stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
        });
    }
    lines
}
