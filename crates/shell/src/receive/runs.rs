//! How the loop of `receive` writes messages: those that have arrived together form a *run*, which shares its syncs.

use anyhow::Context;
use futures::FutureExt;
use indicatif::DecimalBytes;

use super::{Receiver, UNWRITTEN};
use crate::output::Written;
use waystation_client::Message;
use waystation_client::advanced::Event;

/// The bounds of a run, which is what a kill can make come again.
const MAX_MESSAGES: u64 = 64;
const MAX_BYTES: usize = 1 << 20;

impl Receiver {
    /// Writes an ordinary message, together with those that have arrived right behind it.
    pub(super) async fn write_run(&mut self, first: Message) -> anyhow::Result<()> {
        let is_shared = self.output.folder.is_some() || !self.output.has_reader;
        let most = if is_shared { MAX_MESSAGES.min(self.remaining) as usize } else { 1 };
        let (mut bytes, mut run, mut next) = (first.data.len(), vec![first], None);
        while run.len() < most && bytes < MAX_BYTES {
            match self.inbox.next_event().now_or_never() {
                Some(Ok(Event::Message(message))) if message.attachment.is_none() => {
                    bytes += message.data.len();
                    if !run.iter_mut().any(|earlier| earlier.absorb(&message)) {
                        run.push(message);
                    }
                }
                other => {
                    next = other;
                    break;
                }
            }
        }
        self.write(run).await?;
        match next {
            Some(event) => Box::pin(self.handle(event.context("cannot receive")?)).await,
            None => Ok(()),
        }
    }

    /// Writes a run or one fetched attachment, and acknowledges each message only if that has succeeded.
    pub(super) async fn write(&mut self, run: Vec<Message>) -> anyhow::Result<()> {
        self.status.clear();
        let mut paths = Vec::new();
        if self.output.folder.is_some() {
            let copy = run.clone();
            match self.blocking(move |output| output.save(&copy)).await {
                // The disk may have room for the first ones.
                Err(_) if run.len() > 1 && !self.stop.is_cancelled() => {
                    for message in run {
                        Box::pin(self.write(vec![message])).await?;
                    }
                    return Ok(());
                }
                saved => paths = saved.context(UNWRITTEN)?,
            }
        }
        let mut paths = paths.into_iter();
        let run = Vec::from_iter(run.into_iter().map(|message| (message, paths.next())));
        for part in run.chunks(if self.output.has_reader { 1 } else { usize::MAX }) {
            let copy = part.to_vec();
            let (written, ended) = self.blocking(move |output| Ok(output.write(&copy))).await.context(UNWRITTEN)?;
            for ((message, _), written) in part.iter().zip(written) {
                match written {
                    Written::Done => self.acknowledge(message.clone()),
                    Written::NotText => self.leave_behind(format!(
                        "a file of {} from {} is not text, and stays at the relay: fetch it with --output DIRECTORY",
                        DecimalBytes(message.data.len() as u64),
                        message.from
                    )),
                }
            }
            self.inbox.flush();
            ended.context(UNWRITTEN)?;
        }
        Ok(())
    }
}
