//! `receive --exec`: gives each message to one run of a command, and with `--reply` has its output sent back.
//!
//! One message is handled at a time, so the command sees them in the relay's order and never runs beside itself. Only
//! an attachment that cannot be fetched is passed over.

use std::ffi::OsString;
use std::future::pending;
use std::io::{self, ErrorKind, Seek, Write};
use std::pin::Pin;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::names::safe_name;
use super::output::{as_text, rfc3339};
use super::queue::{Job, Queue};
use waystation_client::advanced::MAX_MESSAGE_BYTES;
use waystation_client::{Client, Download, Error, Message, Outgoing};
use waystation_platform::unnamed_file;

/// The longest wait for a node that goes down in the middle of a streamed attachment, while all other messages wait.
pub(super) const STREAM_PATIENCE: Duration = Duration::from_secs(60);

/// The wait for an attachment's first chunk, so that a brief fault does not change the order of the messages.
const START_PATIENCE: Duration = Duration::from_secs(5);

/// The attachments of so many waiting messages are fetched ahead if they have one chunk, to share a round trip.
const MAX_AHEAD: usize = 8;

/// A script that holds the command's input open, and kills the command's process group unless it is told that the
/// attachment is whole. The command thus never sees the end of a truncated stream, even if this process is killed.
const GUARD: &str = "trap '' HUP INT TERM; read -r whole || kill -s KILL 0";

/// What has become of a message.
pub(super) enum Step {
    /// The relay may delete the message.
    Handled(Message),
    /// The message points to an attachment that cannot be fetched. It has left the queue, and holds back nothing.
    Unfetched(Message, anyhow::Error),
    /// The sender's messages are held back, for this reason.
    Failed(String),
}

type Run = Pin<Box<dyn Future<Output = anyhow::Result<Bytes>>>>;

/// The command, and the messages that wait for it.
pub(super) struct Exec {
    command: OsString,
    client: Client,
    replies: bool,
    /// Whether a failed message is tried again, or left to the next `receive`.
    retries: bool,
    /// The wait for the next attachment's first chunk. There is none while downloads fail, or each would add its own.
    patience: Duration,
    pub(super) queue: Queue,
    /// The job that has its turn, with the run of the command, and then with the sending of its reply.
    current: Option<(Job, Run)>,
}

impl Exec {
    pub(super) fn new(command: OsString, client: Client, replies: bool, retries: bool) -> Self {
        Self { command, client, replies, retries, patience: START_PATIENCE, queue: Queue::default(), current: None }
    }

    /// Whether a message is in the command's hands, or its reply is on its way.
    pub(super) fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    /// Runs the command for the next message, as soon as there is one. Cancel-safe: the next call awaits the same run.
    pub(super) async fn next(&mut self) -> Option<Step> {
        if self.current.is_none() {
            let mut job = self.next_job().await;
            let run = match job.reply.clone() {
                Some(data) => reply(&self.client, &job.message, data),
                None => {
                    let download =
                        self.client.download(&job.message).map(|it| it.patience(self.patience, STREAM_PATIENCE));
                    Box::pin(run(self.command.clone(), job.message.clone(), download, job.ahead.take(), self.replies))
                }
            };
            self.current = Some((job, run));
        }
        self.fetch_ahead();
        let (job, run) = self.current.as_mut()?;
        let output = run.as_mut().await;
        if job.message.attachment.is_some() && output.is_ok() {
            self.patience = START_PATIENCE;
        }
        match output {
            Ok(output) if !output.is_empty() => {
                job.reply = Some(output.clone());
                *run = reply(&self.client, &job.message, output);
                None
            }
            Err(error) if error.is::<Error>() => {
                self.patience = Duration::ZERO;
                self.current.take().map(|(job, _)| Step::Unfetched(self.queue.finish(job), error))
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

    fn fetch_ahead(&mut self) {
        let is_small = |job: &Job| job.message.attachment.as_ref().is_some_and(|file| file.chunks() == 1);
        for job in self.queue.upcoming().take(MAX_AHEAD).filter(|job| job.ahead.is_none() && is_small(job)) {
            let download = self.client.download(&job.message).map(|it| it.patience(Duration::ZERO, Duration::ZERO));
            job.ahead = Some(AbortOnDropHandle::new(tokio::spawn(async { download?.bytes().await.ok() })));
        }
    }

    fn end(&mut self, result: Result<(), String>) -> Option<Step> {
        let (job, _) = self.current.take()?;
        let Err(cause) = result else { return Some(Step::Handled(self.queue.finish(job))) };
        let failure = format!("the messages of {} stay at the relay, because {cause}", job.message.from);
        self.queue.hold(job, Instant::now());
        Some(Step::Failed(failure))
    }
}

/// Sends a reply, and has no output of its own.
fn reply(client: &Client, message: &Message, data: Bytes) -> Run {
    let sent = client.send(message.from, Outgoing::reply(message, data));
    Box::pin(async { sent.await.map(|_| Bytes::new()).map_err(|error| anyhow!("the reply cannot be sent: {error}")) })
}

/// Runs the command for one message, and returns its output if it `replies`. Dropping the future kills the command.
async fn run(
    line: OsString,
    message: Message,
    download: Option<Download>,
    ahead: Option<AbortOnDropHandle<Option<Vec<u8>>>>,
    replies: bool,
) -> anyhow::Result<Bytes> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c".into(), line])
        .env("WAYSTATION_FROM", message.from.to_string())
        .env("WAYSTATION_MESSAGE_ID", message.id.to_string())
        .env("WAYSTATION_MISSING", message.missing.to_string())
        .env("WAYSTATION_TIME", rfc3339(message.stored_at()))
        .stdout(if replies { Stdio::piped() } else { Stdio::inherit() })
        .kill_on_drop(true);
    let Some((pointer, mut download)) = message.attachment.as_ref().zip(download) else {
        // Unlike a pipe, a file has the whole message even if this process is killed.
        let input = unnamed_file().and_then(|mut file| file.write_all(&message.data).and(file.rewind()).map(|()| file));
        return outcome(start(command, input.context("the command's input cannot be prepared")?)?).await;
    };
    command
        .env("WAYSTATION_NAME", safe_name(&pointer.name, 1))
        .env("WAYSTATION_TYPE", pointer.media_type.replace(|c: char| c != ' ' && !c.is_ascii_graphic(), "_"))
        .env("WAYSTATION_SIZE", pointer.size.to_string())
        .env("WAYSTATION_CAPTION", as_text(&pointer.caption).unwrap_or_default());
    if let Some(ahead) = ahead
        && let Ok(Some(whole)) = ahead.await
    {
        return stream(command, Some(whole), download.chunks(0..0)).await;
    }
    // The command is not started unless the first chunk can be fetched.
    stream(command, download.next().await?, download).await
}

/// Runs the command while the rest of an attachment arrives.
async fn stream(mut command: Command, mut next: Option<Vec<u8>>, mut download: Download) -> anyhow::Result<Bytes> {
    let (reader, writer) = io::pipe()?;
    let mut guard = Command::new("/bin/sh");
    guard.args(["-c", GUARD]).stdout(writer.try_clone()?).process_group(0);
    let mut guard = start(guard, Stdio::piped())?;
    let (group, mut to_guard) = guard.id().zip(guard.stdin.take()).context("the command cannot be guarded")?;
    command.process_group(group.cast_signed());
    let feed = async move {
        let mut input = pipe::Sender::from_owned_fd(writer.into())?;
        while let Some(data) = next {
            match input.write_all(&data).await {
                // The command wants no more, and its exit code says whether it declines the rest.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
                written => written?,
            }
            next = download.next().await?;
        }
        anyhow::Ok(to_guard.write_all(b"\n").await?)
    };
    let child = start(command, reader)?;
    let ended = tokio::select! {
        ended = async { tokio::try_join!(outcome(child), feed) } => ended.map(|(output, ())| output),
        failed = kill_at_prompt(group) => failed,
    };
    guard.wait().await?;
    ended
}

/// Kills a process group once the terminal has stopped it. That happens as soon as it asks for a password, because it
/// is not in the foreground, and nothing would ever continue it.
async fn kill_at_prompt<T>(group: u32) -> anyhow::Result<T> {
    let group = Pid::from_raw(group.cast_signed()).context("the command has no process group")?;
    let mut changes = signal(SignalKind::child())?;
    loop {
        while let Ok(Some(status)) = waitid(WaitId::Pgid(Some(group)), WaitIdOptions::STOPPED | WaitIdOptions::NOHANG) {
            if [Signal::TTIN, Signal::TTOU].iter().any(|it| status.stopping_signal() == Some(it.as_raw())) {
                kill_process_group(group, Signal::KILL)?;
                bail!(
                    "the command cannot use the terminal while it gets an attachment: pipe `receive --count 1` into \
                     it, or save the file with --output"
                );
            }
        }
        changes.recv().await;
    }
}

/// Consumes the command, which would otherwise keep its copies of the child's pipes open.
fn start(mut command: Command, input: impl Into<Stdio>) -> anyhow::Result<Child> {
    command.stdin(input).spawn().context("the command cannot be started")
}

/// Waits for a command to succeed, and returns its output if that is piped.
async fn outcome(mut child: Child) -> anyhow::Result<Bytes> {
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
