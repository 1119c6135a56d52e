//! The command line of the small client, which is the binary without its feature `server`.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;

use crate::process::print_usage;
use crate::{Command, Environment};

/// The default client port of a node. The small client has no table of settings, so it cannot look for another one.
pub const LOCAL_PORT: u16 = 8080;

const NO_RELAY: &str = "This is the small client. To run or administer a node, install the whole of Waystation.";

/// Send and receive end-to-end encrypted messages through a Waystation relay.
#[derive(Debug, Parser)]
#[command(name = "waystation", version, after_help = NO_RELAY)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

/// Runs the command in `arguments`, which begin with the program's name. The exit codes are those of the whole binary.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let command = match Arguments::try_parse_from(arguments) {
        Ok(arguments) => arguments.command,
        Err(error) => {
            let code = print_usage(&error);
            if error.kind() == ErrorKind::InvalidSubcommand {
                eprintln!("{NO_RELAY}");
            }
            return code;
        }
    };
    let variables = waystation_platform::process_environment();
    match command.run(&Environment { variables, local_node: |_| Ok((Ipv4Addr::LOCALHOST, LOCAL_PORT).into()) }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            failure.exit_code()
        }
    }
}
