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
use tokio::sync::{mpsc, watch};

use super::attach::{Attacher, Sent, Upload};
use super::input::{Attached, Input, Opened, is_stdin_ignored};
use super::regular::Regular;
use super::status::{Status, note, print};
use super::{SendArgs, cancelled_by_signal, checkpoint, key};
use crate::Environment;
use crate::process::{Failure, block_on, block_on_one_worker};
use waystation_client::Observer;
use waystation_client::dialer::Dialer;
use waystation_client::error::TransferError;
use waystation_client::outbox::{Outbox, Outcome};
use waystation_client::transfers::{Transfers, Turn};
use waystation_domain::digest;
use waystation_wire::attachment::AttachmentId;

/// The most recipients of one command, as in the JavaScript library.
const MAX_RECIPIENTS: usize = 1000;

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
    let (relay, status) = (relay.relay(environment, false)?, Arc::new(Status::default()));
    let folders = checkpoint::folders(environment, &key.key);
    if !withdraw.is_empty() {
        let dialer = Dialer::new(relay, key::read(&key.key)?, status.clone());
        return Ok(block_on(withdraw_all(&dialer, withdraw, &folders))?);
    }
    if files.is_empty() && attachments.is_empty() {
        files.push("-".into());
    }
    let messages = files.into_iter().map(|path| Input::new(path, false));
    let inputs = Result::from_iter(messages.chain(attachments.into_iter().map(|path| Input::new(path, true))))?;
    // A script that runs in the wrong folder becomes a new sender, whom its recipient does not know, so it is told too.
    let identity = key::read_or_create(&key.key, print)?;
    let urls = BTreeSet::from_iter(relay.urls.iter().map(|url| url.relay.mailbox()));
    let options = format!("{:?}", (urls, BTreeSet::from_iter(seen.iter().map(|to| to.0)), ttl, &name, &media_type));
    let secret = digest(&[identity.export_secret().as_bytes(), options.as_bytes()]);
    let dialer = Dialer::new(relay, identity, status.clone());

    Ok(block_on_one_worker(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let attacher = Attacher {
            transfers: Transfers::new(&dialer),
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
            recipients: watch::Sender::new(recipients.clone()),
        };
        send_all(inputs, Outbox::new(dialer, &recipients)?, attacher, json).await
    })?)
}

async fn send_all(mut inputs: Vec<Input>, mut outbox: Outbox, attacher: Attacher, json: bool) -> anyhow::Result<()> {
    let (sender, prepared) = mpsc::channel(MAX_AHEAD);
    let in_turn = stream::iter(&mut inputs).then(async |input| (input, attacher.transfers.turn().await));
    let uploads = in_turn.map(|(input, turn)| prepare(input, turn, &attacher)).buffered(MAX_AHEAD);
    let preparing = async move {
        let mut uploads = pin!(uploads);
        while let Some(prepared) = uploads.try_next().await? {
            drop(sender.send(prepared).await);
        }
        Ok(())
    };
    let failures = tokio::try_join!(preparing, send_prepared(prepared, &mut outbox, &attacher, json))?.1;
    // This comes last, so that the writer of a pipe has had some time.
    if is_stdin_ignored(&inputs).unwrap_or(false) {
        attacher.status.warn("standard input was not sent: add --file - to send it as a message too");
    }
    tokio::join!(outbox.close(), attacher.close());
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

async fn prepare<'a>(input: &'a mut Input, turn: Turn, by: &Attacher) -> anyhow::Result<(Option<&'a Path>, Prepared)> {
    let prepared = match input.open() {
        Ok(Opened::Attachment(contents)) => {
            let (copy, upload) = (contents.try_clone(), by.upload(contents, input.path.as_deref(), turn).await?);
            Prepared::Attachment(upload.into(), matches!(copy, Some(Attached::File(file)) if file.has_grown()))
        }
        Ok(Opened::Message(file)) => Prepared::Message(Box::new(Ok(file)), turn),
        Err(error) => Prepared::Message(Box::new(Err(error)), turn),
    };
    Ok((input.path.as_deref(), prepared))
}

/// Sends messages and pointers in order, and returns a line for each failure.
async fn send_prepared(
    mut prepared: mpsc::Receiver<(Option<&Path>, Prepared)>,
    outbox: &mut Outbox,
    attacher: &Attacher,
    json: bool,
) -> anyhow::Result<Vec<String>> {
    let mut failures = Vec::new();
    loop {
        let (mut batch, mut uploads, mut files, mut message) = (Vec::new(), Vec::new(), Vec::new(), None);
        tokio::select! {
            biased;
            count = prepared.recv_many(&mut batch, MAX_AHEAD) => if count == 0 { return Ok(failures) },
            () = outbox.stand_by(&attacher.transfers) => {}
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
            for (sent, (path, has_grown)) in attacher.announce(outbox, uploads).await?.iter().zip(files) {
                failures.extend(report(sent, path, has_grown, &attacher.status, json));
            }
        }
        if let Some((path, file, _turn)) = message {
            let file = file?;
            let outcomes = outbox.send(&file, attacher.lifetime, &attacher.stop).await;
            attacher.recipients.send_replace(outbox.recipients());
            let sent = Sent { outcomes, size: file.metadata.len(), attachment: None };
            failures.extend(report(&sent, path, file.has_grown(), &attacher.status, json));
        }
    }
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
async fn withdraw_all(dialer: &Dialer, mut ids: Vec<AttachmentId>, folders: &[PathBuf]) -> anyhow::Result<()> {
    let (transfers, mut seen, mut failures) = (Transfers::new(dialer), HashSet::new(), Vec::new());
    ids.retain(|id| seen.insert(id.0));
    for id in ids {
        checkpoint::forget(folders, id).context("cannot delete the checkpoint of the upload")?;
        // The relay confirms any withdrawal, because it also applies it to the stores that are down.
        let found = match transfers.find(id).await {
            Err(error @ TransferError::GaveUp(_)) => Err(error),
            found => transfers.withdraw(id).await.map(|()| found),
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
    transfers.close().await;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn print_json(Outcome { to, id, failure, .. }: &Outcome, sent: &Sent, file: Option<&Path>) -> io::Result<()> {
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
