//! `waystation send`: encrypts standard input or files for the recipients, and succeeds once the relay has stored them.

use std::collections::{BTreeSet, HashSet};
use std::io::{self, ErrorKind, Write, stdout};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use indicatif::DecimalBytes;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::args::Relay;
use super::attach::{Attacher, Upload};
use super::input::{Attached, Input, Opened, is_stdin_ignored};
use super::outcomes::{AFTER_FAILURE, INTERRUPTED, Outcome, Recipients, Sent, unless_stopped};
use super::regular::Regular;
use super::status::{Status, note, print};
use super::{SendArgs, cancelled_by_signal, checkpoint, key};
use crate::Environment;
use crate::process::{Failure, block_on, block_on_one_worker};
use waystation_client::advanced::{MAX_RECIPIENTS, Turn};
use waystation_client::{AttachmentId, Client, Observer, Outgoing};
use waystation_domain::digest;

/// The most uploads that are on their way, and the most that wait for their pointers to be sent.
const MAX_AHEAD: usize = 16;

/// An input that only has to be sent to the recipients.
enum Prepared {
    /// An upload, and whether its file has grown meanwhile.
    Attachment(Box<Upload>, bool),
    /// A message, or an input that cannot be opened. It keeps its turn, so that no later file begins before it is sent.
    Message(Box<anyhow::Result<Regular>>, Turn),
}

/// Runs the command. It fails unless every message is stored for every recipient.
pub fn send(arguments: SendArgs, environment: &Environment) -> Result<(), Failure> {
    let SendArgs { key, mut recipients, mut files, attachments, name, media_type, withdraw, ttl, json, relay } =
        arguments;
    let mut seen = HashSet::new();
    recipients.retain(|recipient| seen.insert(*recipient));
    if recipients.len() > MAX_RECIPIENTS {
        return Err(Failure::Usage(anyhow!("a message can have at most {MAX_RECIPIENTS} recipients")));
    }
    if name.is_some() && attachments.len() > 1 {
        return Err(Failure::Usage(anyhow!("--name is for one attachment, so send the others separately")));
    }
    let Relay { options, urls, status, .. } = relay.relay(environment, false)?;
    let folders = checkpoint::folders(environment, &key.key);
    if !withdraw.is_empty() {
        let identity = key::read(&key.key)?;
        return Ok(block_on(async { withdraw_all(Client::new(identity, options), withdraw, &folders).await })?);
    }
    if files.is_empty() && attachments.is_empty() {
        files.push("-".into());
    }
    let messages = files.into_iter().map(|path| Input::new(path, false));
    let inputs = Result::from_iter(messages.chain(attachments.into_iter().map(|path| Input::new(path, true))))?;
    // A script that runs in the wrong folder becomes a new sender, whom its recipient does not know, so it is told too.
    let identity = key::read_or_create(&key.key, print)?;
    let arguments = format!("{:?}", (urls, BTreeSet::from_iter(seen.iter().map(|to| to.0)), ttl, &name, &media_type));
    let secret = digest(&[identity.export_secret().as_bytes(), arguments.as_bytes()]);

    Ok(block_on_one_worker(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let attacher = Attacher {
            client: Client::new(identity, options.wait_for_room(true).stop_at_failure(true)),
            status,
            stop: cancelled_by_signal()?,
            interrupt: async move { interrupt.recv().await.unwrap_or(()) }.boxed().shared(),
            secret,
            folders,
            name,
            media_type: media_type.unwrap_or_default(),
            lifetime: ttl.map(Duration::from_secs),
            done: Default::default(),
            is_suspended: false.into(),
            recipients: Recipients::new(recipients),
        };
        send_all(inputs, attacher, json).await
    })?)
}

async fn send_all(mut inputs: Vec<Input>, attacher: Attacher, json: bool) -> anyhow::Result<()> {
    let (sender, prepared) = mpsc::channel(MAX_AHEAD);
    let in_turn = stream::iter(&mut inputs).then(async |input| (input, attacher.client.transfers().turn().await));
    let uploads = in_turn.map(|(input, turn)| prepare(input, turn, &attacher)).buffered(MAX_AHEAD);
    let preparing = async move {
        let mut uploads = pin!(uploads);
        while let Some(prepared) = uploads.try_next().await? {
            drop(sender.send(prepared).await);
        }
        Ok(())
    };
    let failures = tokio::try_join!(preparing, send_prepared(prepared, &attacher, json))?.1;
    // This comes last, so that the writer of a pipe has had some time.
    if is_stdin_ignored(&inputs).unwrap_or(false) {
        attacher.status.warn("standard input was not sent: add --file - to send it as a message too");
    }
    attacher.close().await;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

async fn prepare<'a>(input: &'a mut Input, turn: Turn, by: &Attacher) -> anyhow::Result<(Option<&'a Path>, Prepared)> {
    let prepared = match input.open() {
        Ok(Opened::Attachment(contents)) => {
            let file = if let Attached::File(file) = &contents { Some(file.clone()) } else { None };
            let upload = by.upload(contents, input.path.as_deref(), turn).await?;
            Prepared::Attachment(upload.into(), file.is_some_and(|file| file.has_grown()))
        }
        Ok(Opened::Message(file)) => Prepared::Message(Box::new(Ok(file)), turn),
        Err(error) => Prepared::Message(Box::new(Err(error)), turn),
    };
    Ok((input.path.as_deref(), prepared))
}

/// Sends messages and pointers in order, and returns a line for each failure.
async fn send_prepared(
    mut prepared: mpsc::Receiver<(Option<&Path>, Prepared)>,
    attacher: &Attacher,
    json: bool,
) -> anyhow::Result<Vec<String>> {
    let mut failures = Vec::new();
    loop {
        let (mut batch, mut uploads, mut files, mut message) = (Vec::new(), Vec::new(), Vec::new(), None);
        if prepared.recv_many(&mut batch, MAX_AHEAD).await == 0 {
            return Ok(failures);
        }
        for (path, input) in batch {
            match input {
                Prepared::Attachment(upload, has_grown) => {
                    uploads.push(*upload);
                    files.push((path, has_grown));
                }
                Prepared::Message(file, turn) => message = Some((path, *file, turn)),
            }
        }
        if !uploads.is_empty() {
            for (sent, (path, has_grown)) in attacher.announce(uploads).await.iter().zip(files) {
                failures.extend(report(sent, path, has_grown, &attacher.status, json));
            }
        }
        if let Some((path, file, _turn)) = message {
            let file = Arc::new(file?);
            let outcomes = send_message(file.clone(), attacher).await;
            let sent = Sent { outcomes, size: file.metadata.len(), attachment: None };
            failures.extend(report(&sent, path, file.has_grown(), &attacher.status, json));
        }
    }
}

async fn send_message(
    file: Arc<Regular>,
    Attacher { client, recipients, stop, lifetime, .. }: &Attacher,
) -> Vec<Outcome> {
    if recipients.are_all_failed() || stop.is_cancelled() {
        return recipients.fail(if recipients.are_all_failed() { AFTER_FAILURE } else { INTERRUPTED });
    }
    let sending = client.send_to_many(&recipients.left.borrow(), Outgoing::from_source(file).lifetime(*lifetime));
    recipients.conclude(&unless_stopped(sending, stop).await)
}

/// Tells the user what has become of an input, except for its failures, which are returned.
fn report(sent: &Sent, path: Option<&Path>, has_grown: bool, status: &Status, json: bool) -> Vec<String> {
    status.clear();
    let printed = sent.outcomes.iter().filter(|_| json).try_for_each(|outcome| print_json(outcome, sent, path));
    let name = path.map_or("the message".to_owned(), |path| path.display().to_string());
    if has_grown && sent.outcomes.iter().any(|outcome| outcome.failure.is_none()) {
        let size = sent.size;
        status.warn(&format!("{name} has grown while it was being sent, so the copy has only its first {size} bytes"));
    }
    if sent.outcomes.iter().all(|outcome| outcome.failure.is_none()) {
        let id = sent.attachment.map(|id| format!(" as the attachment {id}")).unwrap_or_default();
        note(&format!("The relay has stored {name} ({}){id}.", DecimalBytes(sent.size)));
    }
    let mut failures = describe_failures(&name, &sent.outcomes);
    // A reader that has gone away wants no result, whereas a full disk loses one that is wanted.
    let unprinted = printed.err().filter(|error| error.kind() != ErrorKind::BrokenPipe);
    failures.extend(unprinted.map(|error| format!("cannot print the result for {name}: {error}")));
    failures
}

/// Withdraws all attachments, and fails unless each of them was there.
async fn withdraw_all(client: Client, mut ids: Vec<AttachmentId>, folders: &[PathBuf]) -> anyhow::Result<()> {
    let (mut seen, mut failures) = (HashSet::new(), Vec::new());
    ids.retain(|id| seen.insert(id.0));
    for id in ids {
        checkpoint::forget(folders, id).context("cannot delete the checkpoint of the upload")?;
        // The relay confirms any withdrawal, because it also applies it to the stores that are down.
        let found = match client.transfers().find(id).await {
            Err(error) if error.is_disconnected() => Err(error),
            found => client.withdraw(id).await.map(|()| found),
        };
        match found.with_context(|| format!("cannot withdraw {id}"))? {
            Ok(()) => {}
            Err(error) if error.is_gone() => failures.push(format!(
                "nothing was withdrawn, because this key has no attachment {id}: either another key has sent it, or \
                 it has been fetched, has been withdrawn or has expired"
            )),
            Err(error) => {
                failures.push(format!("{id} is withdrawn if this key has sent it, which is unknown: {error}"))
            }
        }
    }
    client.close().await;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn print_json(Outcome { to, id, failure }: &Outcome, sent: &Sent, file: Option<&Path>) -> io::Result<()> {
    let status = if failure.is_none() { "stored" } else { "failed" };
    let mut line = json!({ "id": id.to_string(), "to": to.to_string(), "size": sent.size, "status": status });
    let (file, attachment) = (file.map(|path| path.display().to_string()), sent.attachment.map(|id| id.to_string()));
    for (name, value) in [("file", file), ("attachment", attachment), ("error", failure.clone())] {
        if let Some(value) = value {
            line[name] = value.into();
        }
    }
    writeln!(stdout(), "{line}")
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
