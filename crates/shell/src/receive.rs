//! `waystation receive`: writes the messages in a mailbox or gives them to a command, and has the relay delete each one
//! after that.

mod files;
mod held;
mod runs;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::args::{Discard, Refuse, Relay};
use super::downloads::{Downloads, Stage};
use super::exec::{Exec, Step};
use super::outcomes::INTERRUPTED;
use super::output::Output;
use super::refusing::{self, Refusing};
use super::status::Status;
use super::{ReceiveArgs, cancelled_by_signal, key};
use crate::Environment;
use crate::process::{Failure, block_on, block_on_one_worker};
use held::{Held, Tenure};
use waystation_client::advanced::{Event, Request, Wanted};
use waystation_client::{Client, ClientId, Error, Inbox, Message, Observer};

/// The time that the relay gets to confirm the last acknowledgments before the command exits.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a write, and then the confirmation, each get to finish after a signal.
const SIGNAL_GRACE: Duration = Duration::from_secs(2);

/// The interval at which a command that follows its mailbox looks for abandoned files.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

const UNWRITTEN: &str = "a message stays at the relay, because it cannot be written";

/// The loop of the command.
struct Receiver {
    client: Client,
    inbox: Inbox,
    output: Arc<Output>,
    /// The command that gets the messages in place of `output`.
    exec: Option<Exec>,
    downloads: Downloads,
    held: Held,
    /// The attachments whose acknowledgment the relay has not confirmed.
    unconfirmed: Vec<Message>,
    /// The time of the next search for abandoned files.
    sweep_at: Instant,
    refusing: Refusing,
    status: Arc<Status>,
    stop: CancellationToken,
    follows: bool,
    /// Whether the backlog has ended, and the command does not follow the mailbox. It then only finishes its work.
    is_ending: bool,
    /// The number of messages after which the command exits.
    remaining: u64,
    discard: Vec<Discard>,
    /// The warning about an unreadable blob is printed once, because any stranger can cause it.
    has_warned_of_unreadable: bool,
    /// The latest reason why a message was left at the relay that a later run may get.
    left_behind: Option<String>,
    /// Whether an attachment was gone, so that no run will ever write it.
    has_missed_file: bool,
}

/// Runs the command.
pub fn receive(arguments: ReceiveArgs, environment: &Environment) -> Result<(), Failure> {
    let ReceiveArgs {
        key,
        follow,
        count,
        senders,
        output,
        json,
        exec,
        reply,
        discard,
        refuse,
        whole_user,
        list_refused,
        allow,
        relay,
    } = arguments;
    if follow && discard.contains(&Discard::Incomplete) {
        return Err(Failure::Usage(anyhow!(
            "--discard incomplete cannot be used with --follow, which waits for files"
        )));
    }
    if senders.is_empty() && (discard.contains(&Discard::Others) || refuse.contains(&Refuse::Others)) {
        return Err(Failure::Usage(anyhow!("\"others\" are the senders that --from leaves out, so give --from too")));
    }
    let Relay { options, retry_for, status, .. } = relay.relay(environment, follow)?;
    let identity = key::read(&key.key)?;
    if list_refused || !allow.is_empty() {
        let inbox = || Client::new(identity, options).inbox_for(Wanted::Nobody);
        return Ok(block_on(async { refusing::manage(inbox(), allow, list_refused, json).await })?);
    }
    let output = Arc::new(Output::new(output, identity.id(), json)?);
    let tenure = match &output.folder {
        _ if follow => Tenure::Followed,
        Some(folder) if folder.is_reused => Tenure::Reused,
        _ => Tenure::Fresh,
    };

    let left_behind = block_on_one_worker(async {
        let client = Client::new(identity, options);
        let mut inbox = client.inbox_for(wanted(senders, &refuse));
        let refusing = Refusing::new(refuse, follow, &mut inbox).of_whole_users(whole_user);
        let mut receiver = Receiver {
            client: client.clone(),
            inbox,
            output,
            downloads: Downloads::new(client.clone(), retry_for),
            held: Held::new(tenure),
            unconfirmed: Vec::new(),
            sweep_at: Instant::now(),
            exec: exec.map(|command| Exec::new(command, client.clone(), reply, follow)),
            refusing,
            status,
            stop: cancelled_by_signal()?,
            follows: follow,
            is_ending: false,
            remaining: count.map_or(u64::MAX, u64::from),
            discard,
            has_warned_of_unreadable: false,
            left_behind: None,
            has_missed_file: false,
        };
        let result = receiver.run().await;
        receiver.close_downloads();
        receiver.status.clear();
        // A signal is the normal end of a follower, unless it still waits for a number of messages.
        let is_cut_short = count.is_some() && receiver.remaining > 0;
        let left_behind = receiver.left_behind.take().filter(|_| !follow || is_cut_short);
        // The messages that were written before a failure must not come again either.
        let (closed, ()) = tokio::join!(await_confirmation(receiver.inbox.close(), &receiver.stop), client.close());
        result.and(closed.and_then(|()| receiver.output.forget(&receiver.unconfirmed)))?;
        let missed =
            (receiver.has_missed_file && !follow).then(|| "the output lacks an attachment that is gone".into());
        let undone = Vec::from_iter(receiver.refusing.shortfalls().chain(missed));
        let rest = left_behind.as_ref().map(|reason| format!(", and {reason}")).unwrap_or_default();
        ensure!(undone.is_empty(), "{}{rest}", undone.join("\n"));
        Ok(left_behind)
    })?;
    left_behind.map_or(Ok(()), |reason| Err(Failure::Partial(reason)))
}

/// Combines `--from` and `--refuse`.
fn wanted(mut senders: Vec<ClientId>, refuse: &[Refuse]) -> Wanted {
    let refused = refuse.iter().filter_map(|whom| if let Refuse::Sender(id) = whom { Some(*id) } else { None });
    let refused: Vec<_> = refused.collect();
    if senders.is_empty() {
        return Wanted::AllBut(refused);
    }
    senders.retain(|sender| !refused.contains(sender));
    Wanted::Only(senders)
}

impl Receiver {
    /// Handles events until the backlog is dealt with, enough messages are, or a signal arrives.
    async fn run(&mut self) -> anyhow::Result<()> {
        let stop = self.stop.clone();
        while self.has_work() {
            // What has been handled must not come again if the command is killed during the next step.
            self.inbox.flush();
            let exec = self.exec.as_mut().filter(|_| self.remaining > 0);
            tokio::select! {
                biased;
                () = stop.cancelled() => {
                    self.left_behind = Some("the command was interrupted, so messages may still be waiting".to_owned());
                    return self.finish_running().await;
                }
                step = next_step(exec) => self.take_step(step).await?,
                report = self.downloads.next(self.remaining) => self.take_report(report).await?,
                event = self.inbox.next_event() => self.handle(event.context("cannot receive")?).await?,
                () = files::until(self.held.next_stall()) => self.make_room(),
            }
        }
        if self.exec.as_ref().is_some_and(|exec| exec.queue.has_overflowed) && self.remaining > 0 {
            self.leave_behind("messages that have failed fill the memory, so further ones wait".to_owned());
        }
        if self.downloads.has_overflowed && self.remaining > 0 {
            self.leave_behind("attachments that stay at the relay fill the memory, so further ones wait".to_owned());
        }
        Ok(())
    }

    fn has_work(&mut self) -> bool {
        if self.exec.as_mut().is_some_and(|exec| exec.queue.may_refetch())
            || self.downloads.may_refetch()
            || (self.is_ending && self.remaining > 0 && self.refusing.may_refetch())
        {
            self.inbox.refetch();
            self.is_ending = false;
        }
        let has_messages = self.exec.as_ref().is_some_and(|exec| exec.is_busy() || !exec.queue.is_empty());
        (self.remaining > 0 && (!self.is_ending || has_messages))
            || !self.refusing.is_settled()
            || self.downloads.has_work()
    }

    /// Gives a running command, its reply, and the releases of handled attachments the grace after a signal.
    async fn finish_running(&mut self) -> anyhow::Result<()> {
        self.is_ending = true;
        self.downloads.stop_fetching();
        let finish = async {
            while self.exec.as_ref().is_some_and(Exec::is_busy) || self.downloads.has_work() {
                tokio::select! {
                    step = next_step(self.exec.as_mut().filter(|exec| exec.is_busy())) => self.take_step(step).await?,
                    report = self.downloads.next(self.remaining) => self.take_report(report).await?,
                    event = self.inbox.next_event() => self.handle(event.context("cannot receive")?).await?,
                }
            }
            Ok(())
        };
        timeout(SIGNAL_GRACE, finish).await.unwrap_or(Ok(()))
    }

    async fn handle(&mut self, event: Event) -> anyhow::Result<()> {
        match event {
            Event::Answer((Request::Refuse(blob, from) | Request::RefuseUser(blob, from), result)) => {
                if let Some(failure) = self.refusing.answered(&mut self.inbox, blob, from, result.err()) {
                    self.leave_behind(failure);
                }
            }
            Event::Answer((Request::List, result)) => self.refusing.listed(&result.unwrap_or_default()),
            Event::Confirmed => {
                self.output.forget(&std::mem::take(&mut self.unconfirmed))?;
                self.sweep_if_due().context("cannot delete abandoned files")?;
            }
            _ if self.is_ending || self.remaining == 0 => {}
            Event::Chunk(blob, from, chunk) => {
                if let Some(event) = self.keep(blob, from, chunk).await? {
                    Box::pin(self.handle(event)).await?;
                }
            }
            Event::Message(message) if message.attachment.is_some() => self.take_attachment(message).await?,
            Event::Message(message) => match &mut self.exec {
                Some(exec) => exec.queue.add(message),
                None => self.write_run(message).await?,
            },
            Event::Unwanted(blob, from, attachment) => {
                let is_refused = self.refusing.deal_with(&mut self.inbox, blob, Some(from));
                let is_dropped = is_refused || self.discard.contains(&Discard::Others);
                match attachment {
                    Some(it) if is_dropped && self.downloads.admits(&it) => self.downloads.add(it, Stage::Release),
                    None if is_dropped && !is_refused => self.inbox.delete(blob),
                    _ => {}
                }
            }
            Event::Unreadable(blob, cause) => {
                if self.refusing.deal_with(&mut self.inbox, blob, None) {
                    return Ok(());
                }
                if self.discard.contains(&Discard::Unreadable) {
                    self.inbox.delete(blob);
                } else if !std::mem::replace(&mut self.has_warned_of_unreadable, true) {
                    let advice = "Such blobs stay at the relay until you pass --discard unreadable";
                    self.status.warn(&format!("a blob cannot be read: {cause}. {advice}"));
                }
            }
            Event::NoRoom => self.leave_behind("incomplete files fill the memory, so further ones wait".to_owned()),
            Event::CaughtUp { gap } => {
                if let Some(reason) = gap {
                    self.leave_behind(Error::PartialBacklog(reason).to_string());
                }
                self.sweep_at = Instant::now();
                self.sweep_if_due().context("cannot delete abandoned files")?;
                self.held.has_backlog_ended = true;
                self.make_room();
                self.is_ending = !self.follows;
                if self.is_ending {
                    self.settle_incomplete().context("cannot deal with the incomplete files")?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    async fn take_step(&mut self, step: Option<Step>) -> anyhow::Result<()> {
        match step {
            Some(Step::Handled(message)) => self.acknowledge(message),
            Some(Step::Unfetched(message, error)) => self.pass_over(message, &error).await?,
            Some(Step::Failed(failure)) => {
                self.status.warn(&failure);
                self.left_behind = Some("some messages were not handled, and are still waiting".to_owned());
            }
            None => {}
        }
        Ok(())
    }

    /// Counts a message as handled. An attachment is released first, because only its pointer reminds a later run.
    fn acknowledge(&mut self, message: Message) {
        if message.missing > 0 {
            let Message { from, id, missing, .. } = message;
            self.status.warn(&format!("{missing} of the messages that {from} has sent before {id} have not arrived"));
        }
        match message.attachment {
            Some(_) => self.downloads.add(message, Stage::Release),
            None => self.inbox.acknowledge(&message),
        }
        self.remaining -= 1;
        if self.remaining == 0 {
            self.downloads.stop_fetching();
        }
    }

    /// Runs a write that may block on a thread, so that a signal can still end the command.
    async fn blocking<T: Send + 'static>(
        &self,
        write: impl FnOnce(&Output) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let output = self.output.clone();
        within_grace(&self.stop, spawn_blocking(move || write(&output))).await??
    }

    /// Keeps a reason for the command's last line. A command that follows the mailbox has no last line, so it warns
    /// now.
    fn leave_behind(&mut self, reason: String) {
        if self.follows && self.left_behind.as_ref() != Some(&reason) {
            self.status.warn(&reason);
        }
        self.left_behind = Some(reason);
    }
}

async fn next_step(exec: Option<&mut Exec>) -> Option<Step> {
    match exec {
        Some(exec) => exec.next().await,
        None => pending().await,
    }
}

/// Waits until the relay has confirmed the deletion of all written messages.
async fn await_confirmation(
    closing: impl Future<Output = Result<(), Error>>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let closed = within_grace(stop, timeout(CONFIRM_TIMEOUT, closing)).await;
    let closed = closed.and_then(|closed| closed.map_err(|_| anyhow!("it does not answer")));
    let context = "the relay has not confirmed that it has deleted the written messages, so they may come again";
    closed.and_then(|closed| Ok(closed?)).context(context)
}

/// Awaits `work`, and fails if it has not ended within the grace after a signal.
async fn within_grace<T>(stop: &CancellationToken, work: impl Future<Output = T>) -> anyhow::Result<T> {
    tokio::select! {
        done = work => Ok(done),
        () = async { stop.cancelled().await; sleep(SIGNAL_GRACE).await } => Err(anyhow!(INTERRUPTED)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_confirmation_is_awaited_until_its_timeout() {
        let begun = Instant::now();
        let error = await_confirmation(pending(), &CancellationToken::new()).await.unwrap_err();
        assert_eq!(error.root_cause().to_string(), "it does not answer");
        assert_eq!(begun.elapsed(), CONFIRM_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_signal_a_confirmation_is_awaited_only_for_the_grace() {
        let stop = CancellationToken::new();
        let signal = async {
            sleep(CONFIRM_TIMEOUT / 2).await;
            stop.cancel();
            Instant::now()
        };
        let (confirmed, signalled) = tokio::join!(await_confirmation(pending(), &stop), signal);
        assert_eq!(confirmed.unwrap_err().root_cause().to_string(), "the command was interrupted");
        assert_eq!(signalled.elapsed(), SIGNAL_GRACE);
    }
}
