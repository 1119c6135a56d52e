//! The files and streams that `send` reads.

use std::fs::File;
use std::io::{self, Cursor, IsTerminal, Read, Seek, stdin};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use rustix::io::ioctl_fionread;

use super::regular::Regular;
use super::status::note;
use waystation_client::advanced::MAX_MESSAGE_BYTES;
use waystation_platform::unnamed_file;

/// A file up to this size is read to its end like a stream, because those in `/proc` and `/sys` report a wrong size.
const SMALL_FILE_BYTES: u64 = 64 * 1024;

/// Something that is yet to be sent.
pub(super) struct Input {
    /// The path, or `None` for standard input.
    pub(super) path: Option<PathBuf>,
    is_attachment: bool,
    /// A stream is opened before the command connects, because its writer may take any time. A regular file is opened
    /// when its turn comes.
    opened: Option<Opened>,
}

/// An input in the form in which it travels.
pub(super) enum Opened {
    Message(Regular),
    Attachment(Attached),
}

/// The contents of an attachment.
pub(super) enum Attached {
    File(Arc<Regular>),
    /// A file that is too small for its upload to be worth continuing.
    Small(Vec<u8>),
    Stream(Box<dyn Read + Send>),
}

impl Input {
    /// Checks a path, so that a typing error stops the command before it sends anything.
    pub(super) fn new(path: PathBuf, is_attachment: bool) -> anyhow::Result<Self> {
        let path = Some(path).filter(|path| path.as_os_str() != "-");
        let opened = open(path.as_deref()).and_then(|file| {
            let is_stream = path.is_none() || !file.metadata()?.is_file();
            Ok(is_stream.then(|| prepare(file, is_attachment)).transpose()?)
        });
        Ok(Self { opened: opened.with_context(|| cannot_send(path.as_deref()))?, path, is_attachment })
    }

    pub(super) fn open(&mut self) -> anyhow::Result<Opened> {
        let path = self.path.as_deref();
        let opened = self.opened.take().map_or_else(|| Ok(prepare(open(path)?, self.is_attachment)?), anyhow::Ok);
        opened.with_context(|| cannot_send(path))
    }
}

/// Whether bytes wait on standard input that none of the inputs stands for. This neither blocks nor takes them, because
/// they may be meant for a later command. They certainly are if a loop has begun to read them from a file.
pub(super) fn is_stdin_ignored(inputs: &[Input]) -> io::Result<bool> {
    let mut file = File::from(stdin().as_fd().try_clone_to_owned()?);
    let own = file.metadata()?;
    let is_same = |path: &PathBuf| path.metadata().is_ok_and(|it| (it.dev(), it.ino()) == (own.dev(), own.ino()));
    let is_sent = inputs.iter().any(|input| input.path.as_ref().is_none_or(is_same));
    Ok(!is_sent && !file.is_terminal() && file.stream_position().unwrap_or(0) == 0 && ioctl_fionread(&file)? > 0)
}

fn cannot_send(path: Option<&Path>) -> String {
    format!("cannot send {}", path.unwrap_or("standard input".as_ref()).display())
}

fn open(path: Option<&Path>) -> anyhow::Result<File> {
    let file = path.map_or_else(|| stdin().as_fd().try_clone_to_owned().map(File::from), File::open)?;
    ensure!(!file.metadata()?.is_dir(), "it is a directory: pack it into one file first, for example with tar");
    if file.is_terminal() {
        note("Type the message, then press Enter and Ctrl-D.");
    }
    Ok(file)
}

/// Whatever exceeds the size of a message becomes an attachment, because readers take a larger message for junk.
fn prepare(mut file: File, is_attachment: bool) -> io::Result<Opened> {
    let (metadata, most) = (file.metadata()?, MAX_MESSAGE_BYTES as u64);
    if metadata.is_file() && metadata.len() > SMALL_FILE_BYTES && file.stream_position()? == 0 {
        // Whoever shares standard input with this command expects it to be used up.
        file.seek(io::SeekFrom::Start(metadata.len()))?;
        return Ok(match is_attachment || metadata.len() > most {
            true => Opened::Attachment(Attached::File(Regular::in_background(file, metadata)?)),
            false => Opened::Message(Regular::new(file, metadata)),
        });
    }
    if is_attachment {
        let mut start = Vec::new();
        if metadata.is_file() && (&file).take(SMALL_FILE_BYTES + 1).read_to_end(&mut start)? as u64 <= SMALL_FILE_BYTES
        {
            return Ok(Opened::Attachment(Attached::Small(start)));
        }
        return Ok(Opened::Attachment(Attached::Stream(Box::new(Cursor::new(start).chain(file)))));
    }
    // Each chunk of a message carries the size of the whole, so the stream has to end first.
    let mut copy = unnamed_file()?;
    if io::copy(&mut (&file).take(most + 1), &mut copy)? <= most {
        let metadata = copy.metadata()?;
        return Ok(Opened::Message(Regular::new(copy, metadata)));
    }
    copy.rewind()?;
    Ok(Opened::Attachment(Attached::Stream(Box::new(copy.chain(file)))))
}
