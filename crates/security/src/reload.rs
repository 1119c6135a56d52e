//! Values made from files, such as certificates and tokens, that are reloaded when the files change.
//!
//! Files are compared by their contents, so neither a coarse file time nor a changed symbolic link hides a change.
//! Invalid files are read a second time before they are reported, because files that belong together are seldom written
//! at the same moment. The old value stays in force meanwhile.
//!
//! If the files stay invalid, a certificate remains in force, because no client is better off without it. A
//! [revocable](Reloaded::revocable) value does not: whoever takes a secret or a line out of its file wants it ended.

use std::fmt;
use std::fs::File;
use std::future::{pending, poll_fn};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use super::certificate;
use waystation_crypto::pem;
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_platform::file;

/// Most bytes of a file. A longer one is no key, certificate or token.
const MAX_FILE_BYTES: u64 = 256 * 1024;

/// The time in which all files that were changed together have been reloaded. Nodes check them every two seconds.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Why no value can be made from the files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct FileError {
    /// Index of the faulty file.
    pub index: usize,
    /// Its path.
    pub path: PathBuf,
    /// Description of the fault.
    pub reason: String,
}

/// Index of the faulty file, and what is wrong with it.
pub type Fault = (usize, String);

/// What is valid in a file, and the first thing that is wrong with it.
pub type Partial<T> = (T, Option<String>);

/// The result of a check of the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Check {
    /// The value stays, and there is nothing to report.
    Unchanged,
    /// The files have changed, and the new value is in force.
    Changed,
    /// The files have changed and are invalid. Reported once for the same contents.
    Invalid(FileError),
    /// The same for a revocable value, of which only the valid part is now in force.
    Reduced(FileError),
}

/// A value whose files are checked periodically.
pub trait Reload: Send + Sync {
    /// Returns a short name of the value.
    fn name(&self) -> &'static str;

    /// Checks whether the files have changed. It reads them, and so blocks.
    fn check(&self) -> Check;

    /// Returns the expiry of the certificate in force, if the first file contains one.
    fn expiry(&self) -> Option<Millis>;

    /// Returns the certificates in force, if the first file contains any.
    fn chain(&self) -> Vec<CertificateDer<'static>>;

    /// Whether the files were invalid at the last check.
    fn is_invalid(&self) -> bool;
}

/// A value made from files; clones share it.
pub struct Reloaded<T>(Arc<Inner<T>>);

struct Inner<T> {
    name: &'static str,
    files: Vec<PathBuf>,
    /// Whether a missing file counts as an empty one.
    is_optional: bool,
    make: Box<Make<T>>,
    /// Makes a revocable value from the valid part of its file.
    salvage: Option<Box<Salvage<T>>>,
    current: ArcSwap<T>,
    last_check: Mutex<LastCheck>,
    changes: watch::Sender<()>,
}

type Make<T> = dyn Fn(&[Vec<u8>]) -> Result<T, Fault> + Send + Sync;

type Salvage<T> = dyn Fn(&[u8]) -> T + Send + Sync;

type Digest = [u8; 32];

struct LastCheck {
    /// Digest of the contents in force.
    in_force: Digest,
    expiry: Option<Millis>,
    chain: Vec<CertificateDer<'static>>,
    /// Digest of the last invalid contents, and whether they have been reported.
    invalid: Option<(Digest, bool)>,
    /// Whether the contents were new and either empty or invalid, as they are while a file is being written.
    is_suspect: bool,
}

impl<T> Clone for Reloaded<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Prints the name and the files only: the value may be a secret.
impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").field("name", &self.0.name).field("files", &self.0.files).finish_non_exhaustive()
    }
}

impl<T> Reloaded<T> {
    /// Reads the files, and makes the value from their contents, which are in the same order.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn new(
        name: &'static str,
        files: Vec<PathBuf>,
        make: impl Fn(&[Vec<u8>]) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        Self::open(name, files, false, Box::new(make), None)
    }

    /// Reads a secret or a list that lets somebody in. At the start, the file must be valid. Afterwards, whatever
    /// `parse` finds in it is in force and nothing else, and a file that is gone counts as empty. That is a fault
    /// unless the file `is_optional`.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn revocable(
        name: &'static str,
        path: PathBuf,
        is_optional: bool,
        parse: impl Fn(&[u8]) -> Partial<T> + Clone + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        let lenient = parse.clone();
        let make = move |contents: &[Vec<u8>]| match parse(&contents.concat()) {
            (value, None) => Ok(value),
            (_, Some(reason)) => Err((0, reason)),
        };
        Self::open(name, vec![path], is_optional, Box::new(make), Some(Box::new(move |bytes| lenient(bytes).0)))
    }

    fn open(
        name: &'static str,
        files: Vec<PathBuf>,
        is_optional: bool,
        make: Box<Make<T>>,
        salvage: Option<Box<Salvage<T>>>,
    ) -> Result<Self, FileError> {
        let contents = contents(&files, is_optional)?;
        let current = make(&contents).map_err(|fault| file_error(&files, fault))?;
        let last_check = Mutex::new(LastCheck::in_force(digest_of(&contents), &contents));
        let current = ArcSwap::from_pointee(current);
        let changes = watch::Sender::new(());
        Ok(Self(Arc::new(Inner { name, files, is_optional, make, salvage, current, last_check, changes })))
    }

    /// Returns a receiver that is notified when a new value is in force.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Returns the value in force.
    #[must_use]
    pub fn current(&self) -> Arc<T> {
        self.0.current.load_full()
    }
}

impl LastCheck {
    fn in_force(digest: Digest, contents: &[Vec<u8>]) -> Self {
        let chain = contents.first().and_then(|file| pem::certificates(file).ok()).unwrap_or_default();
        let expiry = chain.first().and_then(|der| certificate::expiry(der));
        Self { in_force: digest, expiry, chain, invalid: None, is_suspect: false }
    }
}

impl<T: Send + Sync> Reload for Reloaded<T> {
    fn name(&self) -> &'static str {
        self.0.name
    }

    fn expiry(&self) -> Option<Millis> {
        self.0.last_check.lock().expiry
    }

    fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.0.last_check.lock().chain.clone()
    }

    fn is_invalid(&self) -> bool {
        self.0.last_check.lock().invalid.is_some()
    }

    fn check(&self) -> Check {
        let Inner { files, is_optional, make, salvage, current, last_check, changes, .. } = &*self.0;
        if files.iter().any(|path| file::is_unread_pipe(path)) {
            return Check::Unchanged;
        }
        let read = contents(files, *is_optional);
        let found = match &read {
            Ok(contents) => digest_of(contents),
            Err(fault) => digest(&[fault.to_string().as_bytes()]),
        };
        let mut last = last_check.lock();
        if found == last.in_force {
            (last.invalid, last.is_suspect) = (None, false);
            return Check::Unchanged;
        }
        if last.invalid == Some((found, true)) {
            return Check::Unchanged;
        }
        let was_suspect = std::mem::replace(&mut last.is_suspect, true);
        let is_empty = read.as_ref().is_ok_and(|contents| contents.concat().trim_ascii().is_empty());
        if salvage.is_some() && is_empty && !was_suspect {
            return Check::Unchanged;
        }
        let (fault, remains) = match read.map(|contents| (make(&contents), contents)) {
            Ok((Ok(made), contents)) => {
                current.store(Arc::new(made));
                *last = LastCheck::in_force(found, &contents);
                changes.send_replace(());
                return Check::Changed;
            }
            Ok((Err(fault), contents)) => (file_error(files, fault), Some(contents.concat())),
            Err(fault) => {
                let remains = is_out_of_reach(&fault.path).then(Vec::new);
                (fault, remains)
            }
        };
        if let Some((salvage, remains)) = salvage.as_ref().zip(remains).filter(|_| was_suspect) {
            current.store(Arc::new(salvage(&remains)));
            // The former contents must count as a change if they come back.
            (last.in_force, last.invalid) = (Digest::default(), Some((found, true)));
            changes.send_replace(());
            return Check::Reduced(fault);
        }
        let again = last.invalid == Some((found, false));
        last.invalid = Some((found, again));
        if again { Check::Invalid(fault) } else { Check::Unchanged }
    }
}

/// Waits until one of these values has changed, and then until those that were changed with it have been reloaded too.
/// A secret that moves from one file to another is in neither for a moment, which must not end its sessions.
pub async fn settled(changes: &mut [watch::Receiver<()>]) {
    let next = async |one: &mut watch::Receiver<()>| {
        if one.changed().await.is_err() {
            pending().await
        }
    };
    let mut waits = Vec::new();
    for one in changes {
        waits.push(Box::pin(next(one)));
    }
    poll_fn(|context| match waits.iter_mut().any(|wait| wait.as_mut().poll(context).is_ready()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
    tokio::time::sleep(SETTLE_TIME).await;
}

/// Whether there is certainly no file at this path.
#[must_use]
pub fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

/// Whether a file cannot be read because of what somebody has done to it. A failing disk or a lack of descriptors says
/// nothing about the file, and must not lock everybody out.
fn is_out_of_reach(path: &Path) -> bool {
    match File::open(path).and_then(|file| file.metadata()) {
        Ok(found) => found.is_dir() || found.len() > MAX_FILE_BYTES,
        Err(error) => {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied)
        }
    }
}

fn contents(files: &[PathBuf], is_optional: bool) -> Result<Vec<Vec<u8>>, FileError> {
    let read = |(index, path): (usize, &PathBuf)| match file::read(path, MAX_FILE_BYTES) {
        Err(_) if is_optional && is_missing(path) => Ok(Vec::new()),
        read => read.map_err(|reason| FileError { index, path: path.clone(), reason }),
    };
    files.iter().enumerate().map(read).collect()
}

fn digest_of(contents: &[Vec<u8>]) -> Digest {
    digest(&contents.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

fn file_error(files: &[PathBuf], (index, reason): Fault) -> FileError {
    FileError { index, path: files.get(index).cloned().unwrap_or_default(), reason }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd;

    use super::*;

    /// Accepts two files with equal contents.
    fn pair(contents: &[Vec<u8>]) -> Result<Vec<u8>, Fault> {
        let [one, two] = contents else { panic!("two files") };
        if one == two { Ok(one.clone()) } else { Err((1, "differs".to_owned())) }
    }

    #[test]
    fn a_change_takes_effect_once_it_is_complete_and_a_lasting_fault_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let files: Vec<_> = ["one", "two"].iter().map(|name| dir.path().join(name)).collect();
        let write = |index: usize, text: &str| std::fs::write(&files[index], text).unwrap();
        (0..2).for_each(|index| write(index, "a"));
        let made = Reloaded::new("pair", files.clone(), pair).unwrap();
        assert_eq!(made.check(), Check::Unchanged);

        write(0, "b");
        assert_eq!(made.check(), Check::Unchanged, "the other file may follow");
        write(1, "b");
        let mut changes = made.changes();
        assert_eq!((made.check(), made.current().as_slice()), (Check::Changed, b"b".as_slice()));
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        assert_eq!(made.check(), Check::Unchanged);

        write(1, "c");
        let fault = FileError { index: 1, path: files[1].clone(), reason: "differs".to_owned() };
        assert_eq!(
            [made.check(), made.check(), made.check()],
            [Check::Unchanged, Check::Invalid(fault), Check::Unchanged]
        );
        assert_eq!((made.current().as_slice(), changes.has_changed().unwrap()), (b"b".as_slice(), false));
        write(1, "b");
        assert_eq!(made.check(), Check::Unchanged, "these are the contents in force");

        std::fs::remove_file(&files[0]).unwrap();
        assert_eq!(made.check(), Check::Unchanged);
        assert!(matches!(made.check(), Check::Invalid(fault) if fault.index == 0));
        assert_eq!(made.current().as_slice(), b"b");
    }

    /// Keeps the letters of a file, and finds fault with anything else.
    fn letters(bytes: &[u8]) -> Partial<String> {
        let valid = String::from_utf8_lossy(bytes).replace(|c: char| !c.is_ascii_alphabetic(), "");
        let fault = (valid.len() < bytes.len()).then(|| "must hold letters".to_owned());
        (valid, fault)
    }

    #[test]
    fn what_is_taken_out_of_a_revocable_file_ends_whatever_else_is_wrong_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("list");
        let write = |text: &str| std::fs::write(&file, text).unwrap();
        write("ab?");
        assert!(Reloaded::revocable("list", file.clone(), false, letters).is_err(), "a start is refused");
        write("ab");
        let list = Reloaded::revocable("list", file.clone(), false, letters).unwrap();
        let (too_long, delete) = ("a".repeat(MAX_FILE_BYTES as usize + 1), || std::fs::remove_file(&file).unwrap());
        let faults: [(&dyn Fn(), _); 3] = [(&|| write("a?"), "a"), (&|| write(&too_long), ""), (&delete, "")];
        for (fault, left) in faults {
            fault();
            assert_eq!((list.check(), list.current().as_str()), (Check::Unchanged, "ab"), "it may be half written");
            let changes = list.changes();
            assert!(matches!(list.check(), Check::Reduced(_)) && list.is_invalid() && changes.has_changed().unwrap());
            assert_eq!((list.check(), list.current().as_str()), (Check::Unchanged, left));
            write("ab");
            assert_eq!((list.check(), list.current().as_str(), list.is_invalid()), (Check::Changed, "ab", false));
        }
    }

    #[test]
    fn an_optional_file_may_be_deleted_and_a_short_absence_revokes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secondary");
        let secret = Reloaded::revocable("secret", file.clone(), true, letters).unwrap();
        for expected in [Check::Changed, Check::Unchanged, Check::Unchanged] {
            std::fs::write(&file, "old").unwrap();
            assert_eq!(secret.check(), expected);
            std::fs::remove_file(&file).unwrap();
            assert_eq!((secret.check(), secret.current().as_str()), (Check::Unchanged, "old"));
        }
        assert_eq!((secret.check(), secret.current().as_str(), secret.is_invalid()), (Check::Changed, "", false));
    }

    #[test]
    fn a_pipe_is_read_once() {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"token").unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        let made = Reloaded::new("token", vec![path.into()], |contents| Ok(contents[0].clone())).unwrap();
        assert_eq!([made.check(), made.check()], [Check::Unchanged, Check::Unchanged]);
        assert_eq!(made.current().as_slice(), b"token");
    }

    #[test]
    fn a_pipe_that_replaces_a_file_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "before").unwrap();
        let made = Reloaded::new("token", vec![file.clone()], |contents| Ok(contents[0].clone())).unwrap();
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"after").unwrap();
        drop(writer);
        std::fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(format!("/dev/fd/{}", reader.as_raw_fd()), &file).unwrap();
        assert_eq!((made.check(), made.current().as_slice()), (Check::Unchanged, b"before".as_slice()));
    }

    #[test]
    fn a_certificate_has_an_expiry_also_if_its_line_breaks_are_escaped() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("certificate");
        let pem = rcgen::generate_simple_self_signed(["relay".to_owned()]).unwrap().cert.pem();
        let expiry = |text: &str| {
            std::fs::write(&file, text).unwrap();
            Reloaded::new("certificate", vec![file.clone()], |_| Ok(())).unwrap().expiry()
        };
        assert!(expiry(&pem).is_some());
        assert_eq!(expiry(&pem.replace('\n', "\\n")), expiry(&pem));
    }

    #[test]
    fn the_value_is_not_printed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "s3cret").unwrap();
        let made = Reloaded::new("token", vec![file], |contents| Ok(contents[0].clone())).unwrap();
        let shown = format!("{made:?}");
        assert!(shown.contains("token") && !shown.contains("s3cret"), "{shown}");
        assert!(Reloaded::new("none", vec!["/nonexistent".into()], |_| Ok(())).is_err());
    }
}
