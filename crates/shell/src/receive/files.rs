//! How the loop of `receive` deals with files: attachments, and the chunks that `--output` saves as they come.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use anyhow::Context;
use indicatif::DecimalBytes;
use tokio::time::{Instant, sleep};

use super::held::Fate;
use super::{Receiver, SWEEP_INTERVAL, UNWRITTEN, within_grace};
use crate::args::Discard;
use crate::downloads::{Report, Stage, is_gone};
use crate::exec::STREAM_PATIENCE;
use crate::folder::Kept;
use crate::output::{GONE, describe};
use crate::status::note;
use waystation_client::advanced::{BlobId, Chunk, Event, Incomplete, Millis};
use waystation_client::{ClientId, Error, Inbox, Message, Observer};
use waystation_platform::file::remove;
use waystation_platform::time;

impl Receiver {
    /// Decides what becomes of an attachment.
    pub(super) async fn take_attachment(&mut self, message: Message) -> anyhow::Result<()> {
        if !self.downloads.admits(&message) {
            return Ok(());
        }
        if self.discard.contains(&Discard::Attachments) {
            self.downloads.add(message, Stage::Release);
        } else if let Some(exec) = &mut self.exec {
            exec.queue.add(message);
        } else if let Some(folder) = self.output.folder.clone() {
            self.downloads.add(message, Stage::Fetch(folder));
        } else if self.output.takes_bytes() {
            self.pipe(message).await?;
        } else {
            self.status.clear();
            self.downloads.add(message.clone(), Stage::Left);
            self.blocking(move |output| output.write(&[(message, None)]).1).await.context(UNWRITTEN)?;
            let advice = "fetch them with --output DIRECTORY, or decline them with --discard attachments";
            self.leave_behind(format!("attachments stay at the relay: {advice}"));
        }
        Ok(())
    }

    /// Streams an attachment to standard output. A failure after its first bytes ends the command, because the reader
    /// could not tell where the next message begins. The last chunk is therefore fetched first: if an upload has
    /// changed nodes, either of them may be down.
    async fn pipe(&mut self, message: Message) -> anyhow::Result<()> {
        let Some(pointer) = &message.attachment else { return Ok(()) };
        let (mut has_begun, what) = (false, describe(&message));
        note(&format!("Fetching {what}"));
        let copy = async {
            let last = pointer.chunks() - 1;
            let download = |chunks| {
                let download = self.client.download(&message).context("the message has no attachment")?;
                anyhow::Ok(download.chunks(chunks).patience(Duration::ZERO, STREAM_PATIENCE))
            };
            let (end, mut rest) = (download(last..last + 1)?.next().await?, download(0..last)?);
            while let Some(data) = rest.next().await? {
                has_begun = true;
                self.blocking(move |output| output.stdout.write_part(&data)).await?;
            }
            has_begun = true;
            self.blocking(|output| output.stdout.write(&end.unwrap_or_default())).await
        };
        let copied = within_grace(&self.stop, copy).await.flatten();
        match copied {
            Ok(()) => self.acknowledge(message),
            Err(error) if has_begun => {
                if is_gone(&error) {
                    // Otherwise its first part would end every later run as well.
                    self.give_up(message).await?;
                    Box::pin(self.finish_running()).await?;
                }
                return Err(error.context(format!("only a part of {what} was written")));
            }
            Err(error) => self.pass_over(message, &error).await?,
        }
        Ok(())
    }

    /// Goes on without an attachment that could not be streamed. It stays at the relay unless it is gone.
    pub(super) async fn pass_over(&mut self, message: Message, error: &anyhow::Error) -> anyhow::Result<()> {
        if is_gone(error) {
            return self.give_up(message).await;
        }
        self.leave_file(format!("{} stays at the relay: {error:#}", describe(&message)));
        let is_retried = self.follows && error.downcast_ref().is_some_and(Error::is_outage);
        self.downloads.add(message, if is_retried { Stage::Postponed } else { Stage::Left });
        Ok(())
    }

    /// Reports a download that has failed. The command's last line has room for only one reason, so each warns now.
    fn leave_file(&mut self, reason: String) {
        if self.follows {
            return self.leave_behind(reason);
        }
        self.status.warn(&reason);
        self.leave_behind("some attachments were not fetched, and are still waiting".to_owned());
    }

    pub(super) async fn take_report(&mut self, report: Option<Report>) -> anyhow::Result<()> {
        match report {
            Some(Report::Fetched(message, _locked)) => self.write(vec![message]).await?,
            Some(Report::Due(message)) => self.take_attachment(message).await?,
            Some(Report::Released(message)) => {
                self.inbox.acknowledge_released(&message);
                self.unconfirmed.push(message);
            }
            Some(Report::Gone(message)) => self.give_up(message).await?,
            Some(Report::Delayed(reason)) => self.status.warn(&reason),
            Some(Report::Failed(reason)) => self.leave_file(reason),
            None => {}
        }
        Ok(())
    }

    /// Reports an attachment that is gone. It is still released, in case the relay has some of its chunks left.
    async fn give_up(&mut self, message: Message) -> anyhow::Result<()> {
        self.status.warn(&format!("{} is gone: {GONE}", describe(&message)));
        let copy = message.clone();
        self.blocking(move |output| output.write_gone(&copy)).await.context(UNWRITTEN)?;
        self.has_missed_file = true;
        self.downloads.add(message, Stage::Release);
        Ok(())
    }

    /// Deals with the attachments that could not be released. A folder remembers what it has saved, so the next run can
    /// release those. Any other output would get them twice, so they are acknowledged and left to expire.
    pub(super) fn close_downloads(&mut self) {
        for message in self.downloads.close() {
            match self.output.folder {
                Some(_) => self.leave_behind("the relay keeps some handled attachments until the next run".to_owned()),
                None => self.inbox.acknowledge_released(&message),
            }
        }
    }

    /// Saves a chunk. If the folder does not take it, it goes to the inbox, whose event is returned.
    pub(super) async fn keep(&mut self, blob: BlobId, from: ClientId, chunk: Chunk) -> anyhow::Result<Option<Event>> {
        let copy = chunk.clone();
        let size = chunk.total as u64;
        let key = (from, chunk.id, chunk.total);
        let kept = self.blocking(move |it| Ok(it.folder.as_ref().map(|it| it.keep(from, &copy)).transpose()?)).await;
        match kept.context("the rest of a file stays at the relay, because it cannot be written")? {
            None | Some(Kept::No) => {
                if chunk.is_withdrawal() {
                    delete(&mut self.inbox, self.held.remove(&key));
                }
                return Ok(self.inbox.assemble(blob, from, chunk));
            }
            Some(Kept::Partly(received)) => {
                self.status.progress(received, Some(size));
                match self.held.add(key, blob, time::now()) {
                    Fate::Held => self.inbox.hold(blob),
                    Fate::Deleted => self.inbox.delete(blob),
                    Fate::Forgotten => {}
                }
                self.make_room();
            }
            Some(Kept::Whole(path)) => {
                let message = self.inbox.message_ending_with(blob, from, chunk);
                let line = self.output.path_line(&message, size, &path);
                self.status.clear();
                self.blocking(move |output| output.stdout.write(&line)).await.context(UNWRITTEN)?;
                delete(&mut self.inbox, self.held.remove(&key));
                self.acknowledge(message);
            }
        }
        Ok(None)
    }

    /// Has the relay delete the saved chunks whose room it needs.
    pub(super) fn make_room(&mut self) {
        let moved = self.held.make_room(self.inbox.capacity(), time::now());
        delete(&mut self.inbox, moved);
    }

    /// Deletes abandoned files. That is due only after a complete backlog, or their rest might still be at the relay.
    pub(super) fn sweep_if_due(&mut self) -> anyhow::Result<()> {
        let is_due = self.inbox.is_caught_up() && self.sweep_at <= Instant::now();
        let Some(folder) = self.output.folder.as_ref().filter(|_| is_due) else { return Ok(()) };
        self.sweep_at = Instant::now() + SWEEP_INTERVAL;
        for (from, path) in folder.abandoned()?.into_iter().filter(|(from, _)| self.inbox.wants(*from)) {
            if path.extension().is_some_and(|extension| extension == "part") {
                self.status.warn(&format!("an incomplete file from {from} is deleted, because its rest has not come"));
            } else if self.downloads.has_any_from(from) {
                continue;
            }
            // A marker without its download would say that the file has been saved.
            remove(&path.with_extension("saved")).and_then(|()| remove(&path))?;
        }
        Ok(())
    }

    /// Deletes or reports the files that are incomplete at the end of the backlog.
    pub(super) fn settle_incomplete(&mut self) -> anyhow::Result<()> {
        let mut on_disk =
            self.output.folder.as_ref().map(|folder| folder.incomplete()).transpose()?.unwrap_or_default();
        on_disk.retain(|(file, _)| self.inbox.wants(file.from));
        let all = Vec::from_iter(self.inbox.incomplete().chain(on_disk.iter().map(|(file, _)| *file)));
        let Some(&Incomplete { from, received, total }) = all.first() else { return Ok(()) };
        // After a gap in the backlog, the missing chunks may be on a node that is down.
        if self.discard.contains(&Discard::Incomplete) && self.inbox.is_caught_up() {
            self.inbox.delete_incomplete();
            delete(&mut self.inbox, self.held.clear());
            return Ok(on_disk.iter().try_for_each(|(_, path)| remove(path))?);
        }
        let [received, total] = [received, total].map(|bytes| DecimalBytes(bytes as u64));
        let others = match all.len() - 1 {
            0 => String::new(),
            1 => ", and so is 1 more".to_owned(),
            more => format!(", and so are {more} more"),
        };
        self.leave_behind(format!(
            "a file from {from} is incomplete ({received} of {total}){others}. Wait for the rest with --follow, or \
             delete it with --discard incomplete"
        ));
        Ok(())
    }
}

fn delete(inbox: &mut Inbox, blobs: BTreeSet<BlobId>) {
    blobs.into_iter().for_each(|blob| inbox.delete(blob));
}

/// Waits for a time of the wall clock, and never returns without one.
pub(super) async fn until(time: Option<Millis>) {
    match time {
        Some(at) => sleep(at.since(time::now())).await,
        None => pending().await,
    }
}
