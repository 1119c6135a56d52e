//! `waystation id`, `send` and `receive`: end-to-end encrypted messages from the shell.
//!
//! The protocol is in [`waystation_client`]. This crate connects it to the command line, to files and to the terminal.
//!
//! | file | content |
//! |---|---|
//! | `args` | the arguments, and the relay that they describe |
//! | `key` | the key file |
//! | `send`, `receive` | the two commands |
//! | `outcomes` | what becomes of each input for each recipient |
//! | `input`, `regular` | the files and streams that are sent; reads one version of a file that may change |
//! | `attach`, `checkpoint` | uploads an attachment; lets a later run continue that |
//! | `downloads` | fetches and releases attachments in the background |
//! | `folder`, `names` | the directory of `--output` with its unfinished files, and safe names |
//! | `exec`, `queue` | runs a command for each received message; the messages that wait for it |
//! | `refusing` | refuses senders at the relay |
//! | `output` | the forms in which a received message is written |
//! | `stdout` | writes to standard output, and returns only when the bytes cannot be lost any more |
//! | `status`, `advice` | progress and warnings on standard error; the options that they mention |
//! | [`small_client`] | the command line of a binary that has only these commands |
//! | [`process`], [`values`] | exit codes, signals and parsers, which the relay's other commands use too |

mod advice;
mod args;
mod attach;
mod checkpoint;
mod downloads;
mod exec;
mod folder;
mod input;
mod key;
mod names;
mod outcomes;
mod output;
pub mod process;
mod queue;
mod receive;
mod refusing;
mod regular;
mod send;
pub mod small_client;
mod status;
mod stdout;
pub mod values;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;

use clap::Subcommand;
use tokio_util::sync::CancellationToken;

use args::{KeyArgs, ReceiveArgs, SendArgs};
use process::{Failure, print_line};

/// The commands. `--help` prints the doc comments of the variants.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the id of a key, to which others can send messages. The key is created if its file does not exist.
    Id(KeyArgs),
    /// Send standard input or files to other keys, end-to-end encrypted.
    ///
    /// Exits with code 0 once the relay has stored everything for every recipient. The key is created if its file does
    /// not exist.
    Send(SendArgs),
    /// Print the messages that are waiting for a key.
    ///
    /// The relay deletes a message only after it has been written. A terminal shows each text with its sender, and a
    /// file or pipe gets the exact bytes of one message after another. A reader that crashes loses what it has read
    /// ahead, so give a bot its messages with --exec. Exits with code 75 if more messages may be waiting, for example
    /// on a node that is down.
    Receive(ReceiveArgs),
}

/// What a command knows besides its arguments.
pub struct Environment {
    /// The environment variables.
    pub variables: BTreeMap<String, OsString>,
    /// Finds the node on this machine by the variables. It is only called if the user gives no URL.
    pub local_node: fn(&BTreeMap<String, OsString>) -> anyhow::Result<SocketAddr>,
}

impl Command {
    /// Runs the command to its end.
    ///
    /// # Errors
    /// The message for the user, and its exit code.
    pub fn run(self, environment: &Environment) -> Result<(), Failure> {
        let ended = match self {
            Self::Id(arguments) => {
                print_line(format_args!("{}", key::read_or_create(&arguments.key, status::note)?.id()));
                Ok(())
            }
            Self::Send(arguments) => send::send(arguments, environment),
            Self::Receive(arguments) => receive::receive(arguments, environment),
        };
        ended.map_err(|failure| match failure {
            Failure::Run(_) => Failure::Run(anyhow::Error::msg(advice::advised(&failure.to_string()))),
            other => other,
        })
    }
}

/// Returns a token that SIGINT and SIGTERM cancel. From now on, these signals do not end the process.
fn cancelled_by_signal() -> std::io::Result<CancellationToken> {
    let (signal, stop) = (process::stop_signal()?, CancellationToken::new());
    let guard = stop.clone().drop_guard();
    tokio::spawn(async move {
        signal.await;
        drop(guard);
    });
    Ok(stop)
}
