//! The file with a client's secret key. It holds the text that the JavaScript library's `exportSecret` returns.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, ensure};

use waystation_crypto::identity::{Identity, SECRET_PREFIX};
use waystation_platform::file;

/// A key has 90 characters, so a much longer file was named by mistake.
const MAX_FILE_BYTES: u64 = 4096;

/// Reads a key. A missing file is an error, because a new key would only find an empty mailbox.
pub(super) fn read(path: &Path) -> anyhow::Result<Identity> {
    ensure!(
        exists(path)?,
        "there is no key {0}: check the path, or create one with `waystation id --key {0}`",
        path.display()
    );
    let bytes = file::read(path, MAX_FILE_BYTES).map_err(anyhow::Error::msg);
    let identity = bytes.and_then(|bytes| {
        ensure!(!bytes.is_empty(), "the file is empty; delete it to get a new key");
        Ok(Identity::import_secret(&String::from_utf8_lossy(&bytes))?)
    });
    identity.with_context(|| format!("cannot read the key {}", path.display()))
}

/// Reads a key, after creating it if its file does not exist, which it passes to `tell`. An existing file is never
/// replaced.
pub(super) fn read_or_create(path: &Path, tell: fn(&str)) -> anyhow::Result<Identity> {
    if !exists(path)? {
        let secret = Identity::generate()?.export_secret() + "\n";
        match create(path, secret.as_bytes()) {
            Ok(()) => tell(&format!(
                "Created the key {}. Keep it secret: whoever has it reads your messages.",
                path.display()
            )),
            // Another command has been faster, so both use its key.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error).with_context(|| format!("cannot create the key {}", path.display())),
        }
    }
    read(path)
}

/// Whether the file exists. Refuses a secret that was given in place of a path, which no message may show.
fn exists(path: &Path) -> anyhow::Result<bool> {
    let text = path.to_string_lossy().to_ascii_lowercase();
    let is_secret = text.strip_prefix(SECRET_PREFIX).is_some_and(|rest| rest.len() >= 64 && !rest.contains(['.', '/']));
    ensure!(!is_secret && !text.is_empty(), "--key and WAYSTATION_KEY_FILE take the path of a file that holds the key");
    path.try_exists().with_context(|| format!("cannot read the key {}", path.display()))
}

/// Creates a file with mode 0600 that has all of `bytes` from the moment in which it appears.
fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let temporary = directory.join(format!(".waystation-{:016x}.tmp", rand::random::<u64>()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    // Unlike a rename, a link fails if the file exists. Some file systems have no links, though.
    let published = written.and_then(|()| match fs::hard_link(&temporary, path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => fs::rename(&temporary, path),
        linked => linked,
    });
    // After a rename, there is nothing left to remove.
    drop(fs::remove_file(&temporary));
    published.and_then(|()| File::open(directory)?.sync_all())
}
