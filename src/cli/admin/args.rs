//! The command line of `waystation admin`. `--help` prints the doc comments here.

use std::convert::Infallible;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use waystation_admin::MAX_REASON_BYTES;
use waystation_config::log_filter;
use waystation_domain::spelling::{seconds, unquoted};
use waystation_shell::values::{at_most, path};

/// The admin port of a node with default settings.
const DEFAULT_ADDRESS: &str = "127.0.0.1:9091";

/// Inspect and control a node through its admin port.
#[derive(Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub(super) target: Target,
    /// Print JSON instead of tables, one object per line
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Why you do this, in up to 256 bytes. It is logged and kept with a block, so leave ids out
    #[arg(long, global = true, value_name = "TEXT", value_parser = at_most::<MAX_REASON_BYTES>)]
    pub(super) reason: Option<String>,
    #[command(subcommand)]
    pub(super) call: Call,
}

/// Address of the node, and credentials for it.
#[derive(Debug, Args)]
pub struct Target {
    /// The node's admin port, as host:port or as a URL with http:// or https://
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

/// Reads a log filter likewise.
fn filter(text: &str) -> Result<String, Infallible> {
    Ok(log_filter(text))
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(super) enum Call {
    /// Show the state of the node and its cluster, with any problems and how to fix them.
    Status,
    /// List the live nodes of the cluster.
    Members {
        /// Keep running, and print each change
        #[arg(long)]
        watch: bool,
    },
    /// Tell the cluster to stop reporting a node or a region that is gone for good, or data that a node has lost.
    Dismiss {
        /// The id of the node or the URL of the region, as `status` prints it among the problems or losses
        node: String,
    },
    /// List, add or remove the federated clusters that the node connects to.
    #[command(name = "peers", args_conflicts_with_subcommands = true)]
    Clusters {
        /// Keep running, and print each change
        #[arg(long)]
        watch: bool,
        #[command(subcommand)]
        change: Option<ClustersCommand>,
    },
    /// List the vaults, mailbox clients and libp2p peers connected to the node.
    Sessions {
        /// Only the sessions of this service
        #[arg(long)]
        service: Option<ServiceName>,
        /// Show real ids instead of hashes, and client addresses
        #[arg(long)]
        reveal_ids: bool,
        /// Maximum number of sessions to list
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Disconnect a client.
    Disconnect {
        /// The session's id, as `sessions` prints it
        session: String,
        /// Drop the connection instead of closing it cleanly
        #[arg(long)]
        cut: bool,
    },
    /// List or end the node's TURN allocations.
    #[command(args_conflicts_with_subcommands = true)]
    Allocations {
        /// Show user names instead of hashes, and client addresses
        #[arg(long)]
        reveal_ids: bool,
        /// Maximum number of allocations to list
        #[arg(long, default_value_t = 100)]
        limit: usize,
        #[command(subcommand)]
        change: Option<AllocationsChange>,
    },
    /// List the largest mailboxes on the node.
    Mailboxes {
        /// Maximum number of mailboxes to list
        #[arg(long, default_value_t = 20)]
        limit: u32,
        /// Count again, even if the last count is less than a minute old
        #[arg(long)]
        fresh: bool,
    },
    /// Show one user in all regions: keys, sessions, waiting and sent blobs, pushes, refusals and blocks.
    ///
    /// Changes nothing. Exits with code 1 if a node, a store or a region has not answered.
    Inspect {
        /// The id of a mailbox, a vault or a libp2p peer, or the subject of a token
        id: String,
        /// A sender whose messages the user misses, by its key or its subject
        #[arg(long, value_name = "SENDER")]
        from: Option<String>,
        /// Count what the user has sent in large stores too, which then read the counts of all their mailboxes
        #[arg(long)]
        count_sent: bool,
    },
    /// List the senders that store and send most, on all nodes.
    Senders {
        /// Show subjects, keys and addresses
        #[arg(long)]
        reveal_ids: bool,
        /// Maximum number of senders to list
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Block a key, a subject or a network in all regions, and end its connections, pushes and calls.
    Block {
        #[command(flatten)]
        client: ClientArgs,
        /// How long, such as 30m or 7d [default: until it is unblocked]
        #[arg(long = "for", visible_alias = "duration", value_name = "TIME", value_parser = block_time)]
        duration: Option<u32>,
    },
    /// Lift a block.
    Unblock(ClientArgs),
    /// List the blocks.
    Blocks {
        /// Show subjects, keys and networks
        #[arg(long)]
        reveal_ids: bool,
    },
    /// Delete the blobs that wait in a mailbox, or those of a sender, in all regions.
    ///
    /// Exits with code 1 if a node or region has not confirmed it, or if no blob was found. A mailbox whose id is bound
    /// to a key may be empty.
    Purge {
        #[command(flatten)]
        which: PurgeArgs,
        /// Only print how much --sender would delete
        #[arg(long, conflicts_with_all = ["routing_id", "hash"])]
        dry_run: bool,
        /// Succeed even if nothing is found, as when you repeat the command
        #[arg(long)]
        ignore_not_found: bool,
    },
    /// Remove everything that all regions hold for a user, except its key bindings.
    ///
    /// Exits with code 1 if a node or region has not confirmed it, or if the id has neither a key nor any blob.
    Erase {
        /// A public key, client id or routing token, or the id of a vault or libp2p peer
        id: String,
        /// Succeed even if nothing is found, as when you repeat the command
        #[arg(long)]
        ignore_not_found: bool,
    },
    /// Print the hash by which the audit trail shows a user. This needs no node.
    Hash {
        /// An id that `erase` accepts, or the subject of a token
        id: String,
    },
    /// Take a name from its key, because the key is lost or another region has a different one.
    Release {
        /// A vault id, mailbox id or routing token
        name: String,
        /// What the name is, if it is bound as several of these
        #[arg(long, value_parser = ["vault", "mailbox", "token"])]
        kind: Option<String>,
        /// The public key that gets the name [default: in a conflict the other region's, or else the first to use it]
        #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        to: Option<String>,
    },
    /// Remove deleted and expired contents from the files of all nodes now.
    ///
    /// Exits with code 1 if a node uses PostgreSQL, whose files only VACUUM FULL cleans.
    Compact,
    /// Take the node out of service, then shut it down.
    Drain {
        /// How many seconds to wait for open connections and requests [default: RELAY_DRAIN_TIMEOUT_SECS of the node]
        #[arg(long, value_name = "SECONDS")]
        timeout: Option<u32>,
        /// Wait until the node has left service, or with --stay until nothing is left on it
        #[arg(long)]
        watch: bool,
        /// First move all blobs and records to other nodes, or to federated clusters. Waits as --watch does, and exits
        /// with code 0 only if nothing is left on the node
        #[arg(long)]
        evacuate: bool,
        /// Stay running but out of service afterwards, so that systemd or Kubernetes does not restart the node
        #[arg(long)]
        stay: bool,
    },
    /// Move the oldest blobs to federated clusters now.
    Offload {
        /// Only print how much would move, and to which clusters
        #[arg(long)]
        dry_run: bool,
        /// The share of RELAY_MAX_STORAGE_BYTES to keep [default: RELAY_FEDERATION_OFFLOAD_THRESHOLD of the node]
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
    /// Show the log filter, or change it until the node restarts.
    Log {
        /// A level such as debug, or a filter in the format of RELAY_LOG_LEVEL
        #[arg(value_parser = filter)]
        filter: Option<String>,
    },
    /// List the settings in effect, and the source of each.
    Config {
        /// Leave out the defaults
        #[arg(long)]
        changed: bool,
    },
    /// Apply changed rates, quotas and log levels from the settings files of all nodes.
    ///
    /// Exits with code 1 if a changed setting is not in effect, for example because it needs a restart.
    Reload,
    /// Back up the node while it keeps running.
    Backup {
        /// A name for a new directory in the node's RELAY_BACKUP_DIR, or - to write a tar archive to standard output
        name: String,
    },
    /// List, fetch or delete the backups on the node.
    Backups {
        #[command(subcommand)]
        command: Option<BackupsCommand>,
    },
    /// Check a backup on the node. Exits with code 1 if it is damaged.
    ///
    /// To check a backup without a running node, use `waystation verify`.
    Verify {
        /// The backup's name, as `backups` prints it
        name: String,
    },
    /// List the certificates of the TLS port.
    Certificates {
        /// First renew the ACME certificates for these domains, or for all. CAs issue only a few per week
        #[arg(long, value_name = "NAME", num_args = 0..)]
        renew: Option<Vec<String>>,
    },
}

/// Commands about the clusters that the node calls.
#[derive(Debug, Subcommand)]
pub(super) enum ClustersCommand {
    /// Connect to another cluster, until the node restarts.
    Add {
        /// An http, https, ws or wss URL without a path or ending in /federation
        url: String,
    },
    /// Stop connecting to a cluster, until the node restarts.
    Remove {
        /// The cluster's URL, as `peers` prints it
        url: String,
    },
    /// List the names that another cluster binds to another key.
    Conflicts,
}

/// Commands about one backup on the node.
#[derive(Debug, Subcommand)]
pub(super) enum BackupsCommand {
    /// Write a backup to standard output as a tar archive.
    Fetch {
        /// The backup's name, as `backups` prints it
        name: String,
    },
    /// Delete a backup.
    Delete {
        /// The backup's name, or that of a directory replaced-TIME that a restore has left
        name: String,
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

/// The client to block or unblock. `--key` is taken: it is the key of the caller's certificate.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct ClientArgs {
    /// A public key, peer id, subject, address or network, or a hash that `senders` or `blocks` prints
    who: Option<String>,
    /// The subject of a token or a TURN user, even if it looks like a key or a hash
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
    /// An IP address, or a network such as 192.0.2.0/24
    #[arg(long, value_name = "CIDR")]
    network: Option<String>,
}

impl ClientArgs {
    /// The client in the form of the admin port.
    pub(super) fn target(self) -> String {
        let prefixed = self
            .subject
            .map(|name| format!("subject:{name}"))
            .or(self.network.map(|network| format!("network:{network}")));
        prefixed.or(self.who).unwrap_or_default()
    }
}

fn block_time(text: &str) -> Result<u32, &'static str> {
    seconds(unquoted(text))
        .and_then(|time| time.try_into().ok())
        .filter(|time| *time > 0)
        .ok_or("give a time such as 90s, 30m or 7d")
}

/// The blobs to purge.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct PurgeArgs {
    /// The routing token or client id of the mailbox
    #[arg(long)]
    pub(super) routing_id: Option<String>,
    /// The hash of the mailbox, as `mailboxes` prints it
    #[arg(long)]
    pub(super) hash: Option<String>,
    /// A hash that `senders` prints, or the subject, key or address of a sender
    #[arg(long)]
    pub(super) sender: Option<String>,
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
