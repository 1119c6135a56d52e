//! `receive --exec`: gives each message to one run of a command, and with `--reply` has its output sent back.
//!
//! One message is handled at a time, so the command sees them in the relay's order and never runs beside itself.

use std::ffi::OsString;
use std::future::pending;
use std::io::{Seek, Write};
use std::pin::Pin;
use std::process::Stdio;

use anyhow::{Context, ensure};
use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::{Instant, sleep_until};

use super::output::rfc3339;
use super::queue::{Job, Queue};
use waystation_client::assembly::Message;
use waystation_client::requests::Request;
use waystation_platform::unnamed_file;
use waystation_wire::blob::MAX_MESSAGE_BYTES;

/// What has become of a message.
pub(super) enum Step {
    /// The relay may delete the message.
    Handled(Message),
    /// The caller must make this request, and pass its result to [`Exec::replied`].
    Reply(Request),
    /// The sender's messages are held back, for this reason.
    Failed(String),
}

type Run = Pin<Box<dyn Future<Output = anyhow::Result<Bytes>>>>;

/// The command, and the messages that wait for it.
pub(super) struct Exec {
    command: OsString,
    replies: bool,
    /// Whether a failed message is tried again, or left to the next `receive`.
    retries: bool,
    pub(super) queue: Queue,
    /// The job that has its turn, with the run of the command until that has ended.
    current: Option<(Job, Option<Run>)>,
}

impl Exec {
    pub(super) fn new(command: OsString, replies: bool, retries: bool) -> Self {
        Self { command, replies, retries, queue: Queue::default(), current: None }
    }

    /// Whether a message is in the command's hands, or its reply is on its way.
    pub(super) fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    /// Runs the command for the next message, as soon as there is one. Cancel-safe: the next call awaits the same run.
    pub(super) async fn next(&mut self) -> Option<Step> {
        if self.current.is_none() {
            let job = self.next_job().await;
            let run: Run = match job.reply.clone() {
                Some(reply) => Box::pin(async { Ok(reply) }),
                None => Box::pin(run(self.command.clone(), job.message.clone(), self.replies)),
            };
            self.current = Some((job, Some(run)));
        }
        let Some((job, running)) = &mut self.current else { return None };
        // While a reply is on its way, the next step comes from the relay.
        let Some(run) = running else { return pending().await };
        let output = run.await;
        *running = None;
        match output {
            Ok(output) if !output.is_empty() => {
                job.reply = Some(output.clone());
                Some(Step::Reply(Request::reply(&job.message, output)))
            }
            other => self.end(other.map(drop).map_err(|error| format!("{error:#}"))),
        }
    }

    async fn next_job(&mut self) -> Job {
        loop {
            let retry_at = self.queue.next_retry().filter(|_| self.retries);
            if retry_at.is_some_and(|at| at <= Instant::now()) {
                self.queue.retry();
            }
            match (self.queue.next(), retry_at) {
                (Some(job), _) => return job,
                (None, Some(at)) => sleep_until(at).await,
                (None, None) => pending().await,
            }
        }
    }

    /// Ends the turn of the message whose reply the relay has stored or refused.
    pub(super) fn replied(&mut self, result: Result<(), String>) -> Option<Step> {
        self.end(result.map_err(|cause| format!("the reply cannot be sent: {cause}")))
    }

    fn end(&mut self, result: Result<(), String>) -> Option<Step> {
        let (job, _) = self.current.take()?;
        let Err(cause) = result else { return Some(Step::Handled(self.queue.finish(job))) };
        let failure = format!("the messages of {} stay at the relay, because {cause}", job.message.from);
        self.queue.hold(job, Instant::now());
        Some(Step::Failed(failure))
    }
}

/// Runs the command for one message, and returns its output if it `replies`. Dropping the future kills the command.
async fn run(command: OsString, message: Message, replies: bool) -> anyhow::Result<Bytes> {
    // If this process were killed while it writes to a pipe, the command would take part of the message for the whole.
    let input = unnamed_file().and_then(|mut file| file.write_all(&message.data).and(file.rewind()).map(|()| file));
    let mut child = Command::new("/bin/sh")
        .args(["-c".into(), command])
        .env("WAYSTATION_FROM", message.from.to_string())
        .env("WAYSTATION_MESSAGE_ID", message.id.to_string())
        .env("WAYSTATION_TIME", rfc3339(message.stored_at()))
        .stdin(input.context("the command's input cannot be prepared")?)
        .stdout(if replies { Stdio::piped() } else { Stdio::inherit() })
        .kill_on_drop(true)
        .spawn()
        .context("the command cannot be started")?;
    let mut output = Vec::new();
    if let Some(pipe) = child.stdout.take() {
        let read = pipe.take(MAX_MESSAGE_BYTES as u64 + 1).read_to_end(&mut output).await;
        read.context("the command's output cannot be read")?;
        ensure!(output.len() <= MAX_MESSAGE_BYTES, "the command has written more than {MAX_MESSAGE_BYTES} bytes");
    }
    let status = child.wait().await.context("the command's end cannot be awaited")?;
    ensure!(status.success(), "the command has ended with {status}");
    Ok(output.into())
}
