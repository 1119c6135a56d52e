"""The sample of an attachment, a refusal, a released name, an erasure and a peer's admission."""

import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import jwt

from tests.harness.database import running_database
from tests.harness.tools import provided
from tests.nemesis.clients.dcp import ACCEPTED, Vault
from tests.nemesis.testbed.clock import skewed_clock
from tests.stored.released_node import CENTURY, ReleasedNode, Route, key

USERS = ("friend", "reader", "early_reader", "refuser", "pest", "erased")
OLD_KEY, NEW_KEY = 1, 2
# This is the peer id of `key(3)`.
PEER = "12D3KooWRndVhVZPCiQwHBBBdg769GyrPUW13zxwqQyf9r3ANaba"
NAME = "vault_released"
SECRET = "the secret of the application, long enough"
FILE = bytes(number % 251 for number in range(5000))


class Writer(ReleasedNode):
    """A node and its users, whose keys are in the working directory."""

    def __init__(self, binary: Path, name: str) -> None:
        super().__init__(binary, name, RELAY_AUTH_SECRET=SECRET, RELAY_AUTH_SERVICES="p2p")
        self.ids = {user: self.run(f"id --key {user}").decode().strip() for user in USERS}

    def admit_peer(self) -> None:
        """An admission lasts a year at most, so a node whose clock is a century ahead grants it."""
        token = jwt.encode({"sub": "peer", "exp": int(time.time()) + 2 * CENTURY}, SECRET)
        clock = skewed_clock(CENTURY, Path.cwd())
        with self.serving(**clock), closing(HTTPConnection(self.addresses["LISTEN"])) as http:
            http.request("POST", f"/v1/peers/{PEER}", headers={"Authorization": f"Bearer {token}"})
            assert http.getresponse().status == 200

    def write_what_is_removed(self) -> None:
        self.run(f"send --key erased --attach - {self.ids['erased']}", b"erased")
        with Vault(Route(self), NAME, key(OLD_KEY)) as vault:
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


def write(binary: Path) -> tuple[dict[str, bytes], object]:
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
    files["directory.tar.gz"] = disk.pack()

    with running_database() as database:
        shared = Writer(binary, "released-node")
        shared.admit_peer()
        # A node refuses a database whose clock differs, so the admission moves in from the data directory.
        with shared.serving(RELAY_STORAGE_BACKEND="postgres", RELAY_POSTGRES_URL=database.url):
            shared.write_the_rest()
        dump = provided("tools/postgres-programs.sh") / "pg_dump"
        files["database.sql.gz"] = subprocess.check_output([dump, "--schema=waystation", "--no-owner", database.url])

    users = {user: {"id": disk.ids[user], "secret": Path(user).read_text().strip()} for user in USERS}
    return files, users
