//! A real PgBouncer in transaction mode, in front of a server.

use std::process::Child;

use super::folder::Folder;
use super::system::{self, Port, wait_until};
use super::{NAME, PASSWORD, Server};

/// The pooler. It ends when it is dropped or the process ends.
pub struct PgBouncer {
    process: Child,
    folder: Folder,
    port: Port,
}

impl PgBouncer {
    /// Starts a pooler whose clients take turns on `connections` connections to `server`.
    pub fn start(server: &Server, connections: usize) -> Self {
        let (folder, port) = (Folder::new(), Port::free());
        folder.write("users", &format!("\"{NAME}\" \"{PASSWORD}\"\n"));
        let settings = [
            "[databases]",
            &format!("{NAME} = host=127.0.0.1 port={}", server.port()),
            "[pgbouncer]",
            "listen_addr = 127.0.0.1",
            &format!("listen_port = {}", port.number),
            "unix_socket_dir =",
            "pidfile = pgbouncer.pid",
            "auth_type = md5",
            "auth_file = users",
            "pool_mode = transaction",
            &format!("default_pool_size = {connections}"),
            // A client that relies on the state of a session then fails at once, and not by chance.
            "server_round_robin = 1",
            "server_reset_query_always = 1\n",
        ];
        let file = folder.write("pgbouncer.ini", &settings.join("\n"));
        let mut process = folder.spawn(folder.command(system::pgbouncer()).arg(file));
        let is_up = || {
            assert!(process.try_wait().unwrap().is_none(), "PgBouncer did not start:\n{}", folder.log());
            folder.log().contains("process up")
        };
        wait_until(is_up, || format!("PgBouncer starts\n{}", folder.log()));
        Self { process, folder, port }
    }

    /// The URL of [`Server::url`], through the pooler.
    pub fn url(&self) -> String {
        format!("postgres://{NAME}:{PASSWORD}@127.0.0.1:{}/{NAME}", self.port.number)
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        std::fs::remove_file(self.folder.path().join("pgbouncer.pid")).ok();
    }
}
