//! `waystation receive`: writes the messages in a mailbox, and has the relay delete each one after it is written.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use indicatif::DecimalBytes;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::args::Discard;
use super::output::{Output, Written};
use super::status::Status;
use super::{ReceiveArgs, cancelled_by_signal, key};
use crate::Environment;
use crate::process::{Failure, block_on};
use waystation_client::Observer;
use waystation_client::assembly::{Incomplete, Message};
use waystation_client::dialer::{Dialer, GaveUp};
use waystation_client::inbox::{Event, Inbox};
use waystation_client::reasons::explain;

/// The time that the relay gets to confirm the last acknowledgments before the command exits.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a write, and then the confirmation, each get to finish after a signal.
const SIGNAL_GRACE: Duration = Duration::from_secs(2);

/// The loop of the command.
struct Receiver {
    inbox: Inbox,
    output: Arc<Output>,
    status: Arc<Status>,
    stop: CancellationToken,
    follows: bool,
    /// The number of messages after which the command exits.
    remaining: u64,
    discard: Vec<Discard>,
    /// The warning about an unreadable blob is printed once, because any stranger can cause it.
    has_warned_of_unreadable: bool,
    /// The latest reason why a message was left at the relay that a later run may get.
    left_behind: Option<String>,
}

/// Runs the command.
pub fn receive(arguments: ReceiveArgs, environment: &Environment) -> Result<(), Failure> {
    let ReceiveArgs { key, follow, count, senders, output, json, discard, relay } = arguments;
    if follow && discard.contains(&Discard::Incomplete) {
        return Err(Failure::Usage(anyhow!(
            "--discard incomplete cannot be used with --follow, which waits for files"
        )));
    }
    let relay = relay.relay(environment, follow)?;
    let status = Arc::new(Status::default());
    let inbox = Inbox::new(Dialer::new(relay, key::read(&key.key)?, status.clone()), senders);
    let output = Arc::new(Output::new(output, json)?);

    let left_behind = block_on(async {
        let mut receiver = Receiver {
            inbox,
            output,
            status,
            stop: cancelled_by_signal()?,
            follows: follow,
            remaining: count.map_or(u64::MAX, u64::from),
            discard,
            has_warned_of_unreadable: false,
            left_behind: None,
        };
        let result = receiver.run().await;
        receiver.status.clear();
        let left_behind = receiver.left_behind.take().filter(|_| !follow);
        // The messages that were written before a failure must not come again either.
        let closed = await_confirmation(receiver.inbox.close(), &receiver.stop).await;
        result.and(closed).map(|()| left_behind)
    })?;
    left_behind.map_or(Ok(()), |reason| Err(Failure::Partial(reason)))
}

impl Receiver {
    /// Handles events until the backlog ends, enough messages are written, or a signal arrives.
    async fn run(&mut self) -> anyhow::Result<()> {
        while self.remaining > 0 {
            let Some(event) = self.stop.run_until_cancelled(self.inbox.next()).await else {
                self.left_behind = Some("the command was interrupted, so messages may still be waiting".to_owned());
                break;
            };
            match event.context("cannot receive")? {
                Event::Message(message) => self.write(message).await?,
                Event::Unreadable(blob, _) if self.discard.contains(&Discard::Unreadable) => self.inbox.delete(blob),
                Event::Unreadable(_, cause) => {
                    if !std::mem::replace(&mut self.has_warned_of_unreadable, true) {
                        let advice = "Such blobs stay at the relay until you pass --discard unreadable";
                        self.status.warn(&format!("a blob cannot be read: {cause}. {advice}"));
                    }
                }
                Event::NoRoom => self.leave_behind("incomplete files fill the memory, so further ones wait".to_owned()),
                Event::CaughtUp { gap } => {
                    if let Some(reason) = &gap {
                        self.leave_behind(format!("more messages may be waiting: {}", explain(reason)));
                    }
                    if !self.follows {
                        self.settle_incomplete(gap.is_none());
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes a message, and acknowledges it only if that has succeeded.
    async fn write(&mut self, message: Message) -> anyhow::Result<()> {
        self.status.clear();
        let (output, copy) = (self.output.clone(), message.clone());
        let written = tokio::select! {
            written = spawn_blocking(move || output.write(&copy)) => written?,
            () = after_grace(&self.stop) => Err(anyhow!("the command was interrupted")),
        };
        match written.context("a message stays at the relay, because it cannot be written")? {
            Written::Done => {
                self.inbox.acknowledge(message);
                self.remaining -= 1;
            }
            Written::NotText => self.leave_behind(format!(
                "a file of {} from {} is not text, and stays at the relay: fetch it with --output DIRECTORY",
                DecimalBytes(message.data.len() as u64),
                message.from
            )),
        }
        Ok(())
    }

    /// Keeps a reason for the command's last line. A command that follows the mailbox has no last line, so it warns
    /// now.
    fn leave_behind(&mut self, reason: String) {
        if self.follows && self.left_behind.as_ref() != Some(&reason) {
            self.status.warn(&reason);
        }
        self.left_behind = Some(reason);
    }

    /// Deletes or reports the files that are incomplete at the end of the backlog.
    fn settle_incomplete(&mut self, is_backlog_complete: bool) {
        let count = self.inbox.incomplete().count();
        let Some(Incomplete { from, received, total }) = self.inbox.incomplete().next() else { return };
        // After a gap in the backlog, the missing chunks may be on a node that is down.
        if self.discard.contains(&Discard::Incomplete) && is_backlog_complete {
            return self.inbox.delete_incomplete();
        }
        let [received, total] = [received, total].map(|bytes| DecimalBytes(bytes as u64));
        let others = if count > 1 { format!(", and so are {} more", count - 1) } else { String::new() };
        self.status.warn(&format!(
            "a file from {from} is incomplete ({received} of {total}){others}. Wait for the rest with --follow, or \
             delete it with --discard incomplete"
        ));
    }
}

/// Waits until the relay has confirmed the deletion of all written messages.
async fn await_confirmation(
    closing: impl Future<Output = Result<(), GaveUp>>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let closed = tokio::select! {
        closed = timeout(CONFIRM_TIMEOUT, closing) => closed.map_err(|_| anyhow!("it does not answer")),
        () = after_grace(stop) => Err(anyhow!("the command was interrupted")),
    };
    let context = "the relay has not confirmed that it has deleted the written messages, so they may come again";
    closed.and_then(|closed| Ok(closed?)).context(context)
}

async fn after_grace(stop: &CancellationToken) {
    stop.cancelled().await;
    sleep(SIGNAL_GRACE).await;
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::Instant;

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
