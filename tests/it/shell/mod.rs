//! `waystation id`, `send` and `receive`, run as users run them. `clients/js/test/shell.test.js` has them exchange
//! messages with the JavaScript library.

mod access; // TLS, tokens, Noise and the causes of failures
mod addresses; // names with silent addresses
mod attachments; // named files that are stored once
mod bots; // a command for each message, and replies
mod keys; // the key file
mod limits; // full mailboxes, rates and sizes
mod lines; // slow, broken and frozen connections
mod losses; // attachments whose chunks are on a node that has died
mod many_files; // attachments whose transfers overlap
mod messages; // text, files, recipients and lifetimes
mod order; // messages that the relay delivers before earlier ones
mod output; // pipes, full disks and terminals
mod peers; // libp2p peers
mod resuming; // attachments through kills and outages
mod shortfalls; // what a command was asked for and has not done
mod strangers; // unwanted senders

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::process::{Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::support::node::TestNode;
use crate::support::process::pid;
use crate::support::release::CURRENT;
use crate::support::{LONG_TIMEOUT, within};

/// A shell in an empty directory, with `waystation` on its `PATH`. Bob's key exists, and `$BOB` is his id.
struct Shell {
    directory: TempDir,
    variables: Vec<(String, String)>,
}

/// The result of a command line.
#[derive(Debug)]
struct Ended {
    code: Option<i32>,
    stdout: Vec<u8>,
    stderr: String,
}

impl Shell {
    async fn new(relay: SocketAddr) -> Self {
        let mut shell = Self { directory: TempDir::new().unwrap(), variables: Vec::new() };
        let programs = PathBuf::from(CURRENT).with_file_name("");
        shell.set("PATH", &format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        shell.set("WAYSTATION_URL", &format!("ws://{relay}"));
        let bob = shell.id("bob").await;
        shell.set("BOB", &bob);
        shell
    }

    /// Starts a node with these settings, and a shell for it.
    async fn at_new_node(settings: &[(&str, &str)]) -> (TestNode, Self) {
        let node = TestNode::start(settings).await;
        let shell = Self::new(node.public).await;
        (node, shell)
    }

    fn set(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file of random bytes, and returns them.
    fn random_file(&self, name: &str, size: usize) -> Vec<u8> {
        let mut bytes = vec![0; size];
        rand::fill(&mut bytes[..]);
        std::fs::write(self.path(name), &bytes).unwrap();
        bytes
    }

    async fn id(&self, name: &str) -> String {
        self.succeeds(&format!("waystation id --key {name}.key")).await.trim().to_owned()
    }

    /// Starts a command line in Bash. Begin it with `exec` if the test sends it a signal.
    fn start(&self, line: &str) -> Child {
        // To look for Bash on another PATH, Rust would fork this process, which holds the nodes of many tests.
        let mut bash = Command::new("/bin/bash");
        bash.args(["-o", "pipefail", "-c", line]).current_dir(&self.directory);
        bash.env_clear().envs(self.variables.iter().cloned()).kill_on_drop(true);
        bash.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    async fn run(&self, line: &str) -> Ended {
        ended(self.start(line)).await
    }

    /// Runs a command line that must succeed, and returns its standard output.
    async fn succeeds(&self, line: &str) -> String {
        let ended = self.run(line).await;
        assert_eq!(ended.code, Some(0), "{line}: {}", ended.stderr);
        String::from_utf8(ended.stdout).unwrap()
    }

    /// Runs a command line that must exit with `code` and name `cause`.
    async fn fails(&self, line: &str, code: i32, cause: &str) -> Ended {
        let ended = self.run(line).await;
        assert!(ended.code == Some(code) && ended.stderr.contains(cause), "{line}: {:?} {}", ended.code, ended.stderr);
        ended
    }

    async fn send_to_bob(&self, text: &str) {
        self.succeeds(&format!("echo '{text}' | waystation send --key alice.key $BOB")).await;
    }

    async fn bobs_mail(&self) -> String {
        self.succeeds("waystation receive --key bob.key").await
    }
}

async fn ended(child: Child) -> Ended {
    let output = within(2 * LONG_TIMEOUT, "the command ends", child.wait_with_output()).await.unwrap();
    Ended { code: output.status.code(), stdout: output.stdout, stderr: String::from_utf8(output.stderr).unwrap() }
}

async fn interrupted(child: Child) -> Ended {
    kill_process(pid(&child), Signal::INT).unwrap();
    ended(child).await
}

fn json_lines(output: &[u8]) -> Vec<Value> {
    str::from_utf8(output).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
