"""Kills the manual's program for large files during an upload and a download, and checks that it continues both."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.attachments.metered_line import Line, line_to
from tests.harness.node import Node
from tests.harness.until import until

FILE_BYTES = 50_000_000
KILL_AT_BYTES = 30_000_000
# The rest of a file, and what a kill wastes: a window of 8 MiB, and a download's last bytes that were not synced.
MOST_BYTES_AFTER_KILL = 32_000_000
TIMEOUT_SECONDS = 180


def check_resumes_after_kills(program: Path, binary: Path, node: Node, folder: Path) -> None:
    """The program's partner is the commands `send` and `receive` of `binary`."""

    def command(*arguments: str) -> str:
        settings = {"WAYSTATION_URL": node.url}
        printed = subprocess.check_output([binary, *arguments], cwd=folder, env=settings, timeout=TIMEOUT_SECONDS)
        return printed.decode().strip()

    device = command("id", "--key=device.key")
    partner = command("id", "--key=partner.key")
    files = {"upload": os.urandom(FILE_BYTES), "download": os.urandom(FILE_BYTES)}
    files |= {f"small-{number}": os.urandom(1000) for number in range(7)}
    for name, data in files.items():
        (folder / name).write_bytes(data)

    @contextmanager
    def running(line: Line, *paths: str) -> Iterator[subprocess.Popen[bytes]]:
        with subprocess.Popen([program, line.urls, "device.key", partner, *paths], cwd=folder) as process:
            try:
                yield process
            finally:
                process.kill()

    with line_to([node]) as line, running(line, "upload") as process:
        line.up.faults.append((KILL_AT_BYTES, process.kill))
        assert process.wait(TIMEOUT_SECONDS) == -signal.SIGKILL

    incoming = [name for name in files if name != "upload"]
    command("send", "--key=partner.key", device, *(f"--attach={name}" for name in incoming))
    with line_to([node]) as line, running(line) as process:
        line.down.faults.append((KILL_AT_BYTES, process.kill))
        assert process.wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    begun = [*folder.glob("received-*"), *folder.glob(".*.download")]
    assert len(begun) == 8, "the seven later messages have waited for the first"

    def received() -> list[bytes]:
        return sorted(path.read_bytes() for path in folder.glob("received-*"))

    with line_to([node]) as line, running(line, "upload"):
        until("the upload has ended", lambda: not (folder / "upload.checkpoint").exists(), TIMEOUT_SECONDS)
        until("all files are saved", lambda: len(list(folder.glob("received-*"))) == 8, TIMEOUT_SECONDS)
        saved = command("receive", "--key=partner.key", "--output=inbox")
        until("the relay is empty", lambda: node.metric("waystation_mailbox_blobs") == 0, TIMEOUT_SECONDS)
    print(f"after the kills, the program has sent {line.up.carried} bytes and received {line.down.carried}")
    assert max(line.up.carried, line.down.carried) < MOST_BYTES_AFTER_KILL
    assert (folder / saved).read_bytes() == files["upload"]
    assert received() == sorted(files[name] for name in incoming)
    assert not list(folder.glob(".*.download"))
