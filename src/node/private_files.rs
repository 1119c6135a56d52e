//! Closes what the node keeps in its data directory to the other users of the machine. The node creates everything
//! with a private mode, but earlier releases, other relays and copies by hand have not.
//!
//! The directory itself keeps its mode, because it may be shared, as the working directory or the root of a volume is.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use waystation_store::backup;
use waystation_store::data_dir::{ADDRESS_SECRET, IDENTITY_FILES, KNOWN_STORES, LAST_DATABASE, STORE};

/// The permissions of the group and of all other users.
const OF_OTHERS: u32 = 0o077;

/// Restricts the store, the keys, and the copies of stores in the data directory to their owner. A failure does not
/// stop the node: some file systems have no modes, and only the owner of a file may change them.
pub fn restrict(data_dir: &Path, backups: &Path) {
    let names = IDENTITY_FILES.into_iter().chain([ADDRESS_SECRET, KNOWN_STORES, LAST_DATABASE]);
    // A link leads to a file of the operator's, such as a mounted secret.
    let files = names.map(|name| data_dir.join(name)).filter(|path| !path.is_symlink());
    // A folder for backups elsewhere may be shared too. Each backup in it is private.
    let own_backups = (backups.parent() == Some(data_dir)).then(|| backups.to_owned());
    let stores = [data_dir.to_owned()].into_iter().chain(backup::stores_in(data_dir, None)).map(|it| it.join(STORE));
    for path in files.chain(own_backups).chain(stores) {
        if let Err(error) = restrict_to_owner(&path).or_else(unless_missing) {
            tracing::warn!(
                path = %path.display(), %error,
                "cannot close this to the other users of the machine: make the node's user its owner"
            );
        }
    }
}

fn restrict_to_owner(path: &Path) -> io::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    if mode & OF_OTHERS == 0 { Ok(()) } else { fs::set_permissions(path, Permissions::from_mode(mode & !OF_OTHERS)) }
}

fn unless_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
