//! `waystation send`: encrypts standard input or files for the recipients, and succeeds once the relay has stored them.

use std::collections::HashSet;
use std::fs::File;
use std::io::{IsTerminal, Read, Write, stdin, stdout};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use indicatif::DecimalBytes;
use serde_json::json;

use super::status::{Status, note, print};
use super::{SendArgs, cancelled_by_signal, key};
use crate::Environment;
use crate::process::{Failure, block_on};
use waystation_client::dialer::Dialer;
use waystation_client::outbox::{Outbox, Outcome};
use waystation_wire::blob::MAX_MESSAGE_BYTES;

/// The most recipients of one command, as in the JavaScript library.
const MAX_RECIPIENTS: usize = 1000;

/// A message that is yet to be sent.
enum Input {
    /// Standard input or another stream, with its path if it has one. A stream is read before the command connects,
    /// because its writer may take any time.
    Stream(Bytes, Option<PathBuf>),
    /// A regular file. It is read when its turn comes, so that only one file is in memory.
    File(PathBuf),
}

/// Runs the command. It fails unless every message is stored for every recipient.
pub fn send(arguments: SendArgs, environment: &Environment) -> Result<(), Failure> {
    let SendArgs { key, mut recipients, files, ttl, json, relay } = arguments;
    let mut seen = HashSet::new();
    recipients.retain(|recipient| seen.insert(*recipient));
    if recipients.len() > MAX_RECIPIENTS {
        return Err(Failure::Usage(anyhow!("a message can have at most {MAX_RECIPIENTS} recipients")));
    }
    let relay = relay.relay(environment, false)?;
    let inputs = inputs(files)?;
    let status = Arc::new(Status::default());
    // A script that runs in the wrong folder becomes a new sender, whom its recipient does not know, so it is told too.
    let dialer = Dialer::new(relay, key::read_or_create(&key.key, print)?, status.clone());

    Ok(block_on(async {
        let stop = cancelled_by_signal()?;
        let mut outbox = Outbox::new(dialer, &recipients)?;
        let mut failures = Vec::new();
        for input in inputs {
            let (data, file) = match input {
                Input::Stream(data, path) => (data, path),
                Input::File(path) => (read_file(&path)?, Some(path)),
            };
            let size = data.len();
            let outcomes = outbox.send(data, ttl.map(Duration::from_secs), &stop).await;
            status.clear();
            if json {
                outcomes.iter().for_each(|outcome| print_json(outcome, size, file.as_deref()));
            }
            let name = file.map_or("the message".to_owned(), |path| path.display().to_string());
            if outcomes.iter().all(|outcome| outcome.failure.is_none()) {
                note(&format!("The relay has stored {name} ({}).", DecimalBytes(size as u64)));
            }
            failures.extend(describe_failures(&name, &outcomes));
        }
        outbox.close().await;
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    })?)
}

/// Reads the streams and checks the files, so that a typing error stops the command before it sends anything.
fn inputs(mut paths: Vec<PathBuf>) -> anyhow::Result<Vec<Input>> {
    if paths.is_empty() {
        paths.push("-".into());
    }
    let input = |path: PathBuf| match path.as_os_str() == "-" {
        true => standard_input().context("cannot send standard input"),
        false => file_input(&path).with_context(|| format!("cannot send {}", path.display())),
    };
    paths.into_iter().map(input).collect()
}

fn standard_input() -> anyhow::Result<Input> {
    if stdin().is_terminal() {
        note("Type the message, then press Enter and Ctrl-D.");
    }
    Ok(Input::Stream(read_message(stdin())?, None))
}

fn file_input(path: &Path) -> anyhow::Result<Input> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    ensure!(!metadata.is_dir(), "it is a directory: pack it into one file first, for example with tar");
    if !metadata.is_file() {
        return Ok(Input::Stream(read_message(file)?, Some(path.to_owned())));
    }
    check_size(metadata.len())?;
    Ok(Input::File(path.to_owned()))
}

fn check_size(bytes: u64) -> anyhow::Result<()> {
    ensure!(bytes <= MAX_MESSAGE_BYTES as u64, "a message can have at most {MAX_MESSAGE_BYTES} bytes: split it first");
    Ok(())
}

fn read_file(path: &Path) -> anyhow::Result<Bytes> {
    let message = File::open(path).map_err(anyhow::Error::from).and_then(read_message);
    message.with_context(|| format!("cannot send {}", path.display()))
}

fn read_message(source: impl Read) -> anyhow::Result<Bytes> {
    let mut data = Vec::new();
    source.take(MAX_MESSAGE_BYTES as u64 + 1).read_to_end(&mut data)?;
    check_size(data.len() as u64)?;
    Ok(data.into())
}

fn print_json(Outcome { to, id, failure }: &Outcome, size: usize, file: Option<&Path>) {
    let status = if failure.is_none() { "stored" } else { "failed" };
    let mut line = json!({ "id": id.to_string(), "to": to.to_string(), "size": size, "status": status });
    for (name, value) in [("file", file.map(|path| path.display().to_string())), ("error", failure.clone())] {
        if let Some(value) = value {
            line[name] = value.into();
        }
    }
    // A reader that has gone away must not stop the sending, and the exit code still tells the result.
    drop(writeln!(stdout(), "{line}"));
}

/// Returns a line for each recipient for whom the message has failed, or a single line if it has failed alike for all.
fn describe_failures(name: &str, outcomes: &[Outcome]) -> Vec<String> {
    if let Some(cause) = outcomes.first().and_then(|first| first.failure.as_ref())
        && outcomes.iter().all(|outcome| outcome.failure.as_ref() == Some(cause))
    {
        return vec![format!("cannot send {name}: {cause}")];
    }
    let line =
        |Outcome { to, failure, .. }: &Outcome| Some(format!("cannot send {name} to {to}: {}", failure.as_ref()?));
    outcomes.iter().filter_map(line).collect()
}
