//! The command line of `waystation admin`. `--help` prints the doc comments here.

use std::convert::Infallible;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::config::{log_filter, unquoted};

/// The admin port of a node with default settings.
const DEFAULT_ADDRESS: &str = "127.0.0.1:9091";

/// Inspect and control a node through its admin port.
#[derive(Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub(super) target: Target,
    /// Print JSON, one object a line, instead of tables
    #[arg(long, global = true)]
    pub(super) json: bool,
    #[command(subcommand)]
    pub(super) call: Call,
}

/// Address of the node, and credentials for it.
#[derive(Debug, Args)]
pub struct Target {
    /// The node: host:port, or a URL with http:// or https://
    #[arg(
        long,
        global = true,
        env = "RELAY_ADMIN_ADDR",
        hide_env_values = true,
        default_value = DEFAULT_ADDRESS,
        value_name = "ADDRESS",
        value_parser = address
    )]
    pub(super) addr: String,
    /// A file with the bearer token to send
    #[arg(
        long,
        global = true,
        env = "RELAY_ADMIN_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE",
        value_parser = path
    )]
    pub(super) token_file: Option<PathBuf>,
    /// Use TLS, and trust the certificate authorities in this PEM file
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) ca: Option<PathBuf>,
    /// The client certificate to present, in PEM
    #[arg(long, global = true, value_name = "FILE", requires = "key")]
    pub(super) cert: Option<PathBuf>,
    /// The private key of --cert, in PEM
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    pub(super) key: Option<PathBuf>,
    /// The name that the node's certificate must have, if it is not the host of --addr
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) server_name: Option<String>,
}

/// Reads an address as the node reads that setting: quotes are no part of it, and an empty one is the default.
fn address(text: &str) -> Result<String, Infallible> {
    let text = unquoted(text);
    Ok(if text.is_empty() { DEFAULT_ADDRESS } else { text }.to_owned())
}

/// Reads a path likewise. An empty one stands for no file.
fn path(text: &str) -> Result<PathBuf, Infallible> {
    Ok(unquoted(text).into())
}

/// Reads a log filter likewise.
fn filter(text: &str) -> Result<String, Infallible> {
    Ok(log_filter(text))
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(super) enum Call {
    /// Show the state of the node and of its cluster.
    Status,
    /// List the live nodes of the cluster.
    Members {
        /// Keep running, and print each change
        #[arg(long)]
        watch: bool,
    },
    /// Give up a node that is gone for good, or the data that a live node has lost, on all nodes.
    Dismiss {
        /// The id of the node, as `status` prints it among the problems or losses
        node: String,
    },
    /// List the federated clusters that the node calls.
    #[command(name = "peers", args_conflicts_with_subcommands = true)]
    Clusters {
        /// Keep running, and print each change
        #[arg(long)]
        watch: bool,
        #[command(subcommand)]
        change: Option<ClustersChange>,
    },
    /// List the sessions of vaults, mailboxes and libp2p peers at the node.
    Sessions {
        /// Only the sessions of this service
        #[arg(long)]
        service: Option<ServiceName>,
        /// Show names, not hashes of them, and addresses
        #[arg(long)]
        reveal_ids: bool,
        /// Most sessions to list
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// End a session.
    Disconnect {
        /// The session's id, as `sessions` prints it
        session: String,
        /// Cut the connection instead of closing it
        #[arg(long)]
        cut: bool,
    },
    /// List the TURN allocations at the node.
    #[command(args_conflicts_with_subcommands = true)]
    Allocations {
        /// Show users, not hashes of them, and addresses of clients
        #[arg(long)]
        reveal_ids: bool,
        /// Most allocations to list
        #[arg(long, default_value_t = 100)]
        limit: usize,
        #[command(subcommand)]
        change: Option<AllocationsChange>,
    },
    /// List the mailboxes that hold most at the node.
    Mailboxes {
        /// Most mailboxes to list
        #[arg(long, default_value_t = 20)]
        limit: u32,
        /// Count again, even if the last count is less than a minute old
        #[arg(long)]
        fresh: bool,
    },
    /// Delete the blobs that wait in a mailbox, on all nodes.
    Purge(PurgeArgs),
    /// Take the node out of service, then end its process.
    Drain {
        /// How many seconds to wait for open connections and requests [default: RELAY_DRAIN_TIMEOUT_SECS of the node]
        #[arg(long, value_name = "SECONDS")]
        timeout: Option<u32>,
        /// Wait until the node has left service, or with --stay until nothing is left on it
        #[arg(long)]
        watch: bool,
        /// First move all blobs and records to other nodes, or to federated clusters
        #[arg(long)]
        evacuate: bool,
        /// Keep the process running afterwards, out of service: for a process that would be restarted if it ended
        #[arg(long)]
        stay: bool,
    },
    /// Move the oldest blobs to federated clusters now.
    Offload {
        /// Only print how much would move, and to which clusters
        #[arg(long)]
        dry_run: bool,
        /// The part of RELAY_MAX_STORAGE_BYTES that may stay [default: RELAY_FEDERATION_OFFLOAD_THRESHOLD of the node]
        #[arg(long, value_name = "RATIO")]
        down_to: Option<f64>,
    },
    /// Put a draining node back into service.
    Undrain,
    /// Show the progress of a drain.
    DrainStatus {
        /// Wait until the node has left service
        #[arg(long)]
        watch: bool,
    },
    /// List the background tasks.
    Tasks,
    /// Show the log filter, or change it until the process ends.
    Log {
        /// A level or directives, as RELAY_LOG_LEVEL takes them
        #[arg(value_parser = filter)]
        filter: Option<String>,
    },
    /// List the settings in effect, and the source of each.
    Config {
        /// Leave out the defaults
        #[arg(long)]
        changed: bool,
    },
    /// Back up the node while it serves.
    Backup {
        /// Name of the backup: its folder below RELAY_BACKUP_DIR of the node
        name: String,
    },
    /// List the backups.
    Backups,
    /// Read a whole backup and check it: exit code 1 if it is damaged. `waystation verify` needs no node.
    Verify {
        /// The backup's name, as `backups` prints it
        name: String,
    },
    /// List the certificates of the TLS port.
    Certificates {
        /// First order new ones by ACME, for these names or for all; authorities issue only a few a week
        #[arg(long, value_name = "NAME", num_args = 0..)]
        renew: Option<Vec<String>>,
    },
}

/// Changes to the clusters that the node calls.
#[derive(Debug, Subcommand)]
pub(super) enum ClustersChange {
    /// Call one more cluster, until the node's process ends.
    Add {
        /// An http, https, ws or wss URL without a path
        url: String,
    },
    /// Stop calling a cluster, until the node's process ends.
    Remove {
        /// The cluster's URL, as `peers` prints it
        url: String,
    },
}

/// Changes to the TURN allocations.
#[derive(Debug, Subcommand)]
pub(super) enum AllocationsChange {
    /// End the allocations of a user, or one allocation.
    End(EndArgs),
}

/// The allocations to end.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct EndArgs {
    /// The user, as `allocations --reveal-ids` prints it
    #[arg(long)]
    pub(super) user: Option<String>,
    /// A relayed address of the allocation, as `allocations` prints it
    #[arg(long, value_name = "ADDRESS")]
    pub(super) relayed: Option<String>,
}

/// The mailbox to purge.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct PurgeArgs {
    /// The routing token or client id of the mailbox
    #[arg(long)]
    pub(super) routing_id: Option<String>,
    /// The hash of the mailbox, as `mailboxes` prints it
    #[arg(long)]
    pub(super) hash: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum ServiceName {
    Vault,
    Mailbox,
    P2p,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::args::{Arguments, Command};

    fn target(addr: &str, token_file: &str) -> Target {
        let line = ["waystation", "admin", "--addr", addr, "--token-file", token_file, "status"];
        match Arguments::try_parse_from(line).unwrap().command {
            Some(Command::Admin(arguments)) => arguments.target,
            other => panic!("{other:?} is not admin"),
        }
    }

    /// A container has one environment for the node and for this command.
    #[test]
    fn address_and_token_file_are_read_as_the_node_reads_them() {
        let quoted = target("\"127.0.0.1:1\"", "'/run/token'");
        assert_eq!((quoted.addr.as_str(), quoted.token_file), ("127.0.0.1:1", Some("/run/token".into())));
        let empty = target("", " ");
        assert_eq!((empty.addr.as_str(), empty.token_file), (DEFAULT_ADDRESS, Some("".into())));
    }
}
