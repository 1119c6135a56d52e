//! `waystation id`, `send` and `receive`: end-to-end encrypted messages from the shell.
//!
//! The protocol is in [`crate::client`]. This folder connects it to the command line, to files and to the terminal.
//!
//! | file | content |
//! |---|---|
//! | `args` | the arguments, and the relay that they describe |
//! | `key` | the key file |
//! | `send`, `receive` | the two commands |
//! | `output` | the forms in which a received message is written |
//! | `stdout` | writes to standard output, and returns only when the bytes cannot be lost any more |
//! | `status` | progress and warnings on standard error |

mod args;
mod key;
mod output;
mod receive;
mod send;
mod status;
mod stdout;

use tokio_util::sync::CancellationToken;

pub(super) use args::{KeyArgs, ReceiveArgs, SendArgs};
pub(super) use receive::receive;
pub(super) use send::send;

/// `waystation id`: prints the id of a key, which is created if its file does not exist.
pub(super) fn id(arguments: &KeyArgs) -> anyhow::Result<()> {
    say!("{}", key::read_or_create(&arguments.key)?.id());
    Ok(())
}

/// Returns a token that SIGINT and SIGTERM cancel. From now on, these signals do not end the process.
fn cancelled_by_signal() -> std::io::Result<CancellationToken> {
    let (signal, stop) = (super::stop_signal()?, CancellationToken::new());
    let guard = stop.clone().drop_guard();
    tokio::spawn(async move {
        signal.await;
        drop(guard);
    });
    Ok(stop)
}
