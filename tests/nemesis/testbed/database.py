"""A PostgreSQL server on a machine of its own, so that faults can cut nodes from it."""

import os
import pwd
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from testbed.network import SUBNET
from testbed.system import ENVIRONMENT, comes_true, run


@contextmanager
def running_database(programs, machine, log):
    """Runs a server until the `with` block ends, and yields the settings of a node that uses it."""
    with tempfile.TemporaryDirectory(prefix="waystation-nemesis-database-") as folder, log.open("ab") as output:
        as_user, data = _give_to_ordinary_user(folder), Path(folder) / "data"
        run(*as_user, programs / "initdb", "-D", data, "--username=relay", "--auth=trust", "--no-sync", "--no-locale")
        with (data / "pg_hba.conf").open("a") as access:
            access.write(f"host all relay {SUBNET}.0/24 trust\n")
        # The server keeps the connections of nodes that were killed during a cut.
        options = [f"--listen_addresses={machine.ip}", "--unix_socket_directories=", "--max_connections=400"]
        command = [*machine.inside, *as_user, programs / "postgres", "-D", data, *options]
        server = subprocess.Popen(command, cwd="/", env=ENVIRONMENT, stdout=output, stderr=output)
        try:
            if not comes_true(lambda: _is_ready(programs, machine), 60):
                raise RuntimeError(f"PostgreSQL did not start:\n{log.read_text()}")
            yield {"RELAY_STORAGE_BACKEND": "postgres", "RELAY_POSTGRES_URL": f"postgres://relay@{machine.ip}/postgres"}
        finally:
            server.send_signal(signal.SIGQUIT)
            server.wait()


def _give_to_ordinary_user(folder):
    """Returns the start of a command that runs as the folder's owner. PostgreSQL refuses to run as root."""
    nobody = pwd.getpwnam("nobody")
    is_only_user = Path("/proc/self/uid_map").read_text().split()[2:] == ["1"]
    if is_only_user:
        return ["unshare", f"--map-user={nobody.pw_uid}", f"--map-group={nobody.pw_gid}"]
    os.chown(folder, nobody.pw_uid, nobody.pw_gid)
    return ["setpriv", f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]


def _is_ready(programs, machine):
    command = [programs / "pg_isready", "--quiet", f"--host={machine.ip}", "--username=relay", "--dbname=postgres"]
    return subprocess.run(command, env=ENVIRONMENT, check=False).returncode == 0
