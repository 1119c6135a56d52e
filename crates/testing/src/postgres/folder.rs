//! A temporary folder for a server, which goes with the server in it however the test process ends.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The user and group `nobody`. PostgreSQL and PgBouncer refuse to run as root.
const NOBODY: u32 = 65_534;

/// Waits for the end of its input, which comes when the test process closes the pipe or dies. At SIGQUIT both servers
/// end at once and remove their file; PostgreSQL kills paused children after five seconds.
const CLEANER: &str = r#"
trap '' HUP INT TERM
read -r _
for file in "$1/data/postmaster.pid" "$1/pgbouncer.pid"; do
    pid=$(head -n 1 "$file") && kill -QUIT "$pid" && kill -CONT "$pid" || continue
    for _ in $(seq 100); do [ -e "$file" ] && sleep 0.1; done
done
rm -rf "$1"
"#;

/// The folder, owned by the user who runs the server.
pub struct Folder {
    path: PathBuf,
    cleaner: Child,
}

impl Folder {
    pub fn new() -> Self {
        // The path of a Unix socket has at most 107 bytes, and `nobody` may not reach a folder that TMPDIR names.
        let path = tempfile::Builder::new().prefix("waystation-postgres-").tempdir_in("/tmp").unwrap().keep();
        fs::set_permissions(&path, Permissions::from_mode(0o700)).unwrap();
        chown(&path, user(), user()).unwrap();
        let mut cleaner = as_user("sh");
        cleaner.args(["-c", CLEANER, "cleaner"]).arg(&path).current_dir("/").process_group(0);
        let cleaner = cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        Self { path, cleaner }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes a file that only the server's user may read.
    pub fn write(&self, name: &str, contents: &str) -> PathBuf {
        let path = self.path.join(name);
        fs::write(&path, contents).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        chown(&path, user(), user()).unwrap();
        path
    }

    /// A command that runs in the folder as the server's user.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = as_user(program);
        command.current_dir(&self.path).stdin(Stdio::null());
        command
    }

    /// Starts a server whose output goes to [`Self::log`].
    pub fn spawn(&self, command: &mut Command) -> Child {
        let log = File::options().create(true).append(true).open(self.path.join("log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
    }

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.path.join("log")).unwrap_or_default()).into_owned()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // Waiting closes the cleaner's input first.
        self.cleaner.wait().unwrap();
    }
}

/// The user who runs servers, unless it is this process's own.
fn user() -> Option<u32> {
    rustix::process::geteuid().is_root().then_some(NOBODY)
}

/// A command without the variables of the developer, such as PGHOST, which would lead it to another server.
fn as_user(program: impl AsRef<OsStr>) -> Command {
    // `Command::uid` would fork this process, which is slow when it holds the nodes of many tests.
    let mut command = Command::new("/usr/bin/env");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    if let Some(user) = user() {
        command.args(["setpriv", "--clear-groups", &format!("--reuid={user}"), &format!("--regid={user}")]);
    }
    command.arg(program);
    command
}
