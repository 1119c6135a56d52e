"""Has a released binary write a folder `features-of-RELEASE`, which README.md describes.

usage: scripts/python.sh -m tests.stored.write BINARY FOLDER
"""

import gzip
import json
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import chdir, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from types import SimpleNamespace

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.harness.database import running_database
from tests.harness.node import Node
from tests.harness.tools import provided
from tests.nemesis.clients.dcp import ACCEPTED, Vault
from tests.nemesis.testbed.clock import skewed_clock

CENTURY = 36_500 * 86_400
USERS = ("friend", "reader", "early_reader", "refuser", "pest", "erased")
OLD_KEY, NEW_KEY = 1, 2
# This is the peer id of `key(3)`.
PEER = "12D3KooWRndVhVZPCiQwHBBBdg769GyrPUW13zxwqQyf9r3ANaba"
NAME = "vault_released"
SECRET = "the secret of the application, long enough"
FILE = bytes(number % 251 for number in range(5000))
# RocksDB writes the host's name into its files.
ANONYMOUS = ("unshare", "--map-root-user", "--uts", "sh", "-c", 'hostname released && exec "$@"', "sh")


def key(seed: int) -> SimpleNamespace:
    private = Ed25519PrivateKey.from_private_bytes(bytes([seed]) * 32)
    return SimpleNamespace(public=private.public_key().public_bytes_raw(), sign=private.sign)


class Writer:
    """A node of the release, and the release's commands. The users' keys are in the working directory."""

    def __init__(self, binary: Path, name: str) -> None:
        self.folder = Path(Path(tempfile.mkdtemp(dir=".")).name)
        self._binary, self._node = binary, Node(name, "default", self.folder)
        self._settings = {
            "RELAY_CLUSTER_ID": "released",
            "RELAY_DATA_DIR": str(self.folder / "data"),
            "RELAY_BLOB_TTL_SECS": str(CENTURY),
            "RELAY_AUTH_SECRET": SECRET,
            "RELAY_AUTH_SERVICES": "p2p",
        }
        self.ids = {user: self.run(f"id --key {user}").decode().strip() for user in USERS}

    @contextmanager
    def serving(self, **settings: str) -> Iterator[None]:
        with self._node.start(self._binary, self._settings | settings, ANONYMOUS) as process:
            self._node.wait_until_ready(process)
            yield

    def run(self, line: str, data: bytes = b"") -> bytes:
        environment = {"WAYSTATION_URL": self._node.url, "RELAY_ADMIN_ADDR": self._node.addresses["ADMIN"]}
        return subprocess.check_output([self._binary, *line.split()], input=data, env=environment)

    def connect(self, seconds: float) -> socket.socket:
        host, port = self._node.addresses["LISTEN"].split(":")
        return socket.create_connection((host, int(port)), seconds)

    def admit_peer(self) -> None:
        """An admission lasts a year at most, so a node whose clock is a century ahead grants it."""
        token = jwt.encode({"sub": "peer", "exp": int(time.time()) + 2 * CENTURY}, SECRET)
        clock = skewed_clock(CENTURY, Path.cwd())
        with self.serving(**clock), closing(HTTPConnection(self._node.addresses["LISTEN"])) as http:
            http.request("POST", f"/v1/peers/{PEER}", headers={"Authorization": f"Bearer {token}"})
            assert http.getresponse().status == 200

    def write_what_is_removed(self) -> None:
        self.run(f"send --key erased --attach - {self.ids['erased']}", b"erased")
        with Vault(self, NAME, key(OLD_KEY)) as vault:
            assert vault.answer == ACCEPTED

    def write_the_rest(self) -> None:
        ids = self.ids
        self.write_what_is_removed()
        self.run(f"admin erase {ids['erased']}")
        self.run(f"admin release {NAME} --to {key(NEW_KEY).public.hex()}")
        self.run(f"send --key friend --attach - {ids['reader']} {ids['early_reader']}", FILE)
        assert self.run("receive --key early_reader") == FILE
        self.run(f"send --key pest {ids['refuser']}", b"spam")
        self.run(f"receive --key refuser --refuse {ids['pest']}")


def write(binary: Path) -> dict[str, bytes]:
    """Returns the files of the folder, not yet compressed."""
    files = {}
    stale = Writer(binary, "stale-node")
    with stale.serving():
        stale.write_what_is_removed()
        files["stale.tar.gz"] = stale.run("admin backup -")

    disk = Writer(binary, "released-node")
    disk.admit_peer()
    with disk.serving():
        disk.write_the_rest()
        files["backup.tar.gz"] = disk.run("admin backup -")
    tar = ["tar", "--create", "--exclude=LOG*", "--numeric-owner", "--directory", str(disk.folder), "data"]
    files["directory.tar.gz"] = subprocess.check_output(tar)

    with running_database() as database:
        shared = Writer(binary, "released-node")
        shared.admit_peer()
        # A node refuses a database whose clock differs, so the admission moves in from the data directory.
        with shared.serving(RELAY_STORAGE_BACKEND="postgres", RELAY_POSTGRES_URL=database.url):
            shared.write_the_rest()
        dump = provided("tools/postgres-programs.sh") / "pg_dump"
        files["database.sql.gz"] = subprocess.check_output([dump, "--schema=waystation", "--no-owner", database.url])

    users = {user: {"id": disk.ids[user], "secret": Path(user).read_text().strip()} for user in USERS}
    return files | {"expected.json": f"{json.dumps(users, indent=1)}\n".encode()}


def main() -> None:
    binary, folder = (Path(argument).resolve() for argument in sys.argv[1:])
    folder.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as work, chdir(work):
        for name, data in write(binary).items():
            (folder / name).write_bytes(gzip.compress(data, mtime=0) if name.endswith(".gz") else data)


if __name__ == "__main__":
    main()
