//! The directory of `receive --output`. Each sender has a folder in it, where a file appears only when it is whole.
//!
//! Unfinished work is in hidden files at the top, whose names begin with the recipient and the sender:
//!
//! | extension | content |
//! |---|---|
//! | `part` | the chunks of an ordinary message, of which the relay may have no copy any more |
//! | `download` | the fetched chunks of an attachment |
//! | `saved` | the name that an attachment has got, which keeps it from being saved again while its pointer waits |

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with, statvfs};
use rustix::io::Errno;

use super::names::safe_name;
use waystation_client::advanced::{Chunk, Incomplete, Partial};
use waystation_client::{ClientId, Message, MessageId};
use waystation_domain::digest;
use waystation_platform::file::{is_older, lock, remove};

/// The most incomplete messages on disk, and the most of one sender. The chunks of further ones stay at the relay.
const MAX_PARTS: usize = 1024;
const MAX_PARTS_PER_SENDER: usize = 64;

/// Files of the same name are numbered up to here, and get a random number after that.
const MAX_NUMBER: u32 = 10_000;

/// What has become of a chunk.
pub(super) enum Kept {
    /// It is on disk, and so is this much of its message's beginning.
    Partly(u64),
    /// Its message is whole, and has this path.
    Whole(PathBuf),
    /// It is a withdrawal, or there is no room for its message.
    No,
}

pub(super) struct Folder {
    pub(super) directory: PathBuf,
    /// The beginning of the hidden files' names.
    prefix: String,
    /// Whether an earlier run has left a sender's folder or a hidden file in it.
    pub(super) is_reused: bool,
}

impl Folder {
    /// Creates the directory if it is missing.
    pub(super) fn new(directory: &Path, recipient: ClientId) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let prefix = format!(".waystation-{}-", hex::encode(&recipient.0[..8]));
        let is_ours = |name: &str| name.starts_with(&prefix) || hex::decode_to_slice(name, &mut [0; 32]).is_ok();
        let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let is_reused = entries.any(|entry| entry.file_name().to_str().is_some_and(is_ours));
        Ok(Self { directory: directory.to_owned(), prefix, is_reused })
    }

    /// Saves the data of each message as `SENDER/SEQUENCE-STREAM`, and returns the paths. A sender's messages thus sort
    /// by time, and one that comes twice makes one file.
    pub(super) fn save(&self, messages: &[Message]) -> io::Result<Vec<PathBuf>> {
        let path = |message: &Message| self.of_sender(message.from).join(message_name(message.id));
        let temporary = |message: &Message| {
            path(message).with_file_name(format!(".{}.{}.tmp", message_name(message.id), std::process::id()))
        };
        let folders = BTreeSet::from_iter(messages.iter().map(|message| self.of_sender(message.from)));
        // Each step is taken for all messages before the next, so that they share their waits for the disk.
        let save = || {
            folders.iter().try_for_each(fs::create_dir_all)?;
            let files = messages.iter().map(|message| create_private(&temporary(message), &message.data));
            files.collect::<io::Result<Vec<_>>>()?.iter().try_for_each(File::sync_all)?;
            messages.iter().try_for_each(|message| fs::rename(temporary(message), path(message)))?;
            folders.iter().chain([&self.directory]).try_for_each(|folder| sync(folder))
        };
        if let Err(error) = save() {
            // The disk is probably full.
            return messages.iter().try_for_each(|message| remove(&temporary(message))).and(Err(error));
        }
        messages.iter().map(|it| remove(&self.part(it.from, it.id, it.data.len())).map(|()| path(it))).collect()
    }

    /// Writes one of a message's chunks, or deletes them all if it is a withdrawal.
    pub(super) fn keep(&self, from: ClientId, chunk: &Chunk) -> io::Result<Kept> {
        let (path, folder) = (self.part(from, chunk.id, chunk.total), self.of_sender(from));
        let (target, size, offset) = (folder.join(message_name(chunk.id)), chunk.total as u64, chunk.offset as u64);
        if chunk.is_withdrawal() {
            return remove(&path).map(|()| Kept::No);
        }
        let is_new = !path.try_exists()?;
        if is_new && !target.exists() && !(self.has_space(size) && self.may_add_part(from)?) {
            return Ok(Kept::No);
        }
        fs::create_dir_all(&self.directory)?;
        let file = lock(&path, true)?;
        if target.metadata().is_ok_and(|saved| saved.len() == size) {
            return remove(&path).map(|()| Kept::Whole(target));
        }
        let partial = file.map(|file| Partial::new(file, size)).transpose()?;
        let Some(mut partial) = partial.filter(Partial::has_room) else { return Ok(Kept::No) };
        if partial.received() == 0 {
            sync(&self.directory)?;
        }
        partial.write(offset, &chunk.data)?;
        partial.commit(offset..offset + chunk.data.len() as u64)?;
        if !partial.is_whole() {
            return Ok(Kept::Partly(partial.received()));
        }
        fs::create_dir_all(&folder)?;
        fs::rename(path, &target)?;
        sync(&folder).and(sync(&self.directory)).map(|()| Kept::Whole(target))
    }

    /// Lists the messages of which chunks are missing, each with its hidden file.
    pub(super) fn incomplete(&self) -> io::Result<Vec<(Incomplete, PathBuf)>> {
        let describe = |(from, path): (ClientId, PathBuf)| {
            let total = path.file_name()?.to_str()?.strip_suffix(".part")?.rsplit('-').next()?.parse().ok()?;
            let partial = File::open(&path).and_then(|file| Partial::new(file, total as u64));
            Some((Incomplete { from, received: partial.map_or(0, |it| it.received() as usize), total }, path))
        };
        Ok(self.hidden()?.into_iter().filter_map(describe).collect())
    }

    /// Lists the abandoned hidden files with their senders.
    pub(super) fn abandoned(&self) -> io::Result<Vec<(ClientId, PathBuf)>> {
        Ok(self.hidden()?.into_iter().filter(|(_, path)| is_older(path, Partial::MAX_IDLE)).collect())
    }

    /// Opens the file into which an attachment is fetched. Returns `None` if the attachment is saved already.
    pub(super) fn download(&self, message: &Message, size: u64) -> io::Result<Option<Partial>> {
        if self.saved(message)?.is_some() {
            return Ok(None);
        }
        let path = self.of_attachment(message, "download");
        fs::create_dir_all(&self.directory)?;
        if !path.try_exists()? && !self.has_space(size) {
            return Err(Errno::NOSPC.into());
        }
        let busy = || io::Error::new(ErrorKind::ResourceBusy, "another command is fetching it");
        Partial::new(lock(&path, false)?.ok_or_else(busy)?, size).map(Some)
    }

    /// Gives a whole attachment a name that no file has, unless it has got one before, and returns its path. The
    /// file gets the time of its message, because downloads end in any order.
    pub(super) fn publish(&self, message: &Message, name: &str) -> io::Result<PathBuf> {
        let folder = self.of_sender(message.from);
        let [download, marker] = ["download", "saved"].map(|extension| self.of_attachment(message, extension));
        fs::create_dir_all(&folder)?;
        // The download may have been moved already, and a file system that keeps no times can still keep the file.
        drop(File::options().write(true).open(&download).and_then(|file| file.set_modified(message.stored_at())));
        let numbers = (1..=MAX_NUMBER).chain(rand::random::<[u32; 4]>());
        let mut free = numbers.map(|it| safe_name(name, it)).filter(|it| folder.join(it).symlink_metadata().is_err());
        loop {
            if let Some(path) = self.saved(message)? {
                return sync(&folder).and_then(|()| remove(&download)).and(sync(&self.directory)).map(|()| path);
            }
            // The marker goes first and counts only once the download is gone, so the move decides both at once.
            let name = free.next().ok_or(ErrorKind::AlreadyExists)?;
            fs::write(&marker, &name).and_then(|()| sync(&marker)).and(sync(&self.directory))?;
            let moved = match renameat_with(CWD, &download, CWD, folder.join(&name), RenameFlags::NOREPLACE) {
                Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => link_or_rename(&download, &folder.join(&name)),
                other => other.map_err(io::Error::from),
            };
            if let Some(error) = moved.err().filter(|error| error.kind() != ErrorKind::AlreadyExists) {
                return remove(&marker).and(Err(error));
            }
        }
    }

    /// Deletes the hidden files of an attachment whose pointer the relay has deleted.
    pub(super) fn forget(&self, message: &Message) -> io::Result<()> {
        ["saved", "download"].into_iter().try_for_each(|extension| remove(&self.of_attachment(message, extension)))
    }

    /// Returns the path that an attachment has got, even if its owner has moved the file since.
    fn saved(&self, message: &Message) -> io::Result<Option<PathBuf>> {
        let path = match fs::read(self.of_attachment(message, "saved")) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            name => self.of_sender(message.from).join(&*String::from_utf8_lossy(&name?)),
        };
        let is_moved = match self.of_attachment(message, "download").metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            download => Some(download?.ino()) == path.metadata().ok().map(|linked| linked.ino()),
        };
        Ok(is_moved.then_some(path))
    }

    fn may_add_part(&self, from: ClientId) -> io::Result<bool> {
        let mut parts = self.hidden()?;
        parts.retain(|(_, path)| path.extension().is_some_and(|extension| extension == "part"));
        Ok(parts.len() < MAX_PARTS && parts.iter().filter(|(sender, _)| *sender == from).count() < MAX_PARTS_PER_SENDER)
    }

    /// A file system that does not tell its size is given a try.
    fn has_space(&self, bytes: u64) -> bool {
        !statvfs(&self.directory).is_ok_and(|it| it.f_blocks > 0 && it.f_bavail.saturating_mul(it.f_frsize) < bytes)
    }

    /// Lists this recipient's hidden files with their senders.
    fn hidden(&self) -> io::Result<Vec<(ClientId, PathBuf)>> {
        let with_sender = |entry: fs::DirEntry| {
            let sender = hex::decode(entry.file_name().to_str()?.strip_prefix(&self.prefix)?.get(..64)?).ok()?;
            Some((ClientId(sender.try_into().ok()?), entry.path()))
        };
        match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            entries => Ok(entries?.flatten().filter_map(with_sender).collect()),
        }
    }

    fn of_sender(&self, from: ClientId) -> PathBuf {
        self.directory.join(from.to_string())
    }

    fn part(&self, from: ClientId, id: MessageId, size: usize) -> PathBuf {
        self.directory.join(format!("{}{from}-{id}-{size}.part", self.prefix))
    }

    fn of_attachment(&self, Message { from, id, attachment, .. }: &Message, extension: &str) -> PathBuf {
        let pointer = attachment.as_ref().map(|pointer| pointer.encode()).unwrap_or_default();
        let hash = hex::encode(&digest(&[id.to_string().as_bytes(), &pointer])[..16]);
        self.directory.join(format!("{}{from}-{hash}.{extension}", self.prefix))
    }
}

/// Names a file on a file system whose renames cannot refuse to replace. A link never replaces. Where there are no
/// links either, as on exFAT, only a look just before the rename protects another file.
fn link_or_rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to).or_else(|_| match to.symlink_metadata() {
        Ok(_) => Err(ErrorKind::AlreadyExists.into()),
        Err(error) if error.kind() == ErrorKind::NotFound => fs::rename(from, to),
        Err(error) => Err(error),
    })
}

fn create_private(path: &Path, data: &[u8]) -> io::Result<File> {
    // A file that a crash has left would keep its mode.
    remove(path)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(data).map(|()| file)
}

fn message_name(id: MessageId) -> String {
    format!("{}-{}", id.sequence, hex::encode(id.stream))
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_client::advanced::Kind;

    #[test]
    fn what_cannot_be_linked_is_renamed_but_replaces_nothing() {
        // No file system links a directory.
        let directory = tempfile::tempdir().unwrap();
        let [from, taken, free] = ["from", "taken", "free"].map(|name| directory.path().join(name));
        fs::create_dir(&from).and(fs::create_dir(&taken)).unwrap();
        assert_eq!(link_or_rename(&from, &taken).unwrap_err().kind(), ErrorKind::AlreadyExists);
        link_or_rename(&from, &free).unwrap();
        assert!(free.exists() && !from.exists());
    }

    #[test]
    fn incomplete_messages_are_bounded_for_each_sender_and_for_all() {
        let directory = tempfile::tempdir().unwrap();
        let folder = Folder::new(directory.path(), ClientId([0; 32])).unwrap();
        let id = |number: usize| MessageId { stream: [0; 16], sequence: number as u64 };
        let keep = |sender, offset| {
            let chunk = Chunk { kind: Kind::Message, id: id(0), total: 2, offset, data: "a".into() };
            folder.keep(ClientId([sender; 32]), &chunk).unwrap()
        };
        let fill = |count| (1..=count).for_each(|n| fs::write(folder.part(ClientId([1; 32]), id(n), 2), "").unwrap());
        fill(MAX_PARTS_PER_SENDER);
        assert!(matches!([keep(1, 0), keep(2, 0)], [Kept::No, Kept::Partly(1)]));
        fill(MAX_PARTS - 1);
        assert!(matches!([keep(3, 0), keep(2, 1), keep(3, 0)], [Kept::No, Kept::Whole(_), Kept::Partly(1)]));
    }
}
