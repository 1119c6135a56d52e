//! Writes to standard output so that a success means that the bytes will not be lost.
//!
//! A plain write promises too little before a message is deleted at the relay. The bytes for a file may still be in the
//! page cache, so the file is synced. The bytes for a pipe may sit in its buffer when the reader exits, as `head` does,
//! so the write waits until the reader has taken them.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};

use waystation_platform::backoff::Backoff;

/// The bounds of the interval at which a pipe is checked. The kernel has no event for a pipe that becomes empty.
const FIRST_CHECK: Duration = Duration::from_micros(50);
const LONGEST_CHECK: Duration = Duration::from_millis(50);

/// Standard output, without the buffer of Rust's library.
pub(super) struct Stdout(File);

impl Stdout {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self(io::stdout().as_fd().try_clone_to_owned()?.into()))
    }

    /// Whether a reader takes the bytes at its own pace, and may stop between two messages.
    pub(super) fn has_reader(&self) -> bool {
        let is_sink = self.0.metadata().is_ok_and(|it| it.is_file() || it.file_type().is_char_device());
        !is_sink || self.0.is_terminal()
    }

    /// Writes all bytes, and blocks until they are on disk or the pipe's reader has read them.
    pub(super) fn write(&self, bytes: &[u8]) -> anyhow::Result<()> {
        explained(self.write_all(bytes).and_then(|()| self.settle()))
    }

    /// Writes a part of a message, which can be lost until the next [`Stdout::write`] has returned.
    pub(super) fn write_part(&self, bytes: &[u8]) -> anyhow::Result<()> {
        explained(self.write_all(bytes))
    }

    fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match (&self.0).write(bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => bytes = &bytes[written..],
                // Another process that shares the output may have made it non-blocking.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    _ = self.wait_for(PollFlags::OUT, LONGEST_CHECK)?
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn settle(&self) -> io::Result<()> {
        let kind = self.0.metadata()?.file_type();
        if kind.is_file() {
            // A few file systems cannot sync, and say so with `EINVAL`.
            return self.0.sync_data().or_else(|error| match error.kind() {
                ErrorKind::InvalidInput => Ok(()),
                _ => Err(error),
            });
        }
        let mut backoff = Backoff::new(FIRST_CHECK, LONGEST_CHECK);
        let mut is_closed = false;
        // A reader may take everything and exit at once, so the pipe is checked once more after it has been closed.
        while kind.is_fifo() && ioctl_fionread(&self.0)? > 0 {
            if is_closed {
                return Err(ErrorKind::BrokenPipe.into());
            }
            is_closed = !self.wait_for(PollFlags::empty(), backoff.next(1.0))?.is_empty();
        }
        Ok(())
    }

    /// Waits up to `timeout` for one of `events` or for the reader to close, and returns the events that have occurred.
    fn wait_for(&self, events: PollFlags, timeout: Duration) -> io::Result<PollFlags> {
        let mut descriptors = [PollFd::new(&self.0, events)];
        match poll(&mut descriptors, Timespec::try_from(timeout).ok().as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(descriptors[0].revents()),
            Err(error) => Err(error.into()),
        }
    }
}

fn explained(written: io::Result<()>) -> anyhow::Result<()> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => bail!("the reader has closed standard output"),
        result => result.context("cannot write to standard output"),
    }
}
