//! Real PostgreSQL servers on loopback: one that all tests of a process share, and others that a test may stop, freeze
//! and promote. All calls block.

mod folder;
pub mod pgbouncer;
mod system;

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use folder::Folder;
use rustix::process::Signal;
pub use system::program;
use system::{Port, children, output, signal, wait_until};

/// The name of the role of [`Server::url`], and of the database that it owns.
pub const NAME: &str = "relay";

/// The password of that role.
pub const PASSWORD: &str = "pw-0f-the-test-r0le";

/// The superuser comes by the Unix socket only. The role has an MD5 password, because SCRAM takes an unoptimised
/// client a tenth of a second for each connection.
const ACCESS: &str = "local all postgres trust\nlocal replication postgres trust\nhost all all 127.0.0.1/32 md5\n";

const INITDB: [&str; 10] = ["-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"];

/// Returns the server that all tests of this process share, each with a [`new_schema`]. It starts at the first call,
/// and ends with the process.
pub fn shared() -> &'static Server {
    static SHARED: OnceLock<Server> = OnceLock::new();
    SHARED.get_or_init(|| {
        Server::start(&[
            ("max_connections", "400"),
            ("jit", "off"),
            ("full_page_writes", "off"),
            ("checkpoint_timeout", "1h"),
        ])
    })
}

/// Returns a name for a schema that no other test has.
pub fn new_schema() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("test_{}_{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A server. It keeps its port while it is down. It ends, and its files go, when it is dropped or the process ends.
pub struct Server {
    postmaster: Mutex<Option<Child>>,
    folder: Folder,
    port: Port,
}

impl Server {
    /// Starts a server with PostgreSQL's defaults and these settings, which `ALTER SYSTEM` may override later.
    pub fn start(settings: &[(&str, &str)]) -> Self {
        let server = Self::without_data();
        output(server.folder.command("cp").arg("-a").arg(template().path().join("data")).arg(server.data()));
        let defaults = [("listen_addresses", "127.0.0.1"), ("dynamic_shared_memory_type", "mmap")];
        let line = |(name, value): &(&str, &str)| format!("{name} = '{}'\n", value.replace('\'', "''"));
        server.write("postgresql.conf", &defaults.iter().chain(settings).map(line).collect::<String>());
        server.write("pg_hba.conf", ACCESS);
        server.restart();
        server
    }

    /// A server that has only its port, until it [follows](Self::follow) another.
    pub fn without_data() -> Self {
        Self { postmaster: Mutex::new(None), folder: Folder::new(), port: Port::free() }
    }

    /// The URL of a role that owns its database, and is no superuser.
    pub fn url(&self) -> String {
        url_of(&[self])
    }

    /// The port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port.number
    }

    /// The name of this server for `synchronous_standby_names`.
    pub fn name(&self) -> String {
        format!("server_{}", self.port())
    }

    /// The folder with the Unix socket.
    pub fn socket_folder(&self) -> PathBuf {
        self.folder.path().to_owned()
    }

    /// The process id of the postmaster, whose children do all the work.
    pub fn pid(&self) -> u32 {
        self.postmaster.lock().unwrap().as_ref().expect("the server is down").id()
    }

    /// Runs statements as the superuser in the database of [`Self::url`]. Returns a line for each row, with `|` between
    /// the columns.
    pub fn sql(&self, sql: &str) -> String {
        let mut psql = self.client("psql");
        output(psql.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", NAME, "-c", sql]))
    }

    /// Returns the output of `pg_dump`.
    pub fn dump(&self) -> String {
        output(self.client("pg_dump").args(["--no-owner", "--no-privileges", "-d", NAME]))
    }

    /// Runs the output of `pg_dump` as the role of [`Self::url`], which then owns all that it creates.
    pub fn load(&self, dump: &str) {
        let file = self.folder.write("dump.sql", &format!("SET ROLE {NAME};\n{dump}"));
        output(self.client("psql").args(["-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", NAME, "-f"]).arg(file));
    }

    /// Waits until `query` returns `expected`.
    pub fn wait_for(&self, query: &str, expected: &str) {
        wait_until(|| self.sql(query) == expected, || format!("{query} returns {expected}\n{}", self.log()));
    }

    /// Changes a setting that needs no restart, and waits until new connections have it.
    pub fn set(&self, name: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{}'", value.replace('\'', "''")));
        self.reload();
    }

    /// Has the server read its settings, `pg_hba.conf` and certificates again, and waits until it has.
    pub fn reload(&self) {
        let before = self.sql("SELECT pg_conf_load_time()");
        self.sql("SELECT pg_reload_conf()");
        self.wait_for(&format!("SELECT pg_conf_load_time() > '{before}'"), "t");
    }

    /// Writes a file of the data directory that only the server may read, such as `server.key`.
    pub fn write(&self, name: &str, contents: &str) {
        self.folder.write(&format!("data/{name}"), contents);
    }

    /// Puts these lines of `pg_hba.conf` in the place of the one that admits roles over TCP.
    pub fn admit(&self, lines: &str) {
        let local: String = ACCESS.split_inclusive('\n').filter(|line| line.starts_with("local")).collect();
        self.write("pg_hba.conf", &format!("{local}{lines}\n"));
        self.reload();
    }

    /// Everything that the server has logged.
    pub fn log(&self) -> String {
        self.folder.log()
    }

    /// Shuts the server down in order, as an operator does.
    pub fn stop(&self) {
        let Some(mut postmaster) = self.postmaster.lock().unwrap().take() else { return };
        signal(postmaster.id(), Signal::INT);
        wait_until(|| postmaster.try_wait().unwrap().is_some(), || format!("the server stops\n{}", self.log()));
    }

    /// Ends all processes of the server with SIGKILL. None of them sees another end.
    pub fn kill(&self) {
        let Some(mut postmaster) = self.postmaster.lock().unwrap().take() else { return };
        let processes = system::freeze(postmaster.id());
        processes.iter().for_each(|pid| signal(*pid, Signal::KILL));
        postmaster.wait().unwrap();
        wait_until(|| processes.iter().all(|pid| system::has_ended(*pid)), || "the server's processes end".into());
        // The seventh line names a segment of shared memory, which would stay until the machine restarts.
        let lock = self.data().join("postmaster.pid");
        let lines = fs::read_to_string(&lock).unwrap_or_default();
        if let Some(segment) = lines.lines().nth(6).and_then(|line| line.split_whitespace().nth(1)) {
            Command::new("ipcrm").args(["-m", segment]).output().ok();
        }
        fs::remove_file(lock).ok();
    }

    /// Starts the server on its port and its data, after [`Self::stop`] if it runs. Returns once it takes connections.
    pub fn restart(&self) {
        self.stop();
        let mut postgres = self.folder.command(program("postgres"));
        postgres.arg("-D").arg(self.data()).arg("-k").arg(self.folder.path()).args(["-p", &self.port().to_string()]);
        let mut postmaster = self.folder.spawn(postgres.arg(format!("--cluster_name={}", self.name())));
        let is_ready = || {
            assert!(postmaster.try_wait().unwrap().is_none(), "PostgreSQL did not start:\n{}", self.log());
            // `pg_ctl` waits for the same line. A standby writes it before it takes connections.
            let lines = fs::read_to_string(self.data().join("postmaster.pid")).unwrap_or_default();
            matches!(lines.lines().nth(7).map(str::trim), Some("ready" | "standby"))
                && self.client("pg_isready").args(["-q", "-d", NAME]).status().unwrap().success()
        };
        wait_until(is_ready, || format!("the server starts\n{}", self.log()));
        *self.postmaster.lock().unwrap() = Some(postmaster);
    }

    /// Pauses all processes. The kernel still accepts connections and data, and nothing answers.
    pub fn freeze(&self) {
        system::freeze(self.pid());
    }

    /// Lets a frozen server, or its stalled replication, go on.
    pub fn thaw(&self) {
        children(self.pid()).into_iter().chain([self.pid()]).for_each(|pid| signal(pid, Signal::CONT));
    }

    /// Starts a standby with this server's settings, and waits until it streams. It is synchronous if
    /// `synchronous_standby_names` is `*` or has its name.
    pub fn standby(&self) -> Self {
        let standby = Self::without_data();
        standby.follow(self);
        standby
    }

    /// Kills this server, deletes its data, and starts it as a new standby of `primary`.
    pub fn follow(&self, primary: &Self) {
        self.destroy();
        let mut backup = primary.client("pg_basebackup");
        output(backup.args(["-R", "--checkpoint=fast", "--no-sync", "--no-manifest", "-D"]).arg(self.data()));
        self.restart();
        let state = format!("SELECT state FROM pg_stat_replication WHERE application_name = '{}'", self.name());
        primary.wait_for(&state, "streaming");
    }

    /// Starts a server on a copy of this one's files, as from a snapshot of its disk. Both have one timeline.
    pub fn snapshot(&self) -> Self {
        let copy = Self::without_data();
        output(
            self.client("pg_basebackup")
                .args(["--checkpoint=fast", "--no-sync", "--no-manifest", "-D"])
                .arg(copy.data()),
        );
        copy.restart();
        copy
    }

    /// Stops this server, and starts `new`, which has no data, on what `pg_upgrade` makes of it. Both have the same version.
    pub fn upgrade_to(&self, new: &Self) {
        self.stop();
        let initdb = program("initdb");
        output(new.folder.command(&initdb).args(INITDB));
        let mut upgrade = new.folder.command(program("pg_upgrade"));
        upgrade.args(["-U", "postgres", "--no-sync", "-b"]).arg(initdb.parent().unwrap());
        output(upgrade.arg("-d").arg(self.data()).arg("-D").arg(new.data()));
        for file in ["postgresql.conf", "pg_hba.conf"] {
            new.write(file, &fs::read_to_string(self.data().join(file)).unwrap());
        }
        new.restart();
    }

    /// Kills this server and deletes its data, as if its machine were lost.
    pub fn destroy(&self) {
        self.kill();
        if self.data().exists() {
            fs::remove_dir_all(self.data()).unwrap();
        }
    }

    /// Pauses the processes that send this server's log to its standbys.
    pub fn stall_replication(&self) {
        let senders = self.sql("SELECT pid FROM pg_stat_replication");
        assert!(!senders.is_empty(), "the server has no standby");
        senders.lines().for_each(|pid| system::pause(pid.parse().unwrap()));
    }

    /// Makes this standby a primary.
    pub fn promote(&self) {
        assert_eq!(self.sql("SELECT pg_promote()"), "t", "{}", self.log());
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// A client program that connects as the superuser.
    fn client(&self, name: &str) -> Command {
        let mut command = self.folder.command(program(name));
        command.arg("-h").arg(self.folder.path()).args(["-p", &self.port().to_string(), "-U", "postgres"]);
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.postmaster.clear_poison();
        self.kill();
    }
}

/// Returns a URL like [`Server::url`] with the hosts of a primary and its standbys.
pub fn url_of(servers: &[&Server]) -> String {
    let hosts: Vec<_> = servers.iter().map(|server| format!("127.0.0.1:{}", server.port())).collect();
    format!("postgres://{NAME}:{PASSWORD}@{}/{NAME}", hosts.join(","))
}

/// Returns a folder with a new data directory. Servers copy it, since `initdb` takes seconds.
fn template() -> &'static Folder {
    static TEMPLATE: OnceLock<Folder> = OnceLock::new();
    TEMPLATE.get_or_init(|| {
        let folder = Folder::new();
        output(folder.command(program("initdb")).args(INITDB));
        let role = format!("CREATE ROLE {NAME} LOGIN PASSWORD '{PASSWORD}'\nCREATE DATABASE {NAME} OWNER {NAME}\n");
        let role = fs::File::open(folder.write("role.sql", &role)).unwrap();
        let mut single = folder.command(program("postgres"));
        single.args(["--single", "-F", "-D", "data", "-c", "password_encryption=md5", "-c", "exit_on_error=on"]);
        output(single.arg("postgres").stdin(role));
        folder
    })
}
